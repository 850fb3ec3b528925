//! A group's roles and its shared name.

use anyhow::ensure;
use mls_client::{
    Right, Rights, Role,
    app::{Group, GroupRoles},
};

use super::{
    args::{GroupArg, PresetArg, RightArg, RoleArg},
    screen::Screen,
    session::{Session, has_ended},
    show,
};

/// Sets the permissions of members if any are given, and shows the roles.
pub(super) async fn roles(
    session: &Session,
    preset: Option<PresetArg>,
    rights: &[RightArg],
    group: &GroupArg,
) -> anyhow::Result<()> {
    let group = session.with_log(group, "give roles in").await?;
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
        Some(rights) => session.change(Some(&group), group.set_rights(rights)).await?,
        None => session.sync(&group).await?,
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
    let group = session.with_log(group, "give roles in").await?;
    let role = match role {
        RoleArg::Admin => Role::Admin,
        RoleArg::Member => Role::Member,
        RoleArg::Banned => Role::Banned,
    };
    session.change(Some(&group), group.set_role(name, role)).await?;
    report(session, &group)
}

/// Gives a group the name that all members see.
pub(super) async fn rename(session: &Session, name: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let (group, name) = (session.with_log(group, "rename").await?, name.join(" "));
    session.change(Some(&group), group.rename(&name)).await?;
    session.screen.say(format_args!("All members see the name {name:?}."));
    Ok(())
}

fn report(session: &Session, group: &Group) -> anyhow::Result<()> {
    let state = group.state()?;
    ensure!(!has_ended(state.status), "this client is not a member of the group; see `status`");
    match state.roles {
        Some(roles) => list(&session.screen, &roles),
        None => {
            session.screen.say("The group has no roles: every member may do everything.");
            session.screen.note("Its creator changes that with `roles --preset admins-only`.");
        }
    }
    Ok(())
}

/// Prints the roles in the layout of `status`.
pub(super) fn list(screen: &Screen, roles: &GroupRoles) {
    for (title, holders) in [("admins", &roles.admins), ("banned", &roles.banned)] {
        if !holders.is_empty() {
            screen.say(format_args!("  {title}    {}", show::people(holders)));
        }
    }
    let rights = if roles.member_rights.is_empty() { "none".into() } else { roles.member_rights.join(", ") };
    screen.say(format_args!("  rights    of other members: {rights}"));
}
