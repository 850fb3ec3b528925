//! What a report says about the device that has made an entry of a branch.

use std::sync::Arc;

use group_log::{
    Content,
    fork::BranchEntry,
    membership::{Due, Leaf, Life, Route, Tree, due_leaves},
    merge::{AuthorDevice, SignedStatement},
};

use super::{group::Group, roster::only_rotates_keys};
use crate::{
    directory::{Directory, Reach},
    error::GatewayError,
    mls::Outline,
};

impl Group {
    /// What the directory says about the device that has made an entry. That decides whether a commit's decisions count if it loses, and
    /// whether a post counts behind its author's removal.
    pub(super) async fn author_device(
        self: &Arc<Self>,
        directory: Option<&Directory>,
        entry: &BranchEntry,
    ) -> Result<AuthorDevice, GatewayError> {
        let is_in_doubt = |directory: &&Directory| {
            directory.locally(|accounts| accounts.life(&entry.author, 0) != Life::Current)
        };
        let Some(directory) = directory.filter(is_in_doubt) else { return Ok(AuthorDevice::Unknown) };
        let (signer, reach) = match &entry.content {
            Content::Commit(commit)
                if entry.facts.author.is_some() && !only_rotates_keys(&commit.message) =>
            {
                (Outline::of(&commit.message).and_then(|outline| outline.sender), Reach::Ask)
            }
            Content::Application { .. } => (None, Reach::Offline),
            _ => return Ok(AuthorDevice::Unknown),
        };
        let mut state = self.membership_for(Route::Recorded, &entry.parent, signer).await?;
        let Tree::Known(leaves) = &mut state.tree else { return Ok(AuthorDevice::Unknown) };
        leaves.retain(|_, leaf| leaf.client.as_ref() == Some(&entry.author));
        for leaf in leaves.values_mut() {
            leaf.is_owed = false;
            leaf.stamp.iter_mut().for_each(|stamp| stamp.mark = None);
        }
        let due = directory.run(reach, |accounts| due_leaves(&state, accounts)).await?;
        let Tree::Known(leaves) = &state.tree else { return Ok(AuthorDevice::Unknown) };
        let mut device = AuthorDevice::Unknown;
        for (index, _) in due.iter().filter(|(_, due)| matches!(due, Due::Retired | Due::Erased)) {
            let generation = leaves.get(index).and_then(|leaf| leaf.stamp?.generation);
            let Some(site) = directory.copy() else { return Ok(AuthorDevice::Retired) };
            match site.retirement(&entry.author, generation).await {
                Some(is_voluntary) if is_voluntary || entry.is_commit() => {
                    device = AuthorDevice::RetiredAfterwards
                }
                _ => return Ok(AuthorDevice::Retired),
            }
        }
        Ok(device)
    }

    /// Whether a decision is by a device that a branch has added, and that the directory confirms. If a member has carried that branch
    /// elsewhere before this site has reported the device, the log has removed its leaf as unproven.
    pub(super) async fn confirms_author(
        self: &Arc<Self>,
        directory: &Directory,
        entry: &BranchEntry,
    ) -> Result<bool, GatewayError> {
        let message = match &entry.content {
            Content::Commit(commit) if entry.facts.author.is_some() => &commit.message,
            Content::Proposal { message } => message,
            _ => return Ok(false),
        };
        let decides = SignedStatement::of(message).is_some_and(|signed| !signed.statement.acts.is_empty());
        let signer = Outline::of(message).and_then(|outline| outline.sender);
        let Some(index) = signer.filter(|_| decides && self.is_site()) else { return Ok(false) };
        let state = self.membership_for(Route::Recorded, &entry.parent, Some(index)).await?;
        let Tree::Known(leaves) = &state.tree else { return Ok(false) };
        let is_unconfirmed = |leaf: &&Leaf| {
            leaf.client.as_ref() == Some(&entry.author)
                && leaf.stamp.is_some_and(|of| of.generation.is_none())
        };
        match leaves.get(&index).filter(is_unconfirmed) {
            Some(leaf) => directory.is_current_key(&entry.author, &leaf.key).await,
            None => Ok(false),
        }
    }
}
