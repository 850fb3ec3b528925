//! Stamps and participants.

use std::collections::BTreeMap;

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{Change, Departure, LostRemoval, LostRemovals, Mark, Stamp, Stamped, Stamps, Stay},
};

use super::{WireError, client_id, leaf_id, refused};
use crate::log::v1::{self as log, Reason};

/// Metadata key of the error for a message encrypted for a leaf that is due for removal.
pub const DUE: &str = "due";

/// Creates the error for a message encrypted for a leaf that is due for removal.
pub fn encrypted_for_due() -> log::Refused {
    let message = "this message was not accepted because it was encrypted for a member that was removed or \
                   is due for removal: sync, remove the members that ListGoneMembers returns, and encrypt \
                   it again";
    refused(Reason::WrongState, message, [(DUE, "true".to_owned())])
}

/// Encodes a stamp for the wire.
pub fn stamp_out(leaf_index: u32, stamped: Option<&Stamped>) -> log::LeafStamp {
    let Some(Stamped { client, stamp }) = stamped else {
        return log::LeafStamp { leaf_index, ..log::LeafStamp::default() };
    };
    log::LeafStamp {
        leaf_index,
        client_id: client.to_bytes(),
        generation: stamp.generation,
        stay_epoch: stamp.stay.epoch,
        stay_order: stamp.stay.order,
        mark: stamp.mark.map_or(0, |mark| mark as u32),
    }
}

/// A copy of the id, so that a stamp does not keep the message that it came in.
fn stamp_in(wire: &log::LeafStamp) -> Result<Stamped, WireError> {
    let stay = Stay { epoch: wire.stay_epoch, order: wire.stay_order };
    // A mark of a later version makes the leaf due here, too.
    let mark = (wire.mark > 0).then(|| Mark::from_index(wire.mark).unwrap_or(Mark::Removed));
    let client = client_id("stamp.client_id", Bytes::copy_from_slice(&wire.client_id))?;
    Ok(Stamped { client, stamp: Stamp { generation: wire.generation, stay, mark } })
}

/// Reads stamps from the wire.
pub fn stamps_in(wire: &[log::LeafStamp]) -> Result<Stamps, WireError> {
    wire.iter().map(|of| Ok((of.leaf_index, stamp_in(of)?))).collect::<Result<_, _>>().map(Stamps)
}

/// Encodes a change for the wire. Returns `None` if it is empty.
pub fn change_out(change: &Change) -> Option<log::MembershipChange> {
    let stamps = |of: &BTreeMap<u32, Stamped>| of.iter().map(|(at, of)| stamp_out(*at, Some(of))).collect();
    let departed = |wanted: Departure| {
        change
            .departed
            .iter()
            .filter(|(_, why)| **why == wanted)
            .map(|(person, _)| person.to_bytes())
            .collect()
    };
    (!change.is_empty()).then(|| log::MembershipChange {
        has_stamps: change.has_stamps,
        marked: stamps(&change.marked),
        removed: change.removed.iter().map(|(at, of)| stamp_out(*at, of.as_ref())).collect(),
        entered: stamps(&change.entered),
        left: departed(Departure::Left),
        expelled: departed(Departure::Removed),
        lost: departed(Departure::Lost),
        banned: change.banned.iter().map(ClientId::to_bytes).collect(),
        sets_roles: change.sets_roles,
    })
}

/// Reads a change from the wire. An absent change is empty and has no stamps.
pub fn change_in(wire: Option<&log::MembershipChange>) -> Result<Change, WireError> {
    let mut change = Change::default();
    let Some(wire) = wire else { return Ok(change) };
    let person = |id: &Bytes| client_id("membership", Bytes::copy_from_slice(id));
    (change.has_stamps, change.sets_roles) = (wire.has_stamps, wire.sets_roles);
    (change.marked, change.entered) = (stamps_in(&wire.marked)?.0, stamps_in(&wire.entered)?.0);
    for of in &wire.removed {
        change.removed.insert(of.leaf_index, (!of.client_id.is_empty()).then(|| stamp_in(of)).transpose()?);
    }
    for (people, why) in
        [(&wire.left, Departure::Left), (&wire.expelled, Departure::Removed), (&wire.lost, Departure::Lost)]
    {
        for id in people {
            change.departed.insert(person(id)?, why);
        }
    }
    change.banned = wire.banned.iter().map(person).collect::<Result<_, _>>()?;
    Ok(change)
}

/// Encodes the removals of a commit on a branch for its report.
pub fn removals_out(lost: &LostRemovals) -> log::LostRemovals {
    let removal = |of: &LostRemoval| {
        let member = of.member.as_ref().map(ClientId::to_bytes).unwrap_or_default();
        let proposer = of.proposer.as_ref();
        let proposer = proposer.map(|(leaf, client)| (Bytes::copy_from_slice(&leaf.0), client.to_bytes()));
        let (proposer_leaf, proposer) = proposer.unwrap_or_default();
        log::LostRemoval { member, proposer_leaf, proposer }
    };
    log::LostRemovals { removals: lost.removals.iter().map(removal).collect() }
}

/// Reads the removals of a reported commit. A missing or malformed value never permits more than the real
/// one would.
pub fn removals_in(committer: ClientId, facts: &log::CommitFacts) -> LostRemovals {
    let client = |id: &Bytes| ClientId::new(id.clone()).ok();
    let listed = |of: &log::LostRemoval| {
        let proposer = leaf_id("proposer_leaf", &of.proposer_leaf).ok().zip(client(&of.proposer));
        LostRemoval::new(client(&of.member), proposer)
    };
    let removals = match (&facts.removals, &facts.membership) {
        (Some(lost), _) => lost.removals.iter().map(listed).collect(),
        // An older gateway reports only whose leaves were removed.
        (None, Some(change)) if change.removed.len() == facts.removes.len() => {
            change.removed.iter().map(|of| LostRemoval::new(client(&of.client_id), None)).collect()
        }
        (None, _) => vec![LostRemoval::default()],
    };
    LostRemovals::new(committer, removals)
}

impl From<Option<Departure>> for log::Participation {
    fn from(departure: Option<Departure>) -> Self {
        match departure {
            None => Self::Member,
            Some(Departure::Left) => Self::Left,
            Some(Departure::Lost) => Self::Lost,
            Some(_) => Self::Removed,
        }
    }
}
