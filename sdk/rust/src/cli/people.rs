//! A person's devices and account, blocks and invitations.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use concordat_proto::convert::CUT_OFF;
use futures::future::try_join_all;
use mls_client::{
    app::Group,
    text::{self, parse_name},
};
use tokio::time::timeout;

use super::{args::GroupArg, session::Session, show};

/// How long a command that has done its own work waits for the account. A message to a DeMLS group must not wait for a quorum.
const ACCOUNT_WAIT: Duration = Duration::from_secs(2);

/// Makes the stored changes of the account. After a failure they stay stored.
pub(super) async fn tell_other_devices(session: &Session) {
    if let Ok(Err(error)) = timeout(ACCOUNT_WAIT, session.app.flush_changes()).await {
        tracing::debug!(%error, "a change of the account is not made now");
    }
}

/// Lists the devices of this client's person.
pub(super) async fn devices(session: &Session) -> anyhow::Result<()> {
    session.reach().await?;
    for device in session.app.devices().await? {
        let seen = show::time(Some(device.seen_at).filter(|at| *at > 0));
        let mark = if device.is_this { "  this one" } else { "" };
        session.screen.say(format_args!("{:<32} seen {seen}{mark}", show::person(&device.id)));
    }
    Ok(())
}

/// Revokes a device, given by its name or its whole id.
pub(super) async fn revoke(session: &Session, name: &str) -> anyhow::Result<()> {
    let (app, is_reached) = (&session.app, session.reach().await.is_ok());
    let me = parse_name(&app.person())?;
    // The whole id comes first: a device that is named like its person must not stand in for the unnamed one.
    let by_id = parse_name(name).ok().filter(|id| id.person() == me);
    let mut ids = Vec::from_iter(
        by_id.into_iter().chain(me.with_device(name).ok()).map(|id| text::name(id.as_bytes())),
    );
    // Offline the name cannot be checked. If it is wrong, the stored revocation fails with a notice.
    if is_reached {
        let listed = Vec::from_iter(app.devices().await?.into_iter().map(|device| device.id));
        ids.extend(listed.iter().find(|id| show::person(id) == name).cloned());
        ids.retain(|id| listed.contains(id));
    }
    let device = ids.first().with_context(|| format!("you have no device {name}; `devices` lists yours"))?;
    ensure!(*device != app.id(), "that is this device; revoke it from another one, or `sign-out`");
    // After the revocation, the service no longer lists the groups of that device.
    if is_reached && let Err(error) = join_own_groups(session).await {
        session.screen.note(format_args!("* not all of its groups are joined here: {error}"));
    }
    session.change(None, app.revoke_client(device)).await?;
    session.screen.say(format_args!(
        "{} is revoked. What it has read stays on it; end its sign-in at your identity provider, too.",
        show::person(device)
    ));
    Ok(())
}

/// Whether this device has a name, and the groups of its person can be listed now. That list needs a quorum,
/// and invitations must not wait for it.
pub(super) async fn can_list_own_groups(session: &Session) -> bool {
    if session.app.id() == session.app.person() {
        return false;
    }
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
    let (joined, missing_cells) = match session.app.join_reachable_groups().await {
        Err(error) if error.facts.contains_key(CUT_OFF) => {
            session.screen.note(
                "This site is cut off. Running members add a new device to its person's `demls` groups, and `join` fetches those invitations.",
            );
            Default::default()
        }
        joined => joined?,
    };
    if !missing_cells.is_empty() {
        let cells = text::name(missing_cells.join(", ").as_bytes());
        session
            .screen
            .note(format_args!("Your groups in {cells} cannot be listed now; a later `join` fetches them."));
    }
    for group in &joined {
        session.screen.say(group.id());
        let members = show::members(group)?;
        session.screen.note(match group.state()?.is_unaccepted {
            false => format!("Joined, as another device of yours is or was in it. Members: {members}"),
            true => format!("You are invited, and have not answered: see `invitations`. Members: {members}"),
        });
    }
    Ok(joined.len())
}

/// Lists or dismisses the groups that this person has lost.
pub(super) async fn lost(session: &Session, dismiss: bool) -> anyhow::Result<()> {
    session.reach().await?;
    let lost = session.app.lost_groups().await?;
    for group in &lost {
        if dismiss {
            session.app.dismiss_lost_group(group).await?;
        }
        session.screen.say(group);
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
    session.change(None, session.app.sign_out()).await?;
    session.screen.say(format_args!(
        "{} is signed out. Delete the state file {}.",
        session.name(),
        session.state.display()
    ));
    Ok(())
}

/// Deletes the account of this client's person.
pub(super) async fn delete_account(session: &Session, yes: bool) -> anyhow::Result<()> {
    let person = show::person(&session.app.person());
    ensure!(yes, "nothing was deleted. All devices of {person} would lose all groups: add --yes to do it");
    session.reach().await?;
    session.app.delete_account().await?;
    session.screen.say(format_args!(
        "The account of {person} is deleted. Delete the state file {} and those of your other devices.",
        session.state.display()
    ));
    Ok(())
}

/// Blocks or unblocks people, and lists who is blocked then.
pub(super) async fn block(session: &Session, names: &[String], is_blocked: bool) -> anyhow::Result<()> {
    // An invalid name fails the command before anything is stored.
    names
        .iter()
        .try_for_each(|name| parse_name(name).map(drop).with_context(|| format!("`{name}` is no name")))?;
    let changes = names.iter().map(|name| session.app.set_blocked(name, is_blocked));
    session.change(None, try_join_all(changes)).await?;
    session.reach().await?;
    let blocked = session.app.blocked().await?;
    match blocked.is_empty() {
        true => session.screen.say("Nobody is blocked."),
        false => session.screen.say(format_args!("Blocked: {}", show::people(&blocked))),
    }
    Ok(())
}

/// Mutes for a time, for good, or with zero not at all.
pub(super) async fn mute(session: &Session, group: &GroupArg, seconds: Option<u64>) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    if seconds == Some(0) {
        group.unmute().await?
    } else {
        group.mute(seconds.map(Duration::from_secs)).await?
    }
    let shared = session.app.exchange_read_positions().await;
    shared.context("the change is stored, but not shared yet; run the command again, or `watch`")?;
    session.screen.say(if seconds == Some(0) {
        "The conversation is not muted."
    } else {
        "The conversation is muted."
    });
    Ok(())
}

/// Receives new invitations, and lists all that have no answer yet.
pub(super) async fn invitations(session: &Session, wait: u64) -> anyhow::Result<()> {
    let (app, screen) = (&session.app, &session.screen);
    session.reach().await?;
    if app.publish_key_packages().await?.is_some() {
        session.reporting(app.receive_invitations(Duration::from_secs(wait))).await?;
        if can_list_own_groups(session).await {
            // Other devices may have been invited, or have answered.
            app.join_reachable_groups().await?;
        }
    }
    let invited = app.invitations()?;
    if !invited.is_empty() {
        // The log has the group's name, and may have withdrawn the invitation.
        for (id, error) in app.client().sync_groups().await? {
            let group = app.handle((&id).into());
            if invited.contains(&group) {
                screen.note(format_args!("* {} cannot be read now: {error}", show::called(&group)));
            }
        }
    }
    let waiting = app.invitations()?;
    for group in &waiting {
        let state = group.state()?;
        screen.say(group.id());
        if let Some(inviter) = state.inviter.filter(|inviter| !inviter.is_empty()) {
            screen.say(format_args!("  from      {}", show::person(&inviter)));
        }
        if let Some(name) = state.name {
            screen.say(format_args!("  called    {name:?}"));
        }
        screen.say(format_args!("  members   {}", show::people(&state.members)));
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
    group.accept()?;
    session.screen.say(format_args!("Accepted. Members: {}", show::members(&group)?));
    Ok(())
}

/// Declines an invitation.
pub(super) async fn decline(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = invitation(session, group).await?;
    session.change(Some(&group), group.decline()).await?;
    session.screen.say("Declined: the others were asked to let you go, and what was said is deleted here.");
    Ok(())
}

/// The invitation that `--group` selects, or else the only one.
async fn invitation(session: &Session, wanted: &GroupArg) -> anyhow::Result<Group> {
    let mut waiting = session.app.invitations()?;
    if wanted.id.is_some() {
        let wanted = session.group(wanted).await?;
        waiting.retain(|group| *group == wanted);
    }
    match waiting.len() {
        1 => Ok(waiting.remove(0)),
        0 => bail!("no such invitation waits; `invitations` fetches and lists the pending ones"),
        many => bail!("{many} invitations wait; choose one with --group (see `invitations`)"),
    }
}
