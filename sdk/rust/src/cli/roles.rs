//! Who may do what in a group, and what all its members call it.

use mls_client::{GroupId, Right, Rights, Role, Roles};

use super::{
    args::{GroupArg, PresetArg, RightArg, RoleArg},
    screen::Screen,
    session::{Session, client_ids},
    show,
};

/// Shows the roles, after saying what members may do.
pub(super) async fn roles(
    session: &Session,
    preset: Option<PresetArg>,
    rights: &[RightArg],
    group: &GroupArg,
) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "give roles in").await?;
    let right = |right: &RightArg| match right {
        RightArg::Add => Right::Add,
        RightArg::Remove => Right::Remove,
        RightArg::Policy => Right::SetPolicy,
        RightArg::Close => Right::Close,
        RightArg::Roles => Right::GiveRoles,
    };
    let rights = match preset {
        Some(PresetArg::AdminsOnly) => Some(Rights::ADMINS_ONLY),
        Some(PresetArg::Everybody) => Some(Rights::EVERYBODY),
        None => (!rights.is_empty()).then(|| rights.iter().map(right).collect()),
    };
    match rights {
        Some(rights) => {
            session.change(Some(&group), session.client.set_member_rights(&group, rights)).await?
        }
        None => {
            session.reach_for(&group).await?;
            session.client.sync(&group).await?;
        }
    }
    report(session, &group)
}

/// Gives a person a role.
pub(super) async fn role(
    session: &Session,
    name: &str,
    role: RoleArg,
    group: &GroupArg,
) -> anyhow::Result<()> {
    let person = client_ids(&[name.to_owned()])?.remove(0);
    let group = session.with_log(group.id.as_deref(), "give roles in").await?;
    let role = match role {
        RoleArg::Admin => Role::Admin,
        RoleArg::Member => Role::Member,
        RoleArg::Banned => Role::Banned,
    };
    session.change(Some(&group), session.client.set_role(&group, &person, role)).await?;
    report(session, &group)
}

/// Gives a group the name that all members see.
pub(super) async fn rename(session: &Session, name: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let (group, name) = (session.with_log(group.id.as_deref(), "rename").await?, name.join(" "));
    session.change(Some(&group), session.client.rename(&group, &name)).await?;
    session.screen.say(format_args!("All members see the name {name:?}."));
    Ok(())
}

fn report(session: &Session, group: &GroupId) -> anyhow::Result<()> {
    match session.client.roles(group)? {
        Some(roles) => list(&session.screen, &roles),
        None => {
            session.screen.say("The group has no roles: every member may do everything.");
            session.screen.note("Its creator changes that with `roles --preset admins-only`.");
        }
    }
    Ok(())
}

/// As lines of `status`.
pub(super) fn list(screen: &Screen, roles: &Roles) {
    for (role, title) in [(Role::Admin, "admins"), (Role::Banned, "banned")] {
        let holders: Vec<_> = roles.holders(role).map(<[u8]>::to_vec).collect();
        if !holders.is_empty() {
            screen.say(format_args!("  {title}    {}", show::names(&holders)));
        }
    }
    let rights: Vec<_> = roles.member_rights.iter().map(Right::name).collect();
    let rights = if rights.is_empty() { "none".into() } else { rights.join(", ") };
    screen.say(format_args!("  rights    of other members: {rights}"));
}
