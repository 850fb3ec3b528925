//! What a report says about the device that has made an entry of a branch.

use std::sync::Arc;

use bytes::Bytes;
use group_log::{
    Content,
    fork::BranchEntry,
    membership::{Due, Life, Route, Tree, due_leaves},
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

    /// The key of a decision's author, which a site has the directory confirm. The log may have removed that leaf without a decision, if a
    /// member has carried the branch's results elsewhere before the site has reported it.
    pub(super) async fn key_to_confirm(
        self: &Arc<Self>,
        entry: &BranchEntry,
    ) -> Result<Option<Bytes>, GatewayError> {
        let message = match &entry.content {
            Content::Commit(commit) if entry.facts.author.is_some() => &commit.message,
            Content::Proposal { message } => message,
            _ => return Ok(None),
        };
        let decides = SignedStatement::of(message).is_some_and(|signed| !signed.statement.acts.is_empty());
        let signer = Outline::of(message).and_then(|outline| outline.sender);
        let Some(index) = signer.filter(|_| decides && self.is_site()) else { return Ok(None) };
        let state = self.membership_for(Route::Recorded, &entry.parent, Some(index)).await?;
        let Tree::Known(mut leaves) = state.tree else { return Ok(None) };
        let leaf = leaves.remove(&index).filter(|leaf| leaf.client.as_ref() == Some(&entry.author));
        Ok(leaf.map(|leaf| leaf.key))
    }
}
