//! What clients have submitted to a DeMLS group, and what must have become of it in the end. Who is a member of which state is read from
//! the clients' own GroupInfos, not from what gateways derive.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{SubmitRequest, submit_response::Outcome},
    log::v1::{GroupKind, PendingWelcome},
};
use group_log::{
    ClientId, Commit, Content, EntryId, GroupId, StateId,
    flags::{self, Flags},
    fork::{Item, LogEntry, Mark},
    hash,
};
use mls_client::{Place, Status, demls::DemlsMessage};
use openmls::prelude::{
    ContentType, MlsMessageBodyIn, MlsMessageIn, ProposalStore, PublicGroup, tls_codec::Deserialize,
};
use openmls_memory_storage::MemoryStorage;
use openmls_rust_crypto::RustCrypto;

use super::{DATA_SHARD, Member, Service};

/// Each member's name, with the state that added it: whoever is added again is another member.
type Members = BTreeMap<Vec<u8>, StateId>;

#[derive(Default)]
pub(crate) struct History {
    members: BTreeMap<StateId, Members>,
    submitted: BTreeMap<EntryId, Submitted>,
    /// If set, Welcomes of commits on branches wait here for their recipients. Clients can take those; gateways wait for the log.
    pub(crate) early_welcomes: Option<BTreeMap<Bytes, Vec<PendingWelcome>>>,
}

struct Submitted {
    request: SubmitRequest,
    group: Bytes,
    parent: StateId,
    kind: ContentType,
    /// Nobody for an external commit.
    author: Option<Vec<u8>>,
    /// A gateway has accepted it.
    accepted: bool,
    /// Its author has heard that.
    told: bool,
}

fn names(group_info: &[u8]) -> Vec<Vec<u8>> {
    let MlsMessageBodyIn::GroupInfo(info) =
        MlsMessageIn::tls_deserialize_exact(group_info).unwrap().extract()
    else {
        panic!("no GroupInfo")
    };
    let tree = info.extensions().ratchet_tree().unwrap().ratchet_tree().clone();
    let (crypto, storage) = (RustCrypto::default(), MemoryStorage::default());
    let (group, _) = PublicGroup::from_external(&crypto, &storage, tree, info, ProposalStore::new()).unwrap();
    group.members().map(|member| member.credential.serialized_content().to_vec()).collect()
}

impl History {
    /// Nothing unless it is for a DeMLS group.
    pub(super) fn submit(&mut self, author: &ClientId, request: &SubmitRequest) -> Option<EntryId> {
        let message = DemlsMessage::decode(&request.message).ok()?.into_message();
        let (parent, kind) = (StateId::from_slice(&request.parent_state_id).unwrap(), message.content_type());
        let (bytes, name) = (request.message.clone(), author.as_bytes().to_vec());
        let content = match kind {
            ContentType::Application => Content::Application { message: bytes },
            ContentType::Proposal => Content::Proposal { message: bytes },
            ContentType::Commit => {
                let (welcome, group_info, recipients) = Default::default();
                Content::Commit(Commit { message: bytes, welcome, group_info, recipients })
            }
        };
        let id = hash::entry_id(&parent, &content);
        if kind == ContentType::Commit {
            let mut stay = self.members.get(&parent).cloned().unwrap_or_default();
            stay.retain(|member, _| !request.recipients.iter().any(|new| new.client_id == *member));
            stay.retain(|member, _| !(message.is_external() && *member == name));
            let since = |name: Vec<u8>| (name.clone(), stay.get(&name).copied().unwrap_or(id.as_state()));
            self.members.insert(id.as_state(), names(&request.group_info).into_iter().map(since).collect());
        }
        self.submitted.entry(id).or_insert_with(|| Submitted {
            request: request.clone(),
            group: message.group_id().to_vec().into(),
            parent,
            kind,
            author: (!message.is_external()).then_some(name),
            accepted: false,
            told: false,
        });
        Some(id)
    }

    /// The gateway's answer; `told` when it has reached the client.
    pub(super) fn answer(&mut self, id: &EntryId, outcome: &Outcome, told: bool) {
        let entry = self.submitted.get_mut(id).unwrap();
        if let (Outcome::AcceptedProvisional(at), Some(early), false) =
            (outcome, &mut self.early_welcomes, entry.accepted)
        {
            for recipient in &entry.request.recipients {
                early.entry(recipient.client_id.clone()).or_default().push(PendingWelcome {
                    group_id: entry.group.clone(),
                    state_id: at.state_id.clone(),
                    epoch: at.epoch,
                    kind: GroupKind::Demls.into(),
                    welcome: entry.request.welcome.clone(),
                    key_package_refs: vec![recipient.key_package_ref.clone()],
                    ..PendingWelcome::default()
                });
            }
        }
        if matches!(outcome, Outcome::Accepted(_) | Outcome::AcceptedProvisional(_)) {
            (entry.accepted, entry.told) = (true, entry.told || told);
        }
    }
}

/// What the log says of a submission.
enum Verdict {
    Kept(Place),
    Late(Place),
    Missing,
}

fn verdict(log: &[LogEntry], id: EntryId, submitted: &Submitted) -> Verdict {
    let found = log.iter().find_map(|LogEntry { seq, item, .. }| match item {
        Item::Content(
            Content::Commit(Commit { message, .. })
            | Content::Proposal { message }
            | Content::Application { message },
        ) if *message == submitted.request.message => Some(Verdict::Kept(Place::Canonical { seq: *seq })),
        Item::Mark(Mark::Side { ids, .. }) if ids.contains(&id) => {
            Some(Verdict::Kept(Place::Side { entry: id, seq: *seq }))
        }
        Item::Mark(Mark::Late { ids }) if ids.contains(&id) => {
            Some(Verdict::Late(Place::Side { entry: id, seq: *seq }))
        }
        _ => None,
    });
    found.unwrap_or(Verdict::Missing)
}

/// Each commit of the log follows the one before. Returns the state after the last one.
fn head_of(log: &[LogEntry]) -> StateId {
    let (mut head, mut epoch) = (log[0].state_id, 0);
    for entry in log {
        if let Item::Content(Content::Commit(commit)) = &entry.item {
            assert_eq!(entry.epoch, epoch, "entry {}: two commits for one epoch", entry.seq);
            (head, epoch) = (hash::commit_state_id(&head, &commit.message), epoch + 1);
            assert_eq!(head, entry.state_id, "entry {} does not follow", entry.seq);
        }
    }
    head
}

impl Service {
    /// The log is stable and has everything that was accepted. Nobody who was removed is back. All members are in its last state, keep no
    /// other, and have read each message that they are entitled to exactly once.
    pub(crate) fn check(&self, group: &GroupId, clients: &[Member]) {
        let (log, history) = (self.log(group), self.history.lock());
        assert!(self.is_stable(group));
        assert_eq!(self.shard(DATA_SHARD).fork_state(group.as_bytes()).unwrap().owed, [].into());
        let head = head_of(&log);
        let present = &history.members[&head];

        let mut active = BTreeMap::new();
        for client in clients {
            let Some(view) = client.group(group).ok().filter(|view| view.status == Status::Active) else {
                continue;
            };
            // Who took an early Welcome to a branch that lost, and was not added again, may read nothing that would tell it so.
            let was_in = |entry: &LogEntry| {
                history
                    .members
                    .get(&entry.state_id)
                    .is_some_and(|members| members.contains_key(client.id().as_bytes()))
            };
            if history.early_welcomes.is_some() && view.provisional && !log.iter().any(was_in) {
                continue;
            }
            assert!(!view.provisional && !view.commit_pending && !view.repairing, "{view:?}");
            assert_eq!((view.state_id, view.retained_states, view.outbox), (head, 1, 0), "{view:?}");
            let messages = client.messages(group, 0, usize::MAX).unwrap();
            active.insert(client.id().as_bytes().to_vec(), (view.epoch_authenticator, messages));
        }
        let statuses: Vec<_> =
            clients.iter().map(|client| client.group(group).map(|view| view.status)).collect();
        assert!(
            present.keys().eq(active.keys()),
            "the members are {present:?}, but clients are {statuses:?}"
        );
        assert!(active.values().zip(active.values().skip(1)).all(|(a, b)| a.0 == b.0));

        // A message that was sent several times stands where one of its copies is.
        let first_entry =
            |id: &EntryId, of: &Submitted| flags::first_entry(&of.request.message).unwrap_or(*id);
        let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, submitted) in &history.submitted {
            if let Verdict::Kept(place) | Verdict::Late(place) = verdict(&log, *id, submitted) {
                copies.entry(first_entry(id, submitted)).or_default().push(place);
            }
        }
        for (id, submitted) in &history.submitted {
            let before = history.members.get(&submitted.parent).into_iter().flatten();
            let mut remaining = before.filter(|(name, since)| present.get(*name) == Some(since));
            match (verdict(&log, *id, submitted), submitted.kind) {
                (Verdict::Missing, kind) => {
                    // What a lost gateway accepted survives through its author, who must have heard of it and still be allowed to upload.
                    let is_member = submitted.author.as_ref().is_some_and(|name| present.contains_key(name));
                    let promised = if self.lost.get().is_some() {
                        submitted.told && is_member
                    } else {
                        submitted.accepted
                    };
                    assert!(!promised, "{kind:?} of {:?} was accepted, and is nowhere", submitted.author);
                }
                (Verdict::Kept(_), ContentType::Application)
                    if Flags::of(&submitted.request.message).has(Flags::NAME) => {}
                (Verdict::Kept(place), ContentType::Application) => {
                    let places = &copies[&first_entry(id, submitted)];
                    for (name, _) in remaining {
                        let read =
                            active[name].1.iter().filter(|message| places.contains(&message.place)).count();
                        assert_eq!(read, 1, "{} has read {place:?} so many times", name.escape_ascii());
                    }
                }
                // A removal on a branch that lost binds only while its author is a member.
                (Verdict::Kept(place), ContentType::Commit)
                    if matches!(place, Place::Canonical { .. })
                        || remaining.clone().any(|(name, _)| Some(name) == submitted.author.as_ref()) =>
                {
                    let after = &history.members[&id.as_state()];
                    let back = remaining.find(|(name, since)| after.get(*name) != Some(since));
                    assert_eq!(back, None, "who was removed at {place:?} is a member");
                }
                _ => {}
            }
        }
    }
}
