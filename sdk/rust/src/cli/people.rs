//! A person's devices and account, and whom it lets in.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;
use mls_client::{AnyGroupId, ClientId, GroupId};
use tokio::time::timeout;

use super::{
    args::GroupArg,
    commands::{join_waiting, publish},
    session::{Session, client_ids},
    show,
};

/// How long a command that has done its own work waits for the account. A message to a DeMLS group must not wait for a quorum.
const ACCOUNT_WAIT: Duration = Duration::from_secs(2);

/// Makes the stored changes of the account. What is left stays stored.
pub(super) async fn tell_other_devices(session: &Session) {
    if let Ok(Err(error)) = timeout(ACCOUNT_WAIT, session.client.resume_account()).await {
        tracing::debug!(%error, "a change of the account is not made now");
    }
}

/// Lists the devices of this client's person.
pub(super) async fn devices(session: &Session) -> anyhow::Result<()> {
    session.reach().await?;
    for device in session.client.devices().await? {
        let seen = show::time((device.seen_at > 0).then(|| device.seen_at.saturating_mul(1000)));
        let mark = if device.id == *session.client.id() { "  this one" } else { "" };
        session.screen.say(format_args!("{:<32} seen {seen}{mark}", show::name(device.id.as_bytes())));
    }
    Ok(())
}

/// Shuts a device out, by its name or its whole id.
pub(super) async fn revoke(session: &Session, name: &str) -> anyhow::Result<()> {
    let me = session.client.id();
    let is_reached = session.reach().await.is_ok();
    let listed: Vec<_> = match is_reached {
        true => session.client.devices().await?.into_iter().map(|device| device.id).collect(),
        // The name cannot be checked now. If it is wrong, the stored revocation fails with a notice.
        false => client_ids(&[name.to_owned()])?
            .into_iter()
            .filter(|id| id.person() == me.person())
            .chain(me.person().with_device(name).ok())
            .collect(),
    };
    // Whole ids first: a device that is named like its person must not stand in for the unnamed one.
    let by_id =
        listed.iter().find(|id| show::name(id.as_bytes()) == name || id.as_bytes() == name.as_bytes());
    let device = by_id.or_else(|| listed.iter().find(|id| id.device() == Some(name)));
    let device = device.with_context(|| format!("you have no device {name}; `devices` lists yours"))?;
    ensure!(device != session.client.id(), "that is this device; revoke it from another one, or `sign-out`");
    // Afterwards nobody tells which groups it was in.
    if is_reached && let Err(error) = join_own_groups(session).await {
        session.screen.note(format_args!("* not all of its groups are joined here: {error}"));
    }
    session.change(None, session.client.revoke_device(device)).await?;
    session.screen.say(format_args!(
        "{} is revoked. What it has read stays on it; end its sign-in at your identity provider, too.",
        show::name(device.as_bytes())
    ));
    Ok(())
}

/// Whether it is worth asking for the groups of this person's other devices. That list needs every region, and invitations must not wait for it.
pub(super) async fn can_list_own_groups(session: &Session) -> bool {
    let is_unlisted = session.lacks_quorum_for_own_groups().await;
    if is_unlisted {
        session
            .screen
            .note("The groups of your other devices cannot be listed now; a later `join` fetches them.");
    }
    !is_unlisted
}

/// Joins the groups that this person's other devices are in. Returns how many are new.
pub(super) async fn join_own_groups(session: &Session) -> anyhow::Result<usize> {
    let joined = match session.client.join_own_groups().await {
        Err(mls_client::Error::Call(error)) if error.is_cut_off() => {
            session.screen.note(
                "This site is cut off. Running members add a new device to its person's `demls` groups, and `join` fetches those invitations.",
            );
            Vec::new()
        }
        joined => joined?,
    };
    for group in &joined {
        session.screen.say(hex::encode(group));
        let members = show::names(&session.client.group(group)?.members);
        session.screen.note(match session.client.is_confirmed(group)? {
            true => format!("Joined, as another device of yours is or was in it. Members: {members}"),
            false => format!("You are invited, and have not answered: see `invitations`. Members: {members}"),
        });
    }
    Ok(joined.len())
}

/// Lists or dismisses the groups that this person has lost.
pub(super) async fn lost(session: &Session, dismiss: bool) -> anyhow::Result<()> {
    session.reach().await?;
    let lost = session.client.lost_groups().await?;
    for group in &lost {
        if dismiss {
            session.client.dismiss_lost_group(group).await?;
        }
        session.screen.say(hex::encode(group));
    }
    session.screen.note(match (lost.is_empty(), dismiss) {
        (true, _) => "You have lost no group.",
        (false, true) => "These are off the list now.",
        (false, false) => "Ask a member of each to invite you again.",
    });
    Ok(())
}

/// Revokes this device, and deletes its groups.
pub(super) async fn sign_out(session: &Session, yes: bool) -> anyhow::Result<()> {
    ensure!(
        yes,
        "nothing was done. {} would lose all its groups and messages: add --yes to do it",
        session.name()
    );
    if session.reach().await.is_ok() {
        leave_dgroups(session).await;
    }
    session.change(None, session.client.sign_out()).await?;
    session.screen.say(format_args!(
        "{} is signed out. Delete the state file {}.",
        session.name(),
        session.state.display()
    ));
    Ok(())
}

/// The gateways of DiMLS groups cannot be told once this client is shut out, and open sessions would write their groups again.
async fn leave_dgroups(session: &Session) {
    session.app.dgroups().stop().await;
    session.app.dgroups().remote().leave_all().await;
}

/// Deletes the account of this client's person.
pub(super) async fn delete_account(session: &Session, yes: bool) -> anyhow::Result<()> {
    let person = show::name(session.client.id().person().as_bytes());
    ensure!(yes, "nothing was deleted. All devices of {person} would lose all groups: add --yes to do it");
    session.reach().await?;
    leave_dgroups(session).await;
    session.client.delete_account().await?;
    session.screen.say(format_args!(
        "The account of {person} is deleted. Delete the state file {} and those of your other devices.",
        session.state.display()
    ));
    Ok(())
}

/// Blocks or unblocks people, and lists who is blocked then.
pub(super) async fn block(session: &Session, names: &[String], is_blocked: bool) -> anyhow::Result<()> {
    let people = client_ids(names)?;
    let set = async |person| match is_blocked {
        true => session.client.block(person).await,
        false => session.client.unblock(person).await,
    };
    session.change(None, try_join_all(people.iter().map(set))).await?;
    session.reach().await?;
    let blocked = session.client.blocked().await?;
    let blocked: Vec<_> = blocked.iter().map(ClientId::as_bytes).map(<[u8]>::to_vec).collect();
    match blocked.is_empty() {
        true => session.screen.say("Nobody is blocked."),
        false => session.screen.say(format_args!("Blocked: {}", show::names(&blocked))),
    }
    Ok(())
}

/// Takes in the invitations that have come, and lists all that have no answer yet.
pub(super) async fn invitations(session: &Session, wait: u64) -> anyhow::Result<()> {
    let (client, screen) = (&session.client, &session.screen);
    session.reach().await?;
    if publish(session).await?.is_some() {
        join_waiting(session, Duration::from_secs(wait)).await?;
        if client.id().device().is_some() && can_list_own_groups(session).await {
            // Other devices may have been invited, or have answered.
            client.join_own_groups().await?;
        }
    }
    for invitation in client.invitations()? {
        // For its name, and for whether it still stands.
        if let Err(error) = client.sync(&invitation.group).await {
            screen.note(format_args!("* {:.8} cannot be read now: {error}", hex::encode(&invitation.group)));
        }
    }
    let waiting = client.invitations()?;
    for invitation in &waiting {
        screen.say(hex::encode(&invitation.group));
        if !invitation.inviter.is_empty() {
            screen.say(format_args!("  from      {}", show::name(&invitation.inviter)));
        }
        if let Some(name) = client.shared_name(&invitation.group)? {
            screen.say(format_args!("  called    {name:?}"));
        }
        screen.say(format_args!("  members   {}", show::names(&client.group(&invitation.group)?.members)));
    }
    match waiting.is_empty() {
        true => screen.say("No invitation waits."),
        false => screen.note("Answer with `accept -g ID` or `decline -g ID`; `block NAME` blocks a person."),
    }
    Ok(())
}

/// Accepts an invitation.
pub(super) async fn accept(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = invitation(session, group).await?;
    session.client.confirm_group(&group)?;
    let members = session.client.group(&group)?.members;
    session.screen.say(format_args!("Accepted. Members: {}", show::names(&members)));
    Ok(())
}

/// Declines an invitation.
pub(super) async fn decline(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = invitation(session, group).await?;
    session.change(Some(&group), session.client.decline(&group)).await?;
    session.screen.say("Declined: the others were asked to let you go, and what was said is deleted here.");
    Ok(())
}

/// The invitation that is meant: named, or the only one.
async fn invitation(session: &Session, group: &GroupArg) -> anyhow::Result<GroupId> {
    let mut waiting: Vec<_> = session.client.invitations()?.into_iter().map(|one| one.group).collect();
    if let Some(wanted) = group.id.as_deref() {
        let wanted = session.group(Some(wanted)).await?;
        waiting.retain(|group| matches!(&wanted, AnyGroupId::Logged(wanted) if wanted == group));
    }
    match waiting.len() {
        1 => Ok(waiting.remove(0)),
        0 => bail!("no such invitation waits; `invitations` fetches and lists the pending ones"),
        many => bail!("{many} invitations wait; choose one with --group (see `invitations`)"),
    }
}
