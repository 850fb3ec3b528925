//! `watch`: follows a group of any kind through the app's events, and sends the lines that the user types.

use std::{
    io::{IsTerminal, stdin},
    pin::pin,
    time::Duration,
};

use anyhow::bail;
use mls_client::app::{ErrorReason, Event, EventKind, Group, GroupStatus};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    commands,
    handover::next_line,
    screen::{Screen, interrupted},
    session::{Session, has_ended, is_dimls},
    show, timeline,
};

/// Messages that are loaded at a time.
const PAGE: usize = 500;
/// Pause between attempts to invite the awaited people, or to resync.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A change of order is mentioned at most once in this time, because a backlog causes many.
const REORDERED_QUIET: Duration = Duration::from_secs(60);

/// Shows a group's messages after the number `shown`, and then new ones as they arrive.
pub(super) async fn watch(session: &Session, group: &Group, shown: u64) -> anyhow::Result<()> {
    let screen = &session.screen;
    if session.typed.is_some() && matches!(screen, Screen::Own) && stdin().is_terminal() {
        screen.note("Each line is sent. End with Ctrl-D.");
    }
    let (mut events, troubled) = (session.app.events(), Notify::new());
    let mut watch = Watch { session, group, shown, trouble: None, troubled: &troubled, reordered_at: None };
    watch.show_messages()?;
    // An earlier command of this process may have had the event.
    if let Some(problem) = group.problem()?.filter(|problem| problem.reason == ErrorReason::NotFollowed) {
        bail!(problem.message);
    }
    let mut talking = pin!(talk(session, group));
    let mut following = pin!(follow(session, group, &troubled));
    let mut interrupted = pin!(interrupted());
    let mut done = loop {
        tokio::select! {
            event = events.next() => match event.map(|event| watch.handle(event)) {
                Some(Ok(Next::Continue)) => {}
                Some(Ok(Next::End)) | None => break Ok(()),
                Some(Err(error)) => break Err(error),
            },
            done = &mut following => break done,
            done = &mut talking => break done,
            () = session.ends.cancelled() => break Ok(()),
            () = &mut interrupted, if matches!(screen, Screen::Own) => break Ok(()),
        }
    };
    // A notice is new only once, so those that were taken from the store have to be printed.
    while let Some(event) = events.try_next() {
        done = done.and(watch.handle(event).map(drop));
    }
    done.and_then(|()| watch.show_messages())
}

enum Next {
    Continue,
    End,
}

struct Watch<'a> {
    session: &'a Session,
    group: &'a Group,
    /// The number of the last message that was printed.
    shown: u64,
    /// The last event after which the client has to resync. Every attempt may report it again.
    trouble: Option<EventKind>,
    troubled: &'a Notify,
    reordered_at: Option<Instant>,
}

impl Watch<'_> {
    fn handle(&mut self, event: Event) -> anyhow::Result<Next> {
        let (screen, is_here) = (&self.session.screen, event.group.as_ref() == Some(self.group));
        match (&event.kind, &event.group) {
            (EventKind::Lagged { .. }, _) => self.show_messages()?,
            (EventKind::Problem { error }, None) => bail!("{} ({})", error.message, error.reason),
            (EventKind::Invited { inviter }, Some(group)) if !is_here && !inviter.is_empty() => {
                let (inviter, id) = (show::person(inviter), group.id().to_string());
                screen.note(format_args!(
                    "* {inviter} invites you: `accept -g {id:.8}` or `decline -g {id:.8}`"
                ));
            }
            _ if is_here => return self.handle_own(event),
            (EventKind::Joined, Some(group)) => {
                screen.note(format_args!("* you were added to another group, {}", group.id()));
            }
            (EventKind::Problem { error }, _) if error.reason != ErrorReason::WelcomeUnusable => {}
            (EventKind::Unreadable { .. }, _) => {}
            _ => show::warning(screen, &event),
        }
        Ok(Next::Continue)
    }

    /// Handles an event of the watched group.
    fn handle_own(&mut self, event: Event) -> anyhow::Result<Next> {
        let screen = &self.session.screen;
        let is_trouble = match &event.kind {
            EventKind::Problem { error } => {
                matches!(error.reason, ErrorReason::Stuck | ErrorReason::LogRejected)
            }
            EventKind::Left { reason, by } => *reason == GroupStatus::Removed && !by.is_empty(),
            _ => false,
        };
        if is_trouble {
            if self.trouble.replace(event.kind.clone()).as_ref() == Some(&event.kind) {
                return Ok(Next::Continue);
            }
            self.troubled.notify_one();
        }
        match &event.kind {
            EventKind::Message { .. } => self.show_messages()?,
            EventKind::Problem { error } if error.reason == ErrorReason::NotFollowed => {
                bail!("{}", error.message)
            }
            kind => match self.describe(kind) {
                Some(line) => screen.note(format_args!("* {line}")),
                None => show::warning(screen, &event),
            },
        }
        Ok(if matches!(event.kind, EventKind::Left { .. }) && !is_trouble {
            Next::End
        } else {
            Next::Continue
        })
    }

    /// The line for an event of the watched group, unless it needs none or is a [warning](show::warning).
    fn describe(&mut self, event: &EventKind) -> Option<String> {
        Some(match event {
            EventKind::ItemChanged { id } => {
                format!("changed: {}", timeline::describe(&self.group.item(id).ok()??))
            }
            EventKind::Transient { sender, is_own, device, text, .. } => {
                let who = show::speaker(&self.session.app, sender, *is_own, device.as_deref());
                format!("in passing, {who}: {text}")
            }
            EventKind::Reordered if self.reordered_at.is_none_or(|at| at.elapsed() > REORDERED_QUIET) => {
                self.reordered_at = Some(Instant::now());
                "the log orders messages differently than they were shown here: see `history`".into()
            }
            EventKind::Joined => self.trouble.take().map(|_| "you are in the group again".into())?,
            EventKind::MemberAdded { member } => format!("{} has come", show::person(member)),
            EventKind::MemberRemoved { member } => format!("{} has gone", show::person(member)),
            EventKind::Quorum { is_there: true } => {
                "the group is ordered by a quorum: what is accepted is final".into()
            }
            EventKind::Quorum { is_there: false } => {
                "no quorum: the group goes on here by itself, and what is accepted is provisional".into()
            }
            EventKind::Commit { is_provisional: true, by, epoch, .. } => {
                format!("{} changed the group on a branch: epoch {epoch}, provisional", show::person(by))
            }
            EventKind::WentBack { to: Some(_), .. } => {
                "your branch has lost; you are back where everybody is".into()
            }
            EventKind::WentBack { to: None, .. } => {
                "the branch that you were added on has lost; whoever added you adds you again".into()
            }
            EventKind::Left { reason: GroupStatus::Removed, by } if by.is_empty() => {
                "you were removed while you were away".into()
            }
            EventKind::Left { reason: GroupStatus::Removed, by } => {
                format!("you were removed by {}", show::person(by))
            }
            EventKind::Left { reason: GroupStatus::Closed, .. } => "the group was closed".into(),
            EventKind::Left { .. } => "you have left".into(),
            _ => return None,
        })
    }

    /// Prints the new messages. They are read from the store, so a dropped event loses none.
    fn show_messages(&mut self) -> anyhow::Result<()> {
        loop {
            let page = self.group.messages(self.shown, PAGE)?;
            for message in &page {
                self.session.screen.say(show::message(&self.session.app, self.group, message));
                self.shown = message.seq;
            }
            self.session.screen.shown(self.shown);
            if page.len() < PAGE {
                return Ok(());
            }
        }
    }
}

/// Sends each line of standard input, and returns at its end.
async fn talk(session: &Session, group: &Group) -> anyhow::Result<()> {
    while let Some(line) = next_line(session.typed.as_ref()).await {
        if !line.trim().is_empty()
            && let Err(error) = group.send(line).await
        {
            session.screen.note(format_args!("not sent yet: {error}"));
        }
    }
    // In a DiMLS group, `send` only stores the message.
    if is_dimls(group) { session.deliver(group).await } else { Ok(()) }
}

/// Runs the app in the background. Returns when the group is lost for good.
async fn follow(session: &Session, group: &Group, troubled: &Notify) -> anyhow::Result<()> {
    if is_dimls(group) {
        // It is followed since it was first read, and its gateway may have no cluster for the other groups.
        return std::future::pending().await;
    }
    session.app.run();
    tokio::select! {
        () = until_lost(group, troubled) => {}
        () = keep_inviting(session, group) => {}
    }
    if !has_ended(group.state()?.status) {
        session.screen.note("* the group cannot be followed any further; try `rejoin`");
    }
    Ok(())
}

/// Returns once neither a resync nor a new leaf has brought the client back after it was `troubled`.
async fn until_lost(group: &Group, troubled: &Notify) {
    loop {
        troubled.notified().await;
        let mut synced = group.sync().await;
        while synced.as_ref().is_err_and(|error| error.is_temporary) {
            sleep(RETRY_PAUSE).await;
            synced = group.sync().await;
        }
        let is_member = group.state().is_ok_and(|state| !has_ended(state.status));
        if synced.is_err() || !is_member || group.problem() != Ok(None) {
            return;
        }
    }
}

/// Warns if there is no gateway, and invites the awaited people as they return to it. Never returns.
async fn keep_inviting(session: &Session, group: &Group) {
    if let Err(error) = session.reach_for(group).await {
        session.screen.note(format_args!("* {error} Retrying."));
    }
    loop {
        if let Err(error) = commands::invite_awaited(session, group).await {
            tracing::debug!(%error, "the awaited people are not invited now");
        }
        sleep(RETRY_PAUSE).await;
    }
}
