//! The commands of a messenger: posts, reactions, edits, conversations, attachments and history.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{self, Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use clap::{Args as ClapArgs, Subcommand};
use mls_client::{
    app::{AttachmentStore, Delivery, Group, GroupKind, Page, Post, TimelineItem},
    limits::{MAX_ARCHIVE_BYTES, MAX_ATTACHMENT_BYTES, MAX_PAGE_ITEMS, WELCOME_WAIT},
};
use serde::{Deserialize, Serialize};

use super::{
    args::{Args, GroupArg},
    session::Session,
    show,
};

/// How many digits of a message's id are shown.
const SHORT_ID: usize = 10;

/// A command may be handed to a process with another working directory.
fn absolute(path: &str) -> std::io::Result<PathBuf> {
    path::absolute(path)
}

#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(super) enum TimelineCommand {
    /// Send a message that can be a reply, expire or carry files, and print its id. It uses the MIMI content format; `send` sends plain bytes.
    Post {
        /// Message text. Multiple words are joined with spaces.
        #[arg(required_unless_present = "attach")]
        text: Vec<String>,
        /// Id of the message to reply to, as `timeline` shows it.
        #[arg(long, value_name = "ID")]
        reply_to: Option<String>,
        /// Id of the first message of the thread to post in.
        #[arg(long, value_name = "ID")]
        thread: Option<String>,
        /// Have all members delete the message after this many seconds.
        #[arg(long, value_name = "SECONDS")]
        expires_in: Option<u64>,
        /// A file of up to 32 MiB to encrypt and upload to --store. Repeatable.
        #[arg(long, value_name = "FILE", value_parser = absolute)]
        attach: Vec<PathBuf>,
        #[command(flatten)]
        store: StoreArgs,
        #[command(flatten)]
        group: GroupArg,
    },
    /// React to a message.
    React {
        /// Id of the message, as `timeline` shows it.
        message: String,
        /// The reaction, usually one emoji.
        emoji: String,
        /// Take the reaction back.
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Replace the text of one of your messages.
    Edit {
        /// Id of the message, as `timeline` shows it.
        message: String,
        /// The new text.
        #[arg(required = true)]
        text: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Delete a message for all members. You must be its author or an admin.
    DeleteMessage {
        /// Id of the message, as `timeline` shows it.
        message: String,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's latest messages with their ids, edits, reactions and attachments.
    Timeline {
        /// Show only messages before the one with this id.
        #[arg(long, value_name = "ID")]
        before: Option<String>,
        /// Show only the replies in the thread that begins with this message.
        #[arg(long, value_name = "ID")]
        thread: Option<String>,
        /// Number of messages to show.
        #[arg(long, short = 'n', default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=MAX_PAGE_ITEMS as i64))]
        count: u16,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Mark a group's messages as read, on all your devices.
    MarkRead {
        #[command(flatten)]
        group: GroupArg,
    },
    /// List your conversations with their unread counts and last messages, the most recent first.
    Conversations,
    /// Print the id of your direct conversation with a person, and create it if there is none.
    Direct {
        /// Name of the person.
        person: String,
        /// Create a group of kind `demls`, which keeps working during a network partition.
        #[arg(long)]
        demls: bool,
    },
    /// Download an attachment from --store, verify it, and save it.
    Download {
        /// Id of the message, as `timeline` shows it.
        message: String,
        /// The file to create.
        #[arg(value_parser = absolute)]
        output: PathBuf,
        /// Which of the message's attachments, counted from 1.
        #[arg(long, default_value_t = 1)]
        number: usize,
        #[command(flatten)]
        store: StoreArgs,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Write the messages of all your groups to an encrypted archive, for `import` on another of your devices.
    Export(ArchiveArgs),
    /// Add the messages of an archive that `export` has written to this device.
    Import(ArchiveArgs),
}

#[derive(Debug, ClapArgs, Serialize, Deserialize)]
pub(super) struct StoreArgs {
    /// URL of the attachment store. `mls-gateway dev` prints that of its own.
    #[arg(long, env = "CONCORDAT_ATTACHMENT_STORE", value_name = "URL")]
    store: Option<String>,
    /// File with a bearer token for the attachment store.
    #[arg(long, env = "CONCORDAT_ATTACHMENT_TOKEN_FILE", value_name = "FILE", value_parser = absolute)]
    store_token_file: Option<PathBuf>,
}

#[derive(Debug, ClapArgs, Serialize, Deserialize)]
pub(super) struct ArchiveArgs {
    /// The archive.
    #[arg(value_parser = absolute)]
    file: PathBuf,
    /// File with the archive's key: 64 hex digits (from `openssl rand -hex 32`) or 32 raw bytes.
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    archive_key_file: PathBuf,
}

impl StoreArgs {
    fn open(&self) -> anyhow::Result<AttachmentStore> {
        let url = self.store.as_deref().context("attachments need a store: pass --store URL")?;
        let read = |file| fs::read_to_string(file).context("cannot read --store-token-file");
        Ok(AttachmentStore::new(url, self.store_token_file.as_ref().map(read).transpose()?.as_deref(), None)?)
    }
}

pub(super) async fn perform(command: &TimelineCommand, session: &Session) -> anyhow::Result<()> {
    let (app, screen) = (&session.app, &session.screen);
    match command {
        TimelineCommand::Post { text, reply_to, thread, expires_in, attach, store, group } => {
            let group = refreshed(session, group).await?;
            let (reply_to, thread) = (whole_ids(&group, reply_to)?, whole_ids(&group, thread)?);
            let mut post = Post {
                reply_to,
                thread,
                expires_in: expires_in.map(Duration::from_secs),
                ..Post::from(text.join(" "))
            };
            for file in attach {
                let (data, name) = (
                    read(file, MAX_ATTACHMENT_BYTES)?,
                    file.file_name().unwrap_or_default().to_string_lossy(),
                );
                post.attachments
                    .push(store.open()?.upload(&data, &name, media_type(file), screen.transfer()).await?);
            }
            screen.say(group.post(post).await?);
            session.deliver(&group).await?;
        }
        TimelineCommand::React { message, emoji, undo, group } => {
            let group = refreshed(session, group).await?;
            let id = whole_id(&group, message)?;
            if *undo { group.unreact(&id, emoji).await } else { group.react(&id, emoji).await }?;
            session.deliver(&group).await?;
        }
        TimelineCommand::Edit { message, text, group } => {
            let group = refreshed(session, group).await?;
            group.edit(&whole_id(&group, message)?, &text.join(" ")).await?;
            session.deliver(&group).await?;
        }
        TimelineCommand::DeleteMessage { message, group } => {
            let group = refreshed(session, group).await?;
            group.delete_message(&whole_id(&group, message)?).await?;
            session.deliver(&group).await?;
        }
        TimelineCommand::Timeline { before, thread, count, group } => {
            let group = refreshed(session, group).await?;
            let page = group.timeline(&Page {
                before: whole_ids(&group, before)?,
                thread: whole_ids(&group, thread)?,
                limit: (*count).into(),
            })?;
            if let Some(first) = page.items.first().filter(|_| page.has_older) {
                screen.note(format_args!("Older messages: add `--before {}`.", first.id));
            }
            for item in &page.items {
                let time = match item.delivery {
                    Delivery::Sending => "in the outbox".into(),
                    Delivery::Provisional => "provisional".into(),
                    Delivery::Sent => show::time(Some(item.time)),
                };
                screen.say(format_args!("{:.SHORT_ID$}  {time:<20}  {}", item.id, describe(item)));
            }
        }
        TimelineCommand::MarkRead { group } => {
            session.group(group).await?.mark_read(None)?;
            if let Err(error) = app.exchange_read_positions().await {
                screen.note(format_args!("Your other devices are updated later: {error}"));
            }
        }
        TimelineCommand::Conversations => {
            let refresh = async {
                session.reach().await?;
                app.sync().await?;
                anyhow::Ok(app.exchange_read_positions().await?)
            };
            if let Err(error) = refresh.await {
                screen.note(format_args!("The list may be out of date: {error}"));
            }
            for conversation in app.conversations()? {
                let title = conversation
                    .peer
                    .as_deref()
                    .map(show::person)
                    .or(conversation.name.map(|name| format!("{name:?}")));
                let state = if conversation.is_invitation {
                    "invitation".into()
                } else {
                    format!("{} unread", conversation.unread)
                };
                let last = conversation.last_message.as_ref().map(describe).unwrap_or_default();
                screen.say(format_args!(
                    "{:.8}  {:<24}  {state:<11}  {last}",
                    conversation.group_id,
                    title.unwrap_or_default()
                ));
            }
        }
        TimelineCommand::Direct { person, demls } => {
            session.reach().await?;
            session.reporting(app.receive_invitations(WELCOME_WAIT)).await?;
            screen
                .say(app.direct(person, if *demls { GroupKind::Demls } else { GroupKind::Mls }).await?.id());
        }
        TimelineCommand::Download { message, output, number, store, group } => {
            let group = refreshed(session, group).await?;
            let attachments =
                group.item(&whole_id(&group, message)?)?.map(|item| item.attachments).unwrap_or_default();
            let attachment = number.checked_sub(1).and_then(|index| attachments.get(index));
            let attachment = attachment.with_context(|| {
                format!("that message has {} attachments; see `timeline`", attachments.len())
            })?;
            create(output, &store.open()?.download(attachment, screen.transfer()).await?)?;
        }
        TimelineCommand::Export(ArchiveArgs { file, archive_key_file }) => {
            create(file, &app.export_history(&*Args::key_in(archive_key_file, "archive")?, None)?)?;
            screen.say(format_args!("Exported to {}. Keep its key apart from it.", file.display()));
        }
        TimelineCommand::Import(ArchiveArgs { file, archive_key_file }) => {
            let count = app.import_history(
                &read(file, MAX_ARCHIVE_BYTES)?,
                &*Args::key_in(archive_key_file, "archive")?,
            )?;
            screen.say(format_args!("Imported {count} messages."));
        }
    }
    Ok(())
}

/// One line for a message. What this program adds comes before the sender's text, which therefore cannot imitate it.
pub(super) fn describe(item: &TimelineItem) -> String {
    let mut marks = Vec::new();
    marks.extend(item.reply_to.iter().map(|id| format!("reply to {id:.SHORT_ID$}")));
    marks.extend(item.thread.iter().map(|id| format!("in thread {id:.SHORT_ID$}")));
    marks.extend((item.thread_replies > 0).then(|| format!("{} in its thread", item.thread_replies)));
    marks.extend(
        [(item.is_edited, "edited"), (item.is_deleted, "deleted")]
            .iter()
            .filter(|(is, _)| *is)
            .map(|(_, mark)| (*mark).into()),
    );
    marks.extend(item.expires_at.map(|at| format!("expires {}", show::time(Some(at)))));
    marks.extend(
        item.attachments.iter().map(|file| format!("file {:?} of {} bytes", file.filename, file.size)),
    );
    marks.extend(
        item.reactions.iter().map(|reaction| format!("{:?} {}", reaction.emoji, reaction.people.len())),
    );
    let who = if item.is_own { "you".into() } else { show::person(&item.person) };
    if marks.is_empty() {
        format!("{who}: {}", item.text)
    } else {
        format!("{who} ({}): {}", marks.join(", "), item.text)
    }
}

/// The selected group, read to its end if the gateway is reachable.
async fn refreshed(session: &Session, group: &GroupArg) -> anyhow::Result<Group> {
    let group = session.group(group).await?;
    session.refresh(&group).await;
    Ok(group)
}

fn whole_ids(group: &Group, id: &Option<String>) -> anyhow::Result<Option<String>> {
    id.as_deref().map(|id| whole_id(group, id)).transpose()
}

/// The id of the one message whose id begins so.
fn whole_id(group: &Group, start: &str) -> anyhow::Result<String> {
    let start = start.to_lowercase();
    if start.len() == 64 {
        return Ok(start);
    }
    let newest = group.timeline(&Page { limit: MAX_PAGE_ITEMS, ..Page::default() })?.items;
    match &Vec::from_iter(newest.into_iter().filter(|item| item.id.starts_with(&start)))[..] {
        [one] => Ok(one.id.clone()),
        [] => bail!(
            "none of the last {MAX_PAGE_ITEMS} messages has an id that begins with {start}; see `timeline`, or pass the whole id"
        ),
        _ => bail!("several ids begin with {start}; pass more digits"),
    }
}

fn media_type(file: &Path) -> &'static str {
    match file
        .extension()
        .map(|extension| extension.to_ascii_lowercase())
        .as_ref()
        .and_then(|extension| extension.to_str())
    {
        Some("png") => "image/png",
        Some("jpg" | "jpeg") => "image/jpeg",
        Some("gif") => "image/gif",
        Some("webp") => "image/webp",
        Some("pdf") => "application/pdf",
        _ => "application/octet-stream",
    }
}

fn read(file: &Path, limit: usize) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::new();
    let read = File::open(file).and_then(|opened| opened.take(limit as u64 + 1).read_to_end(&mut data));
    read.with_context(|| format!("cannot read {}", file.display()))?;
    ensure!(
        data.len() <= limit,
        "{} exceeds the limit of {limit} bytes; choose a smaller file",
        file.display()
    );
    Ok(data)
}

/// Never overwrites a file.
fn create(file: &Path, data: &[u8]) -> anyhow::Result<()> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
    let written = created.and_then(|mut created| created.write_all(data).and_then(|()| created.sync_all()));
    written.with_context(|| format!("cannot create {}; choose a name that is not in use", file.display()))
}
