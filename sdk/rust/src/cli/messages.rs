//! What was said, what waits to be said, and other ways to say it.

use anyhow::ensure;
use mls_client::{WaitingChange, WaitingState};

use super::{args::GroupArg, session::Session, show};

/// Shows the newest `count` messages before the one with the number `before`.
pub(super) async fn history(
    session: &Session,
    before: Option<u64>,
    count: u32,
    group: &GroupArg,
) -> anyhow::Result<()> {
    let (client, screen, count) = (&session.client, &session.screen, count as usize);
    let group = session.with_log(group.id.as_deref(), "page through").await?;
    if before.is_none() {
        let read = async {
            session.reach_for(&group).await?;
            client.sync(&group).await
        };
        if let Err(error) = read.await {
            screen.note(format_args!("Showing the last known state: {error}"));
        }
    }
    let group = session.app.handle((&group).into());
    let mut page = group.page(before, count.saturating_add(1))?;
    if page.len() > count {
        page.remove(0);
        screen.note(format_args!("Older ones: add `--before {}`.", page[0].seq));
    }
    for message in &page {
        let time = match message.accepted_at {
            None if message.is_provisional => "provisional".into(),
            time => show::time(time),
        };
        screen.say(format_args!(
            "{:>6}  {time:<20}  {}",
            message.seq,
            show::message(session, &group, message)
        ));
    }
    Ok(())
}

/// Says something that is stored nowhere.
pub(super) async fn send_transient(
    session: &Session,
    text: &[String],
    group: &GroupArg,
) -> anyhow::Result<()> {
    session.reach().await?;
    let group = session.with_log(group.id.as_deref(), "send transient messages in").await?;
    session.client.sync(&group).await?;
    session.client.send_transient(&group, text.join(" ").as_bytes()).await?;
    session.screen.say("Sent to the members who are watching now.");
    Ok(())
}

/// Stores a message to be sent later.
pub(super) async fn queue(
    session: &Session,
    text: &[String],
    is_quiet: bool,
    group: &GroupArg,
) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "queue messages in").await?;
    session.screen.say(session.client.queue(&group, text.join(" ").into_bytes(), is_quiet)?);
    session.screen.note("It waits under this number, until `flush`, `send` or `watch` sends it.");
    Ok(())
}

fn state(state: WaitingState) -> &'static str {
    if state == WaitingState::Queued { "queued" } else { "submitted" }
}

/// Lists the messages and changes that are not in the log yet, and the changes of the account.
pub(super) async fn waiting(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let (of_account, of_groups): (Vec<_>, Vec<_>) =
        session.client.waiting_changes()?.into_iter().partition(|change| change.group.is_none());
    for change in &of_account {
        session.screen.say(format_args!("{:>6}  {:<9}  * account: {change}", change.id, state(change.state)));
    }
    let group = match session.with_log(group.id.as_deref(), "list waiting messages of").await {
        Err(_) if group.id.is_none() && !of_account.is_empty() => return Ok(()),
        group => group?,
    };
    let line = |change: &WaitingChange| (change.id, state(change.state), format!("* {change}"));
    let mut lines: Vec<_> =
        of_groups.iter().filter(|change| change.group.as_ref() == Some(&group)).map(line).collect();
    lines.extend(
        session.app.handle((&group).into()).waiting()?.into_iter().map(|of| (of.id, of.state, of.text)),
    );
    lines.sort_by_key(|(id, ..)| *id);
    for (id, state, text) in &lines {
        session.screen.say(format_args!("{id:>6}  {state:<9}  {text}"));
    }
    if lines.is_empty() {
        session.screen.say("No message waits.");
    }
    Ok(())
}

/// Takes a queued message or change back.
pub(super) async fn cancel(session: &Session, id: u64, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "cancel messages in").await?;
    if session.client.cancel_change(Some(&group), id)? {
        session.screen.say(format_args!("The change {id} is not made."));
        return Ok(());
    }
    ensure!(
        session.client.cancel(&group, id)?,
        "no message {id} is queued: one that was submitted may have been read already (see `waiting`)"
    );
    session.screen.say(format_args!("The message {id} is not sent."));
    Ok(())
}

/// Takes a queued change of the account back.
pub(super) fn cancel_in_account(session: &Session, id: u64) -> anyhow::Result<()> {
    ensure!(
        session.client.cancel_change(None, id)?,
        "no change {id} of your account is queued (see `waiting`)"
    );
    session.screen.say(format_args!("The change {id} is not made."));
    Ok(())
}

/// Makes the changes and sends the messages that wait.
pub(super) async fn flush(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let client = &session.client;
    let has_account_changes = client.waiting_changes()?.iter().any(|change| change.group.is_none());
    let account = client.resume_account().await;
    let group = match session.with_log(group.id.as_deref(), "flush").await {
        Err(_) if group.id.is_none() && has_account_changes => return Ok(account?),
        group => group?,
    };
    session.reach_for(&group).await?;
    client.sync(&group).await?;
    // Invitations need a quorum, which the messages of a DeMLS group do not.
    client.flush(&group).await?;
    client.resume(&group).await?;
    client.flush(&group).await?;
    session.screen.say("No message waits.");
    Ok(account?)
}
