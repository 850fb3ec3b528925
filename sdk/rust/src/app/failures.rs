//! Retrying and discarding failed messages. A site can have delivered one before it failed, and its readers then keep a void copy.

use std::collections::BTreeMap;

use super::{Error, ErrorReason, Group, timeline::message_id};
use crate::{
    MessageId,
    client::Scope,
    content::{self, Body, Content, Part},
    model::timeline::{Header, Kind, LocalId, Message, Reference, Stage, Unsent, set_target},
    store::{deletions, pages::Reader, timeline},
};

/// Whether an action deletes the item itself, as opposed to the void copies that it has left under a former id.
fn deletes(action: &Message, item: &Message) -> bool {
    action.header.kind == Kind::Deletion && action.header.target_id() == Some(item.header.id)
}

impl Group {
    /// Queues again what has failed of the item with this id: the message itself, or this device's edits, deletion and reactions. A message
    /// gets a new id if its direct conversation continues in another group.
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        let (item, failed) = self.failed(id)?;
        let is_deleted = item.is_placeholder() || failed.iter().any(|failed| deletes(failed, &item));
        if is_deleted {
            self.check_may_delete(&item)?;
        }
        // After the check, because it accepts an invitation.
        let group = self.recipient()?;
        let mut rewritten = self.read(|timeline| group.rewrite_failed(&timeline.reader))?;
        // Deletions first, so that the rest is not discarded if the group rejects them.
        rewritten.sort_by_key(|(message, _)| is_deleted && !message.deletes_item());
        for (message, content) in rewritten {
            if failed.iter().any(|failed| failed.header.id == message.header.id) {
                group.queue_again(&message, content, is_deleted)?;
            }
        }
        Ok(())
    }

    /// Replaces a failed message with a queued one. Of an item that the user has deleted, only the deletion is sent. Only a plain message
    /// has no `content`.
    fn queue_again(&self, failed: &Message, content: Option<Content>, is_deleted: bool) -> Result<(), Error> {
        let (client, is_plain, copy) = (self.app.client(), content.is_none(), self.delivered_as(failed)?);
        let new_id = match content {
            Some(deletion) if failed.deletes_item() => {
                self.write(deletion, true)?;
                return self.take_back(failed).map(drop);
            }
            _ if is_deleted => return self.take_back_with_actions(failed),
            None => LocalId::Queued(self.queue(failed.body.clone(), failed.is_quiet)?).encode(&self.id),
            Some(content) => self.write_again(failed, content)?,
        };
        self.take_back(failed)?;
        // A post replaces its void copies, unless it gets another id. Then its deletion would miss them too.
        if let Some(copy) = copy.filter(|_| failed.header.kind.is_item()) {
            if is_plain || failed.group != self.id {
                self.delete_void(failed, copy)?;
            } else {
                client.write_timeline(|db| deletions::note_delivered(db, failed))?;
            }
        }
        if new_id != failed.header.id {
            client.write_timeline(|db| timeline::note_new_id(db, failed, &new_id))?;
        }
        Ok(())
    }

    /// The failed messages of a conversation, each with the content that it has in this group. That names the others by the ids that they
    /// have or will have here, so they can be retried in any order.
    fn rewrite_failed(&self, reader: &Reader<'_>) -> Result<Vec<(Message, Option<Content>)>, Error> {
        let (mut all, mut new_ids) = (Vec::new(), BTreeMap::new());
        for message in reader.unsent.iter().filter(|message| matches!(message.stage, Stage::Failed { .. })) {
            let mut content = message.content();
            if let Some(content) = &mut content {
                let new_id = |mut id: MessageId| {
                    // Each earlier retry has moved the message to another group.
                    for _ in &reader.rows.groups {
                        let retried = reader.rows.find(&id)?.filter(|row| row.header.kind == Kind::Ignored);
                        id = retried.and_then(|row| row.header.target_id()).unwrap_or(id);
                    }
                    Ok::<_, Error>(new_ids.get(&id).copied().unwrap_or(id))
                };
                content.room_uri = content.room_uri.as_ref().map(|_| content::room_uri(&self.id));
                // A deleted message is not retried, so the deletion of a former id is meant for void copies.
                let replaced = content.replaces.iter_mut().filter(|_| !message.deletes_item());
                for named in replaced.chain(&mut content.in_reply_to) {
                    *named = new_id(*named)?;
                }
                if let Ok(root) = content.topic[..].try_into() {
                    content.topic = new_id(MessageId(root))?.0.into();
                }
                if !message.deletes_item() {
                    new_ids.insert(
                        message.header.id,
                        Header::of(&self.id, &message.sender, &content.encode()).id,
                    );
                }
            }
            all.push((message.clone(), content));
        }
        Ok(all)
    }

    /// Deletes what has failed of the item with this id. A failed message leaves the timeline.
    pub fn discard(&self, id: &str) -> Result<(), Error> {
        self.failed(id)?.1.iter().try_for_each(|message| self.take_back_with_actions(message))
    }

    /// An item, and what has failed of it.
    fn failed(&self, id: &str) -> Result<(Message, Vec<Message>), Error> {
        let id = message_id(id)?;
        let item = self.read(|timeline| Ok(timeline.reader.item(&id)?))?;
        let failed = item.as_ref().map(|item| self.failures_of(item)).transpose()?;
        item.zip(failed.filter(|failed| !failed.is_empty())).ok_or_else(|| {
            Error::new(
                ErrorReason::UnknownMessage,
                "nothing of that item has failed; pass the `id` of an item with a `failure`",
            )
        })
    }

    pub(super) fn failures_of(&self, item: &Message) -> Result<Vec<Message>, Error> {
        self.read(|timeline| {
            let failures = timeline.reader.failures()?.into_iter();
            Ok(failures.filter(|(id, _)| *id == item.header.id).map(|(_, failed)| failed.clone()).collect())
        })
    }

    /// Once an item is deleted, its failed actions are needless. Only the deletions of its former copies still have to be sent.
    pub(super) fn end_failed_actions(&self, item: &Message, failed: &[Message]) -> Result<(), Error> {
        for action in failed.iter().filter(|action| action.header.id != item.header.id) {
            if let Some(deletion) =
                action.content().filter(|_| action.deletes_item() && !deletes(action, item))
                && self.queue_void_deletion(deletion)?.is_some()
            {
                continue;
            }
            self.take_back(action)?;
        }
        Ok(())
    }

    /// Queues the deletion of void copies, or returns why it cannot. Unlike other actions, this accepts no invitation.
    fn queue_void_deletion(&self, deletion: Content) -> Result<Option<Unsent>, Error> {
        let Some(newest) = self.parts()?.pop().filter(|newest| newest.is_open() && !newest.is_unaccepted())
        else {
            return Ok(Some(Unsent::NotMember));
        };
        if newest.recipient().is_err() {
            return Ok(Some(Unsent::NoRecipient));
        }
        let written =
            newest.write(Content { room_uri: Some(content::room_uri(&newest.id)), ..deletion }, true);
        Ok(written.err().map(|error| match error.reason {
            ErrorReason::Leaving => Unsent::NotMember,
            _ => Unsent::Refused(error.to_string()),
        }))
    }

    pub(super) fn delivered_as(&self, unsent: &Message) -> Result<Option<Reference>, Error> {
        self.read(|timeline| Ok(deletions::delivered_as(timeline.reader.rows.db, unsent)?))
    }

    fn take_back_with_actions(&self, failed: &Message) -> Result<(), Error> {
        if let Some(copy) = self.delivered_as(failed)? {
            self.discard_actions_on_copy(failed, copy)?;
        }
        self.take_back(failed).map(drop)
    }

    /// The failed edits of a plain message and the reactions to it name its void copy, so they belong to no item.
    fn discard_actions_on_copy(&self, unsent: &Message, copy: Reference) -> Result<(), Error> {
        if unsent.header.kind != Kind::Plain {
            return Ok(());
        }
        let mut actions = self.read(|timeline| Ok(timeline.reader.unsent.clone()))?;
        actions.retain(|action| {
            matches!(action.stage, Stage::Failed { .. })
                && action.header.target_id() == Some(copy.preferred())
        });
        self.take_back_all(&actions)
    }

    /// Deletes the void copies of a message that was taken back.
    pub(super) fn delete_void(&self, unsent: &Message, copy: Reference) -> Result<(), Error> {
        let client = self.app.client();
        client.write_timeline(|db| deletions::erase_void(db, &unsent.group, &copy.preferred()))?;
        self.discard_actions_on_copy(unsent, copy)?;
        let mut deletion = self.app.handle(unsent.group.clone()).content(Part::new(Part::RENDER, Body::Null));
        deletion.replaces = Some(copy.id);
        set_target(&mut deletion, copy);
        let encoded = deletion.encode();
        let Some(why) = self.queue_void_deletion(deletion)? else { return Ok(()) };
        client.write_timeline(|db| deletions::keep_failed(db, unsent, &copy.preferred(), encoded, &why))?;
        client.announce(unsent.group.clone(), Scope::Timeline);
        Ok(())
    }
}
