//! The end: everybody is in one state, and everything that was done on any side counts.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{EntryKind, fork::Item};
use mls_client::{GroupKind, Place};
use testbed::{
    check::{
        agreed_log,
        conversation::{Conversation, Order},
    },
    ordering::WholeLogs,
};

use super::world::{Deeds, Group};
use crate::limits::ALL_MESSAGES;

/// What was proved about one group.
#[derive(Debug)]
pub(super) struct Proof {
    pub(super) name: String,
    pub(super) members: usize,
    pub(super) epoch: u64,
    pub(super) authenticator: String,
    /// Commits that a quorum answered.
    pub(super) ordered: usize,
    /// Commits that were answered on a branch.
    pub(super) provisional: usize,
    pub(super) messages: usize,
    pub(super) readings: usize,
    /// Entries of its log that speak of branches.
    pub(super) marks: usize,
}

/// Whether nothing is under way any more, and nothing is retained.
pub(super) fn is_settled(group: &Group) -> bool {
    is_of_one_mind(group) && group.views().retain_nothing()
}

/// Whether all are in one state, which has every addition and removal that was made on any side.
pub(super) fn is_of_one_mind(group: &Group) -> bool {
    let (views, deeds) = (group.views(), group.deeds());
    let members = views.members();
    views.have_converged()
        && deeds.removed.is_disjoint(&members)
        && deeds.added.difference(&deeds.removed).all(|added| members.contains(added))
}

/// Proves everything about one group, or adds what is wrong to `findings`.
pub(super) fn prove(group: &Group, logs: &WholeLogs, findings: &mut Vec<String>) -> Proof {
    let mut wrong = |what: String| findings.push(format!("{}: {what}", group.name));
    let views = group.views();
    let deeds = group.deeds();
    deeds.errors.iter().for_each(|error| wrong(error.clone()));
    let members = views.members();
    if !views.retain_nothing() {
        wrong(format!("old states are still kept:{views}"));
    }
    for name in members.intersection(&deeds.removed) {
        wrong(format!("{} was removed, and is back", told(name)));
    }
    for name in deeds.added.difference(&deeds.removed).filter(|name| !members.contains(*name)) {
        wrong(format!("{} was added, and is not a member", told(name)));
    }
    let clients = group.everybody().map(|member| &member.client).collect::<Vec<_>>();
    let verdict = with_final_members(group, &deeds).check_clients(clients, &group.id, Order::Causal);
    verdict.faults.iter().for_each(|fault| wrong(fault.to_string()));
    let marks = same_log(group, logs, &mut wrong);
    Proof {
        name: group.name.clone(),
        members: members.len(),
        epoch: views.first().map_or(0, |view| view.epoch),
        authenticator: views.authenticator(),
        ordered: deeds.accepted,
        provisional: deeds.provisional,
        messages: deeds.conversation.said.len(),
        readings: verdict.readings,
        marks,
    }
}

/// The conversation, with the entitled members corrected for the additions and removals of all sides.
fn with_final_members(group: &Group, deeds: &Deeds) -> Conversation {
    // Messages of the canonical chain, with the epoch they were sent in.
    let mut canonical: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
    for member in group.everybody() {
        for message in member.client.messages(&group.id, 0, ALL_MESSAGES).unwrap_or_default() {
            if let Place::Canonical { .. } = message.place {
                canonical.insert(message.body, message.epoch);
            }
        }
    }
    let joined: BTreeMap<_, _> =
        group.views().0.into_iter().map(|(name, view)| (name, view.joined_epoch)).collect();
    let mut conversation = deeds.conversation.clone();
    for said in &mut conversation.said {
        // Who was removed on some side may have been gone before it came. Who was added belongs to the group from where the canonical
        // chain says so: before that there was no Welcome to read anything with.
        let stayed = said.entitled.difference(&deeds.removed).filter(|name| !deeds.added.contains(*name));
        let came = deeds.added.iter().filter(|name| {
            let since = joined.get(*name);
            canonical.get(&said.body).zip(since).is_some_and(|(epoch, since)| epoch >= since)
        });
        said.entitled = stayed.chain(came).cloned().collect();
    }
    conversation
}

/// All nodes hold one log; a plain MLS group's has nothing put aside. Returns how many entries speak of branches.
fn same_log(group: &Group, logs: &WholeLogs, wrong: &mut impl FnMut(String)) -> usize {
    let first = agreed_log(logs, &group.id).inspect_err(|why| wrong((*why).into())).unwrap_or_default();
    let mut epochs = BTreeSet::new();
    for entry in first {
        let is_commit = matches!(&entry.item, Item::Content(content) if content.kind() == EntryKind::Commit);
        if is_commit && !epochs.insert(entry.epoch) {
            wrong(format!("epoch {} has two commits", entry.epoch));
        }
    }
    let marks = first.iter().filter(|entry| matches!(entry.item, Item::Mark(_))).count();
    if group.kind == GroupKind::Mls && marks > 0 {
        wrong(format!("its log has {marks} marks of branches"));
    }
    marks
}

fn told(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}
