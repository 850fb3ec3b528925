//! What edits, deletions and reactions do to the stored messages.
//!
//! Text is erased as soon as the log has decided that it can never be shown again. A provisional action erases nothing, because the log may
//! place it behind its author's removal; [`Reader`](super::pages::Reader) applies it when a page is read. The row of an erased message stays,
//! so that a resend, a replay or an imported copy does not bring the text back.

use rusqlite::{Connection, OptionalExtension, params};

use super::{
    dimls, outbox,
    rows::{self, Rows},
    timeline::count_erasure,
};
use crate::{
    limits::MAX_ACTIONS_PER_DEVICE,
    model::{
        AnyGroupId, MessageId, StoreError,
        timeline::{Erased, Kind, Message, last_edit},
    },
};

/// Applies a message that is new, or that the log has just decided about, and whatever has arrived for it earlier.
pub(super) fn apply(rows: &Rows<'_>, message: &Message) -> Result<(), StoreError> {
    if message.header.kind == Kind::Ignored {
        return Ok(());
    }
    if message.is_void {
        return apply_void(rows, message);
    }
    if message.header.kind == Kind::Edit {
        // A reaction to any version of a message counts for the message.
        for reaction in rows.about(&message.header.id, Kind::Reaction)? {
            apply(rows, &reaction)?;
        }
    } else if message.header.kind != Kind::Deletion {
        reconcile(rows, &message.header.id)?;
    }
    let Some(mut target) = message.header.target_id().filter(|_| message.erased.is_none()) else {
        return Ok(());
    };
    let edit = rows
        .find(&target)?
        .filter(|named| message.header.kind == Kind::Reaction && named.header.kind == Kind::Edit);
    if let Some(edited) = edit.and_then(|edit| edit.header.target_id()) {
        target = edited;
        update(rows.db, message, "target = ?3", target.0)?;
    }
    reconcile(rows, &target)?;
    limit_actions(rows.db, message, &target)
}

/// Erases the oldest actions of a message's kind and sender that are about `target`, beyond the limit.
pub(super) fn limit_actions(
    db: &Connection,
    message: &Message,
    target: &MessageId,
) -> Result<(), StoreError> {
    let which = "INDEXED BY messages_by_target WHERE group_id = ?1 AND target = ?2 AND kind = ?3 AND sender = ?4 AND erased = 0
                 AND (kind != 3 OR place = 1) ORDER BY position DESC, seq DESC LIMIT -1 OFFSET ?5";
    let values = params![
        message.group.key(),
        target.0,
        message.header.kind as u8,
        message.sender,
        MAX_ACTIONS_PER_DEVICE as u32
    ];
    rows::select(db, which, values)?.iter().try_for_each(|surplus| erase(db, surplus, Erased::Useless))
}

/// A removed member's post stays readable as it arrived, outside the timeline, until that member takes it back.
fn apply_void(rows: &Rows<'_>, message: &Message) -> Result<(), StoreError> {
    let Some(target) = message.header.target_id() else { return reconcile(rows, &message.header.id) };
    let target = rows.find(&target)?.filter(|target| target.is_void && target.is_by(&message.sender));
    if let Some(target) = target.filter(|_| message.header.kind != Kind::Reaction) {
        erase(rows.db, &target, Erased::Deleted)?;
    }
    erase(rows.db, message, Erased::Useless)
}

/// Brings the message with this id, which may not be here, in line with the actions that name it.
pub(super) fn reconcile(rows: &Rows<'_>, id: &MessageId) -> Result<(), StoreError> {
    let (db, mut edits, deletions) = (rows.db, rows.about(id, Kind::Edit)?, rows.about(id, Kind::Deletion)?);
    let is_deleted = |message: &Message| {
        deletions.iter().any(|deletion| deletion.is_final() && deletion.may_delete(message))
    };
    let Some(target) = rows.find(id)? else {
        // A member who joined later has the edits without their target.
        for edit in edits.extract_if(.., |edit| is_deleted(edit)) {
            erase(db, &edit, Erased::Deleted)?;
        }
        return supersede(db, &edits);
    };
    if !matches!(target.header.kind, Kind::Plain | Kind::Post | Kind::Reaction) {
        return edits.iter().try_for_each(|edit| erase(db, edit, Erased::Useless));
    }
    if let Some(why) = target.end().or(is_deleted(&target).then_some(Erased::Deleted)) {
        return erase_with_related(rows, &target, why);
    }
    for forged in edits.extract_if(.., |edit| !edit.may_edit(&target)) {
        erase(db, &forged, Erased::Useless)?;
    }
    if target.is_unread && deletions.iter().any(|deletion| deletion.may_delete(&target)) {
        update(db, &target, "is_unread = ?3", 0)?;
    }
    attach(rows, id)?;
    supersede(db, &edits)?;
    if target.is_final() && target.erased.is_none() && edits.iter().any(Message::is_final) {
        let reply_to = rows
            .with_body(target.clone())?
            .content()
            .as_ref()
            .and_then(crate::model::timeline::Reference::of);
        let reply_to = reply_to
            .filter(|_| target.header.kind == Kind::Post)
            .map(|named| rows.resolve(named))
            .transpose()?;
        update(db, &target, "reply_to = ?3", reply_to.map(|id| id.0))?;
        erase(db, &target, Erased::Superseded)?;
    }
    Ok(())
}

/// From now on an edit expires with its target, and edits and reactions are trimmed with it.
fn attach(rows: &Rows<'_>, target: &MessageId) -> Result<(), StoreError> {
    let mut update = rows.db.prepare_cached(
        "UPDATE messages INDEXED BY messages_by_target SET is_attached = 1, expires_ms = iif(kind = 3, NULL, expires_ms)
         WHERE group_id = ?1 AND target = ?2 AND kind IN (2, 3) AND erased = 0 AND NOT is_attached",
    )?;
    rows.groups.iter().try_for_each(|group| update.execute(params![group.key(), target.0]).map(drop))?;
    Ok(())
}

/// Of each person's final edits, only the winner keeps its text.
fn supersede(db: &Connection, edits: &[Message]) -> Result<(), StoreError> {
    let finals = || edits.iter().filter(|edit| edit.is_final());
    for edit in finals() {
        let winner = last_edit(finals().filter(|other| other.is_by(&edit.sender)));
        if winner.is_some_and(|winner| winner.header.id != edit.header.id) {
            erase(db, edit, Erased::Superseded)?;
        }
    }
    Ok(())
}

/// A device that has joined after an edit without a version takes a replay of it for the newest edit. Once an archive has moved that to its
/// first position, the edit that it has wrongly replaced gets its body back.
pub(super) fn restore_edit(rows: &Rows<'_>, edit: &Message, body: &[u8]) -> Result<(), StoreError> {
    let Some(target) = edit.header.target_id() else { return Ok(()) };
    let others = rows.about(&target, Kind::Edit)?;
    let was_replaced_by = |other: &Message| {
        other.header.version.is_none()
            && other.is_by(&edit.sender)
            && last_edit([other, edit]).is_some_and(|last| last.header.id == edit.header.id)
    };
    if others.iter().any(was_replaced_by) {
        update(rows.db, edit, "body = ?3, erased = 0, search_id = NULL", body)?;
        reconcile(rows, &target)?;
    }
    Ok(())
}

/// Erases a message with its edits, its reactions, and their edits.
pub(super) fn erase_with_related(rows: &Rows<'_>, message: &Message, why: Erased) -> Result<(), StoreError> {
    // The placeholder of a deleted message expires, too.
    if message.end().is_none_or(|end| (end, why) == (Erased::Deleted, Erased::Expired)) {
        erase(rows.db, message, why)?;
        if why == Erased::Deleted && message.header.kind.is_item() {
            outbox::discard_moot_edits(rows)?;
        }
    }
    related(rows, message)?.iter().try_for_each(|related| erase(rows.db, related, why))
}

/// The edits and reactions that are about a message and still have their bodies.
pub(super) fn related(rows: &Rows<'_>, message: &Message) -> Result<Vec<Message>, StoreError> {
    let mut all = rows.about(&message.header.id, Kind::Edit)?;
    for reaction in rows.about(&message.header.id, Kind::Reaction)? {
        all.extend(rows.about(&reaction.header.id, Kind::Edit)?);
        all.push(reaction);
    }
    Ok(all)
}

/// A superseded message stays unread. It still expires, like a deleted one. An own one keeps its body while it has to be sent again.
fn erase(db: &Connection, message: &Message, why: Erased) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages SET body = x'', erased = ?3, search_id = 0, resend = 0, is_unread = iif(?3 = 3, is_unread, 0),
             expires_ms = iif((?3 = 3 AND kind != 3) OR (?3 = 1 AND kind <= 1), expires_ms, NULL)
         WHERE group_id = ?1 AND seq = ?2 AND NOT (?3 = 3 AND resend) RETURNING log_seq",
    )?;
    let values = params![message.group.key(), message.order.1, why as u8];
    let Some(log_seq) = update.query_row(values, |row| row.get(0)).optional()? else { return Ok(()) };
    forget_copy(db, &message.group, log_seq)?;
    // Nobody was promised that a useless message is gone, and anybody can send one.
    if why == Erased::Useless || message.size == 0 { Ok(()) } else { count_erasure(db) }
}

/// Deletes a DiMLS session's own copy of a message.
pub(super) fn forget_copy(
    db: &Connection,
    group: &AnyGroupId,
    log_seq: Option<i64>,
) -> Result<(), StoreError> {
    match (group, log_seq) {
        (AnyGroupId::Dimls(dgroup), Some(number @ 1..)) => {
            dimls::erase_message(db, dgroup, number.unsigned_abs())
        }
        _ => Ok(()),
    }
}

/// Sets columns of one message. `?3` is the value.
pub(super) fn update(
    db: &Connection,
    message: &Message,
    set: &str,
    value: impl rusqlite::ToSql,
) -> Result<(), StoreError> {
    let mut update =
        db.prepare_cached(&format!("UPDATE messages SET {set} WHERE group_id = ?1 AND seq = ?2"))?;
    update.execute(params![message.group.key(), message.order.1, value])?;
    Ok(())
}
