//! DiMLS groups on the command line.

use std::{pin::pin, time::Duration};

use anyhow::{Context, bail, ensure};
use mls_client::{
    AnyGroupId, Error,
    dimls::{self, DgroupId, DimlsError, Event, Rejected, groups::Heard},
};
use tokio::{sync::watch, time::timeout};

use super::{
    handover::next_line,
    screen::{Screen, interrupted},
    session::{Session, client_ids, local_id},
    show,
    watch::{show_change, show_messages},
};

/// How long a command tries to get rid of what it has to send.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command waits to receive what the gateway has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `status` waits for the outbox to be sent.
const STATUS_SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Begins a DGroup of this client and those named.
pub(super) async fn create(
    session: &Session,
    with: &[String],
    after: Option<&str>,
    name: Option<&str>,
) -> anyhow::Result<()> {
    let old = after.map(|old| session.dgroup(Some(old))).transpose()?;
    if with.is_empty() {
        bail!("a DiMLS group has its members from the beginning; name the others with --with NAME");
    }
    let id = session.app.dgroups().create(client_ids(with)?)?;
    if name.is_some() {
        session.give_name(&AnyGroupId::Dimls(id), name)?;
    }
    deliver(session, &id).await?;
    session.screen.say(hex::encode(id.0));
    session.screen.note("The group exists. The others join with `dgroup join`, and can read later messages.");
    if let Some(old) = old
        && let Err(error) = send(session, &old, &[dimls::successor::announcement(&id)]).await
    {
        session.screen.note(format_args!("The old group is not notified yet: {error:#}"));
    }
    Ok(())
}

/// Takes part in every DGroup that names this client. Returns how many are new.
pub(super) async fn join(session: &Session) -> anyhow::Result<usize> {
    let (dgroups, screen) = (session.app.dgroups(), &session.screen);
    session.reach().await?;
    if dgroups.remote().list().await.map_err(Error::from)?.is_empty() {
        screen.note(
            "No DiMLS group at this gateway names this client. Retry when the gateways have synchronized.",
        );
    }
    let (mut events, mut joined) = (dgroups.events(), 0);
    // Anybody can name this client in a group: one that fails must not keep it out of the others.
    for id in dgroups.join().await? {
        match deliver(session, &id).await {
            Ok(()) => {
                screen.say(hex::encode(id.0));
                joined += 1;
            }
            Err(error) => {
                screen.note(format_args!("* the group {:.8} is not joined: {error:#}", hex::encode(id.0)))
            }
        }
    }
    while let Ok((id, heard)) = events.try_recv() {
        if let (Heard::Problem(why), false) = (heard, dgroups.ids().contains(&id)) {
            screen.note(format_args!("* the group {:.8} is not joined: {why}", hex::encode(id.0)));
        }
    }
    Ok(joined)
}

/// [`join`] at a gateway that perhaps serves no such groups.
pub(super) async fn join_if_served(session: &Session) -> anyhow::Result<usize> {
    match session.app.dgroups().remote().list().await {
        Ok(listed) if !listed.is_empty() => join(session).await,
        // It serves none, or is away just now: the next `join` asks again.
        _ => Ok(0),
    }
}

/// Says something.
pub(super) async fn send(session: &Session, id: &DgroupId, text: &[String]) -> anyhow::Result<()> {
    let dgroups = session.app.dgroups();
    let mut events = dgroups.events();
    let seq = dgroups.send(id, text.join(" ").as_bytes()).await?;
    let delivered = deliver(session, id).await;
    let mut is_dropped = false;
    while let Ok((group, heard)) = events.try_recv() {
        if let (Heard::Event(event), true) = (heard, group == *id) {
            is_dropped |= matches!(&event, Event::Rejected { seq: of, reason, .. } if *of == seq && reason.is_not_sent());
            show_event(&session.screen, &event);
        }
    }
    delivered?;
    ensure!(!is_dropped, "the message is not sent; send it again");
    session.screen.say(format_args!("Sent as item {seq} of your stream."));
    let view = dgroups.session(id)?.with(|dgroup| dgroup.view());
    for peer in view.peers.iter().filter(|peer| !peer.in_own_group && view.members.contains(&peer.client)) {
        session.screen.note(format_args!(
            "{} has not joined yet, and cannot read it.",
            show::name(peer.client.as_bytes())
        ));
    }
    Ok(())
}

/// Renews this client's keys.
pub(super) async fn update(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    let dgroup = session.app.dgroups().session(id)?;
    dgroup.caught_up(CATCH_UP_TIMEOUT).await;
    let seq = dgroup.with(|dgroup| dgroup.update(mls_client::SystemClock::shared().now_ms()))?;
    deliver(session, id).await?;
    session.screen.say(format_args!("Your keys are new from item {seq} of your stream on."));
    Ok(())
}

/// Leaves a DGroup at the gateways, and forgets it.
pub(super) async fn delete(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    session.reach().await?;
    let is_deleted = session.app.dgroups().remote().delete(id).await.map_err(Error::from)?;
    session.app.dgroups().forget(id).await?;
    session.screen.say(match is_deleted {
        true => "You were the last in the group: it is deleted, here and at the gateways.",
        false => "You have left the group, and it is deleted here.",
    });
    Ok(())
}

/// Follows a DGroup and shows what is said after message `shown`.
pub(super) async fn watch(session: &Session, id: &DgroupId, mut shown: u64) -> anyhow::Result<()> {
    let (dgroups, screen, group) =
        (session.app.dgroups(), &session.screen, session.app.handle(AnyGroupId::Dimls(*id)));
    let (mut events, mut ended) = (dgroups.events(), dgroups.problem(id)?);
    shown = show_messages(session, &group, shown)?;
    let mut interrupted = pin!(interrupted());
    loop {
        tokio::select! {
            // Whoever lags behind misses no message: they are stored.
            event = events.recv() => match event {
                Ok((other, _)) if other != *id => {}
                Ok((_, Heard::Event(Event::Message(message)))) => {
                    show_change(session, &group, &message.body, message.sender.as_bytes());
                    shown = show_messages(session, &group, shown)?;
                }
                Ok((_, Heard::Event(event))) => show_event(screen, &event),
                _ => shown = show_messages(session, &group, shown)?,
            },
            line = next_line(session.typed.as_ref()) => match line {
                Some(line) if line.trim().is_empty() => {}
                Some(line) => if let Err(error) = dgroups.send(id, line.as_bytes()).await {
                    screen.note(format_args!("not sent: {error}"));
                },
                None => return deliver(session, id).await,
            },
            reason = end_of(&mut ended) => bail!(reason),
            () = session.ends.cancelled() => return Ok(()),
            () = &mut interrupted, if matches!(screen, Screen::Own) => return Ok(()),
        }
    }
}

/// Shows a DGroup.
pub(super) async fn status(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    let (dgroup, screen) = (session.app.dgroups().session(id)?, &session.screen);
    let ended = session.app.dgroups().problem(id)?;
    dgroup.caught_up(CATCH_UP_TIMEOUT).await;
    // Others wait for the commits by which they were added just now. What is left is counted below.
    let _ = timeout(STATUS_SEND_TIMEOUT, dgroup.flushed()).await;
    let view = dgroup.with(|dgroup| dgroup.view());
    let is_outdated = dgroup.with(|dgroup| dgroup.is_outdated());
    screen.say(hex::encode(view.id.0));
    if let Some(name) = session.client.group_name(&local_id(&AnyGroupId::Dimls(*id))?)? {
        screen.say(format_args!("  name      {name}"));
    }
    screen.say("  kind      dimls: needs no order and no quorum");
    if let Some(next) = dgroup.with(|dgroup| dgroup.successor()) {
        screen.say(format_args!("  successor {}", hex::encode(next.0)));
    }
    let trouble =
        ended.borrow().clone().or_else(|| is_outdated.then(|| DimlsError::other_device().to_string()));
    if let Some(trouble) = trouble {
        screen.say(format_args!("  trouble   {trouble}"));
    }
    if let Some(by) = &view.removed_by {
        screen.say(format_args!("  removed by {}; ask for a new group", show::name(by.as_bytes())));
    }
    screen
        .say(format_args!("  own Send Group in epoch {}; {} items wait to be sent", view.epoch, view.outbox));
    for peer in &view.peers {
        let standing = match (peer.lost, peer.in_own_group, peer.entered) {
            _ if !view.members.contains(&peer.client) => "removed",
            (true, ..) => "cannot be followed until it has added this client again",
            (_, false, _) => "has not come yet",
            (_, _, None) => "has not added this client yet",
            _ => "reads and is read",
        };
        screen.say(format_args!(
            "  {:<16} {standing}; epoch {}, its latest update {}, taken in up to {}; {} items wait",
            show::name(peer.client.as_bytes()),
            peer.entered.unwrap_or_default(),
            peer.updated,
            peer.taken.unwrap_or_default(),
            peer.waiting
        ));
    }
    Ok(())
}

fn show_event(screen: &Screen, event: &Event) {
    let name = |client: &mls_client::ClientId| show::name(client.as_bytes());
    match event {
        Event::Removed { member, by } => {
            screen.note(format_args!("* {} was removed by {}", name(member), name(by)));
        }
        Event::Lost { owner } => {
            screen.note(format_args!(
                "* what {} says cannot be read until it has added this client again, which it is asked for",
                name(owner)
            ));
        }
        Event::Rejected { reason: Rejected::NotMine, .. } => {
            screen.note(
                "* this state file is older than what was sent under your name: it was restored from a copy",
            );
        }
        Event::Rejected { owner, reason, .. } => {
            screen.note(format_args!("* an item of {} was rejected: {reason}", name(owner)));
        }
        // Messages are shown from the store.
        Event::Message(_) | Event::Entered { .. } | Event::Waiting { .. } => {}
    }
}

/// Sends what is in the outbox, and takes in what there is meanwhile. What cannot be sent now is sent by the next command.
pub(super) async fn deliver(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    const LATER: &str = "not sent yet, the gateway cannot be reached; the next command tries again";
    session.reach().await.context(LATER)?;
    let mut ended = session.app.dgroups().problem(id)?;
    let dgroup = session.app.dgroups().session(id)?;
    tokio::select! {
        reason = end_of(&mut ended) => bail!(reason),
        sent = timeout(DELIVERY_TIMEOUT, dgroup.flushed()) => sent.context(LATER),
    }
}

/// Waits until a group is not followed any more. Returns why.
async fn end_of(ended: &mut watch::Receiver<Option<String>>) -> String {
    let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    reason.unwrap_or_else(|| "the subscription to the group has ended".into())
}
