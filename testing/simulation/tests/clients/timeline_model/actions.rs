//! Draws what a user does in a conversation. Each action has to succeed if the rules allow it, and to have the effect that was asked for.

use std::time::Duration;

use mls_client::{
    AnyGroupId,
    app::{Error, ErrorReason, Group, GroupStatus, Post},
};

use super::{
    DISHONEST,
    compare::is_unaccepted,
    device::{Deed, Device},
    format,
    history::History,
    holdings::Unsent,
    holdings::{UNNAMED, Where},
    ledger::pair,
    now_ms,
    reference::{Id, Item, Kind, Message, Reference, Stage, without_selectors},
};

const EMOJIS: [&str; 3] = ["👍", "❤", "❤\u{fe0f}"];

/// A user with a conversation open.
struct Screen {
    at: usize,
    conversation: String,
    group: Group,
}

impl History<'_> {
    /// A conversation in which a device can try to write. The groups that everybody shares come up most often.
    pub(super) fn conversation(&self, at: usize) -> Option<String> {
        let device = &self.devices[at];
        let is_out = |group: &AnyGroupId| {
            self.dimls.as_ref() == Some(group) && self.out_of_dimls.iter().any(|out| out == device.person())
        };
        let weight = |group: &AnyGroupId| match self.ledger.head(group) {
            _ if is_out(group) => 0,
            Some(head) if !head.admins.is_empty() && self.ledger.logs[group].is_demls => 6,
            Some(head) if head.members.len() > 4 => 3,
            Some(_) => 1,
            None => 2,
        };
        let groups = device.has.groups.keys().flat_map(|group| std::iter::repeat_n(group, weight(group)));
        self.pick(groups).map(|group| self.ledger.conversations[group].clone())
    }

    pub(super) async fn act(&mut self, at: usize) {
        match self.conversation(at) {
            Some(conversation) => self.act_in(at, conversation).await,
            None => println!("nothing to do"),
        }
    }

    fn open(&mut self, at: usize, conversation: String) -> (Screen, Vec<Item>) {
        let device = &mut self.devices[at];
        print!("{} in {conversation}: ", device.name);
        device.has.changed.insert(conversation.clone());
        let items = device.reference(&self.ledger, &conversation).items(&device.seen.read);
        (Screen { at, group: device.group(&self.ledger, &conversation), conversation }, items)
    }

    pub(super) async fn delete_something(&mut self, at: usize, conversation: String) {
        let (screen, items) = self.open(at, conversation);
        if let Some(item) = self.pick(items.iter().filter(|item| item.time_ms.is_some() && !item.is_deleted))
        {
            self.delete(&screen, item).await;
        }
    }

    pub(super) async fn act_in(&mut self, at: usize, conversation: String) {
        let (screen, items) = self.open(at, conversation);
        let recent = |is_meant: fn(&Item) -> bool| {
            let named = items.iter().rev().filter(|item| !item.id.starts_with(UNNAMED));
            self.pick(named.filter(|item| is_meant(item)).take(5)).cloned()
        };
        let (any, own) = (recent(|_| true), recent(|item| item.is_own && !item.is_deleted));
        let failed = self
            .pick(items.iter().filter(|item| item.has_failure && self.devices[at].person() != DISHONEST))
            .cloned();

        match (self.draw(24), any, own, failed) {
            (0..8, _, _, Some(item)) => self.retry_or_discard(&screen, &item).await,
            (0..4, Some(item), ..) => self.react(&screen, &item).await,
            (4..10, _, Some(item), _) => self.edit(&screen, &item).await,
            (10, Some(item), ..) | (11..13, _, Some(item), _) => self.delete(&screen, &item).await,
            (13..15, up_to, ..) => self.mark_read(&screen, up_to.filter(|_| self.draw(2) == 0)),
            (15, ..) => self.send_plain(&screen),
            (_, other, ..) => self.post(&screen, other).await,
        }
    }

    /// Notes what an action has queued or withdrawn, and returns whether it has succeeded.
    fn done<T>(
        &mut self,
        screen: &Screen,
        outcome: &Result<T, Error>,
        takes_back: bool,
        excuses: &[ErrorReason],
    ) -> bool {
        self.ledger.catch_up(self.service);
        let deed = if takes_back { Deed::TookBack } else { Deed::Wrote };
        self.devices[screen.at].observe(self.service, &mut self.ledger, deed);
        let Err(error) = outcome else { return true };
        println!("    {error}");
        let is_out = || {
            let is_leaving = |group: &Group| match group.id() {
                AnyGroupId::Logged(id) => {
                    self.devices[screen.at].app().client().group(id).is_ok_and(|view| view.leaving)
                }
                AnyGroupId::Dimls(_) => false,
            };
            pair(&screen.conversation).is_some()
                || screen.group.state().unwrap().status != GroupStatus::Member
                || is_leaving(&screen.group)
        };
        let ends = [ErrorReason::NotAMember, ErrorReason::Leaving, ErrorReason::GroupClosed];
        assert!(excuses.contains(&error.reason) || (ends.contains(&error.reason) && is_out()), "{error:?}");
        false
    }

    fn item(&self, screen: &Screen, id: &str) -> Option<Item> {
        let device = &self.devices[screen.at];
        device
            .reference(&self.ledger, &screen.conversation)
            .items(&device.seen.read)
            .into_iter()
            .find(|item| item.id == id)
    }

    fn message(&self, screen: &Screen, id: &str) -> Message {
        self.devices[screen.at].reference(&self.ledger, &screen.conversation).find(id).unwrap().clone()
    }

    fn failures(
        &self,
        screen: &Screen,
        item: &Item,
        is_meant: impl Fn(&Reference, &Message) -> bool,
    ) -> Vec<Id> {
        let reference = self.devices[screen.at].reference(&self.ledger, &screen.conversation);
        let mut failed = reference.failures(&item.id);
        failed.retain(|id| reference.find(id).is_some_and(|failed| is_meant(&reference, failed)));
        failed
    }

    /// Nobody can edit or react to a message that is deleted or was not sent.
    fn excuses(&self, screen: &Screen, item: &Item) -> Vec<ErrorReason> {
        let is_gone = item.is_deleted || self.message(screen, &item.id).stage == Stage::Failed;
        is_gone.then_some(ErrorReason::UnknownMessage).into_iter().collect()
    }

    async fn post(&mut self, screen: &Screen, other: Option<Item>) {
        let other = other.map(|item| item.id);
        let post = Post {
            reply_to: other.clone().filter(|_| self.draw(4) == 0),
            thread: other.filter(|_| self.draw(6) == 0),
            expires_in: (self.draw(4) == 0).then(|| Duration::from_secs(3 + self.draw(40) as u64)),
            ..Post::from(self.text())
        };
        println!("{post:?}");
        let outcome = screen.group.post(post.clone()).await;
        if self.done(screen, &outcome, false, &[]) {
            let item = self.item(screen, &outcome.unwrap()).unwrap();
            println!("    {}", item.id);
            assert_eq!((&item.text, &item.thread), (&post.text, &post.thread));
            assert_eq!(item.reply_to, post.reply_to);
            let asked = post.expires_in.map(|lifetime| now_ms() + lifetime.as_millis() as u64);
            let error = item.expires_ms.unwrap_or(0).abs_diff(asked.unwrap_or(0));
            assert!(error < 1100, "the expiry is wrong by {error} ms");
        }
    }

    fn send_plain(&mut self, screen: &Screen) {
        let is_quiet = matches!(screen.group.id(), AnyGroupId::Logged(_)) && self.draw(3) == 0;
        let text = self.text();
        println!("plain {text:?}, quiet: {is_quiet}");
        self.ledger.plain.insert(text.clone().into(), is_quiet);
        let outcome = screen.group.queue(text.into(), is_quiet);
        self.done(screen, &outcome, false, &[]);
    }

    /// Adds a reaction, or takes it back if the person has it.
    async fn react(&mut self, screen: &Screen, item: &Item) {
        let (emoji, person) = (EMOJIS[self.draw(3)], self.devices[screen.at].person().to_owned());
        let has_it = |item: &Item| {
            item.reactions.iter().any(|(text, people)| {
                without_selectors(text) == without_selectors(emoji) && people.contains(&person)
            })
        };
        let (had_it, excuses) = (has_it(item), self.excuses(screen, item));
        println!("reacts with {emoji:?} to {}, taking it back: {had_it}", item.id);
        let outdated = self.failures(screen, item, |reference, failed| {
            let deleted = failed.target().filter(|_| matches!(failed.kind, Kind::Deletion { .. }));
            let reaction = deleted.and_then(|id| reference.find(id)).unwrap_or(failed);
            matches!(reaction.kind, Kind::Reaction { .. })
                && without_selectors(&reaction.text) == without_selectors(emoji)
        });
        let outcome = if had_it {
            screen.group.unreact(&item.id, emoji).await
        } else {
            screen.group.react(&item.id, emoji).await
        };
        if self.done(screen, &outcome, had_it, &excuses) {
            self.devices[screen.at].has.take_back(&outdated);
            assert_ne!(has_it(&self.item(screen, &item.id).unwrap()), had_it);
        }
    }

    async fn edit(&mut self, screen: &Screen, item: &Item) {
        let (text, excuses) = (self.text(), self.excuses(screen, item));
        println!("edits {} to {text:?}", item.id);
        let outdated = self.failures(screen, item, |_, failed| matches!(failed.kind, Kind::Edit { .. }));
        let outcome = screen.group.edit(&item.id, &text).await;
        if self.done(screen, &outcome, false, &excuses) {
            self.devices[screen.at].has.take_back(&outdated);
            assert_eq!(self.item(screen, &item.id).unwrap().text, text);
            let reference = self.devices[screen.at].reference(&self.ledger, &screen.conversation);
            let version = reference.current(reference.find(&item.id).unwrap()).unwrap().version().unwrap();
            let is_honest = self.honest().contains(&screen.at);
            assert!(version.abs_diff(now_ms()) < 1000 || !is_honest, "the version is not the service's time");
        }
    }

    async fn delete(&mut self, screen: &Screen, item: &Item) {
        println!("deletes {}", item.id);
        let device = &self.devices[screen.at];
        let reference = device.reference(&self.ledger, &screen.conversation);
        let is_about_it = |message: &&Message| message.id == item.id || message.target() == Some(&item.id);
        let earlier =
            Vec::from_iter(reference.messages.iter().filter(is_about_it).map(|message| message.id.clone()));
        let outcome = screen.group.delete_message(&item.id).await;
        let excuses = if item.is_own { &[][..] } else { &[ErrorReason::PermissionDenied] };
        let is_done = self.done(screen, &outcome, true, excuses);
        if is_done && !item.is_deleted {
            let has = &mut self.devices[screen.at].has;
            if reference.void_copy(&item.id).is_some() {
                has.expect_deletion(&item.id, &earlier);
            }
            has.take_back(&reference.failures(&item.id));
        } else if is_done && screen.group.item(&item.id).unwrap().is_none_or(|now| now.failure.is_none()) {
            // Deleting it again has repeated or ended its failed actions.
            self.devices[screen.at].has.take_back(&reference.failures(&item.id));
        }
    }

    async fn retry_or_discard(&mut self, screen: &Screen, item: &Item) {
        let failed = self.devices[screen.at].reference(&self.ledger, &screen.conversation).failures(&item.id);
        let is_retry = self.draw(3) > 0;
        println!("{} {}", if is_retry { "retries" } else { "discards" }, item.id);
        // Only the client knows the id of a failed plain message.
        let shown = super::compare::whole(&screen.group)
            .into_iter()
            .find(|shown| item.id == format!("{UNNAMED}{}", shown.text.as_bytes().escape_ascii()));
        let id = shown.map_or(item.id.clone(), |shown| shown.id);
        // A retry can add the deletion of a void copy, and leaves out a message and its edits if their deletion has failed too.
        let is_deletion = |own: &Unsent| matches!(own.said.kind, Kind::Deletion { .. });
        let has_failed_deletion =
            self.devices[screen.at].has.unsent.iter().any(|own| own.has_failed && is_deletion(own));
        let (least, most) = (
            if has_failed_deletion { 1 } else { failed.len() },
            failed.len() + usize::from(item.id.starts_with(UNNAMED) || pair(&screen.conversation).is_some()),
        );
        let queued = |history: &Self| {
            history.devices[screen.at].has.unsent.iter().filter(|own| !own.has_failed).count()
        };
        let before = queued(self);
        let outcome = if is_retry { screen.group.retry(&id).await } else { screen.group.discard(&id) };
        let excuses =
            if item.is_own || !has_failed_deletion { &[][..] } else { &[ErrorReason::PermissionDenied] };
        if self.done(screen, &outcome, false, excuses) {
            self.devices[screen.at].has.take_back(&failed);
            let (added, expected) = (queued(self) - before, if is_retry { least..=most } else { 0..=0 });
            assert!(expected.contains(&added), "{added} are queued, instead of {expected:?}");
            *self.compared.entry(if is_retry { "retried" } else { "discarded" }).or_default() += 1;
        }
    }

    fn mark_read(&mut self, screen: &Screen, up_to: Option<Item>) {
        let up_to = up_to.map(|item| item.id);
        println!("reads up to {up_to:?}");
        // The order on the screen was compared before this step.
        let items = super::compare::whole(&screen.group);
        let count = items
            .iter()
            .position(|item| Some(&item.id) == up_to.as_ref())
            .map_or(items.len(), |index| index + 1);
        screen.group.mark_read(up_to.as_deref()).unwrap();
        let Device { seen, has, .. } = &mut self.devices[screen.at];
        seen.marked.extend(items[..count].iter().filter(|item| item.is_unread).map(|item| item.id.clone()));
        let marked = has.held.iter().filter(|held| seen.marked.contains(&held.said.id));
        seen.has_marked_in.extend(marked.map(|held| held.said.group.clone()));
        seen.read.extend(items[..count].iter().map(|item| item.id.clone()));
    }

    /// One device exports an archive, and another one of the same person imports it.
    pub(super) fn transfer_history(&mut self) {
        let honest = self.honest();
        let pairs = honest
            .iter()
            .flat_map(|from| self.devices_of(self.devices[*from].person()).into_iter().map(|to| (*from, to)));
        let Some((from, to)) = self.pick(pairs.filter(|(from, to)| from != to)) else {
            return println!("nobody has two devices");
        };
        self.transfer(from, to);
    }

    pub(super) fn transfer(&mut self, from: usize, to: usize) {
        // The archive has what the other devices have read.
        for conversation in self.devices[from].has.conversations(&self.ledger) {
            self.compare(from, &conversation);
        }
        let (ledger, [source, target]) = (&self.ledger, self.devices.get_disjoint_mut([from, to]).unwrap());
        // An archive cannot say where the log will place a message.
        let is_settled = |name: &String| {
            let mut held =
                source.has.held.iter().filter(|held| ledger.conversations[&held.said.group] == *name);
            held.all(|held| match held.place {
                Where::Log(placed) => {
                    held.is_imported || placed.position.0 <= source.has.groups[&held.said.group].last
                }
                Where::Stream => {
                    !held.said.id.starts_with(UNNAMED) || ledger.dimls_ids.contains_key(&held.said.text)
                }
                Where::Branch | Where::Stranded(_) => false,
            })
        };
        let mut names = Vec::from_iter(source.has.conversations(ledger).into_iter().filter(is_settled));
        names.retain(|name| source.listed(ledger, name).is_some_and(|listed| !listed.is_invitation));
        // An archive leaves out what has come with an invitation that was withdrawn.
        names.retain(|name| {
            let parts = source.parts(ledger, name);
            let is_invited = |id| {
                parts.iter().any(|part| is_unaccepted(part) && source.has.came_with_invitation(part.id(), id))
            };
            !source
                .has
                .held
                .iter()
                .any(|held| !matches!(held.said.kind, Kind::Edit { .. }) && is_invited(&held.said.id))
        });
        let groups = Vec::from_iter(names.iter().map(|name| source.group(ledger, name)));
        println!("{} gives {} an archive of {names:?}", source.name, target.name);
        let key = [7; 32];
        let archive = source.app().export_history(&key, Some(&groups)).unwrap();
        let mut allowed = Vec::new();
        for name in &names {
            let reference = source.reference(ledger, name);
            let stored = reference.messages.iter().filter(|message| message.stage == Stage::Final);
            let exported = stored.filter(|message| !reference.is_erased(message, Stage::Queued));
            allowed.extend(exported.flat_map(|message| format::words_in(message.text.as_bytes())));
            let items = reference.items(&source.seen.read);
            target.seen.read.extend(
                items.into_iter().filter(|item| source.seen.read.contains(&item.id)).map(|item| item.id),
            );
            target.has.import(ledger, name, &source.has);
        }
        for word in format::words_in(&format::open_archive(&archive, &key, source.person())) {
            assert!(allowed.contains(&word), "the archive has the erased text {word}");
        }
        let imported = target.app().import_history(&archive, &key).unwrap();
        *self.compared.entry("imported").or_default() += imported;
        // At once, because shared read positions would soon hide a wrong mark.
        self.observe();
        self.compare_changed();
    }
}
