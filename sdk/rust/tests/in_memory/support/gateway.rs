//! The gateway's own state: one log per group, KeyPackages, inboxes.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
};

use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, GetGroupInfoResponse, ReadEntriesRequest, ReadEntriesResponse, SubmitRequest,
        submit_response::Outcome,
    },
    log::v1::{self as pb, Reason},
};
use group_log::{
    ClientId, Commit, Content, Create, Cursor, Decision, Entry, GroupId, MemoryLog, Offer, Submission,
    WelcomeRecipient,
};
use mls_client::CallError;
use openmls::prelude::{ContentType, MlsMessageBodyIn, MlsMessageIn, tls_codec::Deserialize};
use tokio::sync::Notify;
use tonic::Code;

use super::Directory;

type Answer<T> = Result<T, CallError>;

/// A gateway and everything behind it. Clones are the same one.
#[derive(Clone, Default)]
pub(crate) struct FakeGateway {
    state: Arc<Mutex<State>>,
    pub(crate) changed: Arc<Notify>,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<GroupId, MemoryLog>,
    directory: Directory,
    inboxes: HashMap<ClientId, Vec<pb::PendingWelcome>>,
    positions: u64,
    now_ms: u64,
}

fn refused(refused: pb::Refused) -> CallError {
    CallError::refused(Code::FailedPrecondition, refused.reason(), refused.message)
}

fn refusal(reason: Reason) -> CallError {
    CallError::refused(Code::FailedPrecondition, reason, "refused by the gateway in memory")
}

fn parse(message: &[u8]) -> Answer<MlsMessageBodyIn> {
    MlsMessageIn::tls_deserialize_exact(message)
        .map(MlsMessageIn::extract)
        .map_err(|_| refusal(Reason::Malformed))
}

impl FakeGateway {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The whole log of a group.
    pub(crate) fn log(&self, group: &GroupId) -> Vec<Entry> {
        self.lock().groups.get(group).map(|log| log.entries(1, usize::MAX).collect()).unwrap_or_default()
    }

    /// What a group's log was at this moment.
    pub(crate) fn backup(&self, group: &GroupId) -> MemoryLog {
        self.lock().groups[group].clone()
    }

    /// The cluster was restored from a backup: what was accepted after it is gone.
    pub(crate) fn restore(&self, group: &GroupId, backup: MemoryLog) {
        self.lock().groups.insert(group.clone(), backup);
        self.changed.notify_waiters();
    }

    /// Entries up to `seq` are given up, and the Welcomes in them.
    pub(crate) fn forget(&self, group: &GroupId, seq: u64) {
        let mut state = self.lock();
        state.groups.get_mut(group).unwrap().prune(seq);
        for inbox in state.inboxes.values_mut() {
            inbox.retain(|welcome| welcome.group_id != group.as_bytes() || welcome.seq > seq);
        }
    }

    /// Time passes, for groups that take turns.
    pub(crate) fn wait(&self, ms: u64) {
        self.lock().now_ms += ms;
    }

    /// Puts an entry into a group's log that no honest client would make.
    pub(crate) fn force(&self, group: &GroupId, author: &ClientId, content: Content) -> Decision {
        let mut state = self.lock();
        let log = state.groups.get_mut(group).unwrap();
        let epoch = log.current().unwrap().epoch;
        let decision = log.apply(&Submission {
            group_id: group.clone(),
            author: author.clone(),
            epoch,
            parent_state_id: None,
            content,
        });
        drop(state);
        self.changed.notify_waiters();
        decision
    }

    pub(crate) fn create(&self, author: &ClientId, request: CreateGroupRequest) -> Answer<pb::Accepted> {
        let MlsMessageBodyIn::GroupInfo(info) = parse(&request.group_info)? else {
            return Err(refusal(Reason::WrongMessageType));
        };
        let content = Content::Create(Create {
            kind: request.kind().try_into().map_err(|_| refusal(Reason::Malformed))?,
            policy: request.policy.unwrap_or_default().into(),
            group_info: request.group_info.clone(),
        });
        let group_id = GroupId::new(info.group_id().as_slice().to_vec()).unwrap();
        let (epoch, author) = (info.epoch().as_u64(), author.clone());
        let submission =
            Submission { group_id: group_id.clone(), author, epoch, parent_state_id: None, content };
        match self.apply(&submission)? {
            Outcome::Accepted(accepted) => Ok(accepted),
            Outcome::Superseded(_) => unreachable!("a create is never superseded"),
            other => panic!("a group of kind mls got {other:?}"),
        }
    }

    pub(crate) fn submit(&self, author: &ClientId, request: SubmitRequest) -> Answer<Outcome> {
        let message = MlsMessageIn::tls_deserialize_exact(&request.message)
            .ok()
            .and_then(|m| m.try_into_protocol_message().ok())
            .ok_or_else(|| refusal(Reason::Malformed))?;
        let content = match message.content_type() {
            ContentType::Commit => Content::Commit(Commit {
                message: request.message.clone(),
                welcome: request.welcome,
                group_info: request.group_info,
                recipients: request
                    .recipients
                    .into_iter()
                    .map(WelcomeRecipient::try_from)
                    .collect::<Result<_, _>>()
                    .unwrap(),
            }),
            ContentType::Proposal => Content::Proposal { message: request.message },
            ContentType::Application => Content::Application { message: request.message },
        };
        let parent = &request.parent_state_id;
        let submission = Submission {
            group_id: GroupId::new(message.group_id().as_slice().to_vec()).unwrap(),
            author: author.clone(),
            epoch: message.epoch().as_u64(),
            parent_state_id: (!parent.is_empty()).then(|| group_log::StateId::from_slice(parent).unwrap()),
            content,
        };
        self.apply_as(&submission, request.members_only)
    }

    /// Close and policy changes.
    pub(crate) fn control(
        &self,
        author: &ClientId,
        group: &[u8],
        epoch: u64,
        content: Content,
    ) -> Answer<pb::Accepted> {
        let group_id = GroupId::new(group.to_vec()).unwrap();
        let (author, parent_state_id) = (author.clone(), None);
        match self.apply(&Submission { group_id, author, epoch, parent_state_id, content })? {
            Outcome::Accepted(accepted) => Ok(accepted),
            Outcome::Superseded(_) => unreachable!("only commits are superseded"),
            other => panic!("a group of kind mls got {other:?}"),
        }
    }

    fn apply(&self, submission: &Submission) -> Answer<Outcome> {
        self.apply_as(submission, false)
    }

    fn apply_as(&self, submission: &Submission, members_only: bool) -> Answer<Outcome> {
        let mut state = self.lock();
        let State { groups, inboxes, positions, now_ms, .. } = &mut *state;
        let log = groups.entry(submission.group_id.clone()).or_default();
        let before = log.current().map_or(0, |head| head.seq);
        let decision = log.apply_offer(submission, Offer { at_ms: *now_ms, members_only });
        let outcome = match decision {
            Decision::Accepted(accepted) => Outcome::Accepted(accepted.into()),
            Decision::Superseded { winner_seq } => {
                Outcome::Superseded(pb::Superseded::by(log.entry(winner_seq).unwrap()).unwrap())
            }
            Decision::Refused(reason) => return Err(refused((&reason).into())),
        };
        let entry = log.entry(before + 1);
        if let (Some(entry), Content::Commit(commit)) = (entry, &submission.content) {
            let kind = pb::GroupKind::from(log.current().unwrap().kind).into();
            for recipient in &commit.recipients {
                *positions += 1;
                let place = pb::ShardPosition { shard: 1, position: *positions };
                inboxes.entry(recipient.client_id.clone()).or_default().push(pb::PendingWelcome {
                    cursor: Some(pb::InboxCursor { positions: vec![place] }),
                    group_id: submission.group_id.to_bytes(),
                    seq: entry.seq,
                    chain_hash: entry.chain.to_bytes(),
                    state_id: entry.state_id.to_bytes(),
                    epoch: entry.epoch + 1,
                    kind,
                    welcome: commit.welcome.clone(),
                    key_package_refs: vec![recipient.key_package_ref.to_bytes()],
                });
            }
        }
        drop(state);
        self.changed.notify_waiters();
        Ok(outcome)
    }

    pub(crate) fn read(&self, request: &ReadEntriesRequest) -> Answer<ReadEntriesResponse> {
        let state = self.lock();
        let group = GroupId::new(request.group_id.clone()).unwrap();
        let log = state.groups.get(&group).ok_or_else(|| refusal(Reason::GroupNotFound))?;
        let head = log.current().ok_or_else(|| refusal(Reason::GroupNotFound))?;
        let cursor: Cursor =
            request.cursor.clone().map_or(Cursor::START, |cursor| cursor.try_into().unwrap());
        let entries = log
            .read(&cursor, request.max_entries.max(1) as usize)
            .map_err(|error| refused((&error).into()))?;
        let entries = entries.into_iter().map(Into::into).collect();
        Ok(ReadEntriesResponse { entries, head: Some(head.into()) })
    }

    pub(crate) fn head(&self, group: &[u8]) -> Answer<pb::Head> {
        let group = GroupId::new(group.to_vec()).unwrap();
        let state = self.lock();
        let head = state.groups.get(&group).and_then(MemoryLog::current);
        head.map(Into::into).ok_or_else(|| refusal(Reason::GroupNotFound))
    }

    pub(crate) fn group_info(&self, group: &[u8]) -> Answer<GetGroupInfoResponse> {
        let state = self.lock();
        let group = GroupId::new(group.to_vec()).unwrap();
        let log = state.groups.get(&group).ok_or_else(|| refusal(Reason::GroupNotFound))?;
        let head = log.current().ok_or_else(|| refusal(Reason::GroupNotFound))?;
        let newest = log.entries(1, usize::MAX).filter_map(|entry| match entry.content {
            Content::Create(create) => Some(create.group_info),
            Content::Commit(commit) => Some(commit.group_info),
            _ => None,
        });
        let group_info = newest.last().unwrap();
        Ok(GetGroupInfoResponse { group_info, head: Some(head.into()), ..Default::default() })
    }

    /// Everybody's KeyPackages.
    pub(crate) fn directory<T>(&self, work: impl FnOnce(&mut Directory) -> T) -> T {
        work(&mut self.lock().directory)
    }

    pub(crate) fn waiting(&self, client: &ClientId) -> Vec<pb::PendingWelcome> {
        self.lock().inboxes.get(client).cloned().unwrap_or_default()
    }

    /// The acknowledgement of this Welcome was lost.
    pub(crate) fn deliver_again(&self, client: &ClientId, welcome: pb::PendingWelcome) {
        self.lock().inboxes.entry(client.clone()).or_default().push(welcome);
    }

    pub(crate) fn ack(&self, client: &ClientId, cursor: &pb::InboxCursor) -> u32 {
        let mut state = self.lock();
        let inbox = state.inboxes.entry(client.clone()).or_default();
        let up_to = cursor.positions[0].position;
        inbox.retain(|welcome| welcome.cursor.as_ref().unwrap().positions[0].position > up_to);
        inbox.len() as u32
    }
}
