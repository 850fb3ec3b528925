//! Getting this device's deletions and edits to every member who may have their target. One who has joined since cannot decrypt them, but can
//! have a later copy of the message, or one from a newer state.

use group_log::GroupId;
use rusqlite::{Connection, params};

use super::{
    effects, messages,
    outbox::{self, OutboxItem, OutboxKind, Special},
    rows::{self, Rows},
    timeline::{clamp, own_id},
};
use crate::model::{
    AnyGroupId, MessageId, Place, StoreError,
    timeline::{Erased, Kind, Message, Reference, Stage, Unsent},
};

/// Another copy of a message has arrived. If this device has deleted it, it sends the deletion again, once in an epoch.
pub(crate) fn repeat_for_copy(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
    epoch: i64,
) -> Result<(), StoreError> {
    let (rows, me) = (Rows::of(db, group)?, own_id(db)?);
    let (AnyGroupId::Logged(_), Some(target)) = (group, rows.find(id)?) else { return Ok(()) };
    let may_count = |own: &Message| own.by_admin.is_none() || own.may_delete(&target);
    let deletions = rows.about(&target.header.id, Kind::Deletion)?;
    deletions.iter().rfind(|deletion| deletion.sender == me && may_count(deletion)).map_or(Ok(()), |own| {
        effects::update(db, own, "resend = resend OR epoch < ?3, epoch = max(epoch, ?3)", epoch)
    })
}

/// Whether the message with this number is a deletion that this device has sent.
pub(crate) fn is_own(db: &Connection, group: &GroupId, number: u64) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM messages WHERE group_id = ?1 AND seq = ?2 AND kind = 4 AND item IS NOT NULL AND erased = 0",
    )?;
    Ok(query.exists(params![group.as_bytes(), clamp(number)])?)
}

/// If the message with this number is an edit that this device has sent: the place and the epoch of its target.
pub(crate) fn target_of_own_edit(
    db: &Connection,
    group: &GroupId,
    number: u64,
) -> Result<Option<(Place, u64)>, StoreError> {
    let mut own = db.prepare_cached(
        "SELECT 1 FROM messages WHERE group_id = ?1 AND seq = ?2 AND kind = 3 AND item IS NOT NULL AND erased = 0 AND NOT is_void",
    )?;
    if !own.exists(params![group.as_bytes(), clamp(number)])? {
        return Ok(None);
    }
    let target =
        with_target(db, &group.into(), number)?.and_then(|(_, target)| u64::try_from(target.order.1).ok());
    Ok(target.map(|number| messages::origin(db, group, number)).transpose()?.flatten())
}

/// The message with this number, and the one that it is about.
fn with_target(
    db: &Connection,
    group: &AnyGroupId,
    number: u64,
) -> Result<Option<(Message, Message)>, StoreError> {
    let Some(message) = rows::numbered(db, group, clamp(number))? else { return Ok(None) };
    let rows = Rows::of(db, group)?;
    let target = message.header.target_id().map(|id| rows.find(&id)).transpose()?.flatten();
    Ok(target.map(|target| (message, target)))
}

/// Whether the message with this number is a deletion of another person's message that this device has sent.
pub(crate) fn needs_own_role(db: &Connection, group: &GroupId, number: u64) -> Result<bool, StoreError> {
    if !is_own(db, group, number)? {
        return Ok(false);
    }
    let found = with_target(db, &group.into(), number)?;
    Ok(found.is_some_and(|(deletion, target)| target.erased.is_none() && !deletion.may_delete(&target)))
}

/// The same, also if the deletion has counted here.
pub(crate) fn is_own_of_other_person(
    db: &Connection,
    group: &GroupId,
    number: u64,
) -> Result<bool, StoreError> {
    Ok(is_own(db, group, number)?
        && with_target(db, &group.into(), number)?
            .is_some_and(|(deletion, target)| !target.is_by(&deletion.sender)))
}

/// The log has placed a deletion or an edit from another state in `epoch`. The epoch of a lost branch can be higher, and would keep
/// [`repeat_for_copy`] from acting.
pub(crate) fn place_late(
    db: &Connection,
    group: &GroupId,
    number: u64,
    epoch: u64,
    resend: bool,
) -> Result<(), StoreError> {
    db.execute(
        "UPDATE messages SET epoch = min(epoch, ?3), resend = resend OR ?4 WHERE group_id = ?1 AND seq = ?2",
        params![group.as_bytes(), clamp(number), clamp(epoch), resend],
    )?;
    Ok(())
}

/// How a deletion names a failed or retried message that others may have. A site can have delivered it before it failed.
pub(crate) fn delivered_as(db: &Connection, unsent: &Message) -> Result<Option<Reference>, StoreError> {
    let (Stage::Outbox { item, .. } | Stage::Failed { item, .. }) = unsent.stage else { return Ok(None) };
    let (group, is_plain) = (&unsent.group, unsent.header.kind == Kind::Plain);
    let stored = if is_plain {
        rows::plain_of_item(db, group, item)?
    } else {
        rows::find(db, group, &unsent.header.id)?
    };
    if let Some(void) = stored.filter(|stored| stored.is_void) {
        return Rows::of(db, group)?.reference_to(&void).map(Some);
    }
    let all = outbox::read_with_failed(db, group)?;
    let first = all.iter().find(|(own, _)| own.id == item).and_then(|(own, _)| own.first_entry());
    Ok(first.map(|first| {
        let id = MessageId::new(&unsent.sender, &first);
        if is_plain {
            Reference { id, exact: Some(id.with_content(&unsent.body)) }
        } else {
            Reference::to(unsent.header.id)
        }
    }))
}

/// Makes sure that [`delivered_as`] still finds a post after it is retried. If the site's answer was lost, only the failed item knows.
pub(crate) fn note_delivered(db: &Connection, failed: &Message) -> Result<(), StoreError> {
    if rows::find(db, &failed.group, &failed.header.id)?.is_none() {
        let number = rows::lowest_number(db, &failed.group)? - 1;
        db.execute(
            "INSERT INTO messages (group_id, seq, epoch, sender, body, item_id, kind, erased, is_void) VALUES (?1, ?2, 0, ?3, x'', ?4, 5, 4, 1)",
            params![failed.group.key(), number, failed.sender, failed.header.id.0],
        )?;
    }
    Ok(())
}

/// Erases this device's own copy of such a message, which needs no membership.
pub(crate) fn erase_void(db: &Connection, group: &AnyGroupId, id: &MessageId) -> Result<(), StoreError> {
    let Some(void) = rows::find(db, group, id)?.filter(|stored| stored.is_void) else { return Ok(()) };
    effects::erase_with_related(&Rows::of(db, group)?, &void, Erased::Deleted)
}

/// Keeps a deletion that cannot be queued as a failed one, in the place of the message that was taken back. After a removal, only for a
/// message that is known to have copies: most were simply refused.
pub(crate) fn keep_failed(
    db: &Connection,
    unsent: &Message,
    copy: &MessageId,
    deletion: Vec<u8>,
    why: &Unsent,
) -> Result<(), StoreError> {
    let (Stage::Outbox { item, .. } | Stage::Failed { item, .. }) = unsent.stage else { return Ok(()) };
    let is_known = rows::find(db, &unsent.group, copy)?.is_some_and(|stored| stored.header.kind.is_item());
    if !is_known && !matches!(why, Unsent::Refused(_)) {
        return Ok(());
    }
    let mut failed = OutboxItem::new(item, OutboxKind::Message, deletion);
    failed.special = Some(Special::QuietContent);
    outbox::fail(db, &unsent.group, &failed, why)
}
