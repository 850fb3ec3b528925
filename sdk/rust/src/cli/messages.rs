//! Plain messages: sending them, their history, and the outbox.

use std::time::Duration;

use anyhow::{Context, ensure};
use mls_client::app::{Group, Outcome};
use tokio::time::timeout;

use super::{
    args::GroupArg,
    commands::invite_awaited,
    session::{Session, is_dimls, may_branch, unsent},
    show,
    timeline::warn_of_failures,
};

/// How long a message to a DeMLS group waits for the invitation of awaited people.
const AWAITED_WAIT: Duration = Duration::from_secs(1);

/// Sends a message, and prints its place in the group.
pub(super) async fn send(
    session: &Session,
    group: &Group,
    text: &[String],
    is_quiet: bool,
) -> anyhow::Result<()> {
    let (screen, data) = (&session.screen, text.join(" ").into_bytes());
    if !is_dimls(group) {
        session.sync(group).await?;
    } else if is_quiet {
        anyhow::bail!("a group of kind `dimls` has no quiet messages: omit --quiet");
    } else if let Err(error) = session.reach().await {
        // A DiMLS message is stored offline too.
        group.send(data).await?;
        return Err(error).context(unsent(group));
    }
    // Inviting needs the nodes, which a message to a DeMLS group must not wait for.
    if !may_branch(group) {
        invite_awaited(session, group).await?;
    } else if let Ok(Err(error)) = timeout(AWAITED_WAIT, invite_awaited(session, group)).await {
        tracing::debug!(%error, "the awaited people are not invited now");
    }
    let Outcome { entry, epoch, absent, .. } =
        session.reporting(group.send_with_outcome(data, is_quiet)).await?;
    screen.say(match entry {
        Some(item) if is_dimls(group) => format!("Sent as item {item} of your stream."),
        Some(entry) => format!("Sent as entry {entry} in epoch {epoch}."),
        None => format!(
            "Sent on a branch in epoch {epoch}, provisionally: members elsewhere read it once it has reached the log."
        ),
    });
    for member in &absent {
        screen.note(format_args!("{} has not joined yet, and cannot read it.", show::person(member)));
    }
    // After a failure, a later command retries.
    _ = group.renew_old_keys().await;
    Ok(())
}

/// Shows the newest `count` messages before the one with the number `before`.
pub(super) async fn history(
    session: &Session,
    before: Option<u64>,
    count: u32,
    group: &GroupArg,
) -> anyhow::Result<()> {
    let (group, screen, count) =
        (session.with_log(group, "page through").await?, &session.screen, count as usize);
    if before.is_none() {
        session.refresh(&group).await;
    }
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
            show::message(&session.app, &group, message)
        ));
    }
    Ok(())
}

/// Sends a message that is not stored.
pub(super) async fn send_transient(
    session: &Session,
    text: &[String],
    group: &GroupArg,
) -> anyhow::Result<()> {
    session.reach().await?;
    let group = session.with_log(group, "send transient messages in").await?;
    group.sync().await?;
    group.send_transient(text.join(" ").as_bytes()).await?;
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
    let group = session.group(group).await?;
    session.screen.say(group.queue(text.join(" ").into_bytes(), is_quiet)?);
    session.screen.note("It waits under this number, until `flush`, `send` or `watch` sends it.");
    Ok(())
}

/// Lists the messages and changes that are not in the log yet, and the changes of the account.
pub(super) async fn waiting(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let (of_account, of_groups): (Vec<_>, Vec<_>) =
        session.app.waiting_changes()?.into_iter().partition(|change| change.group_id.is_none());
    for change in &of_account {
        session.screen.say(format_args!("{:>6}  {:<9}  * account: {change}", change.id, change.state));
    }
    let group = match session.group(group).await {
        Err(_) if group.id.is_none() && !of_account.is_empty() => return Ok(()),
        group => group?,
    };
    let changes = of_groups.iter().filter(|change| change.group_id == Some(group.id().to_string()));
    let mut lines = Vec::from_iter(changes.map(|change| (change.id, &*change.state, format!("* {change}"))));
    lines.extend(group.waiting()?.into_iter().map(|message| (message.id, message.state, message.text)));
    lines.sort_by_key(|(id, ..)| *id);
    for (id, state, text) in &lines {
        session.screen.say(format_args!("{id:>6}  {state:<9}  {text}"));
    }
    if lines.is_empty() {
        session.screen.say("No message waits.");
    }
    warn_of_failures(session, &group)
}

/// Cancels a queued message or change.
pub(super) async fn cancel(session: &Session, id: u64, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    if !is_dimls(&group) && session.app.cancel_change(Some(&group.id().to_string()), id)? {
        session.screen.say(format_args!("The change {id} is not made."));
        return Ok(());
    }
    ensure!(
        group.cancel(id)?,
        "no message {id} is queued: one that was submitted may have been read already (see `waiting`)"
    );
    session.screen.say(format_args!("The message {id} is not sent."));
    Ok(())
}

/// Cancels a queued change of the account.
pub(super) fn cancel_in_account(session: &Session, id: u64) -> anyhow::Result<()> {
    ensure!(session.app.cancel_change(None, id)?, "no change {id} of your account is queued (see `waiting`)");
    session.screen.say(format_args!("The change {id} is not made."));
    Ok(())
}

/// Makes the changes and sends the messages that wait.
pub(super) async fn flush(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let has_account_changes = session.app.waiting_changes()?.iter().any(|change| change.group_id.is_none());
    let account = session.app.flush_changes().await;
    let group = match session.group(group).await {
        Err(_) if group.id.is_none() && has_account_changes => return Ok(account?),
        group => group?,
    };
    if is_dimls(&group) {
        session.deliver(&group).await?;
    } else {
        session.sync(&group).await?;
        // Messages go first, because invitations need a quorum and the messages of a DeMLS group do not.
        group.flush().await?;
        group.flush_changes().await?;
        group.flush().await?;
    }
    session.screen.say("No message waits.");
    warn_of_failures(session, &group)?;
    Ok(account?)
}
