//! Ratchet trees that were left out of GroupInfos: rebuilt from a checkpoint, and put back for those who join.

use bytes::Bytes;
use concordat_proto::log::v1::Entry;
use futures::{StreamExt, TryStreamExt, stream};
use group_log::{GroupId, group_info};
use prost::Message;

use super::{Known, Validator, offload};
use crate::{
    attachments::Basis,
    cluster::HeadAnswer,
    error::GatewayError,
    limits::{BASIS_READS_AT_ONCE, CHECKPOINT_COMMITS_MAX, REBUILT_TREES_PER_GROUP_MAX},
    mls::{PublicState, signed_with_tree},
    wire,
};

impl Validator {
    /// The head with its whole GroupInfo, as the cluster has them now. The GroupInfo is empty if its signature is invalid.
    pub(crate) async fn group_info(&self, group_id: &GroupId) -> Result<HeadAnswer, GatewayError> {
        let answer = self.log.head(group_id, true, true).await?;
        let (Some(basis), Some(attachments)) = (answer.basis(), &answer.attachments) else {
            return Ok(answer);
        };
        let tree_in = |known: &Known| {
            let position =
                known.position.as_ref().filter(|position| position.basis.as_ref() == Some(&basis))?;
            position.state.as_ref().map(PublicState::tree)
        };
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        let mut tree = tree_in(&known);
        if tree.is_none() {
            self.catch_up(&mut known, group_id, true).await?;
            self.settle(group_id, &known);
            tree = tree_in(&known);
        }
        drop(known);
        let tree: Option<Bytes> = match tree {
            Some(tree) => Some(tree.into()),
            // The group has gone on meanwhile.
            None => self.rebuilt_tree(group_id, answer.group_info_seq, &basis).await?,
        };
        // The signature of a lean commit's GroupInfo may not have been verified when the commit was accepted.
        let (without_tree, tree) = (attachments.group_info.clone(), tree.unwrap_or_default());
        let whole = offload(tree.len(), move || signed_with_tree(&without_tree, &tree)).await?;
        Ok(HeadAnswer { group_info: whole.unwrap_or_default(), ..answer })
    }

    /// The ratchet tree of the state after a commit or a create, if it came with one.
    pub(crate) async fn tree_after(
        &self,
        group_id: &GroupId,
        entry: &Entry,
    ) -> Result<Option<Bytes>, GatewayError> {
        let Some((info, basis)) = wire::group_info(entry).zip(Basis::after(entry)) else { return Ok(None) };
        match group_info::tree(info) {
            Some([]) | None => self.rebuilt_tree(group_id, entry.seq, &basis).await,
            Some(tree) => Ok(Some(info.slice_ref(tree))),
        }
    }

    /// The tree after the entry `seq`. A group costs one rebuild at a time, and those who were added together share one.
    async fn rebuilt_tree(
        &self,
        group_id: &GroupId,
        seq: u64,
        basis: &Basis,
    ) -> Result<Option<Bytes>, GatewayError> {
        let slot = self.trees.slot(group_id);
        let mut trees = slot.lock().await;
        if let Some((_, tree)) = trees.iter().find(|(of, _)| *of == seq) {
            return Ok(Some(tree.clone()));
        }
        let rebuilt = self.state_from(group_id, basis, Vec::new()).await;
        let tree = rebuilt.map(|state| state.map(|state| Bytes::from(state.tree())));
        if let Ok(Some(tree)) = &tree {
            trees.truncate(REBUILT_TREES_PER_GROUP_MAX - 1);
            trees.push_front((seq, tree.clone()));
        }
        self.trees.account(group_id, trees.iter().map(|(_, tree)| tree.len()).sum());
        tree
    }

    /// From now on every commit of the group is a checkpoint, because its shard is below the feature level at which retention passes them.
    pub(crate) async fn keep_every_tree(&self, group_id: &GroupId) {
        self.cache.slot(group_id).lock().await.keeps_every_tree = true;
    }

    /// The basis of the state that is kept, if the next commit may build on it.
    pub(super) async fn basis(
        &self,
        known: &mut Known,
        group_id: &GroupId,
    ) -> Result<Option<Basis>, GatewayError> {
        let Some(position) = known.position.as_mut().filter(|_| !known.keeps_every_tree) else {
            return Ok(None);
        };
        if let Some(seq) = position.unread_commit {
            position.basis = self.entry(group_id, seq).await?.as_ref().and_then(Basis::after);
            position.unread_commit = None;
        }
        Ok(position.basis.clone())
    }

    /// The state after the last entry of `basis`, without the proposals of its epoch. If `entries` is empty, they are read from the log.
    pub(super) async fn state_from(
        &self,
        group_id: &GroupId,
        basis: &Basis,
        mut entries: Vec<Entry>,
    ) -> Result<Option<PublicState>, GatewayError> {
        if entries.is_empty() {
            let wanted = stream::iter(basis.entries.clone()).take(CHECKPOINT_COMMITS_MAX + 1);
            let read = wanted.map(|seq| self.entry(group_id, seq)).buffered(BASIS_READS_AT_ONCE);
            let Some(read) = read.try_collect::<Vec<_>>().await?.into_iter().collect() else {
                return Ok(None);
            };
            entries = read;
        }
        let mut state =
            offload(entries.iter().map(Entry::encoded_len).sum(), move || PublicState::from_basis(&entries))
                .await?;
        state.iter_mut().for_each(|state| state.has_all_proposals = false);
        Ok(state)
    }

    /// An entry that was accepted. Nothing if retention has deleted it.
    pub(crate) async fn entry(&self, group_id: &GroupId, seq: u64) -> Result<Option<Entry>, GatewayError> {
        match self.log.entries(group_id, seq.saturating_sub(1), 1, false).await {
            Err(error) if error.oldest_kept().is_some() => Ok(None),
            page => Ok(page?.pop().filter(|entry| entry.seq == seq)),
        }
    }
}
