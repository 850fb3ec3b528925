//! What was said, what waits to be said, and other ways to say it.

use anyhow::ensure;
use mls_client::{Place, WaitingState};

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
            screen.note(format_args!("What follows is what was known last: {error}"));
        }
    }
    let mut page = client.page(&group, before, count.saturating_add(1))?;
    if page.len() > count {
        page.remove(0);
        screen.note(format_args!("Older ones: add `--before {}`.", page[0].seq));
    }
    for message in &page {
        let time = match client.accepted_ms(&group, message.seq)? {
            None if matches!(message.place, Place::Branch { .. }) => "provisional".into(),
            time => show::time(time),
        };
        let who =
            if message.item.is_some() { "you".into() } else { show::speaker(&message.sender, client.id()) };
        let text = String::from_utf8_lossy(&message.body);
        screen.say(format_args!("{:>6}  {time:<20}  {who}: {text}", message.seq));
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

/// Lists the messages that are not in the log yet.
pub(super) async fn waiting(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "list waiting messages of").await?;
    let waiting = session.client.waiting(&group)?;
    for message in &waiting {
        let state = if matches!(message.state, WaitingState::Queued) { "queued" } else { "submitted" };
        let text = String::from_utf8_lossy(&message.body);
        session.screen.say(format_args!("{:>6}  {state:<9}  {text}", message.id));
    }
    if waiting.is_empty() {
        session.screen.say("No message waits.");
    }
    Ok(())
}

/// Takes a queued message back.
pub(super) async fn cancel(session: &Session, id: u64, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "cancel messages in").await?;
    ensure!(
        session.client.cancel(&group, id)?,
        "no message {id} is queued: one that was submitted may have been read already (see `waiting`)"
    );
    session.screen.say(format_args!("The message {id} is not sent."));
    Ok(())
}

/// Sends the messages that wait.
pub(super) async fn flush(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.with_log(group.id.as_deref(), "flush").await?;
    session.reach_for(&group).await?;
    session.client.sync(&group).await?;
    session.client.flush(&group).await?;
    session.screen.say("No message waits.");
    Ok(())
}
