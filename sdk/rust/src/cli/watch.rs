//! Following a group, and talking in it.

use std::{
    io::{IsTerminal, stdin},
    pin::pin,
    time::Duration,
};

use mls_client::{
    AnyGroupId, Client, Event, EventKind, GroupId, LeftReason, Status, app,
    content::{self, Content},
};
use tokio::{
    sync::{Notify, broadcast::error::RecvError},
    time::{Instant, sleep},
};

use super::{
    args::GroupArg,
    commands, dimls,
    handover::next_line,
    screen::{Screen, interrupted},
    session::Session,
    show,
};

/// Messages shown at once.
const PAGE: usize = 500;

/// How often those are invited who were not there before.
const AWAITED: Duration = Duration::from_secs(5);

/// How long after one change of order the next is not mentioned: a backlog makes many.
const REORDERED_QUIET: Duration = Duration::from_secs(60);

fn show_notices_of(session: &Session, event: &Event) {
    if !matches!(event.kind, EventKind::MessageReceived { .. } | EventKind::MessageSent { .. }) {
        show_notices(session);
    }
}

/// Shows a group's messages after number `shown`, and those that come.
pub(super) async fn watch(session: &Session, group: &GroupArg, shown: u64) -> anyhow::Result<()> {
    let (client, screen) = (&session.client, &session.screen);
    if session.typed.is_some() && matches!(screen, Screen::Own) && stdin().is_terminal() {
        screen.note("Each line is sent. End with Ctrl-D.");
    }
    let group = match session.group(group.id.as_deref()).await? {
        AnyGroupId::Logged(group) => group,
        AnyGroupId::Dimls(id) => return dimls::watch(session, &id, shown).await,
    };
    let (mut events, mut transients, mut notices) =
        (client.events(), client.transients(), client.notice_count());
    let (mut reorderings, mut reordered_at) = (client.reorderings(), None::<Instant>);
    let mut revocation = client.revocation();
    // The session may have learnt it for an earlier command.
    revocation.mark_changed();
    let handle = session.app.handle((&group).into());
    let mut shown = show_messages(session, &handle, shown)?;
    show_notices(session);
    session.app.run();
    let mut talking = pin!(talk(session, &group));
    let mut inviting = pin!(invite_awaited(session, &group));
    let (troubled, mut trouble) = (Notify::new(), None);
    let mut given_up = pin!(until_given_up(client, &group, &troubled));
    let mut interrupted = pin!(interrupted());
    loop {
        tokio::select! {
            event = events.recv() => match event.inspect(|event| show_notices_of(session, event)) {
                Ok(Event { group, kind: EventKind::WelcomeUnusable { reason } }) => {
                    screen.note(show::unusable_invitation(&group, &reason));
                }
                Ok(event) if event.group == group => {
                    match event.kind {
                        EventKind::MessageSent { .. } => shown = show_messages(session, &handle, shown)?,
                        EventKind::MessageReceived { body, sender, .. } => {
                            show_change(session, &handle, &body, &sender);
                            shown = show_messages(session, &handle, shown)?;
                        }
                        EventKind::Joined { .. } if trouble.take().is_some() => screen.note("* you are in the group again"),
                        // The client may come back from these, and every attempt may report them again.
                        kind @ (EventKind::Stuck { .. } | EventKind::LogRejected { .. } | EventKind::Left { reason: LeftReason::Removed { .. } }) => {
                            if trouble.as_ref() != Some(&kind) {
                                show_event(screen, &kind);
                                troubled.notify_one();
                                trouble = Some(kind);
                            }
                        }
                        other => if show_event(screen, &other) { break },
                    }
                }
                Ok(event) => if let EventKind::Joined { .. } = event.kind {
                    screen.note(format_args!("* you were added to another group, {}", hex::encode(&event.group)));
                    show_inviter(session, &event.group);
                },
                Err(RecvError::Lagged(_)) => shown = show_messages(session, &handle, shown)?,
                Err(RecvError::Closed) => break,
            },
            heard = transients.recv() => if let Ok(heard) = heard && heard.group == group {
                let who = show::speaker(&heard.sender, client.id());
                screen.note(format_args!("* in passing, {who}: {}", String::from_utf8_lossy(&heard.body)));
            },
            moved = reorderings.recv() => {
                if moved.is_ok_and(|moved| moved.group == group) && reordered_at.is_none_or(|at| at.elapsed() > REORDERED_QUIET) {
                    screen.note("* the log orders messages differently than they were shown here: see `history`");
                    reordered_at = Some(Instant::now());
                }
            }
            () = &mut given_up => {
                if !matches!(client.group(&group)?.status, Status::Left(_)) {
                    screen.note("* the group cannot be followed any further; try `rejoin`");
                }
                break;
            }
            Ok(()) = revocation.changed() => if let Some(refusal) = revocation.borrow().clone() {
                return Err(mls_client::Error::from(refusal).into());
            },
            Ok(()) = notices.changed() => show_notices(session),
            () = &mut talking => break,
            () = &mut inviting => {}
            () = session.ends.cancelled() => break,
            () = &mut interrupted, if matches!(screen, Screen::Own) => break,
        }
    }
    // What was sent last.
    show_messages(session, &handle, shown)?;
    Ok(())
}

/// Returns once the client has been `troubled`, and does not come back by a resync or a new leaf.
async fn until_given_up(client: &Client, group: &GroupId, troubled: &Notify) {
    loop {
        troubled.notified().await;
        loop {
            match client.sync(group).await {
                Ok(view) if matches!(view.status, Status::Stuck { .. } | Status::Left(_)) => return,
                Ok(_) => break,
                Err(error) if error.is_temporary() => sleep(AWAITED).await,
                Err(_) => return,
            }
        }
    }
}

fn show_inviter(session: &Session, group: &GroupId) {
    if let (Ok(false), Ok(Some(inviter))) =
        (session.client.is_confirmed(group), session.client.inviter(group))
    {
        let (inviter, id) = (show::name(&inviter), hex::encode(group));
        session
            .screen
            .note(format_args!("* {inviter} invites you: `accept -g {id:.8}` or `decline -g {id:.8}`"));
    }
}

/// On a full disk they stay new, and watching goes on.
fn show_notices(session: &Session) {
    if let Err(error) = session.show_new_notices() {
        session.screen.note(format_args!("* there is a notice, which `status` shows: {error}"));
    }
}

/// Sends each line that is typed, until there are no more.
async fn talk(session: &Session, group: &GroupId) {
    while let Some(line) = next_line(session.typed.as_ref()).await {
        if !line.trim().is_empty()
            && let Err(error) = session.client.send(group, line).await
        {
            session.screen.note(format_args!("not sent yet: {error}"));
        }
    }
}

/// Says if there is no gateway, and invites those who come and were not there before. Never returns.
async fn invite_awaited(session: &Session, group: &GroupId) {
    if let Err(error) = session.reach_for(group).await {
        session.screen.note(format_args!("* {error} Trying on."));
    }
    loop {
        if let Err(error) = commands::invite_awaited(session, group).await {
            tracing::debug!(%error, "nobody who was awaited is invited now");
        }
        sleep(AWAITED).await;
    }
}

/// Shows the messages after entry `shown`. Returns the last entry that was shown.
pub(super) fn show_messages(session: &Session, group: &app::Group, mut shown: u64) -> anyhow::Result<u64> {
    loop {
        let page = group.messages(shown, PAGE)?;
        for message in &page {
            session.screen.say(show::message(session, group, message));
            shown = message.seq;
        }
        session.screen.shown(shown);
        if page.len() < PAGE {
            return Ok(shown);
        }
    }
}

/// Shows the message that a reaction, edit or deletion is about, as it is now.
pub(super) fn show_change(session: &Session, group: &app::Group, body: &[u8], sender: &[u8]) {
    let Ok(content) = Content::decode(body) else { return };
    let id = content::message_id(
        &content::sender_uri(sender),
        &content::room_uri(group.id()),
        body,
        &content.salt,
    )
    .to_string();
    if let Some(item) = group.item(&id).ok().flatten().filter(|item| item.id != id) {
        session.screen.note(format_args!("* changed: {}", super::timeline::describe(&item)));
    }
}

/// Shows what is worth knowing. Returns whether there is nothing to watch any more.
fn show_event(screen: &Screen, event: &EventKind) -> bool {
    match event {
        EventKind::MemberAdded { member } => screen.note(format_args!("* {} has come", show::name(member))),
        EventKind::MemberRemoved { member } => screen.note(format_args!("* {} has gone", show::name(member))),
        EventKind::ModeChanged { mode } => screen.note(format_args!("* {}", show::mode(*mode))),
        EventKind::BranchAdvanced { epoch, by, .. } => {
            screen.note(format_args!(
                "* {} changed the group on a branch: epoch {epoch}, provisional",
                show::name(by)
            ));
        }
        EventKind::PutAside { entries, late, .. } => {
            let why = if *late { "came too late" } else { "belong to a branch that has lost" };
            screen.note(format_args!(
                "* {entries} changes or messages {why}; they stay readable, and what matters is done again"
            ));
        }
        EventKind::WentBack { to: Some(_), .. } => {
            screen.note("* your branch has lost; you are back where everybody is");
        }
        EventKind::WentBack { to: None, .. } => {
            screen.note("* the branch that you were added on has lost; whoever added you adds you again");
        }
        EventKind::StatesDeleted { deleted, .. } => {
            screen.note(format_args!("* everybody has read up to here: {deleted} old states were deleted"));
        }
        EventKind::MessageUnreadable { seq, reason, .. } => {
            screen.note(format_args!("* the message in entry {seq} cannot be read: {reason}"));
        }
        EventKind::MessageRefused { reason, .. } => {
            screen.note(format_args!("* a message of yours was refused: {reason}"))
        }
        EventKind::Stuck { reason, .. } => {
            screen.note(format_args!("* a commit cannot be processed ({reason}); trying to resync"));
        }
        EventKind::LogRejected { reason } => {
            screen.note(format_args!("* the log was rejected: {reason}; trying to resync"));
        }
        EventKind::Left { reason: LeftReason::Removed { by } } => {
            screen.note(format_args!("* you were removed by {}", show::name(by)));
        }
        EventKind::Left { reason: LeftReason::RemovedUnseen } => {
            screen.note("* you were removed while you were away");
            return true;
        }
        EventKind::Left { .. } => {
            screen.note("* you have left");
            return true;
        }
        EventKind::Closed => {
            screen.note("* the group was closed");
            return true;
        }
        _ => {}
    }
    false
}
