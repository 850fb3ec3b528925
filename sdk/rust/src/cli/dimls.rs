//! DiMLS groups on the command line.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use mls_client::{
    Client, Error, Randomness, SystemClock,
    dimls::{
        self, DgroupId, DimlsError, Event, Policy, Records, Rejected, Setup,
        follow::{Shared, follow},
        remote::Remote,
    },
};
use tokio::{
    sync::{broadcast, mpsc, watch},
    task::JoinHandle,
    time::timeout,
};

use super::{
    handover::next_line,
    screen::{Screen, interrupted},
    session::{Group, Session, client_ids, lock},
    show,
};

/// How long a command tries to get rid of what it has to send.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a message waits for the gateway, and for its first reader.
const READERS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `status` waits for the outbox to be sent.
const STATUS_SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the policy is asked.
const PULSE: Duration = Duration::from_secs(1);
/// Events that wait.
const EVENTS: usize = 1024;
/// Messages shown at once.
const PAGE: usize = 500;

/// The DiMLS groups that this process works with: each has one session, whoever uses it.
#[derive(Clone, Default)]
pub(super) struct Dgroups(Arc<Mutex<BTreeMap<DgroupId, Arc<Dgroup>>>>);

/// One of them.
pub(super) struct Dgroup {
    shared: Arc<Shared<Client>>,
    remote: Remote,
    /// Whoever wants them all subscribes before the worker starts.
    events: broadcast::Sender<Event>,
    worker: OnceLock<Worker>,
}

/// Who takes in what comes, and sends what is to be sent.
struct Worker {
    /// Why it has ended, if it has.
    ended: watch::Receiver<Option<String>>,
    task: JoinHandle<()>,
}

impl Dgroups {
    fn put(&self, session: &Session, dgroup: dimls::Session<Client>) -> anyhow::Result<Arc<Dgroup>> {
        let id = dgroup.id();
        let remote = session.remote()?;
        let dgroup = Dgroup {
            shared: Shared::new(dgroup),
            remote,
            events: broadcast::Sender::new(EVENTS),
            worker: OnceLock::new(),
        };
        Ok(Arc::clone(lock(&self.0).entry(id).or_insert(Arc::new(dgroup))))
    }

    /// Works with it no more.
    async fn close(&self, id: &DgroupId) {
        let dgroup = lock(&self.0).remove(id);
        if let Some(dgroup) = dgroup {
            dgroup.stop().await;
        }
    }

    pub(super) async fn stop(&self) {
        let dgroups = std::mem::take(&mut *lock(&self.0));
        for dgroup in dgroups.into_values() {
            dgroup.stop().await;
        }
    }
}

impl Dgroup {
    fn follow(&self) -> &Worker {
        self.worker.get_or_init(|| {
            let (sender, mut told) = mpsc::channel(EVENTS);
            let (end, ended) = watch::channel(None);
            let following =
                follow(Arc::clone(&self.shared), self.remote.clone(), SystemClock::shared(), PULSE, sender);
            let listeners = self.events.clone();
            let task = tokio::spawn(async move {
                let telling = async {
                    while let Some(event) = told.recv().await {
                        // Nobody has to listen.
                        let _ = listeners.send(event);
                    }
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    // Events go out before anybody sees what followed them.
                    biased;
                    () = telling => {}
                    done = following => {
                        let _ = end.send(Some(done.map_or_else(|error| error.to_string(), |()| "it has ended".into())));
                    }
                }
            });
            Worker { ended, task }
        })
    }

    async fn stop(&self) {
        if let Some(worker) = self.worker.get() {
            worker.task.abort();
            let mut ended = worker.ended.clone();
            // The channel closes when the task is gone.
            while ended.changed().await.is_ok() {}
        }
    }
}

impl Session {
    fn open_dgroup(&self, id: &DgroupId) -> anyhow::Result<Arc<Dgroup>> {
        if let Some(open) = lock(&self.dgroups.0).get(id) {
            return Ok(Arc::clone(open));
        }
        let dgroup = dimls::Session::open(self.client.clone(), self.client.identity()?, id)?;
        self.dgroups.put(self, dgroup)
    }

    fn begin_dgroup(&self, setup: &Setup) -> anyhow::Result<Arc<Dgroup>> {
        let identity = self.client.identity()?;
        let dgroup = dimls::Session::create(self.client.clone(), identity, setup, Policy::default(), now())?;
        self.dgroups.put(self, dgroup)
    }
}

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
    let identity = session.client.identity()?;
    let mut members = client_ids(with)?;
    members.push(identity.client_id().clone());
    let suite = identity.ciphersuite();
    let setup =
        Setup::new(Randomness::from_os().bytes(), members, [u16::from(suite)], suite.hash_length() as u16)?;
    let dgroup = session.begin_dgroup(&setup)?;
    if name.is_some() {
        session.give_name(&Group::Dimls(setup.id()), name)?;
    }
    deliver(session, &dgroup).await?;
    session.screen.say(hex::encode(setup.id().0));
    session
        .screen
        .note("The group exists. The others take part with `dgroup join`, and read what is sent after that.");
    if let Some(old) = old
        && let Err(error) = send(session, &old, &[dimls::successor::announcement(&setup.id())]).await
    {
        session.screen.note(format_args!("The old group is not told yet: {error:#}"));
    }
    Ok(())
}

/// Takes part in every DGroup that names this client. Returns how many are new.
pub(super) async fn join(session: &Session) -> anyhow::Result<usize> {
    let remote = session.remote()?;
    session.reach().await?;
    let listed = remote.list().await.map_err(Error::from)?;
    if listed.is_empty() {
        session
            .screen
            .note("No DiMLS group at this gateway names this client. Try again when the gateways have met.");
    }
    let (known, mut joined) = (Records::dgroups(&session.client)?, 0);
    let new = listed.into_iter().filter(|setup| !known.contains(&setup.id())).collect();
    for setup in session.client.without_blocked(new).await? {
        if session.client.has_forgotten(&setup.id())? {
            continue;
        }
        // Anybody can name this client in a group: one that fails must not keep it out of the others.
        let id = hex::encode(setup.id().0);
        let entered = async { deliver(session, &*session.begin_dgroup(&setup)?).await };
        match entered.await {
            Ok(()) => {
                session.screen.say(id);
                joined += 1;
            }
            Err(error) => session.screen.note(format_args!("* the group {id:.8} is not joined: {error:#}")),
        }
    }
    Ok(joined)
}

/// [`join`] at a gateway that perhaps serves no such groups.
pub(super) async fn join_if_served(session: &Session) -> anyhow::Result<usize> {
    let remote = session.remote()?;
    match remote.list().await {
        Ok(listed) if !listed.is_empty() => join(session).await,
        // It serves none, or is away just now: the next `join` asks again.
        _ => Ok(0),
    }
}

/// Says something.
pub(super) async fn send(session: &Session, id: &DgroupId, text: &[String]) -> anyhow::Result<()> {
    let dgroup = session.open_dgroup(id)?;
    let mut events = dgroup.events.subscribe();
    dgroup.follow();
    let seq = dgroup.shared.send(text.join(" ").as_bytes(), &SystemClock::shared(), READERS_TIMEOUT).await?;
    let delivered = deliver(session, &dgroup).await;
    let mut is_dropped = false;
    while let Ok(event) = events.try_recv() {
        is_dropped |=
            matches!(&event, Event::Rejected { seq: of, reason, .. } if *of == seq && reason.is_not_sent());
        show_event(&session.screen, &event);
    }
    delivered?;
    ensure!(!is_dropped, "the message is not sent; send it again");
    session.screen.say(format_args!("Sent as item {seq} of your stream."));
    let view = dgroup.shared.with(|dgroup| dgroup.view());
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
    let dgroup = session.open_dgroup(id)?;
    dgroup.follow();
    dgroup.shared.caught_up(READERS_TIMEOUT).await;
    let seq = dgroup.shared.with(|dgroup| dgroup.update(now()))?;
    deliver(session, &dgroup).await?;
    session.screen.say(format_args!("Your keys are new from item {seq} of your stream on."));
    Ok(())
}

/// Forgets a DGroup. Nobody is told.
pub(super) async fn forget(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    session.dgroups.close(id).await;
    Ok(session.client.forget_dgroup(id)?)
}

/// Leaves a DGroup at the gateways, and forgets it.
pub(super) async fn delete(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    session.reach().await?;
    let remote = session.remote()?;
    let is_deleted = remote.delete(id).await.map_err(Error::from)?;
    forget(session, id).await?;
    session.screen.say(match is_deleted {
        true => "You were the last in the group: it is deleted, here and at the gateways.",
        false => "You have left the group, and it is deleted here.",
    });
    Ok(())
}

/// Follows a DGroup and shows what is said after message `shown`.
pub(super) async fn watch(session: &Session, id: &DgroupId, mut shown: u64) -> anyhow::Result<()> {
    let (dgroup, screen) = (session.open_dgroup(id)?, &session.screen);
    let mut events = dgroup.events.subscribe();
    let mut ended = dgroup.follow().ended.clone();
    shown = show_messages(screen, &dgroup, shown)?;
    let mut interrupted = pin!(interrupted());
    loop {
        tokio::select! {
            // Whoever lags behind misses no message: they are stored.
            event = events.recv() => match event {
                Ok(event) if !matches!(event, Event::Message(_)) => show_event(screen, &event),
                _ => shown = show_messages(screen, &dgroup, shown)?,
            },
            line = next_line(session.typed.as_ref()) => match line {
                Some(line) if line.trim().is_empty() => {}
                Some(line) => if let Err(error) = dgroup.shared.send(line.as_bytes(), &SystemClock::shared(), READERS_TIMEOUT).await {
                    screen.note(format_args!("not sent: {error}"));
                },
                None => return deliver(session, &dgroup).await,
            },
            reason = end_of(&mut ended) => bail!(reason),
            () = session.ends.cancelled() => return Ok(()),
            () = &mut interrupted, if matches!(screen, Screen::Own) => return Ok(()),
        }
    }
}

fn show_messages(screen: &Screen, dgroup: &Dgroup, mut shown: u64) -> anyhow::Result<u64> {
    loop {
        let page = dgroup.shared.with(|dgroup| dgroup.messages(shown, PAGE))?;
        for message in &page {
            screen.say(format_args!(
                "{}: {}",
                show::name(message.sender.as_bytes()),
                String::from_utf8_lossy(&message.body)
            ));
            shown = message.number;
        }
        screen.shown(shown);
        if page.len() < PAGE {
            return Ok(shown);
        }
    }
}

/// Shows a DGroup.
pub(super) async fn status(session: &Session, id: &DgroupId) -> anyhow::Result<()> {
    let (dgroup, screen) = (session.open_dgroup(id)?, &session.screen);
    let ended = dgroup.follow().ended.clone();
    dgroup.shared.caught_up(READERS_TIMEOUT).await;
    // Others wait for the commits by which they were added just now. What is left is counted below.
    let _ = timeout(STATUS_SEND_TIMEOUT, dgroup.shared.flushed()).await;
    let view = dgroup.shared.with(|dgroup| dgroup.view());
    let is_outdated = dgroup.shared.with(|dgroup| dgroup.is_outdated());
    screen.say(hex::encode(view.id.0));
    if let Some(name) = session.client.group_name(&Group::Dimls(*id).id()?)? {
        screen.say(format_args!("  name      {name}"));
    }
    screen.say("  kind      dimls: needs no order and no quorum");
    if let Some(next) = dgroup.shared.with(|dgroup| dgroup.successor()) {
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
async fn deliver(session: &Session, dgroup: &Dgroup) -> anyhow::Result<()> {
    const LATER: &str = "not sent yet, the gateway cannot be reached; the next command tries again";
    session.reach().await.context(LATER)?;
    let mut ended = dgroup.follow().ended.clone();
    tokio::select! {
        reason = end_of(&mut ended) => bail!(reason),
        sent = timeout(DELIVERY_TIMEOUT, dgroup.shared.flushed()) => sent.context(LATER),
    }
}

/// Waits until a group is not followed any more. Returns why.
async fn end_of(ended: &mut watch::Receiver<Option<String>>) -> String {
    let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    reason.unwrap_or_else(|| "the group is not followed any more".into())
}

fn now() -> u64 {
    SystemClock::shared().now_ms()
}
