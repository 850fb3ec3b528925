//! What stands for the members at one site: a connection to its gateway, over which each calls in its own name.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, NewGroupIdRequest, ReadEntriesRequest, SetPolicyRequest, SubmitRequest,
        SubscribeRequest, SubscribeResponse, UploadKeyPackagesRequest, gateway_client::GatewayClient,
        submit_response, subscribe_response::Event,
    },
    log::v1::{GroupKind, Policy, Turns, content::Content},
};
use futures::{StreamExt, TryStreamExt};
use group_log::Cursor;
use openmls::prelude::{KeyPackage, MlsMessageOut};
use parking_lot::Mutex;
use prost::Message;
use service_kit::{channel::Channel, status::StatusFacts};
use testbed::cluster::Dialer;
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status};

use crate::{
    limits::{CREATED_AT_ONCE, MESSAGE_BYTES_MAX, RESEND_PAUSE, SETUP_ATTEMPT, SETUP_TIMEOUT},
    mls::{Chain, Made, name, people},
};

/// What gRPC puts in front of each message of a stream.
pub(crate) const GRPC_PREFIX_BYTES: usize = 5;

/// Some entries of a log, as a member gets them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Downloaded {
    /// The messages of a subscription that bring them, without the framing of HTTP/2 and TLS.
    pub(crate) bytes: usize,
    /// The MLS commits in them.
    pub(crate) commit_bytes: usize,
}

/// What became of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It is in the log, or on a branch.
    Accepted,
    /// Another one is.
    Superseded,
}

/// The members of one site.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) site: String,
    wire: GatewayClient<Channel>,
    dialer: Dialer,
    failures: Arc<AtomicU64>,
}

impl Client {
    /// Connects when it is first used.
    pub(crate) fn new(site: &str, gateway: &str, dialer: Dialer) -> Self {
        let wire = GatewayClient::new(dialer.channel(gateway)).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Self { site: site.to_owned(), wire, dialer, failures: Arc::default() }
    }

    /// Attempts to commit that failed and were repeated, by this client and its clones.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// An id for a new group in the gateway's region.
    pub(crate) async fn new_group_id(&self) -> anyhow::Result<Bytes> {
        let request = self.set_up(&name("", 1), &NewGroupIdRequest::default());
        let answer = self.wire.clone().new_group_id(request).await;
        let answer = answer.with_context(|| format!("asking for a group id at `{}`", self.site))?;
        Ok(answer.into_inner().group_id)
    }

    /// Uploads the KeyPackages of those who are added to groups of up to so many members: a gateway admits no other keys. Once for a cluster.
    pub(crate) async fn introduce(&self, members: usize) -> anyhow::Result<()> {
        let people = spawn_blocking(move || people(members)).await??;
        let uploads =
            futures::stream::iter(&people).map(|person| self.upload(&person.name, &person.key_package));
        uploads.buffer_unordered(CREATED_AT_ONCE).try_collect().await
    }

    /// Uploads a KeyPackage in the name of `client`.
    pub(crate) async fn upload(&self, client: &str, key_package: &KeyPackage) -> anyhow::Result<()> {
        let key_package = MlsMessageOut::from(key_package.clone()).to_bytes()?;
        let request = UploadKeyPackagesRequest { key_packages: vec![key_package.into()], replace: false };
        let call = async || self.wire.clone().upload_key_packages(self.set_up(client, &request)).await;
        self.retry("uploading a KeyPackage", call).await
    }

    /// Creates the group of a chain, up to its first commit or message that is measured.
    pub(crate) async fn create(&self, chain: &Chain) -> anyhow::Result<()> {
        self.create_as(&chain.id, &chain.group_info, chain.kind).await?;
        self.commit_all(&chain.id, &chain.opening).await
    }

    /// Creates a group, and submits its first commits.
    pub(crate) async fn create_from(
        &self,
        id: &str,
        group_info: &Bytes,
        commits: &[Made],
    ) -> anyhow::Result<()> {
        self.create_as(id, group_info, GroupKind::Mls).await?;
        self.commit_all(id, commits).await
    }

    async fn commit_all(&self, id: &str, commits: &[Made]) -> anyhow::Result<()> {
        for made in commits {
            self.commit_alone(id, made, SETUP_ATTEMPT, SETUP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Creates a group of this kind in the name of its founder.
    pub(crate) async fn create_as(
        &self,
        id: &str,
        group_info: &Bytes,
        kind: GroupKind,
    ) -> anyhow::Result<()> {
        let request =
            CreateGroupRequest { group_info: group_info.clone(), kind: kind.into(), ..Default::default() };
        let call = async || self.wire.clone().create_group(self.set_up(&name(id, 0), &request)).await;
        self.retry("creating a group", call).await
    }

    /// From now on the first `members` of a group that was just created commit in turn.
    pub(crate) async fn take_turns(
        &self,
        chain: &Chain,
        members: usize,
        turn: Duration,
    ) -> anyhow::Result<()> {
        let order = (0..members).map(|leaf| name(&chain.id, leaf).into()).collect();
        let turns = Turns { turn_ms: u32::try_from(turn.as_millis())?, order };
        let policy = Some(Policy { turns: Some(turns), ..Policy::default() });
        let request = SetPolicyRequest { group_id: chain.id.clone().into(), epoch: chain.epoch(0), policy };
        let call = async || self.wire.clone().set_policy(self.set_up(&name(&chain.id, 0), &request)).await;
        self.retry("setting turns", call).await
    }

    /// Makes a call, and the same again while its outcome is not known: a leader may just have lost its quorum, where links come and go.
    async fn retry<T>(&self, what: &str, call: impl AsyncFn() -> Result<T, Status>) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            match call().await {
                Ok(_) => return Ok(()),
                Err(status) if is_temporary(&status) && begun.elapsed() < SETUP_TIMEOUT => {
                    sleep(RESEND_PAUSE).await;
                }
                Err(status) => anyhow::bail!("{what} at `{}`: {status}", self.site),
            }
        }
    }

    /// Submits an application message of a group's founder.
    pub(crate) async fn send(&self, group: &str, request: SubmitRequest) -> anyhow::Result<()> {
        let call = async || self.wire.clone().submit(self.set_up(&name(group, 0), &request)).await;
        self.retry("sending a message", call).await
    }

    /// Submits a commit that has no rival, and so must be accepted.
    pub(crate) async fn commit_alone(
        &self,
        group: &str,
        made: &Made,
        attempt: Duration,
        time_limit: Duration,
    ) -> anyhow::Result<()> {
        let answer = self.commit(group, made, attempt, time_limit).await?;
        ensure!(answer == Some(Answer::Accepted), "a commit without a rival got {answer:?}");
        Ok(())
    }

    /// Submits a commit in the name of its author, and the same bytes again until it is decided, or `time_limit` has passed (then: nothing). In
    /// another member's turn it waits.
    pub(crate) async fn commit(
        &self,
        group: &str,
        made: &Made,
        attempt: Duration,
        time_limit: Duration,
    ) -> anyhow::Result<Option<Answer>> {
        let begun = Instant::now();
        loop {
            let mut request = self.dialer.request(name(group, made.leaf).as_bytes(), made.request.clone());
            request.set_timeout(attempt);
            match self.wire.clone().submit(request).await {
                Ok(response) => match response.into_inner().outcome {
                    Some(
                        submit_response::Outcome::Accepted(_)
                        | submit_response::Outcome::AcceptedProvisional(_),
                    ) => return Ok(Some(Answer::Accepted)),
                    Some(submit_response::Outcome::Superseded(_)) => return Ok(Some(Answer::Superseded)),
                    other => anyhow::bail!("a commit was answered with {other:?}"),
                },
                Err(status) if is_temporary(&status) => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    if begun.elapsed() >= time_limit {
                        return Ok(None);
                    }
                    sleep(RESEND_PAUSE).await;
                }
                Err(status) => match others_turn(&status) {
                    Some(_) if begun.elapsed() >= time_limit => return Ok(None),
                    Some(wait) => sleep(wait).await,
                    None => anyhow::bail!("a commit at `{}` was refused: {status}", self.site),
                },
            }
        }
    }

    /// What the member `reader` gets of a group's log after the entry `seq`.
    pub(crate) async fn download(
        &self,
        group: &[u8],
        reader: &[u8],
        mut seq: u64,
    ) -> anyhow::Result<Downloaded> {
        let mut all = Downloaded::default();
        loop {
            let cursor = Some(Cursor::Canonical { seq, chain: None }.into());
            let request = ReadEntriesRequest {
                group_id: group.to_vec().into(),
                cursor,
                max_entries: 0,
                linearizable: true,
            };
            let page =
                self.wire.clone().read_entries(self.dialer.request(reader, request)).await?.into_inner();
            let Some(last) = page.entries.last() else { return Ok(all) };
            seq = last.seq;
            for entry in page.entries {
                if let Some(Content::Commit(commit)) =
                    entry.content.as_ref().and_then(|of| of.content.as_ref())
                {
                    all.commit_bytes += commit.message.len();
                }
                all.bytes +=
                    GRPC_PREFIX_BYTES + SubscribeResponse { event: Some(Event::Entry(entry)) }.encoded_len();
            }
        }
    }

    /// Follows a group as its founder, and notes when each of its commits arrives; connects again whenever it has to.
    pub(crate) fn follow(&self, chain: &Arc<Chain>, arrivals: &Arc<Arrivals>) -> AbortOnDropHandle<()> {
        let (client, chain, arrivals) = (self.clone(), Arc::clone(chain), Arc::clone(arrivals));
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                // From the beginning each time: what is known already is not noted again.
                let _ = client.follow_once(&chain, &arrivals).await;
                sleep(RESEND_PAUSE).await;
            }
        }))
    }

    async fn follow_once(&self, chain: &Chain, arrivals: &Arrivals) -> Result<(), Status> {
        let request = SubscribeRequest { group_id: chain.group_id.clone(), ..SubscribeRequest::default() };
        let request = self.dialer.request(name(&chain.id, 0).as_bytes(), request);
        let mut stream = self.wire.clone().subscribe(request).await?.into_inner();
        while let Some(response) = stream.message().await? {
            let now = Instant::now();
            if let Some(Event::Entry(entry)) = response.event
                && let Some(Content::Commit(_)) = entry.content.and_then(|content| content.content)
            {
                arrivals.note(&chain.id, entry.epoch, &self.site, now);
            }
        }
        Ok(())
    }

    fn set_up<T: Clone>(&self, client: &str, message: &T) -> Request<T> {
        let mut request = self.dialer.request(client.as_bytes(), message.clone());
        request.set_timeout(SETUP_ATTEMPT);
        request
    }
}

/// How long to wait if it is another member's turn to commit.
fn others_turn(status: &Status) -> Option<Duration> {
    let facts = StatusFacts::of(status);
    (facts.reason.as_deref() == Some("NOT_YOUR_TURN")).then(|| facts.retry_after.unwrap_or(RESEND_PAUSE))
}

fn is_temporary(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::ResourceExhausted
            | Code::Aborted
    )
}

/// A group, and one of its epochs.
type Epoch = (String, u64);

/// When it arrived at each site first.
type FirstAt = HashMap<String, Instant>;

/// When which commit arrived at which site first.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    seen: Mutex<HashMap<Epoch, FirstAt>>,
}

impl Arrivals {
    pub(crate) fn note(&self, group: &str, epoch: u64, site: &str, at: Instant) {
        self.seen.lock().entry((group.to_owned(), epoch)).or_default().entry(site.to_owned()).or_insert(at);
    }

    /// Whether it arrived at this site.
    pub(crate) fn is_at(&self, group: &str, epoch: u64, site: &str) -> bool {
        let seen = self.seen.lock();
        seen.get(&(group.to_owned(), epoch)).is_some_and(|arrived| arrived.contains_key(site))
    }

    /// When the last of `sites` had it; nothing while one lacks it.
    pub(crate) fn last(&self, group: &str, epoch: u64, sites: usize) -> Option<Instant> {
        let seen = self.seen.lock();
        let arrived = seen.get(&(group.to_owned(), epoch))?;
        if arrived.len() < sites { None } else { arrived.values().max().copied() }
    }
}
