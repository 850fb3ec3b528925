//! The list of conversations, which loads no MLS group, and direct conversations.

use std::collections::BTreeSet;

use group_log::{ClientId, GroupId};
use rusqlite::Connection;

use super::{
    App, Conversation, Error, Group, GroupKind, GroupStatus, Invitations, NewGroup, client_id, safe,
    timeline::Timeline,
};
use crate::{
    AnyGroupId, Status,
    groups::common::work::Base,
    intents::Action,
    limits::MAX_UNREAD_COUNT,
    model::timeline::{
        Message, Stage,
        direct::{self, Pair},
    },
    store::{
        StoreError, conversations, groups, intents,
        pages::{Direction, Range, Reader},
        unread,
    },
    text::name,
};

/// What the list shows of one group, apart from its messages.
struct Head {
    kind: GroupKind,
    status: GroupStatus,
    name: Option<String>,
    is_unaccepted: bool,
}

impl App {
    /// All conversations, with the most recent first. Invitations and groups that this client has left are among them.
    pub fn conversations(&self) -> Result<Vec<Conversation>, Error> {
        self.conversations_of(&self.groups()?)
    }

    /// The conversations that these groups belong to, with the most recent first.
    pub fn conversations_of(&self, groups: &[Group]) -> Result<Vec<Conversation>, Error> {
        self.client().timelines().erase_expired_if_sure()?;
        let (mut all, mut listed) = (Vec::new(), BTreeSet::new());
        for group in groups.iter().filter(|group| !self.is_shadowed(&group.id)) {
            // The session locks the store by itself.
            let dimls = if matches!(group.id, AnyGroupId::Dimls(_)) && group.is_held() {
                Some(group.state()?.status)
            } else {
                None
            };
            if !listed.contains(&group.id) {
                all.extend(self.client().with_store(|store| {
                    let parts = conversations::parts(store.db(), &group.id)?;
                    listed.extend(parts.iter().cloned());
                    self.conversation(store.db(), parts, dimls)
                })?);
            }
        }
        all.sort_by(|a, b| (b.time, &a.group_id).cmp(&(a.time, &b.group_id)));
        Ok(all)
    }

    /// The direct conversation with a person. It is created if there is none, and an invitation to it is accepted. `kind` is `Mls` or `Demls`,
    /// and applies only to a new one.
    pub async fn direct(&self, person: &str, kind: GroupKind) -> Result<Group, Error> {
        const NOT_DIRECT: &str = "cannot be a direct conversation";
        let (client, peer) = (self.client(), client_id(person)?.person());
        if kind == GroupKind::Dimls {
            return Err(Error::needs_log(NOT_DIRECT));
        }
        if self.is_own(peer.as_bytes()) {
            return Err(Error::malformed(
                "a direct conversation needs another person; create a group for notes",
            ));
        }
        let (mut known, mut tag) = (self.complete_pair_with(&peer)?, None);
        if known.is_none() {
            tag = client.local_tag().await;
            // Another call, or an invitation, may have made one meanwhile.
            known = self.complete_pair_with(&peer)?;
        }
        let group = match known {
            Some(group) => {
                if client.record(group.logged(NOT_DIRECT)?)?.status == Status::Joining {
                    client.resume(group.logged(NOT_DIRECT)?).await?;
                }
                group
            }
            None => {
                let id = Some(hex::encode(direct::id(
                    direct::with_tag(client.rng().bytes(), tag),
                    client.id().as_bytes(),
                    peer.as_bytes(),
                )));
                self.create(NewGroup {
                    kind,
                    id,
                    members: vec![name(peer.as_bytes())],
                    ..NewGroup::default()
                })
                .await?
            }
        };
        group.accept()?;
        Ok(group)
    }

    /// The group that takes new messages to a person, if both people are in it.
    fn complete_pair_with(&self, peer: &ClientId) -> Result<Option<Group>, Error> {
        let mut all =
            self.client().with_store(|store| conversations::with_peer(store.db(), peer.as_bytes()))?;
        match all.pop().map(|id| self.handle(id)) {
            Some(group) if group.is_complete_pair()? => Ok(Some(group)),
            _ => Ok(None),
        }
    }

    fn conversation(
        &self,
        db: &Connection,
        parts: Vec<AnyGroupId>,
        dimls: Option<GroupStatus>,
    ) -> Result<Option<Conversation>, StoreError> {
        let Some(main) = parts.last() else { return Ok(None) };
        let summary = conversations::read(db, main)?;
        let held = match main {
            AnyGroupId::Logged(id) => self.head(db, id)?,
            AnyGroupId::Dimls(_) => {
                dimls.map(|status| Head { kind: GroupKind::Dimls, status, name: None, is_unaccepted: false })
            }
        };
        let archived = summary.archived_kind.map(|kind| {
            let kind = crate::GroupKind::from_tag(kind).map_or(GroupKind::Mls, Into::into);
            Head { kind, status: GroupStatus::Left, name: None, is_unaccepted: false }
        });
        let Some(head) = held.or(archived).filter(|head| head.status != GroupStatus::Refused) else {
            return Ok(None);
        };
        let is_invitation = head.is_unaccepted && head.status == GroupStatus::Member;
        let (mut unread, mut last_message) = (0, None);
        if !is_invitation {
            let (timeline, now_ms) =
                (Timeline::new(self, db, main)?, self.client().timelines().service_now_ms());
            let last = last_item(&timeline.reader)?;
            // As while it waited, the list shows no text of an invitation that was withdrawn.
            if !last.as_ref().map_or(Ok(false), |last| self.came_with_invitation(db, last))? {
                last_message = last.map(|last| timeline.preview(&last)).transpose()?;
            }
            for part in &parts {
                let last = self.invited_after(db, part)?.unwrap_or(i64::MAX);
                unread = (unread + unread::count(db, part, last, now_ms)?).min(MAX_UNREAD_COUNT);
            }
            // Invitations that were declined or withdrawn leave nothing to show, unless there is an earlier history.
            let mut summaries = parts.iter().map(|part| conversations::read(db, part));
            let has_history = |of: conversations::Summary| {
                !of.is_invitation || of.stay_seq > 0 || of.archived_kind.is_some()
            };
            if head.is_unaccepted
                && !summaries.try_fold(false, |any, of| of.map(|of| any || has_history(of)))?
            {
                return Ok(None);
            }
        }
        // Until its members are known, it may be a part of a conversation that is listed already.
        let may_be_part = summary.peer.is_none() && direct::random_part(main.as_bytes()).is_some();
        if may_be_part && head.status == GroupStatus::Joining && last_message.is_none() {
            return Ok(None);
        }
        Ok(Some(Conversation {
            group_id: main.to_string(),
            group_ids: parts.iter().map(ToString::to_string).collect(),
            kind: head.kind,
            status: head.status.unless_revoked(self.client()),
            name: head.name.or(summary.known_name),
            peer: summary.peer.map(|(peer, _)| name(&peer)),
            is_invitation,
            unread,
            time: last_message.as_ref().map_or(safe(summary.since_ms), |last| last.time),
            last_message,
        }))
    }

    /// If the user has not accepted the last invitation to a group: the number of the last message that this device had before it.
    pub(super) fn invited_after(
        &self,
        db: &Connection,
        group: &AnyGroupId,
    ) -> Result<Option<i64>, StoreError> {
        let (summary, asks) =
            (conversations::read(db, group)?, self.0.settings.invitations != Invitations::Accept);
        Ok((asks && summary.is_invitation).then_some(summary.stay_seq))
    }

    /// Whether a stored message has come with an invitation that the user has not accepted.
    pub(super) fn came_with_invitation(
        &self,
        db: &Connection,
        message: &Message,
    ) -> Result<bool, StoreError> {
        Ok(!message.is_unsent()
            && self.invited_after(db, &message.group)?.is_some_and(|last| message.order.1 > last))
    }

    fn head(&self, db: &Connection, id: &GroupId) -> Result<Option<Head>, StoreError> {
        match self.intact_head(db, id) {
            // It is listed, so that the user can leave and forget it.
            Err(StoreError::Damaged { .. }) => Ok(Some(Head {
                kind: groups::read_intact_record(db, id)?
                    .map_or(GroupKind::Mls, |record| record.kind().into()),
                status: GroupStatus::Member,
                name: None,
                is_unaccepted: self.invited_after(db, &id.into())?.is_some(),
            })),
            head => head,
        }
    }

    fn intact_head(&self, db: &Connection, id: &GroupId) -> Result<Option<Head>, StoreError> {
        let Some(base) = Base::read(db, id)?.filter(|base| !base.record.is_forgotten) else {
            return Ok(None);
        };
        let record = &base.record;
        let is_unaccepted = record.unconfirmed && self.0.settings.invitations != Invitations::Accept;
        let is_declined = is_unaccepted
            && (record.is_declined
                || intents::read(db, Some(id))?.iter().any(|intent| intent.action == Action::Leave));
        let (kind, status) =
            (record.kind().into(), if is_declined { GroupStatus::Left } else { GroupStatus::of(record) });
        let name = base.shown_name().map(|name| name.text);
        Ok(Some(Head { kind, status, name, is_unaccepted }))
    }
}

/// A failed message stays at the end of the timeline, but is the last one only until a newer one arrives.
fn last_item(reader: &Reader<'_>) -> Result<Option<Message>, StoreError> {
    let has_failed = |message: &&Message| matches!(message.stage, Stage::Failed { .. });
    let limit = reader.unsent.iter().filter(has_failed).count() + 1;
    let newest = reader.page(Range { with_quiet: false, ..Range::new(Direction::Older, limit) }, None)?;
    let since = newest.iter().find(|item| !has_failed(item)).map_or(0, |item| item.time_ms);
    Ok(newest.into_iter().find(|item| item.time_ms >= since))
}

impl Group {
    pub(super) fn is_complete_pair(&self) -> Result<bool, Error> {
        Ok(self.summary()?.peer.is_some_and(|(_, pair)| pair == Pair::Complete))
    }

    /// Whether the user has already accepted another group of this direct conversation, and both people are still in that.
    pub(super) fn continues_accepted_conversation(&self) -> bool {
        let is_accepted =
            |part: &Group| part != self && !part.is_unaccepted() && part.is_complete_pair().unwrap_or(false);
        self.parts().is_ok_and(|parts| parts.iter().any(is_accepted))
    }
}
