//! Admits submissions of all streams: decides what can be decided here and now, and proposes the rest.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    convert::{self, NEEDS_TREE},
    log::v1::{Reason, Refused, content::Content},
    ordering::v1::{
        AssignGroup, Command, GroupSubmission, NotLeader, Outcome, Overloaded, Submission, Unknown,
        command::Command as Kind, outcome::Outcome as Answer,
    },
    raft::v1::SubmitRequest,
};
use futures::StreamExt;
use group_log::GroupKind;
use prost::Message;
use service_kit::traces::{self, Stage};
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, timeout},
};

use super::{
    Caller,
    commit_queue::{CommitQueue, Entered, Epoch, Waiting},
    outbox::{Answers, NodeLoad, NotTaken, Outbox},
    repeats::{Repeats, is_large},
    staging::Staging,
};
use crate::{
    client_scope::ClientScope,
    command::{ShardKind, Spec},
    feature_level::{self, ATTACHMENTS, DEMLS_RETENTION, ENDS_AND_BEGINS},
    limits,
    node::{Node, disk_pressure},
    raft::{
        peer::Peer,
        proposals::{Proposal, Proposals, Sink},
        shard::SharedShard,
    },
    refusals::{malformed, refused, too_large},
    types::{DIRECTORY, NodeInfo, Proposed, ShardId},
    upgrade,
};

pub(crate) struct Admission {
    node: Arc<Node>,
    load: Arc<NodeLoad>,
    commits: Arc<CommitQueue>,
    repeats: Arc<Repeats>,
    /// Bytes that may be on their way to leaders. `load` stops counting them when their submissions expire.
    passing_on: Arc<Semaphore>,
    pub(crate) staging: Staging,
    /// By shard, from its first submission on.
    proposals: [OnceLock<Arc<Proposals>>; limits::DATA_SHARDS as usize + 1],
}

/// What is to be proposed together, by shard.
type Admitted = BTreeMap<ShardId, Vec<Proposal>>;

impl Admission {
    /// For a node. Begins the task that decides what had to wait.
    pub(crate) fn open(node: Arc<Node>) -> Arc<Self> {
        let (commits, waited) = CommitQueue::new();
        let admission = Arc::new(Self {
            node,
            load: Arc::default(),
            commits,
            repeats: Arc::default(),
            passing_on: Arc::new(Semaphore::new(limits::NODE_BYTES)),
            staging: Staging::default(),
            proposals: std::array::from_fn(|_| OnceLock::new()),
        });
        tokio::spawn(decide_again(Arc::downgrade(&admission), waited));
        admission
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    pub(crate) fn outbox(&self) -> Arc<Outbox> {
        Outbox::new(self.load.clone(), self.node.metrics.clone())
    }

    /// Writes the load into the metrics.
    pub(crate) fn record_load(&self) {
        let (submissions, bytes) = self.load.now();
        self.node.metrics.under_way.set(submissions as f64);
        self.node.metrics.bytes_under_way.set(bytes as f64);
        self.node.metrics.waiting.set(self.commits.waiting() as f64);
    }

    /// Why nothing can be taken now, if so: disks are full, or the storage failed.
    pub(crate) fn closed(&self) -> Option<Outcome> {
        if let Err(error) = self.node.storage.writable() {
            return Some(overloaded(&format!("this node cannot write: {error}")));
        }
        let message = "there is no quorum without a node whose disk is full: free space or enlarge the disks";
        disk_pressure::quorum_lacks_room(&self.node).then(|| overloaded(message))
    }

    /// Takes the submissions of one request. They are answered through `outbox`, now or later. Fails if one has the id of another that is under
    /// way: the stream can not go on, because answers would be ambiguous.
    pub(crate) async fn take(
        &self,
        outbox: &Arc<Outbox>,
        submissions: Vec<Submission>,
        caller: &Caller,
    ) -> Result<(), Refused> {
        let (mut admitted, mut taken, now) = (Admitted::new(), Ok(()), Instant::now());
        for submission in submissions {
            taken = self.take_one(outbox, submission, caller, now, &mut admitted).await;
            if taken.is_err() {
                break;
            }
        }
        self.propose(admitted).await;
        taken
    }

    async fn take_one(
        &self,
        outbox: &Arc<Outbox>,
        submission: Submission,
        caller: &Caller,
        now: Instant,
        admitted: &mut Admitted,
    ) -> Result<(), Refused> {
        let Submission { id, shard, command, staged_digest } = submission;
        let command =
            if staged_digest.is_empty() { Some(command) } else { self.staging.command(&staged_digest) };
        let Some(command) = command else {
            outbox.refuse(id, unknown("this node does not have the staged command: stage it again"));
            return Ok(());
        };
        if command.len() > limits::COMMAND_BYTES {
            let refusal = too_large("a command", limits::COMMAND_BYTES, command.len());
            outbox.refuse(id, answer(Answer::Refused(refusal)));
            return Ok(());
        }
        // The only time on this node: what it says goes with it from here on.
        let read = read(&command);
        if let Err(refusal) = read.as_ref().map_or(Ok(()), |read| caller.scope.check_command(read)) {
            outbox.refuse(id, answer(Answer::Refused(refusal)));
            return Ok(());
        }
        let leader = caller.is_cut_off.then(|| self.other_leader(shard)).flatten();
        let span = traces::span(Stage::Order, || read.as_ref().ok()?.mls_message());
        match outbox.begin(id, command.len(), now, span) {
            Ok(token) => {
                let submission = Waiting { outbox: outbox.clone(), token, shard, command, read };
                match (self.settled(&submission), leader) {
                    (Some(outcome), _) => outbox.answer(token, outcome),
                    (None, Some(leader)) => self.pass_on(leader, submission),
                    (None, None) => self.decide(submission, admitted).await,
                }
            }
            Err(NotTaken::Full(message)) => outbox.refuse(id, overloaded(message)),
            Err(NotTaken::DuplicateId) => {
                return Err(malformed("the id of a submission", "unique among those not answered yet", id));
            }
        }
        Ok(())
    }

    /// A large submission can take longer than its author waits for the outcome. Another copy in the log would take as long again.
    fn settled(&self, submission: &Waiting) -> Option<Outcome> {
        let Ok(Kind::Group(group)) = submission.read.as_deref() else { return None };
        let shard =
            self.node.shards.get().filter(|_| is_large(&submission.command))?.get(submission.shard)?;
        // An error comes up again when the submission is decided.
        shard.reader().settled(group, self.node.clock.now_ms()).ok()?
    }

    /// Lets the leader decide, for a gateway that does not reach it. A large submission is waited for while that node leads, because its
    /// repetitions would have to cross the same slow link.
    fn pass_on(&self, leader: Arc<Peer>, submission: Waiting) {
        let Some(sink) = self.repeats.enter(&submission) else { return };
        let Waiting { token, shard, command, .. } = submission;
        let bytes = u32::try_from(command.len()).unwrap_or(u32::MAX);
        let Ok(room) = self.passing_on.clone().try_acquire_many_owned(bytes) else {
            return sink
                .complete(token, Some(overloaded("too many command bytes are on their way to a leader")));
        };
        let (node, is_large) = (self.node.clone(), is_large(&command));
        tokio::spawn(async move {
            let keeps_waiting =
                || is_large && node.leader_of(shard).is_some_and(|(id, _)| id == leader.node_id());
            let request = SubmitRequest { hello: leader.hello(), shard, command };
            let outcome = match leader
                .ask_while(node.timing.submission, keeps_waiting, leader.bulk().submit(request))
                .await
            {
                Ok(response) => response.outcome.unwrap_or_else(|| unknown("the leader returned no outcome")),
                Err(error) => unknown(error),
            };
            drop(room);
            sink.complete(token, Some(outcome));
        });
    }

    /// Takes one submission that another node passes on, and returns its outcome.
    pub(crate) async fn take_from_peer(&self, shard: ShardId, command: Bytes) -> Outcome {
        if let Some(outcome) = self.closed() {
            return outcome;
        }
        let outbox = self.outbox();
        let mut answers = Answers(outbox.clone());
        // The peer decides how long it waits for a large one.
        let limit = if is_large(&command) { Duration::MAX } else { self.node.timing.submission };
        let submission = Submission { shard, command, ..Submission::default() };
        let caller = Caller { scope: ClientScope::for_all(), is_cut_off: false };
        let decided = async {
            self.take(&outbox, vec![submission], &caller).await.ok()?;
            answers.next().await?.ok()?.outcomes.pop()?.outcome
        };
        let decided = timeout(limit, decided).await;
        decided.ok().flatten().unwrap_or_else(|| unknown("not decided in time"))
    }

    /// Answers a submission from what is applied here, lets it wait, or admits it.
    async fn decide(&self, submission: Waiting, admitted: &mut Admitted) {
        let look = self.look_at(&submission);
        if let Look::Propose(shard) | Look::Competes(shard, _) = look
            && !upgrade::is_active(shard, self.node.rules)
        {
            // Rare, and large.
            Box::pin(upgrade::raise(&self.node, shard)).await;
            if !upgrade::is_active(shard, ATTACHMENTS) && brings_attachments(&submission) {
                let busy = overloaded("the shard has not yet reached the feature level for lean commits");
                return submission.outbox.answer(submission.token, busy);
            }
            if !upgrade::is_active(shard, ENDS_AND_BEGINS) && brings_welcome(&submission) {
                let message = "some servers of the cluster are too old for this call: upgrade them, or \
                    create the group with one member and add the others in a commit";
                let refusal = answer(Answer::Refused(refused(Reason::UnknownCommand, message)));
                return submission.outbox.answer(submission.token, refusal);
            }
        }
        let outcome = match look {
            Look::Propose(_) => {
                let Some(sink) = self.repeats.enter(&submission) else { return };
                return self.admit(submission, sink, admitted);
            }
            Look::Competes(_, epoch) => match self.commits.enter(epoch, submission) {
                Entered::First(sink, submission) => return self.admit(submission, sink, admitted),
                Entered::Waits => return,
                Entered::Full(submission) => {
                    let full = overloaded("too many commits are waiting for the same epoch of one group");
                    return submission.outbox.answer(submission.token, full);
                }
            },
            Look::Decided(outcome) => *outcome,
        };
        submission.outbox.answer(submission.token, outcome);
    }

    /// Checks a command by itself and against what is applied here.
    fn look_at(&self, submission: &Waiting) -> Look<'_> {
        let Some(shards) = self.node.shards.get() else {
            return Look::decided(answer(Answer::NotLeader(NotLeader::default())));
        };
        let command = match &submission.read {
            Ok(command) => &**command,
            Err(refusal) => return Look::refuse(refusal.clone()),
        };
        if !Spec::of(command).shard.includes(submission.shard) {
            return Look::refuse(wrong_shard(&self.node, submission.shard, Spec::of(command).shard));
        }
        let Some(shard) = shards.get(submission.shard) else {
            return self.not_here(submission.shard, command);
        };
        if let Kind::AssignGroup(assign) = command
            && let Some(rejected) = self.check_assignment(submission.shard, assign)
        {
            return rejected;
        }
        let Kind::Group(group) = command else { return Look::Propose(shard) };
        if !is_commit(group) {
            return check_roster(shard, group);
        }
        match shard.reader().decided(group, self.node.clock.now_ms()) {
            Ok(Some(outcome)) => Look::decided(outcome),
            Ok(None) if self.lacks_needed_tree(shard, group) => {
                let message =
                    "retention truncates the log of this group, so this commit must include its ratchet tree";
                Look::refuse(convert::refused(Reason::Malformed, message, [(NEEDS_TREE, "true".to_owned())]))
            }
            Ok(None) => {
                let (shard_id, group_id) = (shard.id(), group.group_id.clone());
                Look::Competes(shard, Epoch { shard: shard_id, group_id, number: group.epoch })
            }
            Err(error) => Look::decided(unknown(error)),
        }
    }

    /// The answer for a shard that this node does not store.
    fn not_here(&self, shard: ShardId, command: &Kind) -> Look<'_> {
        // The gateway's catalogue may be newer than this node's.
        if self.node.catalogue().is_none() || shard > limits::DATA_SHARDS {
            return Look::refuse(wrong_shard(&self.node, shard, Spec::of(command).shard));
        }
        let hint = |(leader_node_id, info): (_, NodeInfo)| NotLeader {
            leader_node_id,
            leader_address: info.address,
        };
        Look::decided(answer(Answer::NotLeader(self.node.leader_of(shard).map(hint).unwrap_or_default())))
    }

    /// The first assignment of a group id is for good, so it must be made by the id's judge, and name a shard that exists.
    fn check_assignment(&self, judge: ShardId, assign: &AssignGroup) -> Option<Look<'_>> {
        if judge == DIRECTORY {
            let last = self.node.data_shards();
            let missing = || malformed("the shard of a new group", &format!("1 to {last}"), assign.shard);
            return (!(1..=last).contains(&assign.shard)).then(|| Look::refuse(missing()));
        }
        let tagged = self.node.catalogue().and_then(|catalogue| catalogue.shard_by_tag(&assign.group_id));
        (tagged != Some(judge)).then(|| Look::refuse(wrong_shard(&self.node, judge, ShardKind::Directory)))
    }

    /// Where retention cannot pass the newest checkpoint, it would wait for the next one.
    fn lacks_needed_tree(&self, shard: &SharedShard, commit: &GroupSubmission) -> bool {
        let Some(&checkpoint) = commit.attachments.as_ref().and_then(|of| of.basis.first()) else {
            return false;
        };
        let Ok(Some(head)) = shard.reader().head(&commit.group_id) else { return false };
        let keeping = &self.node.config.keeping;
        if !keeping.is_limited() && !head.policy.has_retention() {
            return false;
        }
        if head.kind == GroupKind::Mls {
            return !upgrade::is_active(shard, feature_level::SPARED_COMMITS);
        }
        let max_entries = keeping.limits.of_group(&head.policy, &keeping.most).max_entries;
        upgrade::is_active(shard, DEMLS_RETENTION)
            && shard.reader().delays_retention(&commit.group_id, checkpoint, max_entries).unwrap_or(true)
    }

    fn admit(&self, submission: Waiting, sink: Sink, admitted: &mut Admitted) {
        let (at_ms, token) = (self.node.clock.now_ms(), submission.token);
        let proposed = match submission.read {
            Ok(read) => Proposed::known(at_ms, submission.command, read),
            Err(_) => Proposed::new(at_ms, submission.command),
        };
        admitted.entry(submission.shard).or_default().push(Proposal { proposed, sink, token });
    }

    async fn propose(&self, admitted: Admitted) {
        for (shard, together) in admitted {
            match self.proposals(shard) {
                Some(proposals) => proposals.propose(together).await,
                None => together.into_iter().for_each(|one| one.sink.complete(one.token, None)),
            }
        }
    }

    fn proposals(&self, shard: ShardId) -> Option<&Arc<Proposals>> {
        let own = self.node.shards.get()?.get(shard)?;
        Some(self.proposals.get(shard as usize)?.get_or_init(|| Proposals::new(own.clone())))
    }

    /// The node that leads a shard, if it is another one.
    fn other_leader(&self, shard: ShardId) -> Option<Arc<Peer>> {
        let (leader, info) = self.node.leader_of(shard)?;
        (leader != self.node.identity.node_id).then(|| self.node.peers.get(leader, &info)).flatten()
    }
}

async fn decide_again(admission: Weak<Admission>, mut waited: mpsc::UnboundedReceiver<VecDeque<Waiting>>) {
    while let Some(waited) = waited.recv().await {
        let Some(admission) = admission.upgrade() else { return };
        let mut admitted = Admitted::new();
        for submission in waited {
            if !submission.outbox.is_closed() {
                admission.decide(submission, &mut admitted).await;
            }
        }
        admission.propose(admitted).await;
    }
}

/// What a submission needs.
enum Look<'a> {
    Decided(Box<Outcome>),
    Propose(&'a SharedShard),
    Competes(&'a SharedShard, Epoch),
}

impl Look<'_> {
    fn decided(outcome: Outcome) -> Self {
        Self::Decided(Box::new(outcome))
    }

    fn refuse(refusal: Refused) -> Self {
        Self::decided(answer(Answer::Refused(refusal)))
    }
}

/// Proposes a message unless the gateway authorized it by an outdated roster. The check is not part of the state machine, which older
/// nodes must be able to run with the same results.
fn check_roster<'a>(shard: &'a SharedShard, message: &GroupSubmission) -> Look<'a> {
    let Some(seq) = message.roster_seq else { return Look::Propose(shard) };
    match shard.reader().is_roster_unchanged(&message.group_id, seq) {
        Ok(true) => Look::Propose(shard),
        Ok(false) => Look::refuse(convert::refused(
            Reason::OutcomeUnknown,
            "the gateway's roster of the group is out of date: read it again, and resubmit",
            [("retry_after_ms", "0".into())],
        )),
        Err(error) => Look::decided(unknown(error)),
    }
}

fn read(command: &Bytes) -> Result<Box<Kind>, Refused> {
    match Command::decode(command.clone()) {
        Ok(Command { command: Some(command) }) => Ok(Box::new(command)),
        Ok(Command { command: None }) => {
            let message =
                "this server does not support the command: upgrade it, or submit a supported command";
            Err(refused(Reason::UnknownCommand, message))
        }
        Err(error) => Err(malformed("a command", "an encoded ordering.v1.Command", error)),
    }
}

/// It creates a group whose first members are welcomed. Older rules would let them wait for ever.
fn brings_welcome(submission: &Waiting) -> bool {
    matches!(submission.read.as_deref(), Ok(Kind::Group(group)) if !group.welcome.is_empty())
}

fn brings_attachments(submission: &Waiting) -> bool {
    matches!(submission.read.as_deref(), Ok(Kind::Group(group)) if group.attachments.is_some())
}

fn is_commit(group: &GroupSubmission) -> bool {
    matches!(group.content.as_ref().and_then(|c| c.content.as_ref()), Some(Content::Commit(_)))
}

/// The refusal of a command that belongs in another shard.
fn wrong_shard(node: &Node, shard: ShardId, kind: ShardKind) -> Refused {
    let expected = match kind {
        ShardKind::Directory => "0".to_owned(),
        ShardKind::Data => format!("1 to {}", node.data_shards()),
        ShardKind::Any => format!("0 to {}", node.data_shards()),
    };
    let message = format!(
        "this command belongs to shard {expected}, but was sent to shard {shard}: locate the group first"
    );
    let mut refusal = refused(Reason::WrongShard, message);
    refusal.metadata = HashMap::from([("expected".into(), expected), ("got".into(), shard.to_string())]);
    refusal
}

pub(super) fn answer(kind: Answer) -> Outcome {
    kind.into()
}

/// Nobody can tell what became of the submission.
pub(super) fn unknown(why: impl ToString) -> Outcome {
    answer(Answer::Unknown(Unknown { message: why.to_string() }))
}

/// A bound is reached; nothing was proposed.
fn overloaded(what: &str) -> Outcome {
    let retry_after_ms = u32::try_from(limits::OVERLOADED_RETRY.as_millis()).unwrap_or(u32::MAX);
    answer(Answer::Overloaded(Overloaded { message: what.into(), retry_after_ms }))
}
