//! Who made a branch entry that another client uploads.
//!
//! Only the entry's signature shows that, and only if its leaf really belongs to the client that it names. Otherwise anybody could invite,
//! consent, write and use an admin's permissions in any name, from a leaf that they have made up.

use std::collections::BTreeSet;

use group_log::{
    ClientId, Content, StateId,
    fork::BranchEntry,
    membership::{Accounts, Evidence, KeyCheck, KeyQuery, Leaf, Mark, Missing, Proof, Tree},
};
use parking_lot::Mutex;

use super::Forkable;
use crate::{delivery::Delivery, demls::Looked, directory::Reach, error::GatewayError};

/// The authors that one upload has proven, each for a state and for entries with or without an invitation.
pub(super) type Proven = Mutex<BTreeSet<(StateId, ClientId, bool)>>;

impl Forkable {
    /// Fails unless an uploaded entry can only have been made by its stated author.
    pub(super) async fn require_provable_author(
        &self,
        delivery: &Delivery,
        (entry, looked): (&BranchEntry, &Looked),
        proven: &Proven,
    ) -> Result<(), GatewayError> {
        let unproven = || {
            GatewayError::denied(
                "the gateway cannot verify who made this branch entry, so only its author can upload it",
            )
        };
        if matches!(looked.evidence, Some(Evidence::Private(_))) {
            return Err(unproven());
        }
        let invites = matches!(&entry.content, Content::Commit(commit) if !commit.recipients.is_empty());
        let claim = (entry.parent, entry.author.clone(), invites);
        if proven.lock().contains(&claim) {
            return Ok(());
        }
        let has_leaf_ids = self.copy.has_verified_leaves(&entry.parent)?;
        if !has_leaf_ids && !self.copy.is_branch_verified(entry.parent).await? {
            return Err(unproven());
        }
        // Without leaf ids, a stamp may be that of an earlier leaf with the same name and index. Older gateways stamped a generation also for
        // a name without an account, which must not invite.
        let trusts_stamps = has_leaf_ids && !invites;
        let Tree::Known(mut leaves) = self.copy.membership(&entry.parent).await?.tree else {
            return Err(unproven());
        };
        leaves.retain(|_, leaf| leaf.client.as_ref() == Some(&entry.author));
        let owns_all = |accounts: &dyn Accounts| {
            leaves
                .values()
                .try_fold(true, |all, leaf| Ok(all && owns(accounts, &entry.author, leaf, trusts_stamps)?))
        };
        let is_owner = match self.with_directory(delivery, delivery.directory.run(Reach::Ask, owns_all)).await
        {
            Some(answer) => answer?,
            None => delivery.directory.run(Reach::Offline, owns_all).await?,
        };
        if !is_owner {
            return Err(unproven());
        }
        proven.lock().insert(claim);
        Ok(())
    }
}

/// Whether a leaf belongs to the client that it names.
///
/// Only a stamp with a generation records a proof. Any other leaf may be made up, and needs the directory's confirmation of its key now.
fn owns(
    accounts: &dyn Accounts,
    client: &ClientId,
    leaf: &Leaf,
    trusts_stamps: bool,
) -> Result<bool, Missing> {
    match leaf.stamp {
        Some(stamp) if stamp.mark == Some(Mark::Unproven) => return Ok(false),
        Some(stamp) if stamp.generation.is_some() && trusts_stamps => return Ok(true),
        _ => {}
    }
    let query = KeyQuery { client: client.clone(), key: leaf.key.clone(), adder: client.clone() };
    match accounts.check(&query) {
        KeyCheck::NotAsked => Err(Missing::Keys([query].into())),
        check => Ok(matches!(check, KeyCheck::Answered { proof: Proof::Uploaded, .. })),
    }
}
