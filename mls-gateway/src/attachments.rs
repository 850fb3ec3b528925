//! What lies beside a lean commit in the log, where members do not download it: its Welcome and its GroupInfo.
//!
//! The GroupInfo keeps its ratchet tree only now and then, as a checkpoint. The tree of any later state is rebuilt from there.

use bytes::Bytes;
use concordat_proto::{
    log::v1::{Attachments, Commit, Entry, content::Content},
    ordering::v1::GroupSubmission,
};
use group_log::{group_info, limits::MAX_COMMIT_BYTES};
use prost::Message;

use crate::{
    limits::{CHECKPOINT_BYTES_MIN, CHECKPOINT_COMMITS_MAX},
    mls::{GroupInfos, Outline, ParseError, Problem},
    wire,
};

/// The entries from which the ratchet tree of a state is rebuilt: a checkpoint, and the commits since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Basis {
    pub entries: Vec<u64>,
    /// Of those commits.
    bytes: u64,
}

impl Basis {
    pub(crate) fn checkpoint(seq: u64) -> Self {
        Self { entries: vec![seq], bytes: 0 }
    }

    /// Of the state after the entry `seq`, if the GroupInfo among its attachments lacks the tree.
    pub(crate) fn following(seq: u64, attachments: &Attachments) -> Option<Self> {
        let Attachments { basis, basis_bytes, .. } = attachments;
        (!basis.is_empty()).then(|| Self { entries: [basis, &[seq][..]].concat(), bytes: *basis_bytes })
    }

    /// Of the state after a commit or a create. Nothing if that came without a tree and without a way to one.
    pub(crate) fn after(entry: &Entry) -> Option<Self> {
        match group_info::tree(wire::group_info(entry)?)? {
            [] => Self::following(entry.seq, entry.attachments.as_deref()?),
            _ => Some(Self::checkpoint(entry.seq)),
        }
    }
}

fn commit_in(command: &mut GroupSubmission) -> Option<&mut Commit> {
    match command.content.as_mut()?.content.as_mut()? {
        Content::Commit(commit) => Some(commit),
        _ => None,
    }
}

/// Puts the Welcome and the GroupInfo beside the commit. `basis` is that of the state before it; without one the commit is a checkpoint.
pub(crate) fn attach(
    command: &mut GroupSubmission,
    infos: &GroupInfos,
    basis: Option<&Basis>,
) -> Result<(), ParseError> {
    let Some(commit) = commit_in(command) else { return Ok(()) };
    let message = commit.message.clone();
    let Commit { welcome, recipients, .. } =
        std::mem::replace(commit, Commit { message: message.clone(), ..Commit::default() });
    if !welcome.is_empty() {
        (command.welcome, command.recipients) = (welcome, recipients);
    }
    command.attachments = None;
    let fits = check_size(command.encoded_len() + infos.whole_len());
    // A basis names no proposals, so a commit that refers to some could not be replayed.
    let stands_alone = Outline::of(&message).is_some_and(|outline| outline.references == 0);
    let without_tree = basis
        .filter(|basis| stands_alone && basis.entries.len() <= CHECKPOINT_COMMITS_MAX)
        .map(|basis| Attachments {
            group_info: infos.without_tree.clone(),
            basis: basis.entries.clone(),
            basis_bytes: basis.bytes.saturating_add(message.len() as u64),
        });
    // With a checkpoint whenever the commits are twice as large as the tree, trees and indexes take less disk space than commits.
    let due_bytes = (2 * infos.whole_len()).max(CHECKPOINT_BYTES_MIN) as u64;
    let attachments = match without_tree {
        Some(lean) if lean.basis_bytes < due_bytes || fits.is_err() => lean,
        _ => Attachments { group_info: fits.and_then(|()| infos.whole())?, ..Attachments::default() },
    };
    command.attachments = Some(Box::new(attachments));
    Ok(())
}

/// Puts the whole GroupInfo into the commit itself, for nodes that know no attachments.
pub(crate) fn inline(command: &mut GroupSubmission, whole: Bytes) -> Result<(), ParseError> {
    if let Some(commit) = commit_in(command) {
        commit.group_info = whole;
    }
    check_size(command.encoded_len())
}

fn check_size(got: usize) -> Result<(), ParseError> {
    if got <= MAX_COMMIT_BYTES {
        return Ok(());
    }
    let problem = Problem::TooLarge { limit: MAX_COMMIT_BYTES, got };
    Err(ParseError::new("message, welcome and the ratchet tree together", problem))
}

#[cfg(test)]
mod tests {
    use concordat_proto::log::v1 as log;

    use super::*;

    /// A public commit of leaf 0 with these proposals, of so many bytes.
    fn command(proposals: &[u8], length: usize, welcome: usize) -> GroupSubmission {
        let mut message =
            [&[0, 1, 0, 1, 1, b'g'][..], &[0; 8], &[1, 0, 0, 0, 0, 0, 3, proposals.len() as u8], proposals]
                .concat();
        message.resize(length, 0);
        let commit =
            Commit { message: message.into(), welcome: vec![1; welcome].into(), ..Commit::default() };
        let content = Some(log::Content { content: Some(Content::Commit(commit)) });
        GroupSubmission { content, ..GroupSubmission::default() }
    }

    fn infos(whole: usize) -> GroupInfos {
        GroupInfos::verified("lean".into(), vec![0; whole].into())
    }

    /// Which of so many commits become checkpoints.
    fn checkpoints(commits: u64, commit: &GroupSubmission, infos: &GroupInfos) -> Vec<u64> {
        let mut basis = Basis::checkpoint(0);
        let is_checkpoint = |seq: &u64| {
            let mut command = commit.clone();
            attach(&mut command, infos, Some(&basis)).unwrap();
            basis = Basis::following(*seq, &command.attachments.unwrap()).unwrap_or(Basis::checkpoint(*seq));
            basis.entries.len() == 1
        };
        (1..=commits).filter(is_checkpoint).collect()
    }

    #[test]
    fn a_checkpoint_comes_when_the_commits_have_outgrown_the_tree_or_are_too_many() {
        assert_eq!(checkpoints(45, &command(&[], 10_000, 0), &infos(100_000)), [20, 40]);
        assert_eq!(checkpoints(25, &command(&[], CHECKPOINT_BYTES_MIN / 8, 0), &infos(1000)), [8, 16, 24]);
        let most = CHECKPOINT_COMMITS_MAX as u64;
        assert_eq!(checkpoints(2 * most, &command(&[], 100, 0), &infos(1 << 20)), [most + 1]);
    }

    #[test]
    fn a_commit_that_refers_to_a_proposal_is_a_checkpoint() {
        assert_eq!(checkpoints(2, &command(&[2, 1, 7], 100, 0), &infos(1000)), [1, 2]);
    }

    #[test]
    fn a_checkpoint_that_does_not_fit_beside_a_welcome_waits_if_it_can() {
        let (mut large, infos) = (command(&[], 2 << 20, 1 << 20), infos(1 << 20));
        assert_eq!(checkpoints(2, &large, &infos), [0; 0]);
        assert!(matches!(attach(&mut large, &infos, None).unwrap_err().problem, Problem::TooLarge { .. }));
    }

    #[test]
    fn the_welcome_leaves_the_commit_and_stays_when_the_tree_is_added() {
        let (mut command, infos) = (command(&[], 100, 9), infos(1000));
        attach(&mut command, &infos, Some(&Basis::checkpoint(1))).unwrap();
        attach(&mut command, &infos, None).unwrap();
        assert!(commit_in(&mut command).unwrap().welcome.is_empty());
        assert_eq!(
            (command.welcome.len(), command.attachments.unwrap().group_info),
            (9, infos.whole().unwrap())
        );
    }
}
