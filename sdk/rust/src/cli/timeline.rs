//! The commands of a messenger: posts, reactions, edits, search, conversations, attachments and history.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{self, Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use clap::{Args as ClapArgs, Subcommand, builder::RangedI64ValueParser};
use mls_client::{
    app::{
        Anchor, AttachmentStore, Delivery, Group, GroupKind, NewFile, Page, Post, Search, TimelineChangeKind,
        TimelineItem, TimelineQuery,
    },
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

const RETRY_OR_DISCARD: &str = "`retry ID` sends it again, and `discard ID` deletes it";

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
        /// A file of up to 32 MiB to encrypt and attach. Repeatable.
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
    /// Send again what `timeline` shows as not sent: a message, or your edit, deletion or reaction. Nothing that has
    /// failed is sent without this command.
    Retry {
        /// Id of the message, as `timeline` shows it.
        message: String,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Delete what `timeline` shows as not sent: a message, or your edit, deletion or reaction.
    Discard {
        /// Id of the message, as `timeline` shows it.
        message: String,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's latest messages with their ids, edits, reactions and attachments, and which of yours were not
    /// sent.
    Timeline(TimelineArgs),
    /// Find messages on this device by their text and file names, the newest first. Each line has the group's id, the
    /// message's id, the time and the message. `timeline -g GROUP --around ID` shows a message in its context.
    Search(SearchArgs),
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
    /// Download an attachment, verify it, and save it.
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
pub(super) struct TimelineArgs {
    /// Show only messages before the one with this id.
    #[arg(long, value_name = "ID", overrides_with_all = ["after", "around", "unread"])]
    before: Option<String>,
    /// Show only messages after the one with this id.
    #[arg(long, value_name = "ID", overrides_with_all = ["around", "unread"])]
    after: Option<String>,
    /// Show the message with this id, and those around it.
    #[arg(long, value_name = "ID", overrides_with = "unread")]
    around: Option<String>,
    /// Show the first unread message, and those around it. `mark-read` marks them as read.
    #[arg(long)]
    #[serde(default)]
    unread: bool,
    /// Show only the replies in the thread that begins with this message.
    #[arg(long, value_name = "ID")]
    thread: Option<String>,
    /// Also show who joined, left or was removed, and new names of the group.
    #[arg(long)]
    #[serde(default)]
    changes: bool,
    /// Leave out quiet messages, such as read receipts and those of `send --quiet`.
    #[arg(long)]
    #[serde(default)]
    no_quiet: bool,
    /// Number of messages to show.
    #[arg(long, short = 'n', default_value_t = 20, value_parser = page_size())]
    count: u16,
    #[command(flatten)]
    group: GroupArg,
}

#[derive(Debug, ClapArgs, Serialize, Deserialize)]
pub(super) struct SearchArgs {
    /// Words that a message must all contain, each as a whole word or as its beginning. Case, accents and
    /// punctuation are ignored.
    #[arg(required = true)]
    words: Vec<String>,
    /// Search only this group: its id, an id prefix or its local name. The default is all groups.
    #[arg(long, short = 'g', value_name = "ID")]
    group: Option<String>,
    /// Number of messages to show.
    #[arg(long, short = 'n', default_value_t = 20, value_parser = page_size())]
    count: u16,
    /// Continue with older messages. The previous search prints the value.
    #[arg(long, allow_hyphen_values = true)]
    cursor: Option<String>,
}

fn page_size() -> RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=MAX_PAGE_ITEMS as i64)
}

#[derive(Debug, ClapArgs, Serialize, Deserialize)]
pub(super) struct StoreArgs {
    /// URL of an attachment store to use instead of the gateway's.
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
    fn open(&self) -> anyhow::Result<Option<AttachmentStore>> {
        let Some(url) = &self.store else { return Ok(None) };
        let read = |file| fs::read_to_string(file).context("cannot read --store-token-file");
        Ok(Some(AttachmentStore::new(
            url,
            self.store_token_file.as_ref().map(read).transpose()?.as_deref(),
            None,
        )?))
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
            let mut files = Vec::new();
            for file in attach {
                let (data, name) = (
                    read(file, MAX_ATTACHMENT_BYTES)?,
                    file.file_name().unwrap_or_default().to_string_lossy(),
                );
                match store.open()? {
                    Some(store) => post
                        .attachments
                        .push(store.upload(&data, &name, media_type(file), screen.transfer()).await?),
                    None => files.push(NewFile::new(data, &name, media_type(file))),
                }
            }
            let id = group.post_files(post, files).await?;
            screen.say(&id);
            Target { group, id, had_failed: false }.deliver(session).await?;
        }
        TimelineCommand::React { message, emoji, undo, group } => {
            let target = Target::find(session, group, message).await?;
            let Target { group, id, .. } = &target;
            if *undo { group.unreact(id, emoji).await } else { group.react(id, emoji).await }?;
            target.deliver(session).await?;
        }
        TimelineCommand::Edit { message, text, group } => {
            let target = Target::find(session, group, message).await?;
            target.group.edit(&target.id, &text.join(" ")).await?;
            target.deliver(session).await?;
        }
        TimelineCommand::DeleteMessage { message, group } => {
            let target = Target::find(session, group, message).await?;
            target.group.delete_message(&target.id).await?;
            target.deliver(session).await?;
        }
        TimelineCommand::Retry { message, group } => {
            let target = Target::find(session, group, message).await?.failed()?;
            target.group.retry(&target.id).await?;
            Target { had_failed: false, ..target }.deliver(session).await?;
        }
        TimelineCommand::Discard { message, group } => {
            let target = Target::find(session, group, message).await?.failed()?;
            target.group.discard(&target.id)?;
        }
        TimelineCommand::Timeline(args) => timeline(session, args).await?,
        TimelineCommand::Search(args) => search(session, args).await?,
        TimelineCommand::MarkRead { group } => {
            session.group(group).await?.mark_read(None)?;
            if let Err(error) = app.exchange_read_positions().await {
                screen.note(format_args!("Your other devices are updated later: {error}"));
            }
        }
        TimelineCommand::Conversations => {
            refresh_all(session).await;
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
            let store = store.open()?.unwrap_or_else(|| app.attachment_store());
            create(output, &store.download(attachment, screen.transfer()).await?)?;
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

/// The message that a command acts on.
struct Target {
    group: Group,
    id: String,
    /// An earlier failure stays on the item, and says nothing about this command.
    had_failed: bool,
}

impl Target {
    async fn find(session: &Session, group: &GroupArg, start: &str) -> anyhow::Result<Target> {
        let group = refreshed(session, group).await?;
        let id = whole_id(&group, start)?;
        let had_failed = group.item(&id)?.is_some_and(|item| item.failure.is_some());
        Ok(Target { group, id, had_failed })
    }

    fn failed(self) -> anyhow::Result<Target> {
        ensure!(self.had_failed, "nothing of that message has failed; `timeline` marks what is not sent");
        Ok(self)
    }

    async fn show_upload(&self, session: &Session) -> std::convert::Infallible {
        let mut bar = None;
        while let Some(upload) = self.group.item(&self.id).ok().flatten().and_then(|item| item.upload) {
            bar.get_or_insert_with(|| session.screen.transfer())(upload.done, upload.total);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        drop(bar);
        std::future::pending().await
    }

    /// Sends the outbox. A message that fails for good leaves the outbox, so the item has to be checked too.
    async fn deliver(&self, session: &Session) -> anyhow::Result<()> {
        let delivered = tokio::select! {
            delivered = session.deliver(&self.group) => delivered,
            never = self.show_upload(session) => match never {},
        };
        match self.group.item(&self.id)?.and_then(|item| item.failure) {
            Some(failure) if !self.had_failed => bail!("{}; {RETRY_OR_DISCARD}", failure.message),
            _ => delivered,
        }
    }
}

async fn timeline(session: &Session, args: &TimelineArgs) -> anyhow::Result<()> {
    let (group, screen) = (refreshed(session, &args.group).await?, &session.screen);
    let mut query = TimelineQuery::default();
    query.anchor = match (&args.before, &args.after, &args.around) {
        (Some(id), ..) => Anchor::Before(whole_id(&group, id)?),
        (_, Some(id), _) => Anchor::After(whole_id(&group, id)?),
        (.., Some(id)) => Anchor::Around(whole_id(&group, id)?),
        _ if args.unread => Anchor::FirstUnread,
        _ => Anchor::Newest,
    };
    (query.limit, query.thread) = (args.count.into(), whole_ids(&group, &args.thread)?);
    (query.with_changes, query.with_quiet) = (args.changes, !args.no_quiet);
    let page = group.load(&query)?;
    if let Some(first) = page.items.first().filter(|_| page.has_older) {
        screen.note(format_args!("Older messages: add `--before {}`.", first.id));
    } else if page.is_trimmed {
        screen.note("Older messages were deleted from this device, because it keeps a limited number.");
    }
    for item in &page.items {
        screen.say(line(item));
        if let Some(failure) = &item.failure {
            screen.say(format_args!("  ! {}", failure.message));
        }
    }
    if let Some(last) = page.items.last().filter(|_| page.has_newer) {
        screen.note(format_args!("Newer messages: add `--after {}`.", last.id));
    }
    if page.items.iter().any(|item| item.failure.is_some()) {
        screen.note(format_args!("Something is not sent: {RETRY_OR_DISCARD}."));
    }
    Ok(())
}

/// Warns if the newest page has failures, because those are no longer in the outbox.
pub(super) fn warn_of_failures(session: &Session, group: &Group) -> anyhow::Result<()> {
    if group.timeline(&Page::default())?.items.iter().any(|item| item.failure.is_some()) {
        session
            .screen
            .note(format_args!("Something has failed, and `timeline` shows it: {RETRY_OR_DISCARD}."));
    }
    Ok(())
}

async fn search(session: &Session, args: &SearchArgs) -> anyhow::Result<()> {
    let group = args.group.as_deref().map(|wanted| session.named(wanted)).transpose()?;
    match &group {
        Some(group) => session.refresh(group).await,
        None => refresh_all(session).await,
    }
    let mut search = Search::new(args.words.join(" "));
    (search.limit, search.cursor) = (args.count.into(), args.cursor.clone());
    let find = || group.as_ref().map_or_else(|| session.app.search(&search), |group| group.search(&search));
    let (mut page, screen) = (find()?, &session.screen);
    if !page.is_complete {
        screen.note("Indexing the stored messages. This happens only once.");
    }
    // Each search indexes some of them, and this process has no background work that would do the rest.
    while !page.is_complete {
        if let Err(error) = session.app.extend_search_index() {
            screen.note(format_args!("Some messages are not searched: {error}"));
            break;
        }
        tokio::task::yield_now().await;
        page = find()?;
    }
    for hit in &page.hits {
        screen.say(format_args!("{:.8}  {}", hit.group_id, line(&hit.item)));
    }
    match page.next {
        Some(next) => screen.note(format_args!("Older messages: search again with `--cursor {next}`.")),
        None if page.hits.is_empty() => screen.note("No message on this device has all of these words."),
        None => {}
    }
    Ok(())
}

/// An item with its id and its time.
fn line(item: &TimelineItem) -> String {
    let time = match item.delivery {
        Delivery::Sending if item.failure.is_some() => "not sent".into(),
        Delivery::Sending => "in the outbox".into(),
        Delivery::Provisional => "provisional".into(),
        Delivery::Sent => show::time(Some(item.time)),
    };
    format!("{:.SHORT_ID$}  {time:<20}  {}", item.id, describe(item))
}

/// One line for a message. What this program adds comes before the sender's text, which therefore cannot imitate it.
pub(super) fn describe(item: &TimelineItem) -> String {
    let who = if item.is_own { "you".into() } else { show::person(&item.person) };
    if let Some(change) = &item.change {
        // No sender's name begins with a star, because it would be quoted.
        let by = if item.person.is_empty() { String::new() } else { format!(" by {who}") };
        let person = show::person(&change.subject);
        return match change.kind {
            TimelineChangeKind::Joined if item.person == change.subject => format!("* {person} joined"),
            TimelineChangeKind::Joined => format!("* {person} was added{by}"),
            TimelineChangeKind::Left => format!("* {person} left"),
            TimelineChangeKind::Removed => format!("* {person} was removed{by}"),
            TimelineChangeKind::Renamed => format!("* the group was renamed{by} to {:?}", change.subject),
        };
    }
    let mut marks = Vec::new();
    marks.extend(item.reply_to.iter().map(|id| format!("reply to {id:.SHORT_ID$}")));
    marks.extend(item.thread.iter().map(|id| format!("in thread {id:.SHORT_ID$}")));
    marks.extend((item.thread_replies > 0).then(|| format!("{} in its thread", item.thread_replies)));
    marks.extend(
        [(item.is_edited, "edited"), (item.is_deleted, "deleted"), (item.failure.is_some(), "failed")]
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

/// Reads all groups to their end if the gateway is reachable.
async fn refresh_all(session: &Session) {
    if session.app.is_paused() {
        return;
    }
    let refresh = async {
        session.reach().await?;
        session.app.sync().await?;
        anyhow::Ok(session.app.exchange_read_positions().await?)
    };
    if let Err(error) = refresh.await {
        session.screen.note(format_args!("The list may be out of date: {error}"));
    }
}

fn whole_ids(group: &Group, id: &Option<String>) -> anyhow::Result<Option<String>> {
    id.as_deref().map(|id| whole_id(group, id)).transpose()
}

/// Completes a prefix of an id. Older pages are read only if the newer ones have no match.
fn whole_id(group: &Group, start: &str) -> anyhow::Result<String> {
    let start = start.to_lowercase();
    if start.len() == 64 {
        return Ok(start);
    }
    let mut query = TimelineQuery::default();
    (query.limit, query.with_changes) = (MAX_PAGE_ITEMS, true);
    loop {
        let page = group.load(&query)?;
        let matching = Vec::from_iter(page.items.iter().filter(|item| item.id.starts_with(&start)));
        match (&matching[..], page.items.first().filter(|_| page.has_older)) {
            ([one], _) => return Ok(one.id.clone()),
            ([], Some(first)) => query.anchor = Anchor::Before(first.id.clone()),
            ([], None) => bail!("no message has an id that begins with {start}; see `timeline`"),
            _ => bail!("several ids begin with {start}; pass more digits"),
        }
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
