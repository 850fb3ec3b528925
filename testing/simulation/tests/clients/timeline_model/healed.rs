//! What has to hold once the network has healed: every action has ended, every member has every message, erased text is in no file, and a
//! person's devices agree on what was read.

use std::{collections::BTreeSet, fs};

use group_log::flags::Flags;
use mls_client::{
    AnyGroupId,
    app::{Delivery, TimelineItem},
};

use super::{
    DISHONEST, STRANGER,
    compare::is_unaccepted,
    device::Device,
    episodes::Promise,
    format,
    history::History,
    holdings::Where,
    ledger::pair,
    now_ms,
    reference::{Kind, Reference, person_of},
};

impl History<'_> {
    /// Something that a device still has to send, read or receive.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.running().find_map(|at| {
            let device = &self.devices[at];
            let queued = device.has.unsent.iter().find(|own| !own.has_failed).map(|own| {
                format!(
                    "has queued {:?} in {:?}",
                    own.said,
                    device.app().handle(own.said.group.clone()).state()
                )
            });
            let provisional = device.has.held.iter().find(|held| matches!(held.place, Where::Branch));
            let problem = queued
                .or(provisional.map(|held| format!("has the provisional {:?}", held.said)))
                .or_else(|| self.ledger.logs.keys().find_map(|group| self.missing(device, group)));
            problem.map(|problem| format!("{} {problem}", device.name))
        })
    }

    fn missing(&self, device: &Device, group: &AnyGroupId) -> Option<String> {
        let (ledger, name) = (&self.ledger, &self.ledger.conversations[group]);
        let has = || device.has.held.iter().filter(|held| held.said.group == *group && !held.is_imported);
        if let AnyGroupId::Dimls(_) = group {
            let is_in = |device: &&Device| {
                device.is_running()
                    && device.has.groups.get(group).is_some_and(|_| {
                        device.app().dgroups().ids().iter().any(|id| AnyGroupId::Dimls(*id) == *group)
                    })
                    && !self.out_of_dimls.iter().any(|out| out == device.person())
            };
            let senders = self.devices.iter().filter(is_in).filter(|_| is_in(&device));
            let mut sent = senders.flat_map(|of| {
                of.has.held.iter().filter(|held| held.said.group == *group && held.said.sender == of.name)
            });
            return sent
                .find(|sent| has().all(|held| held.body != sent.body))
                .map(|sent| format!("lacks {:?}", sent.said));
        }
        ledger.head(group).filter(|head| head.members.contains(&device.name))?;
        let (log, Some(reading)) = (&ledger.logs[group], device.has.groups.get(group)) else {
            return Some(format!("has not joined {name}"));
        };
        if reading.last < log.end && !log.is_closed {
            return Some(format!("has read {name} up to {} of {}", reading.last, log.end));
        }
        let (joined, firsts) = (
            ledger.roster(group, reading.first)?.epoch,
            BTreeSet::from_iter(has().filter_map(|held| Some(ledger.entries[&held.entry?].first))),
        );
        log.placed.iter().find_map(|(id, placed)| {
            let entry = &ledger.entries[id];
            let is_due = !entry.flags.has(Flags::NAME)
                && !placed.is_late
                // A deletion that a device repeats has no event there.
                && (log.is_demls || entry.author != device.name)
                && ledger.readers(entry).members.contains(&device.name)
                && ledger.fork(group, entry).epoch >= joined;
            (is_due && !firsts.contains(&entry.first))
                .then(|| format!("lacks {placed:?} of {name}, by {}", entry.author))
        })
    }

    pub(super) fn compare_all(&mut self) {
        self.compare_changed();
        let mut timelines = Vec::new();
        for at in self.honest() {
            let mut kept = BTreeSet::new();
            for conversation in self.devices[at].has.conversations(&self.ledger) {
                let (reference, shown) = self.compare(at, &conversation);
                (0..3).for_each(|_| self.compare_page(at, &conversation, &shown));
                self.compare_search(at, &conversation, &reference);
                self.compare_list(at, &conversation, &shown);
                kept.extend(reference.kept().flat_map(|message| format::words_in(message.text.as_bytes())));
                timelines.push((at, conversation, reference, shown));
            }
            self.assert_only_kept_text_is_stored(&self.devices[at], kept);
            self.assert_failed_messages_are_unsent(&self.devices[at]);
        }
        for (at, conversation, _, shown) in &timelines {
            let person = self.devices[*at].person();
            for (other, _, reference, also) in timelines
                .iter()
                .filter(|(other, of, ..)| of == conversation && self.devices[*other].person() == person)
            {
                self.assert_read_on_both(
                    (&self.devices[*at], shown),
                    (&self.devices[*other], also),
                    reference,
                );
            }
        }
        self.assert_direct_messages_reach_both();
        self.assert_deletions_precede_removals();
    }

    fn assert_deletions_precede_removals(&self) {
        for Promise { group, deletion, remover, removed, seq } in &self.promises {
            let (ledger, log) = (&self.ledger, &self.ledger.logs[group]);
            let is_in = |seq: u64| ledger.roster(group, seq).unwrap().has_person(removed);
            let removal = log.authors.range(seq + 1..).find(|(seq, _)| !is_in(**seq));
            // On a branch, the device may have removed the person earlier.
            if removal.is_some_and(|(_, by)| by == remover) && is_in(*seq) && !log.is_demls {
                let device = self.devices.iter().find(|device| device.name == *remover).unwrap();
                let sent =
                    device.has.held.iter().find(|held| held.said.id == *deletion).and_then(|held| held.entry);
                let has_reached =
                    sent.is_none_or(|entry| ledger.readers(&ledger.entries[&entry]).has_person(removed));
                assert!(has_reached, "the removal of {removed} has overtaken the deletion {deletion}");
            }
        }
    }

    fn compare_list(&self, at: usize, conversation: &str, shown: &[TimelineItem]) {
        let device = &self.devices[at];
        let Some(listed) = device.listed(&self.ledger, conversation) else {
            let is_needless = shown.is_empty() || self.is_invitation(at, conversation);
            return assert!(is_needless, "{} does not list {conversation}", device.name);
        };
        let parts = device.parts(&self.ledger, conversation);
        let unaccepted = Vec::from_iter(parts.iter().filter(|part| is_unaccepted(part)));
        let is_invited = |item: &TimelineItem| {
            unaccepted.iter().any(|part| device.has.came_with_invitation(part.id(), &item.id))
        };
        let shown = if listed.is_invitation { &[] } else { shown };
        // A failed message is the last one only until a newer one arrives.
        let has_failed = |item: &TimelineItem| item.failure.is_some() && item.delivery == Delivery::Sending;
        let since =
            shown.iter().rfind(|item| !item.is_quiet && !has_failed(item)).map_or(0, |item| item.time);
        let last = shown
            .iter()
            .rfind(|item| !item.is_quiet && item.time >= since)
            .filter(|last| !is_invited(last))
            .map(|last| TimelineItem { reactions: Vec::new(), ..last.clone() });
        let unread = shown.iter().filter(|item| item.is_unread && !is_invited(item)).count();
        assert_eq!(
            (listed.last_message, listed.unread as usize),
            (last, unread),
            "{conversation} at {}",
            device.name
        );
    }

    fn assert_only_kept_text_is_stored(&self, device: &Device, mut kept: BTreeSet<u32>) {
        // Nobody was promised that a forged message is erased, nor one that has expired a moment ago.
        let all = device
            .has
            .held
            .iter()
            .map(|held| &held.said)
            .chain(device.has.unsent.iter().map(|own| &own.said));
        let is_just_over = |at: u64| (at..at + 1500).contains(&now_ms());
        let exempt = all.filter(|said| said.kind == Kind::Void || said.expires_ms.is_some_and(is_just_over));
        kept.extend(exempt.flat_map(|said| format::words_in(said.text.as_bytes())));
        let files = fs::read_dir(".").unwrap().map(|file| file.unwrap().path());
        let own = files.filter(|path| path.to_string_lossy().contains(&device.name));
        let stored = BTreeSet::from_iter(own.flat_map(|path| format::words_in(&fs::read(path).unwrap())));
        let erased = Vec::from_iter(stored.difference(&kept));
        assert!(erased.is_empty(), "the files of {} have the erased texts {erased:?}", device.name);
        assert!(kept.len() < 10 || !stored.is_empty(), "the search of the files finds nothing");
    }

    fn assert_failed_messages_are_unsent(&self, device: &Device) {
        for failed in device.has.unsent.iter().map(|own| &own.said) {
            let conversation = &self.ledger.conversations[&failed.group];
            let others = self.honest().into_iter().map(|at| &self.devices[at]);
            for other in others.filter(|other| !other.has.was_undecided_at_removal(&failed.id)) {
                let reference = other.reference(&self.ledger, conversation);
                let counted = reference.find(&failed.id).and_then(|message| message.time_ms);
                assert_eq!(counted, None, "{failed:?} has failed, but counts at {}", other.name);
            }
        }
    }

    /// What the user has marked on one device, in front of its first unread message, is read on the other.
    fn assert_read_on_both(
        &self,
        (one, marked): (&Device, &[TimelineItem]),
        (other, shown): (&Device, &[TimelineItem]),
        reference: &Reference,
    ) {
        let is_following = |device: &Device, group: &AnyGroupId| {
            self.ledger.head(group).is_none_or(|head| head.members.contains(&device.name))
        };
        for read in
            marked.iter().take_while(|item| !item.is_unread).filter(|item| one.seen.marked.contains(&item.id))
        {
            if shown.iter().any(|item| item.id == read.id && item.is_unread) {
                let group = &reference.find(&read.id).unwrap().group;
                let are_members = is_following(one, group) && is_following(other, group);
                assert!(
                    !are_members,
                    "{} was read on {}, and is unread on {}",
                    read.id, one.name, other.name
                );
            }
        }
    }

    fn assert_direct_messages_reach_both(&self) {
        for (group, log) in &self.ledger.logs {
            let Some(people) = pair(&self.ledger.conversations[group]) else { continue };
            for (entry, placed) in log.placed.iter().map(|(id, placed)| (&self.ledger.entries[id], placed)) {
                let is_honest = ![DISHONEST, STRANGER].contains(&person_of(&entry.author));
                let has_both = people.iter().all(|person| self.ledger.readers(entry).has_person(person));
                assert!(has_both || !is_honest, "{placed:?} of {people:?} has reached only {}", entry.author);
            }
        }
    }
}
