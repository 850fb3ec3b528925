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

impl Group {
    /// Queues again what has failed of the item with this id: the message itself, or this device's edits, deletion and reactions. A message
    /// gets a new id if its direct conversation continues in another group.
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        let ((item, failed), group) = (self.failed(id)?, self.recipient()?);
        let is_deleted = |of: &Message| {
            of.is_placeholder() || of.header.kind == Kind::Deletion && of.header.target_id() == Some(item)
        };
        let is_deleted = failed.iter().any(is_deleted);
        for (message, content) in self.read(|timeline| group.rewrite_failed(&timeline.reader))? {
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
            Some(content) => self.write(content, failed.is_quiet)?,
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

    /// The current id of an item, and what has failed of it.
    fn failed(&self, id: &str) -> Result<(MessageId, Vec<Message>), Error> {
        let id = message_id(id)?;
        let (id, failed) = self.read(|timeline| {
            let id = timeline.reader.item(&id)?.map_or(id, |item| item.header.id);
            let failures = timeline.reader.failures()?.into_iter();
            Ok((
                id,
                Vec::from_iter(failures.filter(|(item, _)| *item == id).map(|(_, failed)| failed.clone())),
            ))
        })?;
        if failed.is_empty() {
            return Err(Error::new(
                ErrorReason::UnknownMessage,
                "nothing of that item has failed; pass the `id` of an item with a `failure`",
            ));
        }
        Ok((id, failed))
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
        actions.iter().try_for_each(|action| self.take_back(action).map(drop))
    }

    /// Deletes the void copies of a message that was taken back. Unlike other actions, this accepts no invitation.
    pub(super) fn delete_void(&self, unsent: &Message, copy: Reference) -> Result<(), Error> {
        let client = self.app.client();
        client.write_timeline(|db| deletions::erase_void(db, &unsent.group, &copy.preferred()))?;
        self.discard_actions_on_copy(unsent, copy)?;
        let deletion_in = |group: &Group| {
            let mut deletion =
                Content { replaces: Some(copy.id), ..group.content(Part::new(Part::RENDER, Body::Null)) };
            set_target(&mut deletion, copy);
            deletion
        };
        let why = match self.parts()?.pop().filter(|newest| newest.is_open() && !newest.is_unaccepted()) {
            None => Unsent::NotMember,
            Some(newest) if newest.recipient().is_err() => Unsent::NoRecipient,
            Some(newest) => match newest.write(deletion_in(&newest), true) {
                Ok(_) => return Ok(()),
                Err(error) if error.reason == ErrorReason::Leaving => Unsent::NotMember,
                Err(error) => Unsent::Refused(error.to_string()),
            },
        };
        let deletion = deletion_in(&self.app.handle(unsent.group.clone())).encode();
        client.write_timeline(|db| deletions::keep_failed(db, unsent, &copy.preferred(), deletion, &why))?;
        client.announce(unsent.group.clone(), Scope::Timeline);
        Ok(())
    }
}
