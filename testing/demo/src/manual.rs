//! The scenarios of docs/apps/ in Rust. `sdk/test/test_manual.py` describes them, and has the arguments.

use std::{
    env, fs,
    path::PathBuf,
    process::Command,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use mls_client::{
    PushSubscription, Rights, Role,
    app::{
        Anchor, App, Attachment, AttachmentStore, Connect, ConnectionState, Delivery, Error, ErrorReason,
        EventKind, Group, GroupKind, GroupStatus, Invitations, NewFile, NewGroup, Page, Picture, Post,
        Search, TimelineItem, TimelineQuery,
    },
};
use tokio::time::{Instant, sleep};

const DEADLINE: Duration = Duration::from_secs(30);
/// What the names of the current scenario's people end with.
static SUFFIX: Mutex<String> = Mutex::new(String::new());
static LAST_LINE: Mutex<String> = Mutex::new(String::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn show(text: impl Into<String>) {
    let line = text.into().replace(&*lock(&SUFFIX), "");
    println!("{line}");
    *lock(&LAST_LINE) = line;
}

/// Polls until `look` finds something.
#[track_caller]
fn found<T>(mut look: impl FnMut() -> Result<Option<T>>) -> impl Future<Output = Result<T>> {
    let (caller, deadline) = (std::panic::Location::caller(), Instant::now() + DEADLINE);
    async move {
        loop {
            if let Some(found) = look()? {
                return Ok(found);
            }
            ensure!(Instant::now() < deadline, "timed out at {caller}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

#[track_caller]
fn until(mut is_done: impl FnMut() -> Result<bool>) -> impl Future<Output = Result<()>> {
    found(move || Ok(is_done()?.then_some(())))
}

/// Runs an endless loop over events until `wait` returns.
async fn listen<T>(
    wait: impl Future<Output = Result<T>>,
    events: impl Future<Output = Result<()>>,
) -> Result<T> {
    tokio::select! {
        done = wait => done,
        ended = events => ended.and_then(|()| bail!("the events have ended")),
    }
}

async fn shown(line: &str) -> Result<()> {
    until(|| Ok(*lock(&LAST_LINE) == line)).await
}

fn reason_of<T>(result: Result<T, Error>) -> String {
    result.map_or_else(|error| error.reason.to_string(), |_| "no error".into())
}

fn has_status(group: &Group, status: GroupStatus) -> bool {
    group.state().is_ok_and(|state| state.status == status)
}

async fn joined(app: &App, group: &Group) -> Result<Group> {
    let is_it = |one: &Group| one.id() == group.id() && has_status(one, GroupStatus::Member);
    found(|| Ok(app.groups()?.into_iter().find(is_it))).await
}

async fn arrived(group: &Group, id: &str) -> Result<TimelineItem> {
    found(|| Ok(group.item(id)?)).await
}

fn items(group: &Group) -> Result<Vec<TimelineItem>> {
    Ok(group.timeline(&Page::default())?.items)
}

fn texts(items: Vec<TimelineItem>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.text)).join(" | ")
}

fn size(group: &Group) -> Result<usize> {
    Ok(group.state()?.members.len())
}

fn describe(item: &TimelineItem) -> String {
    let mut marks = Vec::from_iter(item.quote.iter().map(|quote| format!("quotes {}", quote.text)));
    marks.extend(item.thread.as_ref().map(|_| "in a thread".into()));
    marks.extend((item.thread_replies > 0).then(|| format!("{} in its thread", item.thread_replies)));
    marks.extend(item.reactions.iter().map(|one| format!("{} {}", one.emoji, one.people.join(" "))));
    let flags = [
        (item.is_edited, "edited"),
        (item.is_deleted, "deleted"),
        (item.is_quiet, "quiet"),
        (item.expires_at.is_some(), "expires"),
    ];
    marks.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| mark.into()));
    format!("{}: {} [{}]", item.person, item.text, marks.join(", "))
}

/// The people and clients of one scenario.
struct World {
    gateway: String,
    unreachable: String,
    store: String,
    signer: PathBuf,
    certs: PathBuf,
    folder: PathBuf,
    people: [String; 3],
    apps: Mutex<Vec<App>>,
}

/// Ann and Bob, with their handles of one group.
struct Pair {
    app: App,
    other: App,
    group: Group,
    theirs: Group,
}

impl World {
    fn people(&self) -> [&str; 3] {
        self.people.each_ref().map(String::as_str)
    }

    fn token_file(&self, person: &str) -> Result<PathBuf> {
        let path = self.folder.join(format!("{person}.token"));
        if !path.exists() {
            let signed = Command::new(&self.signer).arg("token").arg(&self.certs).arg(person).output()?;
            ensure!(signed.status.success(), "no token for {person}");
            fs::write(&path, signed.stdout)?;
        }
        Ok(path)
    }

    fn options(&self, person: &str, device: Option<&str>) -> Result<Connect> {
        let state = self.folder.join(format!("{person}-{}.state", device.unwrap_or("unnamed")));
        let mut options = Connect::new(person, state);
        (options.device, options.gateway) = (device.map(Into::into), self.gateway.clone());
        options.security.ca = Some(self.certs.join("ca.pem"));
        options.security.token = Some(self.token_file(person)?);
        Ok(options)
    }

    async fn open(&self, options: Connect) -> Result<App, Error> {
        let (app, _) = App::connect(options).await?;
        lock(&self.apps).push(app.clone());
        Ok(app)
    }

    async fn meet(&self, person: &str, device: Option<&str>) -> Result<App> {
        Ok(self.open(self.options(person, device)?).await?)
    }

    async fn pair(&self, device: Option<&str>) -> Result<Pair> {
        let [ann, bob, _] = self.people();
        let (app, other) = (self.meet(ann, device).await?, self.meet(bob, None).await?);
        let new = NewGroup { name: Some("Harbour".into()), members: vec![bob.into()], ..NewGroup::default() };
        let group = app.create(new).await?;
        let theirs = joined(&other, &group).await?;
        until(|| Ok(theirs.state()?.name.is_some())).await?;
        Ok(Pair { app, other, group, theirs })
    }

    /// Stops an app. Its state is free once the handles of its groups are dropped too.
    async fn close(&self, app: App) {
        app.stop().await;
        lock(&self.apps).retain(|one| one.id() != app.id());
    }
}

async fn sign_in(world: &World) -> Result<()> {
    let [ann, _, eve] = world.people();
    let (mut keyed, state_key) = (world.options(ann, Some("laptop"))?, rand::random::<[u8; 32]>());
    let (state, gateway) = (keyed.state.clone(), world.gateway.clone());
    let (token_file, ca_file) = (world.token_file(ann)?, world.certs.join("ca.pem"));
    // region: connect
    let mut options = Connect::new(ann, state);
    options.device = Some("laptop".into());
    options.state_key = Some(state_key.to_vec().into());
    options.gateway = gateway;
    options.security.token = Some(token_file);
    options.security.ca = Some(ca_file);
    let (app, events) = App::connect(options).await?;
    show(format!("signed in as {}", app.id()));
    // endregion
    drop(events);
    app.create(NewGroup { name: Some("Notes".into()), ..NewGroup::default() }).await?;
    world.close(app).await;
    show(format!("without the key: {}", reason_of(world.open(keyed.clone()).await)));
    keyed.state_key = Some(state_key.to_vec().into());
    let notes = world.open(keyed).await?.groups()?.pop().context("no group")?;
    show(format!("with the key: {}", notes.state()?.name.unwrap_or_default()));
    fs::write(world.token_file(eve)?, "wrong")?;
    show(format!("with a wrong token: {}", reason_of(world.open(world.options(eve, None)?).await)));
    Ok(())
}

async fn groups(world: &World) -> Result<()> {
    let [ann, bob, eve] = world.people();
    let (app, other) = (world.meet(ann, None).await?, world.meet(bob, None).await?);
    let third = world.meet(eve, None).await?;
    // region: create
    let new = NewGroup { name: Some("Harbour".into()), members: vec![bob.into()], ..NewGroup::default() };
    let group = app.create(new).await?;
    // endregion
    let theirs = joined(&other, &group).await?;
    // region: change-group
    group.invite(&[eve]).await?;
    group.remove(&[bob]).await?;
    group.rename("Lighthouse").await?;
    let state = group.state()?;
    show(format!("{}: {}", state.name.unwrap_or_default(), state.members.join(", ")));
    // endregion
    let hers = joined(&third, &group).await?;
    until(|| Ok(has_status(&theirs, GroupStatus::Removed))).await?;
    until(|| Ok(hers.state()?.name.as_deref() == Some("Lighthouse"))).await?;
    // region: leave
    group.leave().await?;
    // endregion
    until(|| Ok(has_status(&group, GroupStatus::Left))).await?;
    // region: leave
    // After the `Left` event:
    group.forget().await?;
    // endregion
    show(format!("groups after forgetting: {}", app.groups()?.len()));
    // region: kinds
    let new = NewGroup { members: vec![bob.into()], ..NewGroup::default() };
    let crew = app.create(NewGroup { kind: GroupKind::Demls, ..new.clone() }).await?;
    let mesh = app.create(NewGroup { kind: GroupKind::Dimls, ..new }).await?;
    // endregion
    let deadline = Instant::now() + DEADLINE;
    while other.join_dimls().await?.is_empty() {
        ensure!(Instant::now() < deadline, "the DiMLS group has not arrived");
        sleep(Duration::from_millis(20)).await;
    }
    for one in [crew, mesh] {
        let (there, id) = (joined(&other, &one).await?, one.post("hello").await?);
        show(format!("{:?}: {}", there.state()?.kind, arrived(&there, &id).await?.text).to_lowercase());
    }
    Ok(())
}

async fn invitations(world: &World) -> Result<()> {
    let [ann, bob, eve] = world.people();
    let mut options = world.options(ann, None)?;
    options.settings.invitations = Invitations::Ask;
    let (app, new) =
        (world.open(options).await?, NewGroup { members: vec![ann.into()], ..NewGroup::default() });
    let wanted = world.meet(bob, None).await?.create(new.clone()).await?;
    let unwanted = world.meet(eve, None).await?.create(new).await?;
    until(|| Ok(app.invitations()?.len() == 2)).await?;
    let contacts = [bob];
    // region: answer
    for group in app.invitations()? {
        // The inviter is a client id, such as `bob;device=phone`.
        let inviter = group.state()?.inviter.unwrap_or_default();
        if inviter.split(";device=").next().is_some_and(|person| contacts.contains(&person)) {
            group.accept()?;
        } else {
            group.decline().await?;
        }
    }
    // endregion
    until(|| Ok(app.invitations()?.is_empty() && size(&unwanted)? == 1)).await?;
    let inviter = joined(&app, &wanted).await?.state()?.inviter.unwrap_or_default();
    show(format!("accepted the invitation of {inviter}"));
    // region: block
    app.set_blocked(eve, true).await?;
    show(format!("blocked: {}", app.blocked().await?.join(", ")));
    // endregion
    show(format!("an invitation by a blocked person: {}", reason_of(unwanted.invite(&[ann]).await)));
    // region: block
    app.set_blocked(eve, false).await?;
    // endregion
    show(format!("after unblocking: {}", reason_of(unwanted.invite(&[ann]).await)));
    Ok(())
}

async fn roles(world: &World) -> Result<()> {
    let [ann, bob, eve] = world.people();
    let (app, other) = (world.meet(ann, None).await?, world.meet(bob, None).await?);
    world.meet(eve, None).await?;
    // region: roles
    // `Rights` and `Role` are in the root of the crate.
    let (members, rights) = (vec![bob.into(), eve.into()], Some(Rights::ADMINS_ONLY));
    let group = app.create(NewGroup { members, rights, ..NewGroup::default() }).await?;
    // endregion
    let theirs = joined(&other, &group).await?;
    show(format!("a member removes somebody: {}", reason_of(theirs.remove(&[eve]).await)));
    // region: roles
    group.set_role(bob, Role::Admin).await?;
    group.set_role(eve, Role::Banned).await?;
    group.set_rights(Rights::EVERYBODY).await?;
    if let Some(roles) = group.state()?.roles {
        show(format!("admins: {}; banned: {}", roles.admins.join(", "), roles.banned.join(", ")));
    }
    // endregion
    theirs.sync().await?;
    show(format!("members: {}", theirs.state()?.members.join(", ")));
    show(format!("inviting a banned person: {}", reason_of(theirs.invite(&[eve]).await)));
    Ok(())
}

async fn messages(world: &World) -> Result<()> {
    let Pair { app, group, theirs, .. } = world.pair(None).await?;
    // region: post
    let lunch = group.post("Lunch at noon?").await?;
    let reply = group.post(Post { reply_to: Some(lunch.clone()), ..Post::from("Or later") }).await?;
    group.post(Post { thread: Some(lunch.clone()), ..Post::from("Where?") }).await?;
    group.flush().await?; // Optional: waits until all three are sent.
    // endregion
    // region: change-message
    group.react(&lunch, "👍").await?;
    group.react(&lunch, "🍕").await?;
    group.unreact(&lunch, "🍕").await?;
    group.edit(&lunch, "Lunch at one?").await?;
    group.delete_message(&reply).await?;
    // endregion
    // region: expire
    let expires_in = Some(Duration::from_secs(3600));
    group.post(Post { expires_in, ..Post::from("The door code is 4711") }).await?;
    // endregion
    // region: plain
    group.send(b"any bytes").await?;
    group.send_quietly("no push notification").await?;
    // endregion
    let brief =
        group.post(Post { expires_in: Some(Duration::from_secs(1)), ..Post::from("Soon gone") }).await?;
    let last = group.post(Post { reply_to: Some(lunch.clone()), ..Post::from("Agreed") }).await?;
    arrived(&theirs, &last).await?;
    until(|| Ok(theirs.item(&brief)?.is_none())).await?;
    items(&theirs)?.iter().map(describe).for_each(show);
    show(format!("editing another's message: {}", reason_of(theirs.edit(&lunch, "No lunch").await)));
    let (group, mut events) = (theirs, app.events());
    listen(shown("bob is typing"), async {
        // region: transient
        group.send_transient(b"typing").await?;
        // At another member:
        while let Some(event) = events.next().await {
            if let EventKind::Transient { person, text, .. } = event.kind {
                show(format!("{person} is {text}"));
            }
        }
        // endregion
        Ok(())
    })
    .await
}

async fn timeline(world: &World) -> Result<()> {
    let Pair { group, theirs, .. } = world.pair(None).await?;
    let first = theirs.post("one").await?;
    let id = theirs.post("two").await?;
    arrived(&group, &theirs.post(Post { thread: Some(first.clone()), ..Post::from("three") }).await?).await?;
    // region: timeline
    let page = group.timeline(&Page { limit: 2, ..Page::default() })?;
    for item in &page.items {
        show(format!("{}: {}", item.person, item.text));
    }
    if page.has_older {
        let before = page.items.first().map(|item| item.id.clone());
        let older = group.timeline(&Page { before, ..Page::default() })?;
        show(format!("{} older", older.items.len()));
    }
    // endregion
    // region: thread
    let replies = group.timeline(&Page { thread: Some(first.clone()), ..Page::default() })?;
    // endregion
    show(format!("thread: {}", texts(replies.items)));
    let own = group.post("four").await?;
    until(|| Ok(group.item(&own)?.is_some_and(|item| item.delivery == Delivery::Sent))).await?;
    arrived(&theirs, &own).await?;
    show(format!("ann: {}; bob: {}", texts(items(&group)?), texts(items(&theirs)?)));
    group.mark_read(Some(&first))?;
    // region: jump
    let mut query = TimelineQuery::default();
    (query.anchor, query.limit) = (Anchor::Around(id.clone()), 3);
    let middle = group.load(&query)?;
    query.anchor = Anchor::After(id);
    let newer = group.load(&query)?;
    query.anchor = Anchor::FirstUnread;
    let unread = group.load(&query)?;
    // endregion
    show(format!(
        "around: {}; has newer: {}; after: {}",
        texts(middle.items),
        middle.has_newer,
        texts(newer.items)
    ));
    let unread = unread.items.into_iter().find(|item| item.is_unread).context("nothing is unread")?;
    show(format!("first unread: {}", unread.text));
    group.rename("Lighthouse").await?;
    group.send_quietly("a receipt").await?;
    group.remove(&[world.people()[1]]).await?;
    // region: timeline-changes
    let mut query = TimelineQuery::default();
    (query.limit, query.with_quiet, query.with_changes) = (3, false, true);
    for TimelineItem { person, text, change, .. } in group.load(&query)?.items {
        show(match change {
            Some(change) => {
                format!("{person} {} {}", format!("{:?}", change.kind).to_lowercase(), change.subject)
            }
            None => format!("{person}: {text}"),
        });
    }
    // endregion
    Ok(())
}

async fn search(world: &World) -> Result<()> {
    let Pair { app, group, theirs, .. } = world.pair(None).await?;
    let notes = app.create(NewGroup { name: Some("Notes".into()), ..NewGroup::default() }).await?;
    notes.send("Buy coffee").await?;
    theirs.post("Lunch at the café?").await?;
    let last = theirs.post("The CAFETERIA is closed for lunch").await?;
    arrived(&group, &last).await?;
    // region: search
    let mut search = Search::new("cafe lunch");
    search.limit = 1;
    let found = app.search(&search)?;
    for hit in found.hits {
        let name = app.group(&hit.group_id)?.state()?.name.unwrap_or_default();
        show(format!("{name}: {}", hit.item.text));
    }
    if found.next.is_some() {
        search.cursor = found.next;
        show(format!("{} more", app.search(&search)?.hits.len()));
    }
    let here = group.search(&Search::new("coffee"))?;
    // endregion
    let count = |text: &str| app.search(&Search::new(text)).map(|found| found.hits.len());
    show(format!("coffee here: {}; anywhere: {}", here.hits.len(), count("coffee")?));
    theirs.delete_message(&last).await?;
    until(|| Ok(group.item(&last)?.is_some_and(|item| item.is_deleted))).await?;
    show(format!("after a deletion: {}", count("cafeteria")?));
    Ok(())
}

async fn conversations(world: &World) -> Result<()> {
    let Pair { app, group, theirs, .. } = world.pair(Some("laptop")).await?;
    let phone = world.meet(world.people()[0], Some("phone")).await?;
    let on_phone = joined(&phone, &group).await?;
    theirs.sync().await?;
    theirs.post("Good morning").await?;
    let last = theirs.post("Anybody there?").await?;
    arrived(&group, &last).await?;
    arrived(&on_phone, &last).await?;
    // region: conversations
    for conversation in app.conversations()? {
        let title = conversation.name.or(conversation.peer).unwrap_or_default();
        let last = conversation.last_message.map(|item| item.text).unwrap_or_default();
        show(format!("{title} ({}): {last}", conversation.unread));
    }
    // endregion
    // region: mark-read
    group.mark_read(None)?;
    // endregion
    let unread = |app: &App| anyhow::Ok(app.conversations()?.first().context("no conversation")?.unread);
    show(format!("unread: {}", unread(&app)?));
    until(|| Ok(unread(&phone)? == 0)).await?;
    show("the phone has followed");
    Ok(())
}

async fn direct_conversations(world: &World) -> Result<()> {
    let [ann, bob, _] = world.people();
    let (app, other) = (world.meet(ann, None).await?, world.meet(bob, None).await?);
    // region: direct
    let chat = app.direct(bob, GroupKind::Mls).await?;
    chat.post("Do you have a minute?").await?;
    // endregion
    chat.flush().await?;
    joined(&other, &chat).await?;
    arrived(&chat, &other.direct(ann, GroupKind::Mls).await?.post("Yes").await?).await?;
    for (person, one) in [(ann, &app), (bob, &other)] {
        let peers = Vec::from_iter(one.conversations()?.into_iter().map(|one| one.peer.unwrap_or_default()));
        show(format!("{person} talks to {}", peers.join(", ")));
    }
    show(texts(items(&app.direct(bob, GroupKind::Mls).await?)?));
    Ok(())
}

async fn attachments(world: &World) -> Result<()> {
    let Pair { app, group, theirs, .. } = world.pair(None).await?;
    let (store_url, token, file, mut percent) = (&world.store, "a token of the store", vec![7; 200_000], 0);
    let mut set_progress = |value| percent = value;
    // region: upload
    let store = AttachmentStore::new(store_url, Some(token), None)?;
    let progress = |done, total| set_progress(100 * done / total);
    let attachment = store.upload(&file, "map.png", "image/png", progress).await?;
    let post = Post { attachments: vec![attachment], ..Post::from("The way to the harbour") };
    let id = group.post(post).await?;
    // endregion
    show(format!("uploaded: {percent}%"));
    let item = arrived(&theirs, &id).await?;
    for attachment in &item.attachments {
        let bytes = store.download(attachment, |_done, _total| {}).await?;
        show(format!("{}, {}, {} bytes", attachment.filename, attachment.content_type, bytes.len()));
    }
    let rekeyed = Attachment { key: vec![0; 16].into(), ..item.attachments[0].clone() };
    show(format!("with another key: {}", reason_of(store.download(&rekeyed, |_, _| {}).await)));

    let preview = vec![0; 900].into();
    // region: post-files
    let picture = Picture { width: 1600, height: 900, preview, preview_type: "image/jpeg".into() };
    let photo = NewFile::new(file, "harbour.jpg", "image/jpeg").with_picture(picture);
    let posted = group.post_files("The harbour", vec![photo]).await?;
    // endregion
    let received = arrived(&theirs, &posted).await?;
    // region: download
    for (attachment, layout) in received.attachments.iter().zip(&received.pictures) {
        show(format!("{} pixels wide", layout.as_ref().map_or(0, |layout| layout.width)));
        let bytes = app.attachment_store().download(attachment, |_done, _total| {}).await?;
        show(format!("{}, {} bytes", attachment.filename, bytes.len()));
    }
    // endregion
    Ok(())
}

async fn devices(world: &World) -> Result<()> {
    let Pair { app, other, group, theirs } = world.pair(Some("laptop")).await?;
    let phone = world.meet(world.people()[0], Some("phone")).await?;
    joined(&phone, &group).await?;
    until(|| Ok(size(&group)? == 3 && size(&theirs)? == 3)).await?;
    // region: devices
    for device in app.devices().await? {
        show(device.name.unwrap_or_default() + if device.is_this { " (this device)" } else { "" });
    }
    app.revoke_device("phone").await?;
    // endregion
    until(|| Ok(phone.connection() == ConnectionState::SignedOut && size(&theirs)? == 2)).await?;
    show(format!("the phone: {}", reason_of(phone.devices().await)));
    // region: sign-out
    app.sign_out().await?;
    app.stop().await;
    // endregion
    until(|| Ok(size(&theirs)? == 1)).await?;
    other.delete_account().await?;
    show(format!("groups of a deleted account: {}", other.groups()?.len()));
    Ok(())
}

async fn history(world: &World) -> Result<()> {
    let Pair { app: laptop, group, theirs, .. } = world.pair(Some("laptop")).await?;
    arrived(&group, &theirs.post("Before the phone").await?).await?;
    let phone = world.meet(world.people()[0], Some("phone")).await?;
    let on_phone = joined(&phone, &group).await?;
    show(format!("messages on the phone: {}", items(&on_phone)?.len()));
    // region: history
    // On the old device:
    let key: [u8; 32] = rand::random();
    let archive = laptop.export_history(&key, None)?;
    // On the new device:
    let added = phone.import_history(&archive, &key)?;
    // endregion
    show(format!("imported {added}: {}", texts(items(&on_phone)?)));
    show(format!("imported again: {}", phone.import_history(&archive, &key)?));
    show(format!("with another key: {}", reason_of(phone.import_history(&archive, &[0; 32]))));
    Ok(())
}

async fn events(world: &World) -> Result<()> {
    let Pair { app, theirs, .. } = world.pair(None).await?;
    let mut events = app.events();
    theirs.post("Goodbye").await?;
    theirs.flush().await?;
    theirs.remove(&[world.people()[0]]).await?;
    listen(shown("removed by bob"), async {
        // region: events
        while let Some(event) = events.next().await {
            match event.kind {
                EventKind::Message { message, .. } => show(format!("{}: {}", message.person, message.text)),
                EventKind::Left { by, .. } => show(format!("removed by {by}")),
                EventKind::Notice { message } => show(message),
                EventKind::Problem { error } => show(error.message),
                _ => {}
            }
        }
        // endregion
        Ok(())
    })
    .await
}

async fn connection(world: &World) -> Result<()> {
    let [ann, _, eve] = world.people();
    let Pair { app, group, theirs, .. } = world.pair(None).await?;
    drop(group);
    world.close(app).await;
    let mut options = world.options(ann, None)?;
    options.gateway.clone_from(&world.unreachable);
    let app = world.open(options).await?;
    until(|| Ok(app.connection() == ConnectionState::Offline)).await?;
    let group = joined(&app, &theirs).await?;
    // region: outbox
    if app.connection() == ConnectionState::Offline {
        show("You are offline");
    }
    let id = group.post("Sent when the network is back").await?;
    if group.item(&id)?.is_some_and(|item| item.delivery == Delivery::Sending) {
        show(format!("{} in the outbox", group.waiting()?.len()));
    }
    // endregion
    let blocking = async { Ok(app.set_blocked(eve, true).await?) };
    listen(until(|| Ok(app.waiting_changes()?.iter().any(|change| change.state == "queued"))), blocking)
        .await?;
    // region: changes
    for change in app.waiting_changes()? {
        if app.cancel_change(change.group_id.as_deref(), change.id)? {
            show(format!("cancelled: {} {}", change.kind, change.subject));
        }
    }
    // endregion
    drop(group);
    world.close(app).await;
    let after = world.meet(ann, None).await?;
    until(|| Ok(after.connection() == ConnectionState::Online)).await?;
    show(format!("{}; blocked: {}", arrived(&theirs, &id).await?.text, after.blocked().await?.len()));
    Ok(())
}

async fn verify_keys(world: &World) -> Result<()> {
    let (Pair { app, group, theirs, .. }, [_, bob, _]) = (world.pair(None).await?, world.people());
    let scanned = theirs.keys()?.pop().context("no key")?.safety_number;
    if !group.is_verified(bob)? {
        show(format!("{bob} is not verified"));
    }
    // region: verify
    for key in group.keys()? {
        if key.member == bob && key.safety_number == scanned {
            app.set_verified(&key.member, &key.signature_key, true)?;
        }
    }
    if group.is_verified(bob)? {
        show(format!("{bob} is verified"));
    }
    // endregion
    Ok(())
}

async fn errors(world: &World) -> Result<()> {
    let (Pair { app, group, theirs, .. }, [ann, ..]) = (world.pair(None).await?, world.people());
    // region: errors
    if let Err(error) = group.invite(&["nobody"]).await {
        match error.reason {
            ErrorReason::KeyPackagesExhausted => show("This person cannot be invited"),
            _ if error.is_temporary => show("The invitation is queued"),
            _ => show(error.message),
        }
    }
    // endregion
    show(format!("an empty post: {}", reason_of(group.post("").await)));
    show(format!("an unknown message: {}", reason_of(group.react(&"00".repeat(32), "👍").await)));
    show(format!("forgetting too early: {}", reason_of(group.forget().await)));
    drop(group);
    world.close(app).await;
    let mut options = world.options(ann, None)?;
    options.gateway.clone_from(&world.unreachable);
    let offline = world.open(options).await?;
    let group = joined(&offline, &theirs).await?;
    let (wanted, unwanted) = (group.post("Still true").await?, group.post("Too late").await?);
    drop(group);
    world.close(offline).await;
    theirs.remove(&[ann]).await?;
    let app = world.meet(ann, None).await?;
    let group = app.group(&theirs.id().to_string())?;
    found(|| Ok(group.item(&unwanted)?.and_then(|item| item.failure))).await?;
    theirs.invite(&[ann]).await?;
    joined(&app, &theirs).await?;
    // region: failures
    for item in group.timeline(&Page::default())?.items {
        let Some(failure) = item.failure else { continue };
        show(format!("{}: {}", item.text, failure.reason));
        if item.id == wanted {
            group.retry(&item.id).await?;
        } else {
            group.discard(&item.id)?;
        }
    }
    // endregion
    arrived(&theirs, &wanted).await?;
    show(format!("ann: {}; bob: {}", texts(items(&group)?), texts(items(&theirs)?)));
    Ok(())
}

async fn push_notifications(world: &World) -> Result<()> {
    let Pair { app, theirs, .. } = world.pair(None).await?;
    theirs.post("Wake up").await?;
    theirs.flush().await?;
    // The public key is the base point of P-256.
    let p256dh = hex::decode(
        "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
         4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5",
    )?;
    let (endpoint, auth) = ("https://push.invalid/ann".to_owned(), vec![0; 16]);
    // region: push
    let subscription = PushSubscription { endpoint, public_key: p256dh.into(), auth_secret: auth.into() };
    app.client().register_wakeup(subscription.clone()).await?;
    // When a push message arrives:
    app.sync().await?;
    for found in app.take_notifications()? {
        show(format!("{}: {}", found.item.person, found.item.text));
    }
    // endregion
    show(format!("taken again: {}", app.take_notifications()?.len()));
    app.client().forget_wakeup("").await?;
    let other = PushSubscription { endpoint: "https://other.invalid/".into(), ..subscription };
    show(format!(
        "another push service: {}",
        reason_of(app.client().register_wakeup(other).await.map_err(Error::from))
    ));
    Ok(())
}

async fn bots(world: &World) -> Result<()> {
    let Pair { app, theirs, .. } = world.pair(None).await?;
    let mut events = app.events();
    let ping = Some(theirs.post("ping").await?);
    let answer = found(|| Ok(items(&theirs)?.into_iter().find(|item| item.reply_to == ping)));
    let pong = listen(answer, async {
        // region: bot
        while let Some(event) = events.next().await {
            if let (Some(group), EventKind::Message { message, .. }) = (event.group, event.kind)
                && !message.is_own
                && message.text == "ping"
            {
                group.post(Post { reply_to: message.message_id, ..Post::from("pong") }).await?;
            }
        }
        // endregion
        Ok(())
    });
    show(describe(&pong.await?));
    Ok(())
}

type Scenario = for<'a> fn(&'a World) -> futures::future::LocalBoxFuture<'a, Result<()>>;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("sign-in", |world| Box::pin(sign_in(world))),
    ("groups", |world| Box::pin(groups(world))),
    ("invitations", |world| Box::pin(invitations(world))),
    ("roles", |world| Box::pin(roles(world))),
    ("messages", |world| Box::pin(messages(world))),
    ("timeline", |world| Box::pin(timeline(world))),
    ("search", |world| Box::pin(search(world))),
    ("conversations", |world| Box::pin(conversations(world))),
    ("direct-conversations", |world| Box::pin(direct_conversations(world))),
    ("attachments", |world| Box::pin(attachments(world))),
    ("devices", |world| Box::pin(devices(world))),
    ("history", |world| Box::pin(history(world))),
    ("events", |world| Box::pin(events(world))),
    ("connection", |world| Box::pin(connection(world))),
    ("verify-keys", |world| Box::pin(verify_keys(world))),
    ("errors", |world| Box::pin(errors(world))),
    ("push-notifications", |world| Box::pin(push_notifications(world))),
    ("bots", |world| Box::pin(bots(world))),
];

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let [gateway, unreachable, store, signer, certs, folder, only @ ..] = &arguments[..] else {
        bail!("usage: concordat-manual GATEWAY UNREACHABLE STORE CONCORDAT_CERTS CERTS FOLDER [SCENARIO]...")
    };
    for (index, (name, scenario)) in SCENARIOS.iter().enumerate() {
        if !only.is_empty() && !only.iter().any(|one| one == name) {
            continue;
        }
        println!("# {name}");
        let suffix = format!("-rs{index}");
        let world = World {
            gateway: gateway.clone(),
            unreachable: unreachable.clone(),
            store: store.clone(),
            signer: signer.into(),
            certs: certs.into(),
            folder: folder.into(),
            people: ["ann", "bob", "eve"].map(|name| format!("{name}{suffix}")),
            apps: Mutex::default(),
        };
        *lock(&SUFFIX) = suffix;
        scenario(&world).await?;
        for app in world.apps.into_inner().unwrap_or_else(PoisonError::into_inner) {
            app.stop().await;
        }
    }
    Ok(())
}
