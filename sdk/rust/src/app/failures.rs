//! Retrying and discarding failed messages. A site can have delivered one before it failed, and its readers then keep a void copy.

use std::collections::BTreeMap;

use super::{Error, ErrorReason, Group, timeline::message_id};
use crate::{
    MessageId,
    content::{self, Body, Content, Part},
    model::timeline::{Header, Kind, LocalId, Message, Reference, Stage, set_target},
    store::{deletions, pages::Reader, timeline},
};

impl Group {
    /// Queues again what has failed of the item with this id: the message itself, or this device's edits, deletion and reactions. A message
    /// gets a new id if its direct conversation continues in another group.
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        let (failed, group) = (self.failed(id)?, self.recipient()?);
        for (message, content) in self.read(|timeline| group.rewrite_failed(&timeline.reader))? {
            if failed.iter().any(|failed| failed.header.id == message.header.id) {
                group.queue_again(&message, content)?;
            }
        }
        Ok(())
    }

    /// Replaces a failed message with a queued one, unless the user has deleted it. Only a plain message has no `content`.
    fn queue_again(&self, failed: &Message, content: Option<Content>) -> Result<(), Error> {
        let (client, is_plain, copy) = (self.app.client(), content.is_none(), self.delivered_as(failed)?);
        let edited = failed.header.target_id().filter(|_| failed.header.kind == Kind::Edit);
        let actions =
            self.failed_actions(edited.or(copy.map(|copy| copy.preferred())).unwrap_or(failed.header.id))?;
        let new_id = match content {
            _ if actions.iter().any(|action| action.header.kind == Kind::Deletion) => None,
            None => Some(LocalId::Queued(self.queue(failed.body.clone(), failed.is_quiet)?).encode(&self.id)),
            Some(content) => Some(self.write(content, failed.is_quiet)?),
        };
        self.take_back(failed)?;
        // A post replaces its void copies, unless it gets another id. Then its deletion would miss them too.
        if let Some(copy) = copy.filter(|_| failed.header.kind.is_item()) {
            if is_plain || failed.group != self.id {
                self.delete_void(failed, copy)?;
            } else if new_id.is_some() {
                client.write_timeline(|db| deletions::note_delivered(db, failed))?;
            }
        }
        if let Some(new_id) = new_id.filter(|new_id| *new_id != failed.header.id) {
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
                for named in content.replaces.iter_mut().chain(&mut content.in_reply_to) {
                    *named = new_id(*named)?;
                }
                if let Ok(root) = content.topic[..].try_into() {
                    content.topic = new_id(MessageId(root))?.0.into();
                }
                new_ids
                    .insert(message.header.id, Header::of(&self.id, &message.sender, &content.encode()).id);
            }
            all.push((message.clone(), content));
        }
        Ok(all)
    }

    /// Deletes what has failed of the item with this id. A failed message leaves the timeline.
    pub fn discard(&self, id: &str) -> Result<(), Error> {
        self.failed(id)?.iter().try_for_each(|message| self.take_back(message).map(drop))
    }

    fn failed(&self, id: &str) -> Result<Vec<Message>, Error> {
        let id = message_id(id)?;
        let failed = self.read(|timeline| {
            let id = timeline.reader.item(&id)?.map_or(id, |item| item.header.id);
            let failures = timeline.reader.failures()?.into_iter();
            Ok(Vec::from_iter(failures.filter(|(item, _)| *item == id).map(|(_, failed)| failed.clone())))
        })?;
        if failed.is_empty() {
            return Err(Error::new(
                ErrorReason::UnknownMessage,
                "nothing of that item has failed; pass the `id` of an item with a `failure`",
            ));
        }
        Ok(failed)
    }

    pub(super) fn delivered_as(&self, unsent: &Message) -> Result<Option<Reference>, Error> {
        self.read(|timeline| Ok(deletions::delivered_as(timeline.reader.rows.db, unsent)?))
    }

    /// This device's failed edits, reactions and deletions that name an id.
    fn failed_actions(&self, target: MessageId) -> Result<Vec<Message>, Error> {
        let is_meant = |action: &&Message| {
            matches!(action.stage, Stage::Failed { .. }) && action.header.target_id() == Some(target)
        };
        self.read(|timeline| Ok(timeline.reader.unsent.iter().filter(is_meant).cloned().collect()))
    }

    /// Deletes the void copies of a message. Unlike other actions, this accepts no invitation.
    pub(super) fn delete_void(&self, unsent: &Message, copy: Reference) -> Result<(), Error> {
        self.app.client().write_timeline(|db| deletions::erase_void(db, &unsent.group, &copy.preferred()))?;
        if unsent.header.kind == Kind::Plain {
            // They name the copy, so they belong to no item.
            self.failed_actions(copy.preferred())?
                .iter()
                .try_for_each(|action| self.take_back(action).map(drop))?;
        }
        let takes_it =
            |newest: &Group| newest.is_open() && !newest.is_unaccepted() && newest.recipient().is_ok();
        let Some(group) = self.parts()?.pop().filter(takes_it) else { return Ok(()) };
        let mut deletion =
            Content { replaces: Some(copy.id), ..group.content(Part::new(Part::RENDER, Body::Null)) };
        set_target(&mut deletion, copy);
        match group.write(deletion, true) {
            Err(error) if error.reason != ErrorReason::Leaving => Err(error),
            _ => Ok(()),
        }
    }
}
