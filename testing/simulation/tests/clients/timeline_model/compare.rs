//! Compares what a device shows with the reference: the timeline, its pages, search and notifications.

use std::collections::{BTreeMap, BTreeSet};

use mls_client::{
    AnyGroupId,
    app::{Anchor, Delivery, FoundItem, Group, Search, TimelineItem, TimelineQuery},
};

use super::{
    format::MARK,
    history::History,
    holdings::UNNAMED,
    ledger::pair,
    now_ms,
    reference::{Id, Item, Message, Reference, Stage, without_selectors},
};

fn query(anchor: Anchor, limit: usize) -> TimelineQuery {
    let mut query = TimelineQuery::default();
    (query.anchor, query.limit) = (anchor, limit);
    query
}

pub(super) fn whole(group: &Group) -> Vec<TimelineItem> {
    let page = group.load(&query(Anchor::Newest, 1000)).unwrap();
    assert!(!page.has_older && !page.has_newer && !page.is_trimmed);
    page.items
}

pub(super) fn is_unaccepted(group: &Group) -> bool {
    matches!(group.id(), AnyGroupId::Logged(_)) && group.state().unwrap().is_unaccepted
}

fn ids(items: &[TimelineItem]) -> Vec<&str> {
    items.iter().map(|item| &item.id[..]).collect()
}

/// The id under which the reference has an item.
fn name(reference: &Reference, item: &TimelineItem) -> Id {
    let unnamed = format!("{UNNAMED}{}", item.text.get(..40).unwrap_or(&item.text).as_bytes().escape_ascii());
    if reference.find(&item.id).is_none() && reference.find(&unnamed).is_some() {
        unnamed
    } else {
        item.id.clone()
    }
}

fn describe(reference: &Reference, item: &TimelineItem) -> Item {
    let id = name(reference, item);
    Item {
        sender: item.sender.clone(),
        is_own: item.is_own,
        time_ms: reference.find(&id).and_then(|message| message.time_ms).map(|_| item.time),
        delivery: item.delivery,
        text: item.text.clone(),
        reply_to: item.reply_to.clone(),
        quote: item.quote.clone().map(|quote| (quote.person, quote.text)),
        thread: item.thread.clone(),
        thread_replies: item.thread_replies as usize,
        reactions: item
            .reactions
            .iter()
            .map(|reaction| (reaction.emoji.clone(), reaction.people.clone()))
            .collect(),
        is_edited: item.is_edited,
        is_deleted: item.is_deleted,
        is_quiet: item.is_quiet,
        is_unread: item.is_unread,
        expires_ms: item.expires_at,
        has_failure: item.failure.is_some(),
        id,
    }
}

fn print_messages(reference: &Reference) {
    for Message { said, stage, by_member, by_admin, position, .. } in &reference.messages {
        let (id, sender, kind, text) = (&said.id, &said.sender, &said.kind, &said.text);
        println!(
            "{position:?} {stage:?} {id} {sender} member {by_member} admin {by_admin} {kind:?} {text:.30}"
        );
    }
}

/// Keeps only the order that the specification fixes.
fn normalize(reference: &Reference, items: &mut [Item]) {
    items.sort_by_cached_key(|item| reference.find(&item.id).map(|message| message.lane.clone()));
    if reference.messages.iter().any(|message| message.lane != reference.messages[0].lane) {
        for item in items {
            for (text, people) in &mut item.reactions {
                *text = without_selectors(text);
                people.sort();
            }
            item.reactions.sort();
        }
    }
}

/// Each item of a direct conversation is the oldest among the next ones of its groups.
fn assert_merged_by_time(reference: &Reference, shown: &[TimelineItem]) {
    let mut next = BTreeMap::new();
    for item in shown.iter().rev() {
        let message = reference.find(&name(reference, item)).unwrap();
        let key = (message.stage.min(Stage::Queued), item.time);
        next.insert(&message.lane, key);
        assert!(next.values().all(|other| key <= *other), "{item:?} is not merged by time");
    }
}

impl History<'_> {
    /// Compares the timelines whose messages, log, outbox or expiries have changed.
    pub(super) fn compare_changed(&mut self) {
        let expired = std::mem::replace(&mut self.compared_ms, now_ms())..=now_ms();
        for at in self.honest() {
            let has = &mut self.devices[at].has;
            let all = has.held.iter().map(|held| &held.said).chain(has.unsent.iter().map(|own| &own.said));
            let expiring = all.filter(|said| said.expires_ms.is_some_and(|at| expired.contains(&at)));
            let mut changed =
                BTreeSet::from_iter(expiring.map(|said| self.ledger.conversations[&said.group].clone()));
            changed.append(&mut has.changed);
            for conversation in changed {
                let (reference, shown) = self.compare(at, &conversation);
                match self.draw(12) {
                    0 => self.compare_page(at, &conversation, &shown),
                    1 => self.compare_search(at, &conversation, &reference),
                    _ => {}
                }
            }
        }
        if self.draw(8) == 0 {
            self.compare_notifications(self.pick(self.honest()).unwrap());
        }
    }

    pub(super) fn compare(&mut self, at: usize, conversation: &str) -> (Reference, Vec<TimelineItem>) {
        let reference = self.devices[at].reference(&self.ledger, conversation);
        self.devices[at].seen.forget_undone(&reference);
        let group = self.pick(self.devices[at].parts(&self.ledger, conversation)).unwrap();
        let shown = whole(&group);
        *self.compared.entry("diffs").or_default() +=
            u64::from(self.devices[at].seen.views.check(&group, &shown));
        let device = &self.devices[at];
        let read = shown
            .iter()
            .filter(|item| !item.is_unread && !item.is_deleted && !device.seen.read.contains(&item.id));
        let read = read.filter_map(|item| reference.find(&item.id)).filter(|message| {
            !message.is_quiet
                && message.person() != device.person()
                && (reference.has_reappeared(message) || self.may_be_read_elsewhere(at, message))
        });
        let read = Vec::from_iter(read.map(|message| message.id.clone()));
        *self.compared.entry("read elsewhere").or_default() += read.len() as u64;
        let device = &mut self.devices[at];
        device.seen.read.extend(read);

        let mut expected = reference.items(&device.seen.read);
        let mut actual = Vec::from_iter(shown.iter().map(|item| describe(&reference, item)));
        normalize(&reference, &mut expected);
        normalize(&reference, &mut actual);
        if let Some(index) =
            (0..expected.len().max(actual.len())).find(|n| expected.get(*n) != actual.get(*n))
        {
            print_messages(&reference);
            let [actual, expected] = [&actual, &expected].map(|items| format!("{:?}", items.get(index)));
            panic!(
                "item {index} of {conversation} at {} is\n{actual:.900}\nand not\n{expected:.900}",
                device.name
            );
        }
        if pair(conversation).is_some() {
            assert_merged_by_time(&reference, &shown);
        }
        for item in &expected {
            let message = reference.find(&item.id).unwrap();
            for (condition, holds) in [
                ("items", true),
                ("provisional", item.delivery == Delivery::Provisional),
                ("queued", message.stage == Stage::Queued),
                ("failed", item.has_failure),
                ("edited", item.is_edited),
                ("deleted", item.is_deleted),
            ] {
                *self.compared.entry(condition).or_default() += u64::from(holds);
            }
        }
        (reference, shown)
    }

    /// A device of the person has read the message, or can have shared a position behind it because it had no unread mark on it.
    fn may_be_read_elsewhere(&self, at: usize, message: &Message) -> bool {
        let conversation = &self.ledger.conversations[&message.group];
        self.devices.iter().filter(|other| other.person() == self.devices[at].person()).any(|other| {
            let has_passed = || {
                let reference = other.reference(&self.ledger, conversation);
                let has_arrived =
                    other.has.held.iter().any(|held| held.said.id == message.id && !held.is_imported);
                let is_gone = reference.find(&message.id).is_some_and(|own| reference.current(own).is_none());
                let is_behind = |own: &Message| {
                    own.is_item() && own.group == message.group && own.position >= message.position
                };
                (is_gone || !has_arrived) && reference.messages.iter().any(is_behind)
            };
            other.seen.read.contains(&message.id)
                || (other.seen.has_marked_in.contains(&message.group) && has_passed())
        })
    }

    /// A page anywhere, of any choice of items, is a part of the whole timeline.
    pub(super) fn compare_page(&self, at: usize, conversation: &str, whole: &[TimelineItem]) {
        let group = self.devices[at].group(&self.ledger, conversation);
        let mut query = query(Anchor::Newest, 1 + self.draw(6));
        query.with_quiet = self.draw(2) == 0;
        query.thread =
            self.pick(whole.iter().filter_map(|item| item.thread.clone())).filter(|_| self.draw(4) == 0);
        let is_chosen = |item: &&TimelineItem| {
            (query.with_quiet || !item.is_quiet) && (query.thread.is_none() || item.thread == query.thread)
        };
        let all = Vec::from_iter(whole.iter().filter(is_chosen).cloned());
        let Some(index) = self.pick(0..all.len()) else { return };
        let (limit, id) = (query.limit, all[index].id.clone());
        let around = |index: usize| {
            let start = index.saturating_sub(limit / 2).min(all.len().saturating_sub(limit));
            start..start + limit
        };
        let range;
        (query.anchor, range) = match self.draw(4) {
            0 => (Anchor::Before(id), index.saturating_sub(limit)..index),
            1 => (Anchor::After(id), index + 1..index + 1 + limit),
            2 if query.thread.is_none() => {
                (Anchor::FirstUnread, around(all.iter().position(|item| item.is_unread).unwrap_or(all.len())))
            }
            _ => (Anchor::Around(id), around(index)),
        };
        let (page, range) = (group.load(&query).unwrap(), range.start..range.end.min(all.len()));
        let context = format!("{query:?} of {conversation} at {}", self.devices[at].name);
        let times = Vec::from_iter(all.iter().map(|item| (&item.id[..8], item.time, item.delivery)));
        assert_eq!(ids(&page.items), ids(&all[range.clone()]), "{context}, among {times:?}");
        assert!(page.items == all[range.clone()], "{context}");
        assert_eq!((page.has_older, page.has_newer), (range.start > 0, range.end < all.len()), "{context}");
    }

    pub(super) fn is_invitation(&self, at: usize, conversation: &str) -> bool {
        self.devices[at].parts(&self.ledger, conversation).iter().any(is_unaccepted)
    }

    /// The common word finds what the timeline shows, and the word of a text finds only its current version.
    pub(super) fn compare_search(&self, at: usize, conversation: &str, reference: &Reference) {
        let (device, mut expected) = (&self.devices[at], BTreeSet::new());
        for message in reference.shown().filter(|message| !message.is_quiet && message.stage < Stage::Queued)
        {
            let current = reference
                .current(message)
                .filter(|current| current.stage < Stage::Queued && current.text.contains(MARK));
            expected.extend(current.map(|current| (message.id.clone(), current.text.clone())));
        }
        let find = |text: &str| {
            let (mut search, mut hits) = (Search::new(text), Vec::new());
            search.limit = 10;
            loop {
                let page = device.group(&self.ledger, conversation).search(&search).unwrap();
                hits.extend(
                    page.hits.into_iter().map(|FoundItem { item, .. }| (name(reference, &item), item.text)),
                );
                search.cursor = page.next;
                if search.cursor.is_none() {
                    hits.sort();
                    return hits;
                }
            }
        };
        let (context, hits) = (format!("in {conversation} at {}", device.name), find("CAFE"));
        for part in device.parts(&self.ledger, conversation).iter().filter(|part| is_unaccepted(part)) {
            expected.retain(|(id, _)| !device.has.came_with_invitation(part.id(), id));
        }
        let found = BTreeSet::from_iter(hits.iter().cloned());
        if found != expected || hits.len() != found.len() {
            print_messages(reference);
            panic!(
                "the hits {context} differ in {:?}",
                found.symmetric_difference(&expected).collect::<Vec<_>>()
            );
        }
        let texts =
            device.has.held.iter().filter(|held| self.ledger.conversations[&held.said.group] == conversation);
        if let Some(word) =
            self.pick(texts.filter_map(|held| held.said.text.split(' ').find(|word| word.contains(MARK))))
        {
            expected.retain(|(_, text)| text.contains(word));
            assert_eq!(find(word), Vec::from_iter(expected), "{word} {context}");
        }
    }

    /// Each unread message notifies once, with its current text.
    pub(super) fn compare_notifications(&mut self, at: usize) {
        let (mut due, mut allowed) = (BTreeSet::new(), BTreeSet::new());
        for conversation in self.devices[at].has.conversations(&self.ledger) {
            let (_, shown) = self.compare(at, &conversation);
            let is_new =
                |item: &TimelineItem| item.is_unread && !self.devices[at].seen.notified.contains(&item.id);
            let unread = Vec::from_iter(
                shown.iter().filter(|item| is_new(item)).map(|item| (item.id.clone(), item.text.clone())),
            );
            if !self.is_invitation(at, &conversation) {
                due.extend(unread.clone());
                // One that a deletion hides now is passed over for good.
                self.devices[at]
                    .seen
                    .notified
                    .extend(shown.into_iter().filter(|item| item.is_deleted).map(|item| item.id));
            }
            allowed.extend(unread);
        }
        let device = &mut self.devices[at];
        for FoundItem { item, .. } in device.app().take_notifications().unwrap() {
            let notice = (item.id.clone(), item.text);
            assert!(allowed.remove(&notice), "{} notifies of {notice:?}", device.name);
            due.remove(&notice);
            device.seen.notified.insert(item.id);
        }
        assert_eq!(due, BTreeSet::new(), "{} does not notify", device.name);
    }
}
