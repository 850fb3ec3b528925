//! Which messages a device has, and how far each has come. It follows from what the protocol layer has decrypted, from the outbox and from
//! the log. The client's timeline is never asked.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use bytes::Bytes;
use group_log::EntryId;
use mls_client::{AnyGroupId, EventKind, Place, app::QueuedMessage, dimls::DgroupMessage};

use super::{
    format,
    ledger::{Ledger, Placed, pair},
    now_ms,
    reference::{Id, Kind, Message, Reference, Said, Stage, person_of},
};

/// Begins the id of a plain message whose real one is not known yet.
pub(super) const UNNAMED: &str = "unnamed ";

#[derive(Debug, Clone, Copy)]
pub(super) enum Where {
    Branch,
    Log(Placed),
    /// It was on a branch when the device stopped reading the log, at this entry.
    Stranded(u64),
    /// In a DiMLS group.
    Stream,
}

/// A message that the device has decrypted, sent or imported.
#[derive(Debug, Clone)]
pub(super) struct Held {
    pub(super) said: Rc<Said>,
    pub(super) body: Bytes,
    pub(super) entry: Option<EntryId>,
    pub(super) place: Where,
    pub(super) is_imported: bool,
    /// For an own message, its number in the outbox.
    number: Option<u64>,
    /// The entry by which the device had joined the group when the message came.
    stay: Option<u64>,
    /// If it was provisional when the device was removed: whether it counts there, and whether as an admin's. That is for good.
    verdict: Option<(bool, bool)>,
}

#[derive(Debug, Clone)]
pub(super) struct Unsent {
    pub(super) said: Rc<Said>,
    body: Bytes,
    number: u64,
    pub(super) has_failed: bool,
}

/// How a device follows a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reading {
    /// The entry by which it has last joined.
    stay: u64,
    /// It has read the entries after this one, up to `last`.
    pub(super) first: u64,
    pub(super) last: u64,
}

pub(super) struct Holdings {
    device: String,
    /// In the order of arrival.
    pub(super) held: Vec<Held>,
    pub(super) unsent: Vec<Unsent>,
    pub(super) groups: BTreeMap<AnyGroupId, Reading>,
    /// The groups that the device has left, or that have refused it as removed, since the last look at their outboxes.
    ended: BTreeSet<AnyGroupId>,
    /// The groups that the device has joined and the user has not accepted. Another invitation to one continues the stay.
    pub(super) unanswered: BTreeSet<AnyGroupId>,
    deleted_elsewhere: BTreeSet<Id>,
    /// The conversations in which something has changed since they were last compared.
    pub(super) changed: BTreeSet<String>,
}

impl Held {
    /// `None` unless this device has sent it.
    fn as_failed(&self) -> Option<Unsent> {
        let said = match self.said.kind {
            Kind::Plain => {
                unnamed(&self.said.group, &self.said.sender, &self.body, self.said.is_quiet).into()
            }
            _ => self.said.clone(),
        };
        Some(Unsent { said, body: self.body.clone(), number: self.number?, has_failed: true })
    }
}

impl Holdings {
    pub(super) fn new(device: &str) -> Self {
        let (held, unsent, groups, ended, unanswered, deleted_elsewhere, changed) = Default::default();
        Holdings {
            device: device.into(),
            held,
            unsent,
            groups,
            ended,
            unanswered,
            deleted_elsewhere,
            changed,
        }
    }

    fn touch(&mut self, ledger: &Ledger, group: &AnyGroupId) {
        self.changed.insert(ledger.conversations[group].clone());
    }

    fn keep(&mut self, ledger: &Ledger, said: Said, body: Bytes, entry: Option<EntryId>, place: Where) {
        let is_authentic = ledger.written.contains(&(said.sender.clone(), body.clone()));
        assert!(is_authentic, "{} has a message that its sender never wrote: {said:?}", self.device);
        let is_this = |own: &Unsent| own.body == body && own.said.group == said.group && !own.has_failed;
        let own = self.unsent.iter().position(is_this).filter(|_| said.sender == self.device);
        let number = own.map(|index| self.unsent.remove(index).number);
        self.touch(ledger, &said.group);
        // The event for an own message can follow a new invitation, but the user has not written it since.
        let stay = self.groups.get(&said.group).filter(|_| number.is_none()).map(|reading| reading.stay);
        self.held.push(Held {
            said: said.into(),
            body,
            entry,
            place,
            is_imported: false,
            number,
            stay,
            verdict: None,
        });
    }

    pub(super) fn hear(&mut self, ledger: &Ledger, group: &AnyGroupId, event: EventKind) {
        let reading = *self.groups.entry(group.clone()).or_default();
        if let EventKind::Joined { .. } | EventKind::Left { .. } | EventKind::MessageSent { .. } = event {
            println!("        {} in {}: {event:?}", self.device, ledger.conversations[group]);
        }
        match event {
            EventKind::MessageReceived { place, body, .. } | EventKind::MessageSent { place, body, .. } => {
                let (log, body) = (&ledger.logs[group], Bytes::from(body));
                let id = match place {
                    Place::Canonical { seq } => log.canonical[&seq],
                    Place::Branch { entry } | Place::Side { entry, .. } => entry,
                };
                let (sender, first) = (&ledger.entries[&id].author, &ledger.entries[&id].first);
                let said = match ledger.plain.get(&body) {
                    Some(is_quiet) if log.is_demls => format::plain(
                        format::plain_id_in_demls(sender, first, &body),
                        group,
                        sender,
                        &body,
                        *is_quiet,
                    ),
                    Some(is_quiet) => {
                        format::plain(format::plain_id_in_mls(sender, first), group, sender, &body, *is_quiet)
                    }
                    None => format::mimi(group, sender, &body, now_ms()),
                };
                let place = if matches!(place, Place::Branch { .. }) {
                    Where::Branch
                } else {
                    Where::Log(log.placed[&id])
                };
                self.keep(ledger, said, body, Some(id), place);
            }
            EventKind::Joined { epoch } => {
                let first = ledger.start_of(group, epoch);
                let stay = if self.unanswered.insert(group.clone()) { first } else { reading.stay };
                self.groups.insert(group.clone(), Reading { stay, first, last: first });
            }
            EventKind::EntriesMissed { first, last } => {
                println!("    {} misses {first} to {last} of {group:?}", self.device);
                self.read_up_to(ledger, group, first - 1);
                self.strand(group, last);
                self.groups.insert(group.clone(), Reading { first: last, last, ..reading });
            }
            EventKind::Left { .. } | EventKind::Closed => {
                let end = ledger.end_of_stay(group, reading.last, &self.device);
                self.read_up_to(ledger, group, end);
                let is_listed = |held: &Held| {
                    let entry = &ledger.entries[&held.entry.unwrap()];
                    ledger.listed_at(group, end, entry).is_some()
                        || (ledger.has_removed_author(group, end, entry)
                            && ledger.is_spared(group, end, entry, &held.said.kind))
                };
                // The log can place own messages only behind the removal now.
                let own = self.held.iter().filter(|held| {
                    held.said.group == *group && matches!(held.place, Where::Branch) && !is_listed(held)
                });
                self.unsent.extend(own.filter_map(Held::as_failed));
                let is_provisional =
                    |held: &&mut Held| held.said.group == *group && matches!(held.place, Where::Branch);
                for held in self.held.iter_mut().filter(is_provisional) {
                    let entry = &ledger.entries[&held.entry.unwrap()];
                    let counts = is_listed(held)
                        || (held.number.is_none() && !ledger.has_removed_author(group, end, entry));
                    held.verdict = Some((counts, ledger.is_admin(group, end - 1, &entry.author)));
                }
                self.strand(group, end);
                self.ended.insert(group.clone());
            }
            // A gateway refuses a device that a branch has removed, before the log tells the device.
            EventKind::MessageRefused { .. }
                if ledger.is_being_removed(group, reading.last, &self.device) =>
            {
                self.ended.insert(group.clone());
            }
            _ => return,
        }
        self.touch(ledger, group);
    }

    fn strand(&mut self, group: &AnyGroupId, seq: u64) {
        for held in self.held.iter_mut().filter(|held| held.said.group == *group) {
            if let Where::Branch = held.place {
                held.place = Where::Stranded(seq);
            }
        }
    }

    /// The device has applied the log up to this entry.
    pub(super) fn read_up_to(&mut self, ledger: &Ledger, group: &AnyGroupId, last: u64) {
        let reading = self.groups.entry(group.clone()).or_default();
        if last <= reading.last {
            return;
        }
        let read = std::mem::replace(&mut reading.last, last) + 1..=last;
        for held in self.held.iter_mut().filter(|held| held.said.group == *group && !held.is_imported) {
            let placed = held.entry.and_then(|entry| ledger.logs[group].placed.get(&entry));
            if let Some(placed) = placed.filter(|placed| read.contains(&placed.position.0)) {
                held.place = Where::Log(*placed);
                if ledger.lacks_recipient(group, placed.position.0, &ledger.entries[&held.entry.unwrap()]) {
                    self.unsent.extend(held.as_failed());
                }
            }
        }
        self.touch(ledger, group);
    }

    pub(super) fn hear_in_stream(&mut self, ledger: &mut Ledger, group: &AnyGroupId, message: DgroupMessage) {
        let (sender, body) =
            (String::from_utf8(message.sender.as_bytes().into()).unwrap(), Bytes::from(message.body));
        let said = if ledger.plain.contains_key(&body) {
            let said =
                format::plain(format::plain_id_in_dimls(&sender, message.seq), group, &sender, &body, false);
            ledger.dimls_ids.insert(said.text.clone(), said.id.clone());
            said
        } else {
            format::mimi(group, &sender, &body, now_ms())
        };
        self.keep(ledger, said, body, None, Where::Stream);
    }

    /// Whether this device has written a deletion of a message, or of the one that it edits. A forged copy stands for its original.
    fn has_deleted(&self, unsent: &Unsent) -> bool {
        let original = self.held.iter().find(|held| held.body == unsent.body && held.said.kind != Kind::Void);
        let said = original.map_or(&unsent.said, |held| &held.said);
        let id = if let Kind::Edit { target, .. } = &said.kind { target } else { &said.id };
        let mut all = self.unsent.iter().map(|own| &own.said).chain(self.held.iter().map(|held| &held.said));
        all.any(|own| {
            own.sender == self.device && matches!(&own.kind, Kind::Deletion { target, .. } if target == id)
        })
    }

    /// Compares a group's outbox with the last look at it. What has left it unsent was taken back by the user, or has failed.
    pub(super) fn see_outbox(
        &mut self,
        ledger: &mut Ledger,
        group: &AnyGroupId,
        waiting: &[QueuedMessage],
        is_taken_back: bool,
    ) {
        let has_ended = self.ended.remove(group);
        let is_queued = |own: &Unsent| own.said.group == *group && !own.has_failed;
        let is_gone =
            |own: &mut Unsent| is_queued(own) && waiting.iter().all(|queued| queued.id != own.number);
        for gone in Vec::from_iter(self.unsent.extract_if(.., is_gone)) {
            self.touch(ledger, group);
            if is_taken_back || gone.said.expires_ms.is_some_and(|at| at <= now_ms()) {
                continue;
            }
            if let AnyGroupId::Dimls(_) = group {
                let Unsent { said, body, number, .. } = gone;
                let (place, number) = (Where::Stream, Some(number));
                self.held.push(Held {
                    said,
                    body,
                    entry: None,
                    place,
                    is_imported: false,
                    number,
                    stay: None,
                    verdict: None,
                });
            } else if has_ended || !self.has_deleted(&gone) {
                let is_direct = pair(&ledger.conversations[group]).is_some();
                assert!(
                    has_ended || is_direct,
                    "{} is a member, but has dropped {:?}",
                    self.device,
                    gone.said
                );
                self.unsent.push(Unsent { has_failed: true, ..gone });
            }
        }
        for queued in waiting {
            if !self.unsent.iter().any(|own| is_queued(own) && own.number == queued.id) {
                let body = Bytes::copy_from_slice(&queued.data);
                let said = match ledger.plain.get(&body) {
                    Some(is_quiet) => unnamed(group, &self.device, &body, *is_quiet),
                    None => format::mimi(group, &self.device, &body, now_ms()),
                };
                ledger.written.insert((self.device.clone(), body.clone()));
                self.unsent.push(Unsent { said: said.into(), body, number: queued.id, has_failed: false });
                self.touch(ledger, group);
            }
        }
    }

    /// The user has deleted a failed post that has copies. Unless a deletion has joined the `earlier` actions, it has failed at once.
    pub(super) fn expect_deletion(&mut self, post: &Id, earlier: &[Id]) {
        let is_queued =
            self.unsent.iter().any(|own| own.said.target() == Some(post) && !earlier.contains(&own.said.id));
        if let Some(own) =
            self.unsent.iter_mut().find(|own| !is_queued && own.has_failed && own.said.id == *post)
        {
            own.said = own
                .said
                .without_text(format!("deletion of {post}"), Kind::Deletion { target: post.clone() })
                .into();
        }
    }

    /// The user has retried or discarded these failed messages.
    pub(super) fn take_back(&mut self, ids: &[Id]) {
        self.unsent.retain(|own| !(own.has_failed && ids.contains(&own.said.id)));
    }

    pub(super) fn was_undecided_at_removal(&self, id: &str) -> bool {
        self.held.iter().any(|held| held.said.id == id && held.verdict.is_some())
    }

    /// Whether the device has a message only since it last joined a group.
    pub(super) fn came_with_invitation(&self, group: &AnyGroupId, id: &str) -> bool {
        let copies = || self.held.iter().filter(|held| held.said.id == id && held.said.group == *group);
        let is_new = |held: &Held| !held.is_imported && held.stay == Some(self.groups[group].stay);
        let was_replaced =
            |old: &Held| old.is_imported && copies().any(|held| is_new(held) && held.entry == old.entry);
        copies().any(is_new) && copies().all(|held| is_new(held) || was_replaced(held))
    }

    /// An invitation was declined. Edits and deletions of the messages that stay are not undone.
    pub(super) fn decline(&mut self, ledger: &Ledger, group: &AnyGroupId) {
        let stay = self.groups[group].stay;
        let is_new =
            |held: &mut Held| held.said.group == *group && !held.is_imported && held.stay == Some(stay);
        let new = Vec::from_iter(self.held.extract_if(.., is_new));
        let stays = BTreeSet::from_iter(self.held.iter().map(|held| held.said.id.clone()));
        let changes_history = |held: &Held| match &held.said.kind {
            Kind::Edit { target, .. } | Kind::Deletion { target } => stays.contains(target),
            _ => false,
        };
        self.held.extend(new.into_iter().filter(changes_history));
        self.touch(ledger, group);
    }

    /// Adds what another device has of a conversation, apart from its outbox.
    pub(super) fn import(&mut self, ledger: &Ledger, conversation: &str, from: &Holdings) {
        let source = from.reference(ledger, conversation);
        self.deleted_elsewhere.extend(source.deleted().map(|deleted| deleted.id.clone()));
        for held in from.held.iter().filter(|held| ledger.conversations[&held.said.group] == conversation) {
            // An import skips what the device has.
            let is_known = self.held.iter().any(|own| own.entry.is_some() && own.entry == held.entry);
            if !is_known && from.message(ledger, held).by_member {
                self.held.push(Held { is_imported: true, number: None, ..held.clone() });
            }
        }
        self.changed.insert(conversation.into());
    }

    fn message(&self, ledger: &Ledger, held: &Held) -> Message {
        let (group, sender) = (&held.said.group, &held.said.sender);
        let read = self.groups.get(group).map_or(0, |reading| reading.last);
        let mut message = Message {
            said: held.said.clone(),
            stage: Stage::Final,
            by_member: true,
            by_admin: ledger.is_admin(group, read, sender),
            position: None,
            time_ms: None,
            lane: group.to_string(),
        };
        match held.place {
            Where::Branch => message.stage = Stage::Provisional,
            Where::Log(Placed { position, time_ms, .. }) => {
                message.position = Some(position);
                // A device learns the position of its own message before it has read the log up to there.
                if position.0 <= read || held.is_imported {
                    message.time_ms = Some(time_ms);
                    let entry = &ledger.entries[&held.entry.unwrap()];
                    let listed = ledger.listed_at(group, position.0, entry);
                    message.by_admin = ledger.is_admin(group, position.0, sender)
                        || listed.is_some_and(|seq| ledger.is_admin(group, seq - 1, sender));
                    message.by_member = (ledger.is_member(group, position.0, entry)
                        || ledger.is_spared(group, position.0, entry, &held.said.kind))
                        && !ledger.is_banned(group, position.0, entry)
                        && !ledger.lacks_recipient(group, position.0, entry);
                }
            }
            Where::Stranded(seq) => {
                (message.position, message.by_member) = (Some((seq, usize::MAX)), held.number.is_none());
                message.by_admin = ledger.is_admin(group, seq - 1, sender);
            }
            Where::Stream => {
                if let Some(id) =
                    ledger.dimls_ids.get(&held.said.text).filter(|_| held.said.kind == Kind::Plain)
                {
                    message.said = format::plain(id.clone(), group, sender, &held.body, false).into();
                }
                // The test does not see at which moment an own message leaves the outbox.
                if held.is_imported {
                    message.lane = message.id.clone();
                } else if *sender == self.device {
                    message.lane = "own".into();
                }
            }
        }
        if let Some(verdict) = held.verdict {
            (message.by_member, message.by_admin) = verdict;
        }
        message
    }

    pub(super) fn reference(&self, ledger: &Ledger, conversation: &str) -> Reference {
        let belongs = |said: &Said| ledger.conversations[&said.group] == conversation;
        let mut held = Vec::from_iter(self.held.iter().filter(|held| belongs(&held.said)));
        held.sort_by_key(|held| held.is_imported);
        let mut messages = Vec::from_iter(held.into_iter().map(|held| self.message(ledger, held)));
        messages.sort_by_key(|message| (message.stage, message.position));
        let mut unsent = Vec::from_iter(self.unsent.iter().filter(|own| belongs(&own.said)));
        unsent.sort_by_key(|own| own.number);
        messages.extend(unsent.into_iter().map(|Unsent { said, has_failed, .. }| Message {
            said: said.clone(),
            stage: if *has_failed { Stage::Failed } else { Stage::Queued },
            by_member: true,
            by_admin: ledger.is_admin(&said.group, self.groups[&said.group].last, &self.device),
            position: None,
            time_ms: None,
            lane: if let AnyGroupId::Dimls(_) = said.group { "own".into() } else { said.group.to_string() },
        }));
        Reference::new(person_of(&self.device), messages, self.deleted_elsewhere.clone(), now_ms())
    }

    /// The conversations of which the device has a group or an archive.
    pub(super) fn conversations(&self, ledger: &Ledger) -> BTreeSet<String> {
        self.groups.keys().map(|group| ledger.conversations[group].clone()).collect()
    }
}

fn unnamed(group: &AnyGroupId, sender: &str, body: &[u8], is_quiet: bool) -> Said {
    format::plain(format!("{UNNAMED}{}", body.escape_ascii()), group, sender, body, is_quiet)
}
