//! Naming a group on this device, forgetting it, and deleting it for all members.

use anyhow::ensure;
use mls_client::{AnyGroupId, app::Group};

use super::{
    args::GroupArg,
    session::{Session, has_ended, is_dimls},
    show,
};

/// Sets or removes a group's local name.
pub(super) async fn name(session: &Session, name: Option<&str>, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    session.give_name(&group, name)?;
    session.screen.say(format_args!("The group is called {} here.", show::called(&group)));
    Ok(())
}

/// Deletes a group from the state file.
pub(super) async fn forget(session: &Session, group: &GroupArg, anyway: bool) -> anyhow::Result<()> {
    let group = to_delete(session, group).await?;
    let called = show::called(&group);
    ensure!(
        anyway || !is_dimls(&group),
        "you do not come back into a forgotten group of kind `dimls`: leave it with `dgroup delete`, or forget {called} with --anyway"
    );
    // That fails for a member that follows the group and has not asked to leave.
    let is_forgotten = !anyway
        && matches!(group.id(), AnyGroupId::Logged(id) if session.app.client().forget_group(id).is_ok());
    if !is_forgotten && !anyway && !has_ended(group.state()?.status) {
        session.reach().await?;
        ensure!(
            session.is_gone(&group).await || session.is_deleted(&group).await,
            "you are in the group {called}: `leave` it first, or forget it with --anyway"
        );
    }
    if !is_forgotten {
        group.abandon().await?;
    }
    session.screen.say(format_args!("The group {called} and its messages are deleted here."));
    Ok(())
}

/// Deletes a group at the service.
pub(super) async fn delete(session: &Session, group: &GroupArg, yes: bool) -> anyhow::Result<()> {
    let group = to_delete(session, group).await?;
    let called = show::called(&group);
    ensure!(
        !is_dimls(&group),
        "a group of kind `dimls` is deleted when all members have left it: use `dgroup delete`"
    );
    ensure!(
        yes,
        "nothing was deleted. All members would lose the group {called}, and what they have not read: add --yes to do it"
    );
    session.reach().await?;
    group.delete().await?;
    session
        .screen
        .say(format_args!("The group {called} is deleted. Its messages stay here until you `forget` it."));
    Ok(())
}

/// The only group of a client is selected even if it has ended.
async fn to_delete(session: &Session, wanted: &GroupArg) -> anyhow::Result<Group> {
    match &session.app.groups()?[..] {
        [only] if wanted.id.is_none() => Ok(only.clone()),
        _ => session.group(wanted).await,
    }
}
