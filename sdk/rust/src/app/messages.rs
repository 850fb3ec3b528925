//! Plain messages, the outbox, and messages in the order of their arrival.

use super::{Error, Group, MessageInfo, QueuedMessage, safe, views::queue_state, whose};
use crate::{
    AnyGroupId, StoredMessage,
    dimls::DgroupMessage,
    model::timeline::{Kind, Message, Stage, Unsent, direct::Pair},
    store::{
        StoreError, dimls,
        outbox::Special,
        pages::Reader,
        rows::{self, Record},
        timeline,
    },
    text::name,
};

impl Group {
    /// Sends bytes without a format, and returns their number on this device when the service has accepted them. If the gateway is
    /// unreachable, the call fails with a temporary error and the message stays in the outbox. In a DiMLS group the call returns when the
    /// message is stored, with its number in this client's stream.
    pub async fn send(&self, data: impl Into<Vec<u8>>) -> Result<u64, Error> {
        let (group, data) = (self.recipient()?, data.into());
        Ok(safe(group.backend().send(&self.app, data).await?))
    }

    /// Like [`send`](Group::send), without a push notification. The message is never unread.
    pub async fn send_quietly(&self, data: impl Into<Vec<u8>>) -> Result<u64, Error> {
        let (group, data) = (self.recipient()?, data.into());
        Ok(safe(self.app.client().send_quietly(group.logged("has no quiet messages")?, data).await?.seq))
    }

    /// Sends bytes to the members who are online now, such as a typing indicator. They are not stored, and may be lost.
    pub async fn send_transient(&self, data: &[u8]) -> Result<(), Error> {
        let group = self.parts()?.pop().unwrap_or_else(|| self.clone());
        Ok(self.app.client().send_transient(group.logged("has no transient messages")?, data).await?)
    }

    /// Puts bytes into the outbox of this very group, and returns their number there at once.
    pub fn queue(&self, data: Vec<u8>, is_quiet: bool) -> Result<u64, Error> {
        self.recipient()?;
        self.backend().queue(&self.app, data, Special::of(false, is_quiet))
    }

    /// The messages in the outbox, oldest first.
    pub fn waiting(&self) -> Result<Vec<QueuedMessage>, Error> {
        let client = self.app.client();
        if !self.is_held() {
            return Err(crate::Error::UnknownGroup.into());
        }
        let queued = client.with_store(|store| {
            Reader::new(store.db(), &self.id, client.timelines().service_now_ms()).map(|reader| reader.unsent)
        })?;
        let describe = |message: Message| {
            let Stage::Outbox { item, is_submitted } = message.stage else { return None };
            Some(QueuedMessage {
                id: item,
                text: message.shown().text(),
                data: message.body.into(),
                state: queue_state(is_submitted),
            })
        };
        Ok(queued.into_iter().filter(|message| message.group == self.id).filter_map(describe).collect())
    }

    /// Takes a message out of the outbox, with its edits and reactions, unless it was submitted. Returns whether it did.
    pub fn cancel(&self, id: u64) -> Result<bool, Error> {
        let unsent = self.read(|timeline| Ok(timeline.reader.unsent.clone()))?;
        let is_meant = |of: &&Message| {
            of.group == self.id && matches!(of.stage, Stage::Outbox { item, .. } if item == id)
        };
        let is_cancelled = self.backend().cancel(&self.app, id)?;
        if is_cancelled {
            if let Some(cancelled) = unsent.iter().find(is_meant) {
                let mut actions =
                    unsent.iter().filter(|of| of.header.target_id() == Some(cancelled.header.id));
                actions.try_for_each(|action| self.take_back(action).map(drop))?;
            }
            self.app.client().write_timeline(timeline::count_erasure)?;
        }
        Ok(is_cancelled)
    }

    /// Waits until the outbox is empty, and briefly until the service has this device's read positions. Fails with a temporary error if the
    /// gateway stays unreachable. A message that cannot be sent gets a `failure` in the timeline.
    pub async fn flush(&self) -> Result<(), Error> {
        for part in self.open_parts()? {
            part.backend().flush(&self.app).await?;
        }
        self.app.client().account().share_now().await;
        Ok(())
    }

    /// Up to `limit` messages after the one with the number `after`, in the order of their arrival. A DiMLS group lists only those of others.
    pub fn messages(&self, after: u64, limit: usize) -> Result<Vec<MessageInfo>, Error> {
        match &self.id {
            AnyGroupId::Logged(id) => self.describe_all(
                self.app
                    .client()
                    .with_store(|store| store.messages_up_to_kind(id, after, limit, Kind::Post))?,
            ),
            AnyGroupId::Dimls(id) => {
                self.app.dgroups().session(id)?;
                let numbers = self
                    .app
                    .client()
                    .with_store(|store| dimls::received(store.db(), &self.id, after, limit))?;
                let described = numbers.into_iter().map(|(number, seq)| {
                    Ok(self.record(seq)?.and_then(|record| self.describe(number, record)))
                });
                described.filter_map(Result::transpose).collect()
            }
        }
    }

    /// The last `limit` messages before the one with the number `before`, in the order of the log.
    /// [`timeline`](Group::timeline) has them with their reactions, and the outbox.
    pub fn page(&self, before: Option<u64>, limit: usize) -> Result<Vec<MessageInfo>, Error> {
        let id = self.logged("has pages only in its timeline")?;
        self.describe_all(
            self.app
                .client()
                .with_store(|store| store.page(id, before.unwrap_or(u64::MAX), limit, Kind::Post))?,
        )
    }

    /// The group of this conversation that takes new messages. Sending a message accepts the invitation.
    pub(super) fn recipient(&self) -> Result<Group, Error> {
        let group = self.parts()?.pop().unwrap_or_else(|| self.clone());
        let is_deserted = matches!(group.summary()?.peer, Some((_, Pair::Incomplete)));
        if is_deserted
            && group.is_open()
            && !group
                .logged("has no peer")
                .is_ok_and(|id| self.app.client().group(id).is_ok_and(|view| view.leaving))
        {
            return Err((&Unsent::NoRecipient).into());
        }
        if group.is_unaccepted() && group.is_open() {
            group.accept()?;
        }
        Ok(group)
    }

    pub(super) fn trim(&self) -> Result<(), Error> {
        let Some(kept) = self.app.kept_messages(&self.id) else { return Ok(()) };
        Ok(self.app.client().tasks().begin_trimming(std::slice::from_ref(&self.id), kept)?)
    }

    pub(super) fn record(&self, number: u64) -> Result<Option<Record>, StoreError> {
        self.app.client().with_store(|store| rows::record(store.db(), &self.id, timeline::clamp(number)))
    }

    pub(super) fn record_in_stream(&self, message: &DgroupMessage) -> Result<Option<Record>, StoreError> {
        self.app.client().with_store(|store| {
            let Some(number) = rows::number_of(store.db(), &self.id, &message.plain_id())? else {
                return Ok(None);
            };
            rows::record(store.db(), &self.id, number)
        })
    }

    fn describe_all(&self, messages: Vec<StoredMessage>) -> Result<Vec<MessageInfo>, Error> {
        let described = messages
            .into_iter()
            .map(|stored| Ok(self.record(stored.seq)?.and_then(|record| self.describe(stored.seq, record))));
        described.filter_map(Result::transpose).collect()
    }

    /// `None` unless it is a post or a plain message that still has its body. A provisional one emits `Settled` later.
    pub(super) fn describe(
        &self,
        seq: u64,
        Record { message, id, epoch, item, accepted_ms, .. }: Record,
    ) -> Option<MessageInfo> {
        if !message.header.kind.is_item() {
            return None;
        }
        let current = self.app.client().with_store(|store| {
            let reader =
                Reader::of_stored(store.db(), &self.id, self.app.client().timelines().service_now_ms())?;
            reader.current(&message)?.map(|current| reader.rows.with_body(current)).transpose()
        });
        let current = current.ok()??;
        let is_provisional = message.stage == Stage::Provisional;
        let (person, device) = whose(&message.sender);
        Some(MessageInfo {
            seq: safe(seq),
            epoch: safe(epoch),
            sender: name(&message.sender),
            person,
            device,
            is_own: self.app.is_own(&message.sender),
            id: item,
            message_id: id.map(|id| id.to_string()),
            accepted_at: accepted_ms.map(safe),
            text: current.shown().text(),
            data: current.body.into(),
            is_provisional,
            is_quiet: message.is_quiet,
        })
    }
}
