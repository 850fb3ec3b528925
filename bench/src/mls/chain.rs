//! Commits and messages that are made before the load begins: making one costs more than the servers spend on it.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use concordat_proto::{gateway::v1::SubmitRequest, log::v1::GroupKind};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::spawn_blocking;

use super::{Filled, Group, Kind, Made, Path};
use crate::{machine::processors, progress::Progress};

/// Who makes the commits of a chain.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Authors {
    #[default]
    Founder,
    /// One member after the other, beginning with the founder.
    InOrder,
    /// Any member, drawn from this seed.
    Drawn(u64),
}

/// What each chain is to have.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Wanted {
    pub(crate) members: usize,
    pub(crate) commits: usize,
    pub(crate) authors: Authors,
    pub(crate) messages: usize,
    /// Of each message, before it is encrypted.
    pub(crate) message_bytes: usize,
    /// The founder is the group's admin.
    pub(crate) has_roles: bool,
    /// A [`Filled`] group of this kind instead, in which the founder commits.
    pub(crate) filled: Option<Kind>,
}

impl Wanted {
    /// Commits of the founder.
    pub(crate) fn commits(members: usize, commits: usize) -> Self {
        Self { members, commits, ..Self::default() }
    }
}

/// One group from its creation on.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) id: String,
    /// The bytes of `id`, unless a gateway chose the group id.
    pub(crate) group_id: Bytes,
    pub(crate) kind: GroupKind,
    pub(crate) group_info: Bytes,
    /// The epoch of `group_info`.
    first_epoch: u64,
    /// The commits that bring the group together ([`Group::found`]). They are not measured.
    pub(crate) opening: Vec<Made>,
    /// Application messages of the founder, in the epoch after the opening.
    pub(crate) messages: Vec<SubmitRequest>,
    /// Key updates, from that epoch on.
    pub(crate) commits: Vec<Made>,
}

impl Chain {
    fn build(id: String, group_id: Bytes, wanted: Wanted, path: Path, number: usize) -> anyhow::Result<Self> {
        if let Some(kind) = wanted.filled {
            return Self::filled(id, kind, wanted);
        }
        let mut group = Group::found_as(&id, &group_id, wanted.members, path, wanted.has_roles)?;
        let (opened, body) = (group.commits.len(), vec![7; wanted.message_bytes]);
        let messages = (0..wanted.messages).map(|_| group.message(&body)).collect::<anyhow::Result<_>>()?;
        let seed = if let Authors::Drawn(seed) = wanted.authors { seed } else { 0 };
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ number as u64);
        for nth in 0..wanted.commits {
            let made = group.update(match wanted.authors {
                Authors::Founder => 0,
                Authors::InOrder => nth % wanted.members,
                Authors::Drawn(_) => rng.random_range(0..wanted.members),
            })?;
            group.accept(made)?;
        }
        let commits = group.commits.split_off(opened);
        let (group_info, opening) = (group.group_info, group.commits);
        Ok(Self {
            id,
            group_id,
            kind: GroupKind::Mls,
            group_info,
            first_epoch: 0,
            opening,
            messages,
            commits,
        })
    }

    fn filled(id: String, kind: Kind, wanted: Wanted) -> anyhow::Result<Self> {
        let mut group = Filled::new(&id, kind, wanted.members)?;
        let opening = vec![group.update(0)?];
        let commits = (0..wanted.commits).map(|_| group.update(0)).collect::<anyhow::Result<_>>()?;
        Ok(Self {
            group_id: id.clone().into(),
            id,
            kind: kind.on_wire(),
            group_info: group.group_info,
            first_epoch: wanted.members as u64,
            opening,
            messages: Vec::new(),
            commits,
        })
    }

    /// The epoch that `commits[nth]` ends.
    pub(crate) fn epoch(&self, nth: usize) -> u64 {
        self.first_epoch + (self.opening.len() + nth) as u64
    }

    /// Mean length of the key updates.
    pub(crate) fn commit_bytes(&self) -> usize {
        let bytes: usize = self.commits.iter().map(|made| made.request.message.len()).sum();
        bytes.checked_div(self.commits.len()).unwrap_or(0)
    }
}

/// Makes chains and keeps them. They serve every cluster of a run, since each begins with empty disks.
pub(crate) struct Chains<'a> {
    pub(crate) path: Path,
    progress: &'a Progress,
    built: Mutex<BTreeMap<Key, Vec<Arc<Chain>>>>,
}

/// The name of some chains, and the members of each.
type Key = (String, usize);

impl<'a> Chains<'a> {
    pub(crate) fn new(path: Path, progress: &'a Progress) -> Self {
        Self { path, progress, built: Mutex::default() }
    }

    /// So many chains of this name, with at least what is wanted. Builds them unless they were built before.
    pub(crate) async fn get(
        &self,
        name: &str,
        count: usize,
        wanted: Wanted,
    ) -> anyhow::Result<Vec<Arc<Chain>>> {
        let key = (name.to_owned(), wanted.members);
        let is_enough = |chain: &Arc<Chain>| {
            chain.commits.len() >= wanted.commits && chain.messages.len() >= wanted.messages
        };
        let kept = self.built.lock().get(&key).and_then(|chains| chains.get(..count).map(<[_]>::to_vec));
        if let Some(chains) = kept.filter(|chains| chains.iter().all(is_enough)) {
            return Ok(chains);
        }
        let chains = self.build(name, 0..count, wanted).await?;
        self.built.lock().insert(key, chains.clone());
        Ok(chains)
    }

    /// Builds the chains with these numbers on all processors, and keeps none.
    pub(crate) async fn build(
        &self,
        name: &str,
        numbers: Range<usize>,
        wanted: Wanted,
    ) -> anyhow::Result<Vec<Arc<Chain>>> {
        self.build_with_ids(name, numbers, &[], wanted).await
    }

    /// Like [`build`](Self::build), but the chain with the number `n` has the group id `group_ids[n]`, if there is one.
    pub(crate) async fn build_with_ids(
        &self,
        name: &str,
        numbers: Range<usize>,
        group_ids: &[Bytes],
        wanted: Wanted,
    ) -> anyhow::Result<Vec<Arc<Chain>>> {
        let (Wanted { members, commits, messages, .. }, path, end) = (wanted, self.path, numbers.end);
        let build = async |number: usize| {
            let id = format!("{name}-{members}-{number}");
            let group_id = group_ids.get(number).cloned().unwrap_or_else(|| id.clone().into());
            self.progress.meanwhile(format!(
                "preparing group {} of {end}: {members} members, {commits} commits, {messages} messages",
                number + 1
            ));
            anyhow::Ok(Arc::new(
                spawn_blocking(move || Chain::build(id, group_id, wanted, path, number)).await??,
            ))
        };
        futures::stream::iter(numbers).map(build).buffered(processors()).try_collect().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_built_serves_again_unless_it_is_too_short() {
        let progress = Progress::new(0);
        let chains = Chains::new(Path::Real, &progress);
        let first = chains.get("load", 2, Wanted::commits(3, 4)).await.unwrap();
        assert_eq!(first.iter().map(|chain| chain.commits.len()).collect::<Vec<_>>(), [4, 4]);
        assert_ne!(first[0].id, first[1].id);
        let again = chains.get("load", 1, Wanted::commits(3, 2)).await.unwrap();
        assert!(again.len() == 1 && Arc::ptr_eq(&first[0], &again[0]));
        let longer = chains.get("load", 2, Wanted::commits(3, 5)).await.unwrap();
        assert!(longer.iter().all(|chain| chain.commits.len() == 5));
        let larger = chains.get("load", 1, Wanted::commits(5, 2)).await.unwrap();
        assert!(larger[0].commit_bytes() > first[0].commit_bytes());
    }
}
