//! Creating, joining and leaving DiMLS groups. All other commands are the same for every kind of group.

use std::time::Duration;

use anyhow::{bail, ensure};
use mls_client::{
    AnyGroupId,
    app::{Group, GroupKind, NewGroup},
    dimls::successor::announcement,
};

use super::{messages, session::Session};

/// How long a command waits to receive what the gateway has.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates a group of this client and the named ones.
pub(super) async fn create(
    session: &Session,
    with: &[String],
    after: Option<&str>,
    name: Option<&str>,
) -> anyhow::Result<()> {
    let old = after.map(|old| session.dgroup(Some(old))).transpose()?;
    ensure!(
        !with.is_empty(),
        "a DiMLS group has its members from the beginning; name the others with --with NAME"
    );
    let new = NewGroup { kind: GroupKind::Dimls, members: with.to_vec(), ..NewGroup::default() };
    let group = session.app.create(new).await?;
    if name.is_some() {
        session.give_name(&group, name)?;
    }
    session.deliver(&group).await?;
    session.screen.say(group.id());
    session.screen.note("The group exists. The others join with `dgroup join`, and can read later messages.");
    // The successor is announced only now that the gateway has it, so that the others can join at once.
    if let (Some(old), AnyGroupId::Dimls(id)) = (old, group.id())
        && let Err(error) = messages::send(session, &old, &[announcement(id)], false).await
    {
        session.screen.note(format_args!("The old group is not notified yet: {error:#}"));
    }
    Ok(())
}

/// Joins every group that names this client. Returns how many are new.
pub(super) async fn join(session: &Session) -> anyhow::Result<usize> {
    let (screen, mut joined) = (&session.screen, 0);
    session.reach().await?;
    if session.app.dgroups().remote().list().await?.is_empty() {
        screen.note(
            "No DiMLS group at this gateway names this client. Retry when the gateways have synchronized.",
        );
    }
    // Anybody can name this client in a group, so one that fails must not keep it out of the others.
    for group in session.reporting(session.app.join_dimls()).await? {
        match session.deliver(&group).await {
            Ok(()) => {
                screen.say(group.id());
                joined += 1;
            }
            Err(error) => screen
                .note(format_args!("* the group {:.8} is not joined: {error:#}", group.id().to_string())),
        }
    }
    Ok(joined)
}

/// Like [`join`], but does nothing if the gateway is unreachable or serves no DiMLS groups.
pub(super) async fn join_if_served(session: &Session) -> anyhow::Result<usize> {
    match session.app.dgroups().remote().list().await {
        Ok(listed) if !listed.is_empty() => join(session).await,
        _ => Ok(0),
    }
}

/// Leaves a group at the gateways, and deletes it from this device.
pub(super) async fn delete(session: &Session, group: &Group) -> anyhow::Result<()> {
    let AnyGroupId::Dimls(id) = group.id() else { bail!("the group is not of kind `dimls`; use `leave`") };
    session.reach().await?;
    let is_deleted = session.app.dgroups().remote().delete(id).await?;
    group.forget().await?;
    session.screen.say(match is_deleted {
        true => "You were the last in the group: it is deleted, here and at the gateways.",
        false => "You have left the group, and it is deleted here.",
    });
    Ok(())
}
