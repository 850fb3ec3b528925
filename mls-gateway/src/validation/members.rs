//! Who is in a group for which the cluster keeps no roster, as far as its log shows it. That is so for groups that were last committed to
//! through a gateway without access control, or before every node knew rosters.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::log::v1::{Entry, content::Content};
use group_log::{ClientId, GroupId, roster::Sender};

use super::Validator;
use crate::{
    error::GatewayError,
    limits::{CATCH_UP_PAGE, LOOK_BACK_ENTRIES_MAX, ROSTER_LOG_ENTRIES_MAX},
    mls::{self, Outline},
    wire::{content, group_info},
};

/// The members of a group after one of its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Members {
    pub epoch: u64,
    pub seq: u64,
    pub members: BTreeSet<ClientId>,
    /// They were read from the ratchet tree of that epoch.
    pub is_from_tree: bool,
}

/// What the newest commits of a log show.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastCommits {
    /// Whether the newest commit of a member is a PublicMessage. Nothing if none was found.
    pub is_public: Option<bool>,
    /// The commit that began the epoch is not known to have removed nobody.
    pub may_have_removed: bool,
}

impl Validator {
    /// The members at the end of the log: those of the public state, or else those of the last tree that the log shows and whom commits
    /// brought in since. `before` are the members after an earlier entry, which spares reading up to there.
    ///
    /// # Errors
    /// The log cannot be read, or is too long to find the members of a group that shows no tree.
    pub(crate) async fn members(
        &self,
        group_id: &GroupId,
        linearizable: bool,
        before: Option<(u64, &BTreeSet<ClientId>)>,
    ) -> Result<Members, GatewayError> {
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        self.catch_up(&mut known, group_id, linearizable).await?;
        self.settle(group_id, &known);
        if let Some(position) = &known.position
            && let Some(state) = &position.state
        {
            return Ok(Members {
                epoch: position.epoch,
                seq: position.seq,
                members: state.members(),
                is_from_tree: true,
            });
        }
        drop(known);
        self.members_in_log(group_id, linearizable, before).await
    }

    async fn members_in_log(
        &self,
        group_id: &GroupId,
        linearizable: bool,
        before: Option<(u64, &BTreeSet<ClientId>)>,
    ) -> Result<Members, GatewayError> {
        let answer = self.log.head(group_id, linearizable, true).await?;
        let (epoch, seq) = (answer.head.epoch, answer.head.seq);
        let (mut after, mut members) = match members_in(&answer.group_info)? {
            Some(members) if answer.group_info_epoch == epoch => {
                return Ok(Members { epoch, seq, members, is_from_tree: false });
            }
            _ => before
                .filter(|(at, _)| *at <= seq)
                .map(|(at, members)| (at, members.clone()))
                .unwrap_or_default(),
        };
        if seq - after > ROSTER_LOG_ENTRIES_MAX {
            return Err(GatewayError::overloaded(
                "the log in which the members of a group without a visible ratchet tree are looked for",
                format_args!("{ROSTER_LOG_ENTRIES_MAX} entries"),
            ));
        }
        let mut is_pruned = false;
        while after < seq {
            let page = match self.log.entries(group_id, after, CATCH_UP_PAGE, linearizable).await {
                Err(error) if error.oldest_kept().is_some_and(|oldest| after + 1 < oldest) => {
                    after = error.oldest_kept().map_or(after, |oldest| oldest - 1);
                    is_pruned = true;
                    continue;
                }
                page => page?,
            };
            let Some(last) = page.last() else { break };
            after = last.seq;
            for entry in page.iter().take_while(|entry| entry.seq <= seq) {
                note(&mut members, entry, is_external);
                // What shows how its author came in may have been deleted; a member it was, or its commit had not been accepted.
                if is_pruned
                    && matches!(content(entry), Some(Content::Commit(_)))
                    && let Ok(author) = ClientId::new(entry.author.clone())
                {
                    members.insert(author);
                }
                if let Some(Ok(Some(tree))) = group_info(entry).map(members_in) {
                    members = tree;
                }
            }
        }
        Ok(Members { epoch, seq, members, is_from_tree: false })
    }

    /// Looks back from the entry `seq`.
    pub(crate) async fn last_commits(
        &self,
        group_id: &GroupId,
        seq: u64,
        linearizable: bool,
    ) -> Result<LastCommits, GatewayError> {
        let is_members = |entry: &Entry| commit_in(entry).is_some_and(|commit| !is_external(commit));
        let found = self.look_back(group_id, seq, LOOK_BACK_ENTRIES_MAX, linearizable, is_members).await?;
        let Some((first, later)) = found else {
            return Ok(LastCommits { is_public: None, may_have_removed: true });
        };
        let newest = later.iter().rev().chain([&first]).find_map(commit_in);
        Ok(LastCommits {
            is_public: commit_in(&first).map(|commit| Outline::of(commit).is_some()),
            may_have_removed: newest
                .is_some_and(|commit| Outline::of(commit).is_none_or(|seen| seen.removes_at_most() > 0)),
        })
    }
}

fn commit_in(entry: &Entry) -> Option<&Bytes> {
    match content(entry)? {
        Content::Commit(commit) => Some(&commit.message),
        _ => None,
    }
}

/// The members that a GroupInfo shows, if it shows a tree.
fn members_in(info: &Bytes) -> Result<Option<BTreeSet<ClientId>>, GatewayError> {
    if info.is_empty() {
        return Ok(None);
    }
    mls::stored_group_info(info).map(|info| info.members).map_err(|error| {
        GatewayError::denied(format!(
            "cannot determine the group's members from its newest GroupInfo ({error}): ask a member to commit with a new one"
        ))
    })
}

fn is_external(message: &Bytes) -> bool {
    mls::message(message).is_ok_and(|message| message.sender == Sender::NewMemberCommit)
}

/// Takes in what an entry shows of the membership of a group whose tree is not seen. It only ever grows.
fn note(members: &mut BTreeSet<ClientId>, entry: &Entry, is_external: impl Fn(&Bytes) -> bool) {
    let mut add = |bytes: &Bytes| {
        // Entries come from the cluster, whose rules have checked the length.
        if let Ok(client) = ClientId::new(bytes.clone()) {
            members.insert(client);
        }
    };
    match entry.content.as_ref().and_then(|c| c.content.as_ref()) {
        Some(Content::Create(_)) => add(&entry.author),
        Some(Content::Commit(commit)) => {
            commit.recipients.iter().for_each(|recipient| add(&recipient.client_id));
            if is_external(&commit.message) {
                add(&entry.author);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::log::v1::{self as log, WelcomeRecipient};

    use super::*;

    fn entry(author: &'static [u8], content: Content) -> Entry {
        let content = Some(log::Content { content: Some(content) });
        Entry { author: author.into(), content, ..Entry::default() }
    }

    fn commit(message: &'static [u8], recipients: &[&'static [u8]]) -> Content {
        let recipient =
            |id: &&'static [u8]| WelcomeRecipient { client_id: (*id).into(), ..Default::default() };
        let recipients = recipients.iter().map(recipient).collect();
        Content::Commit(log::Commit { message: message.into(), recipients, ..log::Commit::default() })
    }

    #[test]
    fn without_a_tree_the_creator_the_welcomed_and_those_who_came_by_themselves_are_members() {
        let mut members = BTreeSet::new();
        for entry in [
            entry(b"creator", Content::Create(log::Create::default())),
            entry(b"creator", commit(b"private", &[b"welcomed", b"also"])),
            entry(b"joiner", commit(b"external", &[])),
            entry(b"writer", commit(b"private", &[])),
            entry(b"talker", Content::Application(log::Application::default())),
            entry(b"proposer", Content::Proposal(log::Proposal::default())),
            entry(b"", Content::Stable(log::Stable::default())),
        ] {
            note(&mut members, &entry, |message| message == &b"external"[..]);
        }
        let names: Vec<&[u8]> = members.iter().map(ClientId::as_bytes).collect();
        assert_eq!(names, [&b"also"[..], b"creator", b"joiner", b"welcomed"]);
    }
}
