//! A group whose policies go by the clock: its members take turns, and its log is shortened. One member is absent, so the other one gets on
//! only if turns expire.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::{
    log::v1::{Accepted, Reason},
    ordering::v1::outcome::Outcome,
};
use group_log::{ClientId, Commit, Content, Create, GroupId, GroupKind, Policy, Submission, Turns};
use testbed::{
    ordering::{OrderingClient, group_command},
    wait::until,
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{machine, world::World};

const GROUP: &str = "with-policies";
const SHARD: u32 = 1;
const PRESENT: &str = "present";
const TURN_MS: u32 = 200;
/// The member asks again after this time. No multiple of it is a round of turns.
const ASKS_EVERY: Duration = Duration::from_millis(70);
const RETAINED: Duration = Duration::from_secs(3600);
/// After the end of all trouble the member has had its turn within this time, and what is due is deleted.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);

/// The group, with its member at work.
pub struct Policies {
    client: OrderingClient,
    retain_entries: u64,
    commits: JoinHandle<anyhow::Result<Vec<Committed>>>,
    stop: CancellationToken,
}

/// The commit of one epoch. It came into the log between the two times.
struct Committed {
    asked: Duration,
    answered: Duration,
    answer: Accepted,
}

impl Policies {
    /// Creates the group. It keeps entries for an hour, and no more than `retain_entries` unless that is 0.
    pub async fn begin(client: OrderingClient, retain_entries: u64) -> anyhow::Result<Self> {
        client.assign(&GroupId::new(GROUP)?, SHARD, SETTLED_WITHIN).await?;
        let policy = Policy { retain_entries, retain_hours: 1, ..Policy::default() };
        let order = vec![ClientId::new(PRESENT)?, ClientId::new("absent")?];
        let create = Content::Create(Create { kind: GroupKind::Mls, policy, group_info: "info".into() });
        submit(&client, 0, create).await?;
        let turns = Some(Turns { turn_ms: TURN_MS, order });
        submit(&client, 0, Content::PolicyChange { policy, turns }).await?;
        let stop = CancellationToken::new();
        let commits = tokio::spawn(commit_until(client.clone(), stop.clone()));
        Ok(Self { client, retain_entries, commits, stop })
    }

    /// The member has one more turn. Then every node has deleted what is due and nothing else, and deleted commits get their old answers.
    pub async fn end(self, world: &World) -> anyhow::Result<()> {
        self.stop.cancel();
        let commits = timeout(SETTLED_WITHIN, self.commits).await.context("a turn does not end")???;
        let newest = commits.last().map_or(0, |commit| commit.answer.seq);
        let too_many = if self.retain_entries == 0 { 0 } else { newest.saturating_sub(self.retain_entries) };
        let goes = |made: fn(&Committed) -> Duration| {
            let too_old = commits.iter().rfind(|commit| made(commit) + RETAINED <= machine::now());
            too_old.map_or(0, |commit| commit.answer.seq).max(too_many)
        };
        let (must_go, may_go) = (goes(|commit| commit.answered), goes(|commit| commit.asked));
        for id in world.node_ids() {
            let shortened = || {
                let reader = world.node(id)?.shards.get()?.get(SHARD)?.reader().clone();
                let gone = reader.pruned(GROUP.as_bytes()).ok()?.seq;
                let left = reader.entries(GROUP.as_bytes(), gone, usize::MAX, usize::MAX).ok()?;
                (gone >= must_go && left.last()?.seq == newest).then_some((gone, left))
            };
            let what = format!("node {id} to keep the entries after {must_go}, up to {newest}");
            let (gone, left) = until(what, SETTLED_WITHIN, shortened).await?;
            ensure!(gone <= may_go, "node {id} has deleted {gone} entries, of which {may_go} were due");
            for Committed { answer, .. } in commits.iter().filter(|commit| commit.answer.seq > gone) {
                let is_kept = left.iter().any(|entry| entry.chain_hash == answer.chain_hash);
                ensure!(is_kept, "node {id} has lost entry {} of a shortened log", answer.seq);
            }
        }
        let again = (0..).zip(&commits).map(async |(epoch, first)| {
            let answer = submit(&self.client, epoch, commit(epoch)).await?;
            ensure!(answer == first.answer, "the commit of epoch {epoch} gets another answer: {answer:?}");
            Ok(())
        });
        futures::future::try_join_all(again).await.map(drop)
    }
}

/// Commits in one epoch after another. The last commit begins after `stop`.
async fn commit_until(client: OrderingClient, stop: CancellationToken) -> anyhow::Result<Vec<Committed>> {
    let mut commits = Vec::new();
    loop {
        let (epoch, asked, is_last) = (commits.len() as u64, machine::now(), stop.is_cancelled());
        let answer = submit(&client, epoch, commit(epoch)).await?;
        commits.push(Committed { asked, answered: machine::now(), answer });
        if is_last {
            return Ok(commits);
        }
    }
}

/// It has a GroupInfo, so that everything before it may be deleted.
fn commit(epoch: u64) -> Content {
    let message = Bytes::from(format!("commit {epoch}"));
    Content::Commit(Commit {
        message,
        welcome: Bytes::new(),
        group_info: "info".into(),
        recipients: Vec::new(),
    })
}

/// Submits until it is the member's turn.
async fn submit(client: &OrderingClient, epoch: u64, content: Content) -> anyhow::Result<Accepted> {
    let (group_id, author) = (GroupId::new(GROUP)?, ClientId::new(PRESENT)?);
    let command = group_command(Submission { group_id, author, epoch, parent_state_id: None, content });
    loop {
        match client.submit(SHARD, &command, Duration::MAX).await? {
            Outcome::Accepted(accepted) => return Ok(accepted),
            Outcome::Refused(refused) if refused.reason() == Reason::NotYourTurn => sleep(ASKS_EVERY).await,
            other => bail!("the only one who commits in epoch {epoch} was told {other:?}"),
        }
    }
}
