//! One group as one reader is shown it, alone or beside others on the same stream.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{BranchCursor, ModeChange, subscribe_response::Event},
    log::v1 as log,
};
use group_log::{ChainHash, ClientId, Cursor, CursorError, EntryId, GroupId};
use service_kit::traces::{self, Stage};

use super::{Delivery, Group, group_id};
use crate::{
    access::{Access, Freshness},
    demls,
    error::GatewayError,
    fanout::{self, cursor_error},
    limits::KNOWN_BRANCH_ENTRIES_MAX,
    quota::Held,
    wire::changes_members,
};

/// A place in a group's log, and what its reader may see from there.
pub(crate) struct Subscription {
    group: Group,
    source: Source,
    /// Found, and not shown yet.
    found: VecDeque<Event>,
    /// An entry was shown. Before the first, the reader is checked once more: its cursor may have been ahead of what was known here.
    has_begun: bool,
    /// The entry that was shown last, if it may have removed the reader.
    check_after: Option<u64>,
    _held: (Held<GroupId>, Held<ClientId>),
}

/// Where the events come from: the ring that all readers of an ordered group share, or the gateway's copy of a forkable one.
enum Source {
    Ring(fanout::Subscription),
    Copy(Box<demls::Subscription>),
}

impl Subscription {
    pub(crate) async fn open(
        delivery: &Delivery,
        client: &ClientId,
        id: &[u8],
        cursor: Option<log::Cursor>,
        known_branch_entries: &[Bytes],
        branch_cursor: Option<BranchCursor>,
    ) -> Result<Self, GatewayError> {
        let (id, (seq, chain), known) = (group_id(id)?, canonical(cursor)?, known(known_branch_entries)?);
        let of_client = delivery.meter.client_groups.hold(client)?;
        let group = delivery.open(id.clone(), client).await?;
        group.require_reader(delivery, client, seq, Freshness::ANY).await?;
        // After that, so that strangers use up nothing of the group's.
        let held = (delivery.meter.group_subscriptions.hold(&id)?, of_client);
        let source = match &group {
            Group::Ordered(_) => {
                Source::Ring(fanout::Subscription::open(&delivery.fanout, id, seq, chain).await?)
            }
            Group::Forkable(group) => {
                let own = branch_cursor
                    .filter(|cursor| cursor.gateway_id[..] == group.copy.rows.store().gateway_id().0);
                let after =
                    own.map(|cursor| convert::entry_id("branch_cursor", &cursor.entry_id)).transpose();
                let resume = demls::Resume { after: after.map_err(GatewayError::bad_wire)?, known };
                Source::Copy(Box::new(group.subscribe(seq, chain, resume)?))
            }
        };
        Ok(Self { group, source, found: VecDeque::new(), has_begun: false, check_after: None, _held: held })
    }

    /// The last entry that was found, and its chain hash if it is known.
    pub(crate) fn cursor(&self) -> (u64, Option<ChainHash>) {
        match &self.source {
            Source::Ring(source) => source.cursor(),
            Source::Copy(source) => source.cursor(),
        }
    }

    /// More was found than was shown, or the reader has to be checked.
    pub(crate) fn has_more(&self) -> bool {
        !self.found.is_empty() || self.check_after.is_some()
    }

    /// The next events to show, at least one. Waits until there is one.
    pub(crate) async fn wait_for_next(
        &mut self,
        delivery: &Delivery,
        client: &ClientId,
    ) -> Result<Vec<Event>, GatewayError> {
        loop {
            // On the heap, and only for as long as something is looked for: whoever waits takes little room.
            let events = Box::pin(self.next(delivery, client)).await?;
            if !events.is_empty() {
                return Ok(events);
            }
            self.changed().await?;
        }
    }

    /// The next events to show; none if there is nothing new. An error ends it.
    pub(crate) async fn next(
        &mut self,
        delivery: &Delivery,
        client: &ClientId,
    ) -> Result<Vec<Event>, GatewayError> {
        let events = self.next_shown(delivery, client).await?;
        for event in &events {
            drop(traces::span(Stage::Deliver, || event.mls_message()));
        }
        Ok(events)
    }

    async fn next_shown(
        &mut self,
        delivery: &Delivery,
        client: &ClientId,
    ) -> Result<Vec<Event>, GatewayError> {
        if let Some(seq) = self.check_after {
            self.group.require_reader(delivery, client, seq, Freshness::Entry(seq)).await?;
            self.check_after = None;
        }
        let mut events = Vec::new();
        while events.is_empty() {
            if self.found.is_empty() {
                self.found = self.source.next().await?;
                if let Some(Event::Pruned(pruned)) = self.found.front_mut() {
                    Box::pin(complete(delivery, self.group.id(), pruned)).await;
                }
            }
            if self.found.is_empty() || delivery.access == Access::Everybody {
                return Ok(std::mem::take(&mut self.found).into());
            }
            while let Some(event) = self.found.pop_front() {
                match self.shows(delivery, client, &event).await {
                    Ok(true) => events.push(event),
                    Ok(false) => {}
                    Err(error) if events.is_empty() => return Err(error),
                    Err(_) => {
                        // What comes before is shown first.
                        self.found.push_front(event);
                        return Ok(events);
                    }
                }
                if self.check_after.is_some() {
                    // Shown at once: the others wait until it is known whether the reader may go on.
                    return Ok(events);
                }
            }
        }
        Ok(events)
    }

    /// Completes when there may be something that there was not when [`Subscription::next`] was asked last.
    pub(crate) async fn changed(&mut self) -> Result<(), GatewayError> {
        match &mut self.source {
            Source::Ring(source) => source.changed().await,
            // On the heap, so that other groups need no room for it.
            Source::Copy(source) => Box::pin(source.changed()).await,
        }
    }

    async fn shows(
        &mut self,
        delivery: &Delivery,
        client: &ClientId,
        event: &Event,
    ) -> Result<bool, GatewayError> {
        match (event, &self.group) {
            (Event::Entry(entry), group) => {
                if !self.has_begun {
                    let before = entry.seq.saturating_sub(1);
                    group.require_reader(delivery, client, before, Freshness::Entry(before)).await?;
                    self.has_begun = true;
                }
                self.check_after = changes_members(entry).then_some(entry.seq);
                Ok(true)
            }
            // Where the log ends is for members only. Who is none and is at that end has nothing more to wait for.
            (Event::CaughtUp(head), group) => {
                let freshness = Freshness::Version(head.into());
                if group.has_member(delivery, client, freshness).await? {
                    return Ok(true);
                }
                group.require_reader(delivery, client, head.seq, freshness).await?;
                // Somebody who was removed only on a branch is still a member at that end.
                Ok(matches!(group, Group::Forkable(_))
                    || group.has_member(delivery, client, freshness).await?)
            }
            // It has the newest GroupInfo.
            (Event::Pruned(pruned), group) => {
                let freshness =
                    pruned.head.as_ref().map_or(Freshness::Current, |head| Freshness::Version(head.into()));
                group.require_member(delivery, client, freshness).await.map(|()| true)
            }
            (Event::BranchEntry(event), Group::Forkable(group)) => group.shows(delivery, client, event).await,
            (Event::BranchEntry(_), Group::Ordered(_)) => Ok(false),
            (Event::ModeChange(_), _) => Ok(true),
        }
    }
}

impl Source {
    async fn next(&mut self) -> Result<VecDeque<Event>, GatewayError> {
        let event = match self {
            Self::Ring(source) => source.next().await?,
            Self::Copy(source) => return Ok(source.next().await?.into()),
        };
        Ok(match event {
            None => VecDeque::new(),
            Some(fanout::Event::Entries(entries)) => {
                entries.into_iter().map(|entry| Event::Entry(Arc::unwrap_or_clone(entry))).collect()
            }
            Some(fanout::Event::CaughtUp(head)) => [Event::CaughtUp(head)].into(),
            Some(fanout::Event::Pruned(pruned)) => [Event::Pruned(pruned)].into(),
            Some(fanout::Event::Mode(mode)) => [Event::ModeChange(ModeChange { mode: mode.into() })].into(),
        })
    }
}

/// Gives the event its GroupInfo, if the cluster has that only without the ratchet tree.
async fn complete(delivery: &Delivery, id: &GroupId, pruned: &mut log::Pruned) {
    if pruned.group_info.is_empty()
        && let Ok(answer) = delivery.validator.group_info(id).await
        && answer.group_info_epoch == answer.head.epoch
    {
        (pruned.head, pruned.group_info) = (Some(answer.head), answer.group_info);
    }
}

/// Branch entries that a subscriber has.
fn known(ids: &[Bytes]) -> Result<BTreeSet<EntryId>, GatewayError> {
    if ids.len() > KNOWN_BRANCH_ENTRIES_MAX {
        let expected = format!("at most {KNOWN_BRANCH_ENTRIES_MAX}");
        return Err(GatewayError::bad_field("known_branch_entries", expected, ids.len()));
    }
    ids.iter()
        .map(|id| convert::entry_id("known_branch_entries", id).map_err(GatewayError::bad_wire))
        .collect()
}

/// The place that a cursor names in the canonical log.
pub(super) fn canonical(cursor: Option<log::Cursor>) -> Result<(u64, Option<ChainHash>), GatewayError> {
    let cursor = cursor.map(Cursor::try_from).transpose().map_err(GatewayError::bad_wire)?;
    match cursor.unwrap_or(Cursor::START) {
        Cursor::Canonical { seq, chain } => Ok((seq, chain)),
        Cursor::Branch { fork, .. } => Err(cursor_error(&CursorError::OtherChain { fork })),
    }
}
