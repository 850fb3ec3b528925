//! Groups as this client keeps them: what it calls them, forgetting them, and deleting them for everybody.

use anyhow::bail;
use mls_client::{AnyGroupId, Status, dimls::Records};

use super::{args::GroupArg, session::Session};

/// Calls a group by a name.
pub(super) async fn name(session: &Session, name: Option<&str>, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group.id.as_deref()).await?;
    session.give_name(&group, name)?;
    session.screen.say(format_args!("The group is called {} here.", session.called(&group)?));
    Ok(())
}

/// Deletes a group from the state file.
pub(super) async fn forget(session: &Session, group: &GroupArg, anyway: bool) -> anyhow::Result<()> {
    let group = to_delete(session, group).await?;
    let called = session.called(&group)?;
    match &group {
        AnyGroupId::Logged(id) => {
            let is_member = !matches!(session.client.group(id)?.status, Status::Left(_) | Status::Closed);
            if is_member && !anyway {
                session.reach().await?;
                if !session.is_gone(id).await && !session.is_deleted(id).await {
                    bail!("you are in the group {called}: `leave` it first, or forget it with --anyway");
                }
            }
            session.client.abandon_group(id)?;
        }
        AnyGroupId::Dimls(_) if !anyway => bail!(
            "you do not come back into a forgotten group of kind `dimls`: leave it with `dgroup delete`, or forget {called} with --anyway"
        ),
        AnyGroupId::Dimls(id) => session.app.dgroups().forget(id).await?,
    }
    session.screen.say(format_args!("The group {called} and its messages are deleted here."));
    Ok(())
}

/// Deletes a group at the service.
pub(super) async fn delete(session: &Session, group: &GroupArg, yes: bool) -> anyhow::Result<()> {
    let group = to_delete(session, group).await?;
    let called = session.called(&group)?;
    let AnyGroupId::Logged(id) = &group else {
        bail!("a group of kind `dimls` is deleted when all members have left it: use `dgroup delete`");
    };
    if !yes {
        bail!(
            "nothing was deleted. All members would lose the group {called}, and what they have not read: add --yes to do it"
        );
    }
    session.reach().await?;
    session.client.delete_group(id).await?;
    session
        .screen
        .say(format_args!("The group {called} is deleted. Its messages stay here until you `forget` it."));
    Ok(())
}

/// What is deleted for good is named, unless there is only one.
async fn to_delete(session: &Session, group: &GroupArg) -> anyhow::Result<AnyGroupId> {
    match group.id.as_deref() {
        None if session.client.groups()?.len() == 1 && session.client.dgroups()?.is_empty() => {
            Ok(AnyGroupId::Logged(session.client.groups()?.remove(0).group))
        }
        wanted => session.group(wanted).await,
    }
}
