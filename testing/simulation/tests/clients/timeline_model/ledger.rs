//! What has happened at the service: the order of each log as the node has it, and the members and admins of each state as its signed
//! GroupInfo lists them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use group_log::{
    Content, EntryId, GroupKind, StateId,
    flags::{self, Flags},
    fork::{Item, LogEntry, Mark},
    hash,
    roles::{self, Role, Roles},
};
use mls_client::AnyGroupId;
use openmls::prelude::{MlsMessageBodyIn, MlsMessageIn, ProposalStore, PublicGroup, tls_codec::Deserialize};
use openmls_memory_storage::MemoryStorage;
use openmls_rust_crypto::RustCrypto;

use super::{
    PEOPLE, format,
    reference::{Id, Kind, Position, person_of},
    tap::Submissions,
};
use crate::support::{DATA_SHARD, Service};

/// The devices in one state of a group.
#[derive(Debug, Clone, Default)]
pub(super) struct Roster {
    pub(super) members: BTreeSet<String>,
    pub(super) admins: BTreeSet<String>,
    roles: Option<Roles>,
    pub(super) epoch: u64,
}

impl Roster {
    fn of(group_info: &[u8]) -> Roster {
        let MlsMessageBodyIn::GroupInfo(info) =
            MlsMessageIn::tls_deserialize_exact(group_info).unwrap().extract()
        else {
            panic!("no GroupInfo")
        };
        let tree = info.extensions().ratchet_tree().unwrap().ratchet_tree().clone();
        let (crypto, storage) = (RustCrypto::default(), MemoryStorage::default());
        let (group, _) =
            PublicGroup::from_external(&crypto, &storage, tree, info, ProposalStore::new()).unwrap();
        let names = group.members().map(|member| member.credential.serialized_content().to_vec());
        let members = BTreeSet::from_iter(names.map(|name| String::from_utf8(name).unwrap()));
        let context = group.group_context();
        let roles = context.extensions().unknown(roles::EXTENSION).map(|roles| Roles::read(&roles.0));
        let is_admin =
            |name: &&String| roles.as_ref().is_some_and(|roles| roles.role(name.as_bytes()) == Role::Admin);
        Roster {
            admins: members.iter().filter(is_admin).cloned().collect(),
            members,
            roles,
            epoch: context.epoch().as_u64(),
        }
    }

    fn banned(&self) -> BTreeSet<Vec<u8>> {
        self.roles.iter().flat_map(|roles| roles.holders(Role::Banned)).map(<[u8]>::to_vec).collect()
    }

    pub(super) fn has_person(&self, person: &str) -> bool {
        self.members.iter().any(|member| person_of(member) == person)
    }
}

/// An encrypted message.
pub(super) struct Entry {
    id: EntryId,
    pub(super) author: String,
    /// The state in which it was encrypted.
    pub(super) state: StateId,
    /// The first copy, which may be this one.
    pub(super) first: EntryId,
    pub(super) flags: Flags,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Placed {
    pub(super) position: Position,
    pub(super) time_ms: u64,
    pub(super) is_late: bool,
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) is_demls: bool,
    /// The number of the last entry.
    pub(super) end: u64,
    pub(super) is_closed: bool,
    /// The create and the commits, by their numbers.
    pub(super) states: BTreeMap<u64, StateId>,
    pub(super) authors: BTreeMap<u64, String>,
    pub(super) canonical: BTreeMap<u64, EntryId>,
    pub(super) placed: BTreeMap<EntryId, Placed>,
    /// The bans that an admin has made on a lost branch, and that no commit of the log has carried out yet, by their entries.
    lost_bans: BTreeMap<u64, BTreeSet<Vec<u8>>>,
    /// The commits and proposals, also lost ones, with the entries that have recorded them.
    handshakes: Vec<(u64, Bytes)>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) submissions: Submissions,
    pub(super) logs: BTreeMap<AnyGroupId, Log>,
    pub(super) entries: BTreeMap<EntryId, Entry>,
    /// The conversation of each group. A direct one is named like `ann+bob`.
    pub(super) conversations: BTreeMap<AnyGroupId, String>,
    /// Each body that the history has put into an outbox, with the device.
    pub(super) written: BTreeSet<(String, Bytes)>,
    /// The plain ones, and whether each is quiet.
    pub(super) plain: BTreeMap<Bytes, bool>,
    /// The ids of the plain messages of DiMLS groups by their text, once a recipient has seen their numbers.
    pub(super) dimls_ids: BTreeMap<String, Id>,
    /// The devices that were revoked.
    pub(super) revoked: BTreeSet<String>,
    /// The state after each submitted commit.
    after_commit: BTreeMap<Bytes, Roster>,
    rosters: BTreeMap<StateId, Roster>,
    parents: BTreeMap<StateId, StateId>,
    committers: BTreeMap<StateId, String>,
    /// The submitted commits and proposals that list a backlog.
    lists: BTreeMap<EntryId, Bytes>,
}

/// The two people of a direct conversation.
pub(super) fn pair(conversation: &str) -> Option<[&str; 2]> {
    conversation.split_once('+').map(Into::into)
}

impl Ledger {
    /// Starts to follow a group, unless it is known.
    pub(super) fn follow(&mut self, service: &Service, group: &AnyGroupId) {
        if self.conversations.contains_key(group) {
            return;
        }
        let mut pairs = PEOPLE.iter().flat_map(|one| PEOPLE.map(|other| [*one, other]));
        let direct =
            pairs.find(|people| people[0] < people[1] && format::is_direct(group.as_bytes(), *people));
        let name =
            direct.map_or_else(|| format!("group {}", self.conversations.len()), |people| people.join("+"));
        println!("{name} has the group {group}");
        self.conversations.insert(group.clone(), name);
        self.logs.insert(group.clone(), Log::default());
        self.catch_up(service);
    }

    pub(super) fn catch_up(&mut self, service: &Service) {
        let submissions = std::mem::take(&mut *self.submissions.lock());
        for (author, request) in submissions {
            // Only a DeMLS group needs the state, for entries that end up on the side.
            let parent = StateId::from_slice(&request.parent_state_id).ok();
            let lists =
                flags::authenticated_data(&request.message).is_some_and(|data| data.starts_with(b"backlog"));
            if let Some(parent) = parent.filter(|_| lists) {
                let proposal =
                    hash::entry_id(&parent, &Content::Proposal { message: request.message.clone() });
                for id in [proposal, hash::commit_state_id(&parent, &request.message).into()] {
                    self.lists.insert(id, request.message.clone());
                }
            }
            if request.group_info.is_empty() {
                parent.into_iter().for_each(|state| _ = self.note_message(&author, state, &request.message));
            } else if !self.after_commit.contains_key(&request.message) {
                let roster = Roster::of(&request.group_info);
                if let Some(parent) = parent {
                    let state = hash::commit_state_id(&parent, &request.message);
                    self.parents.insert(state, parent);
                    self.committers.insert(state, author);
                    self.rosters.insert(state, roster.clone());
                }
                self.after_commit.insert(request.message, roster);
            }
        }
        let (shard, mut logs) = (service.shard(DATA_SHARD), std::mem::take(&mut self.logs));
        for (group, log) in logs.iter_mut().filter(|(group, _)| matches!(group, AnyGroupId::Logged(_))) {
            while let Ok(page) = shard.entries(group.as_bytes(), log.end, 100, usize::MAX)
                && !page.is_empty()
            {
                for entry in page {
                    let time_ms = entry.accepted_ms;
                    self.append(
                        &self.conversations[group].clone(),
                        log,
                        LogEntry::try_from(entry).unwrap(),
                        time_ms,
                    );
                }
            }
        }
        self.logs = logs;
    }

    fn note_message(&mut self, author: &str, state: StateId, message: &Bytes) -> EntryId {
        let id = hash::entry_id(&state, &Content::Application { message: message.clone() });
        let (first, flags) = (flags::first_entry(message).unwrap_or(id), Flags::of(message));
        self.entries.insert(id, Entry { id, author: author.into(), state, first, flags });
        id
    }

    fn append(&mut self, name: &str, log: &mut Log, entry: LogEntry, time_ms: u64) {
        let LogEntry { seq, state_id, author, item, .. } = entry;
        let author =
            String::from_utf8(author.map(|author| author.as_bytes().to_vec()).unwrap_or_default()).unwrap();
        log.end = seq;
        log.is_closed |= matches!(item, Item::Content(Content::Close));
        let (roster, ids) = match &item {
            Item::Content(Content::Create(create)) => {
                log.is_demls = create.kind == GroupKind::Demls;
                (Some(Roster::of(&create.group_info)), Vec::new())
            }
            Item::Content(Content::Proposal { message }) => {
                log.handshakes.push((seq, message.clone()));
                (None, Vec::new())
            }
            Item::Content(Content::Commit(commit)) => {
                log.handshakes.push((seq, commit.message.clone()));
                (Some(self.after_commit[&commit.message].clone()), Vec::new())
            }
            Item::Content(Content::Application { message }) => {
                let id = self.note_message(&author, state_id, message);
                log.canonical.insert(seq, id);
                (None, vec![id])
            }
            Item::Mark(Mark::Side { ids, .. } | Mark::Late { ids }) => (None, ids.clone()),
            _ => (None, Vec::new()),
        };
        if let Some(roster) = roster {
            println!("    {name}, entry {seq} by {author}: {roster:?}");
            log.states.insert(seq, state_id);
            log.authors.insert(seq, author);
            self.rosters.insert(state_id, roster);
        }
        let head =
            log.states.values().next_back().map(|state| self.rosters[state].clone()).unwrap_or_default();
        let mut bans = &log.lost_bans.values().next_back().cloned().unwrap_or_default() - &head.banned();
        for state in ids.iter().map(|id| id.as_state()) {
            if self.committers.get(&state).is_some_and(|by| head.admins.contains(by)) {
                let [before, after] =
                    [self.parents[&state], state].map(|state| self.rosters[&state].banned());
                bans = &(&bans - &(&before - &after)) | &(&after - &before);
            }
        }
        log.lost_bans.insert(seq, bans);
        log.handshakes.extend(ids.iter().filter_map(|id| Some((seq, self.lists.get(id)?.clone()))));
        let is_late = matches!(item, Item::Mark(Mark::Late { .. }));
        for (index, id) in ids.into_iter().enumerate().filter(|(_, id)| self.entries.contains_key(id)) {
            log.placed.entry(id).or_insert(Placed { position: (seq, index), time_ms, is_late });
        }
    }

    /// The members after an entry of the log.
    pub(super) fn roster(&self, group: &AnyGroupId, seq: u64) -> Option<&Roster> {
        self.logs[group].states.range(..=seq).next_back().map(|(_, state)| &self.rosters[state])
    }

    pub(super) fn head(&self, group: &AnyGroupId) -> Option<&Roster> {
        self.roster(group, u64::MAX)
    }

    pub(super) fn readers(&self, entry: &Entry) -> &Roster {
        &self.rosters[&entry.state]
    }

    /// The last state of the log that an entry descends from.
    pub(super) fn fork(&self, group: &AnyGroupId, entry: &Entry) -> &Roster {
        let mut line = std::iter::successors(Some(&entry.state), |state| self.parents.get(state));
        &self.rosters[line.find(|state| self.logs[group].states.values().any(|of| of == *state)).unwrap()]
    }

    pub(super) fn is_admin(&self, group: &AnyGroupId, seq: u64, device: &str) -> bool {
        pair(&self.conversations[group]).is_none()
            && self.roster(group, seq).is_some_and(|roster| roster.admins.contains(device))
    }

    /// The last entry up to `seq` by which a removal has listed a message.
    pub(super) fn listed_at(&self, group: &AnyGroupId, seq: u64, entry: &Entry) -> Option<u64> {
        let lists = |message: &Bytes| {
            let data = flags::authenticated_data(message).unwrap_or_default();
            data.windows(20).any(|id| entry.id.0.starts_with(id))
        };
        self.logs[group]
            .handshakes
            .iter()
            .rfind(|(at, message)| *at <= seq && lists(message))
            .map(|(at, _)| *at)
    }

    /// Whether the author of an entry counts as a member at `seq`. One who was added on the entry's branch does. A new invitation does not
    /// make up for a removal since the branch began.
    pub(super) fn is_member(&self, group: &AnyGroupId, seq: u64, entry: &Entry) -> bool {
        let (log, fork) = (&self.logs[group], self.fork(group, entry));
        let mut since = log.states.range(..=seq).map(|(_, state)| &self.rosters[state]).rev();
        let has_author = |roster: &Roster| roster.members.contains(&entry.author);
        match log.is_demls {
            true if self.listed_at(group, seq, entry).is_some() => true,
            true => !has_author(fork) || since.take_while(|roster| roster.epoch > fork.epoch).all(has_author),
            false => since.next().is_some_and(has_author),
        }
    }

    /// Whether a message is a post that counts at `seq` although its author was removed.
    pub(super) fn is_spared(&self, group: &AnyGroupId, seq: u64, entry: &Entry, kind: &Kind) -> bool {
        self.logs[group].is_demls
            && matches!(kind, Kind::Post { .. } | Kind::Plain)
            && !self.revoked.contains(&entry.author)
            && !self.is_banned(group, seq, entry)
    }

    /// Whether the log of a DeMLS group has a ban of the entry's author before the entry `seq`, or by that commit.
    pub(super) fn is_banned(&self, group: &AnyGroupId, seq: u64, entry: &Entry) -> bool {
        let (log, person) = (&self.logs[group], person_of(&entry.author).as_bytes());
        log.is_demls
            && (self.roster(group, seq).is_some_and(|roster| roster.banned().contains(person))
                || log.lost_bans.get(&(seq - 1)).is_some_and(|bans| bans.contains(person)))
    }

    /// Whether the other person had left a direct conversation by `seq`, unknown to the author of an entry.
    pub(super) fn lacks_recipient(&self, group: &AnyGroupId, seq: u64, entry: &Entry) -> bool {
        let Some(people) = pair(&self.conversations[group]) else { return false };
        let has_other = |roster: &Roster| {
            people.iter().any(|person| {
                *person != super::reference::person_of(&entry.author) && roster.has_person(person)
            })
        };
        let mut earlier = self.logs[group].states.range(..=seq).rev().map(|(_, state)| &self.rosters[state]);
        has_other(self.readers(entry))
            && self.listed_at(group, seq, entry).is_none()
            && earlier.next().is_some_and(|head| !has_other(head))
            && earlier.any(has_other)
    }

    /// Whether the log has removed the author of an entry after that entry's epoch, and up to `seq`.
    pub(super) fn has_removed_author(&self, group: &AnyGroupId, seq: u64, entry: &Entry) -> bool {
        let rosters =
            Vec::from_iter(self.logs[group].states.range(..=seq).map(|(_, state)| &self.rosters[state]));
        let has_author = |roster: &Roster| roster.members.contains(&entry.author);
        rosters.windows(2).any(|pair| {
            pair[1].epoch > self.readers(entry).epoch && has_author(pair[0]) && !has_author(pair[1])
        })
    }

    /// Whether a submitted commit of a DeMLS group removes a device, in the state at the entry `seq` or a later one.
    pub(super) fn is_being_removed(&self, group: &AnyGroupId, seq: u64, device: &str) -> bool {
        let has_device = |state| self.rosters.get(state).is_some_and(|of| of.members.contains(device));
        let log = &self.logs[group];
        let current = log.states.range(..=seq).next_back().map(|(_, state)| state);
        let follows = |state| {
            std::iter::successors(Some(state), |state| self.parents.get(*state)).any(|at| Some(at) == current)
        };
        log.is_demls
            && self
                .parents
                .iter()
                .any(|(state, parent)| has_device(parent) && !has_device(state) && follows(parent))
    }

    /// The first commit after `seq` that leaves a device out, or else the end of the log.
    pub(super) fn end_of_stay(&self, group: &AnyGroupId, seq: u64, device: &str) -> u64 {
        let log = &self.logs[group];
        let mut later = log.states.range(seq + 1..);
        later
            .find(|(_, state)| !self.rosters[state].members.contains(device))
            .map_or(log.end, |(seq, _)| *seq)
    }

    /// The entry that has begun an epoch.
    pub(super) fn start_of(&self, group: &AnyGroupId, epoch: u64) -> u64 {
        let mut states = self.logs[group].states.iter();
        states.find(|(_, state)| self.rosters[state].epoch == epoch).map_or(0, |(seq, _)| *seq)
    }
}
