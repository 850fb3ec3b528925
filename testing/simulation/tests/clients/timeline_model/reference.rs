//! The timeline rules of docs/reference/message-format.md as pure functions, with no regard for speed. Nothing here is shared with the client.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use mls_client::{AnyGroupId, app::Delivery};

/// A message id in hex.
pub(super) type Id = String;
/// The entry of the log, and the index within a mark.
pub(super) type Position = (u64, usize);

const REACTIONS_PER_DEVICE: usize = 32;

/// What a message is to the timeline.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Post {
        reply_to: Option<Id>,
        thread: Option<Id>,
    },
    Plain,
    Reaction {
        target: Id,
    },
    Edit {
        target: Id,
        version: Option<u64>,
    },
    Deletion {
        target: Id,
    },
    /// Forged or malformed.
    Void,
}

/// An authenticated message.
#[derive(Debug)]
pub(super) struct Said {
    pub(super) id: Id,
    pub(super) group: AnyGroupId,
    /// The client id.
    pub(super) sender: String,
    pub(super) kind: Kind,
    pub(super) text: String,
    pub(super) is_quiet: bool,
    pub(super) expires_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Final,
    Provisional,
    Queued,
    Failed,
}

/// A message as one device has it.
#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) said: Rc<Said>,
    pub(super) stage: Stage,
    /// What its sender was at its position in the log or, until it has one, at the head.
    pub(super) by_member: bool,
    pub(super) by_admin: bool,
    pub(super) position: Option<Position>,
    /// When the log accepted it, if the device can know that.
    pub(super) time_ms: Option<u64>,
    /// The specification fixes the order only among messages with the same lane.
    pub(super) lane: String,
}

impl std::ops::Deref for Message {
    type Target = Said;

    fn deref(&self) -> &Said {
        &self.said
    }
}

impl Said {
    /// Another message of this sender in this group.
    pub(super) fn without_text(&self, id: Id, kind: Kind) -> Said {
        let (group, sender) = (self.group.clone(), self.sender.clone());
        Said { id, group, sender, kind, text: String::new(), is_quiet: false, expires_ms: None }
    }

    pub(super) fn person(&self) -> &str {
        person_of(&self.sender)
    }

    pub(super) fn is_item(&self) -> bool {
        matches!(self.kind, Kind::Post { .. } | Kind::Plain)
    }

    pub(super) fn target(&self) -> Option<&Id> {
        match &self.kind {
            Kind::Reaction { target } | Kind::Edit { target, .. } | Kind::Deletion { target } => Some(target),
            _ => None,
        }
    }

    pub(super) fn version(&self) -> Option<u64> {
        if let Kind::Edit { version, .. } = self.kind { version } else { None }
    }
}

pub(super) fn person_of(client: &str) -> &str {
    client.split_once(';').map_or(client, |(person, _)| person)
}

pub(super) fn without_selectors(emoji: &str) -> String {
    emoji.replace(['\u{fe0e}', '\u{fe0f}'], "")
}

/// What a timeline shows of one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) id: Id,
    pub(super) sender: String,
    pub(super) is_own: bool,
    pub(super) time_ms: Option<u64>,
    pub(super) delivery: Delivery,
    pub(super) text: String,
    pub(super) reply_to: Option<Id>,
    /// The author and the text.
    pub(super) quote: Option<(String, String)>,
    pub(super) thread: Option<Id>,
    pub(super) thread_replies: usize,
    /// Each text with its people.
    pub(super) reactions: Vec<(String, Vec<String>)>,
    pub(super) is_edited: bool,
    pub(super) is_deleted: bool,
    pub(super) is_quiet: bool,
    pub(super) is_unread: bool,
    pub(super) expires_ms: Option<u64>,
    pub(super) has_failure: bool,
}

/// All that a device's timeline of one conversation depends on.
pub(super) struct Reference {
    /// The device's person.
    person: String,
    /// In the log's order, then the provisional ones, then the outbox. Each id once.
    pub(super) messages: Vec<Message>,
    /// What has arrived from senders who were no members.
    uncounted: Vec<Message>,
    /// What an imported archive had as deleted.
    deleted_elsewhere: BTreeSet<Id>,
    /// The items that stand for a failed deletion, each with the id of that.
    placeholders: BTreeMap<Id, Id>,
    now_ms: u64,
}

impl Reference {
    pub(super) fn new(person: &str, all: Vec<Message>, deleted_elsewhere: BTreeSet<Id>, now_ms: u64) -> Self {
        let (mut messages, uncounted): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|message| message.by_member);
        let mut seen = BTreeSet::new();
        messages.retain(|message| message.kind != Kind::Void && seen.insert(message.id.clone()));
        let mut reference = Reference {
            person: person.into(),
            messages,
            uncounted,
            deleted_elsewhere,
            placeholders: BTreeMap::new(),
            now_ms,
        };
        let is_moot = |edit: &&Message| {
            let target =
                edit.target().and_then(|id| reference.find(id)).filter(|target| target.stage < Stage::Queued);
            edit.stage == Stage::Failed
                && matches!(edit.kind, Kind::Edit { .. })
                && target.is_some_and(|target| reference.is_deleted(target, Stage::Final))
        };
        let moot = Vec::from_iter(reference.messages.iter().filter(is_moot).map(|edit| edit.id.clone()));
        reference.messages.retain(|message| !moot.contains(&message.id));
        (0..reference.messages.len()).for_each(|index| reference.place_failed_deletion(index));
        reference
    }

    /// The failed deletion of a void copy shows on the item that has replaced the copy, or else as an item of its own.
    fn place_failed_deletion(&mut self, index: usize) {
        let failed = self.messages[index].clone();
        let (Stage::Failed, Kind::Deletion { target }) = (failed.stage, &failed.kind) else { return };
        let copy = self.void_copy(target);
        if self.find(target).is_some() || copy.is_some_and(|copy| !copy.is_item() || self.has_expired(copy)) {
            return;
        }
        // No two items of a history have the same text.
        let is_retried =
            |item: &&Message| item.sender == failed.sender && copy.is_some_and(|copy| copy.text == item.text);
        let retried = self.shown().find(is_retried).map(|item| item.id.clone());
        self.messages[index].said = Rc::new(match retried {
            Some(item) => failed.without_text(failed.id.clone(), Kind::Deletion { target: item }),
            None => {
                let sender = copy.unwrap_or(&failed).sender.clone();
                self.placeholders.insert(target.clone(), failed.id.clone());
                Said {
                    sender,
                    ..failed.without_text(target.clone(), Kind::Post { reply_to: None, thread: None })
                }
            }
        });
    }

    pub(super) fn void_copy(&self, id: &str) -> Option<&Message> {
        self.uncounted.iter().find(|copy| copy.id == id)
    }

    /// The timeline for a person who has read these messages.
    pub(super) fn items(&self, read: &BTreeSet<Id>) -> Vec<Item> {
        self.shown().map(|message| self.item(message, read)).collect()
    }

    /// The messages that have an item.
    pub(super) fn shown(&self) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(|message| message.is_item() && !self.has_expired(message))
    }

    fn item(&self, message: &Message, read: &BTreeSet<Id>) -> Item {
        let (current, is_own) = (self.current(message), message.person() == self.person);
        let (named, thread) = match &message.kind {
            Kind::Post { reply_to, thread } => {
                (reply_to.as_ref().filter(|_| current.is_some()), thread.clone())
            }
            _ => (None, None),
        };
        let replied = named.and_then(|id| self.item_of(id));
        let quote = |replied: &Message| {
            Some((replied.person().into(), self.current(replied)?.text.chars().take(200).collect()))
        };
        let is_reply = |other: &&Message| {
            matches!(&other.kind, Kind::Post { thread: Some(root), .. } if *root == message.id)
                && !self.is_deleted(other, Stage::Final)
        };
        Item {
            id: message.id.clone(),
            sender: message.sender.clone(),
            is_own,
            time_ms: message.time_ms,
            delivery: match message.stage {
                Stage::Final => Delivery::Sent,
                Stage::Provisional => Delivery::Provisional,
                Stage::Queued | Stage::Failed => Delivery::Sending,
            },
            text: current.map(|current| current.text.clone()).unwrap_or_default(),
            reply_to: replied.map(|replied| &replied.id).or(named).cloned(),
            quote: replied.and_then(quote),
            thread,
            thread_replies: self.shown().filter(is_reply).count(),
            reactions: current.map(|_| self.reactions(message)).unwrap_or_default(),
            is_edited: current.is_some_and(|current| current.id != message.id),
            is_deleted: current.is_none(),
            is_quiet: message.is_quiet,
            is_unread: current.is_some() && !is_own && !message.is_quiet && !read.contains(&message.id),
            expires_ms: message.expires_ms,
            has_failure: !self.failures(&message.id).is_empty(),
        }
    }

    pub(super) fn find(&self, id: &str) -> Option<&Message> {
        self.messages.iter().find(|message| message.id == id)
    }

    /// The post or plain message that has this id, or that the message with this id is about.
    pub(super) fn item_of(&self, id: &str) -> Option<&Message> {
        let message = self.find(id)?;
        if message.is_item() { Some(message) } else { self.item_of(message.target()?) }
    }

    /// The ids of the failed messages that an item stands for.
    pub(super) fn failures(&self, item: &str) -> Vec<Id> {
        let failed = self.messages.iter().filter(|message| message.stage == Stage::Failed);
        let own = failed.filter(|failed| self.item_of(&failed.id).is_some_and(|of| of.id == item));
        own.map(|failed| self.placeholders.get(&failed.id).unwrap_or(&failed.id).clone()).collect()
    }

    /// The messages that name `target` and have come at least as far as `stage`.
    fn about<'a>(&'a self, target: &'a str, stage: Stage) -> impl Iterator<Item = &'a Message> {
        let names_it = move |message: &&Message| message.target().is_some_and(|named| named == target);
        self.messages.iter().filter(move |message| message.stage <= stage).filter(names_it)
    }

    fn has_expired(&self, message: &Message) -> bool {
        message.expires_ms.is_some_and(|at| at <= self.now_ms)
    }

    fn has_deletion(&self, id: &str, author: &str, stage: Stage) -> bool {
        self.about(id, stage).any(|action| {
            matches!(action.kind, Kind::Deletion { .. }) && (action.by_admin || action.person() == author)
        })
    }

    fn is_deleted(&self, message: &Message, stage: Stage) -> bool {
        self.deleted_elsewhere.contains(&message.id)
            || (stage >= Stage::Queued && self.placeholders.contains_key(&message.id))
            || self.has_deletion(&message.id, message.person(), stage)
    }

    /// The highest version wins, and then the highest id. An edit without a version replaces all in front of it.
    fn last_edit<'a>(&'a self, id: &'a str, author: &str, stage: Stage) -> Option<&'a Message> {
        let is_edit =
            |action: &&Message| matches!(action.kind, Kind::Edit { .. }) && action.person() == author;
        self.about(id, stage).filter(is_edit).reduce(|best, edit| {
            let wins = edit.version().is_none() || (edit.version(), &edit.id) > (best.version(), &best.id);
            if wins { edit } else { best }
        })
    }

    /// The version to show, unless the message is deleted or has expired.
    pub(super) fn current<'a>(&'a self, message: &'a Message) -> Option<&'a Message> {
        let is_there = !self.has_expired(message) && !self.is_deleted(message, Stage::Queued);
        is_there.then(|| self.last_edit(&message.id, message.person(), Stage::Queued).unwrap_or(message))
    }

    fn reactions(&self, message: &Message) -> Vec<(String, Vec<String>)> {
        let is_version = |id: &Id| {
            *id == message.id
                || self.find(id).is_some_and(
                    |edit| matches!(&edit.kind, Kind::Edit { target, .. } if *target == message.id),
                )
        };
        let all = Vec::from_iter(self.messages.iter().filter(|reaction| {
            reaction.stage != Stage::Failed
                && matches!(&reaction.kind, Kind::Reaction { target } if is_version(target))
        }));
        let mut shown: Vec<(String, Vec<String>)> = Vec::new();
        for (index, reaction) in all.iter().enumerate() {
            let newer = all[index + 1..].iter().filter(|other| other.sender == reaction.sender).count();
            let Some(text) = self.current(reaction).map(|current| &current.text) else { continue };
            if newer >= REACTIONS_PER_DEVICE
                || !(1..=64).contains(&text.len())
                || text.contains(char::is_control)
            {
                continue;
            }
            let person = reaction.person().to_owned();
            match shown.iter_mut().find(|(first, _)| without_selectors(first) == without_selectors(text)) {
                Some((_, people)) if people.contains(&person) => {}
                Some((_, people)) => people.push(person),
                None => shown.push((text.clone(), vec![person])),
            }
        }
        shown
    }

    /// The posts, plain messages and reactions that an archive has as deleted.
    pub(super) fn deleted(&self) -> impl Iterator<Item = &Message> {
        let can_be_deleted =
            |message: &&Message| message.is_item() || matches!(message.kind, Kind::Reaction { .. });
        let messages = self.messages.iter().filter(|message| !self.placeholders.contains_key(&message.id));
        messages.filter(can_be_deleted).filter(|message| self.is_deleted(message, Stage::Queued))
    }

    /// Whether a message is deleted by something that has come as far as `stage`, has expired, or is replaced by an edit in the log.
    pub(super) fn is_erased(&self, message: &Message, stage: Stage) -> bool {
        let winner = |id| self.last_edit(id, message.person(), Stage::Final).map(|edit| &edit.id);
        let Kind::Edit { target, .. } = &message.kind else {
            return self.has_expired(message)
                || self.is_deleted(message, stage)
                || winner(&message.id).is_some();
        };
        let has_ended = match self.find(target) {
            Some(target) => self.has_expired(target) || self.is_deleted(target, stage),
            None => self.has_expired(message) || self.has_deletion(target, message.person(), stage),
        };
        has_ended || (message.stage == Stage::Final && winner(target) != Some(&message.id))
    }

    /// The messages whose text may be in the device's files. A failed one stays until the user discards it, or it expires.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Message> {
        let is_kept = |message: &&Message| match message.stage {
            Stage::Queued | Stage::Failed => !self.has_expired(message),
            Stage::Final | Stage::Provisional => !self.is_erased(message, Stage::Final),
        };
        let uncounted = self.uncounted.iter().filter(|message| !self.has_expired(message));
        self.messages.iter().filter(is_kept).chain(uncounted)
    }

    /// The messages that have not counted at their first place. One that is retried is new to the user.
    pub(super) fn undone(&self) -> impl Iterator<Item = &Id> {
        let is_first = |void: &&Message| {
            self.find(&void.id).is_none_or(|copy| copy.position.is_none() || copy.position > void.position)
        };
        self.uncounted.iter().filter(is_first).map(|void| &void.id)
    }

    /// Whether its author's deletion of a message was undone, which leaves it read.
    pub(super) fn has_reappeared(&self, message: &Message) -> bool {
        self.uncounted.iter().any(|undone| {
            undone.person() == message.person()
                && matches!(&undone.kind, Kind::Deletion { target } if *target == message.id)
        })
    }
}
