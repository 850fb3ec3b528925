//! A member says that it cannot process a commit. The cluster's log sees no ratchet tree, so the gateway says whose word counts.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert::refused,
    gateway::v1::{ReportCommitRequest, ReportCommitResponse},
    log::v1::{Reason, content::Content},
    ordering::v1::{Command, CommitReported, Handshakes, ReportCommit, RosterQuery, command},
};
use group_log::{
    ClientId, GroupId, GroupKind, limits::MAX_VOIDED_ENTRIES, person::person_of, void::Objection,
};

use super::{Delivery, Group, group_id};
use crate::{
    access::Freshness,
    cluster::{Final, LogReader},
    error::GatewayError,
    limits::CATCH_UP_PAGE,
    wire::content,
};

impl Delivery {
    pub(crate) async fn report_commit(
        &self,
        member: ClientId,
        request: ReportCommitRequest,
    ) -> Result<ReportCommitResponse, GatewayError> {
        let (group_id, commit_seq) = (group_id(&request.group_id)?, request.commit_seq);
        self.meter.submission(&member)?;
        let group = self.open(group_id.clone(), &member).await?;
        let shard = group.available(self).await?;
        group.require_member(self, &member, Freshness::ANY).await?;
        if let Group::Forkable(_) = group {
            return Err(GatewayError::Refused((&Objection::WrongKind { got: GroupKind::Demls }).into()));
        }
        let _under_way = self.meter.group(&group_id, 0)?;
        let (mut counting, by_person) = self.counting(&group_id, commit_seq).await?;
        let due = group.due(self, None).await?;
        counting.retain(|client| !due.denies(client, |standing| standing.may_vote));
        if !counting.contains(&member) {
            return Err(GatewayError::denied(
                "only clients that were members before a commit and still are can report it, excluding its \
                 author's devices: rejoin with an external commit",
            ));
        }
        let voters = if by_person { counting.iter().map(ClientId::person).collect() } else { counting };
        let report = ReportCommit {
            group_id: group_id.to_bytes(),
            client_id: member.to_bytes(),
            commit_seq,
            members: u32::try_from(voters.len()).unwrap_or(u32::MAX),
        };
        let command = Command { command: Some(command::Command::ReportCommit(report)) };
        match self.bring(shard, &command).await? {
            Final::CommitReported(CommitReported { void_seq, reported, needed }) => {
                if void_seq > 0 {
                    self.fanout.expect(&group_id, void_seq);
                    self.rosters.forget(&group_id);
                    if let Some(wakeups) = &self.wakeups {
                        wakeups.news(&group_id, Some(&member), Vec::new());
                    }
                }
                Ok(ReportCommitResponse { void_seq, reported, needed })
            }
            Final::Refused(refused) => Err(GatewayError::Refused(refused)),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }

    /// The clients that were members before a commit and still are, but for its author's devices; and whether the cluster counts people.
    async fn counting(
        &self,
        group_id: &GroupId,
        commit_seq: u64,
    ) -> Result<(BTreeSet<ClientId>, bool), GatewayError> {
        let expected = "the number of a commit that the client could not process";
        let not_one = || GatewayError::bad_field("commit_seq", expected, commit_seq);
        let commit = match self
            .cluster
            .reader
            .entries(group_id, commit_seq.checked_sub(1).ok_or_else(not_one)?, 1, true)
            .await
        {
            Err(error) if error.reason() == Reason::CursorAhead => None,
            page => page?.pop(),
        };
        let author = commit
            .filter(|entry| matches!(content(entry), Some(Content::Commit(_))))
            .ok_or_else(not_one)?
            .author;
        let query = RosterQuery { with_members: true, ..RosterQuery::default() };
        let roster = self.cluster.reader.roster(group_id, query, true).await?.roster;
        let by_person = roster.as_ref().is_none_or(|roster| roster.keeps_stamps);
        let roster = roster.filter(|roster| roster.started_seq <= commit_seq);
        let mut members = BTreeSet::new();
        if roster.as_ref().is_none_or(|roster| roster.handshakes() != Handshakes::Verified) {
            let shown = self.validator.members(group_id, true, None).await?;
            if !shown.is_from_tree {
                let message = "a commit can be voided only if the newest GroupInfo shows the group's members: rejoin with an external commit";
                return Err(GatewayError::Refused(refused(Reason::NotVoidable, message, [])));
            }
            members = shown.members;
        }
        match roster {
            // Whom the commit names as recipients is its author's word; since when somebody is on the roster is not.
            Some(roster) => {
                let before = roster.members.into_iter().filter(|member| member.since < commit_seq);
                members = before.filter_map(|member| ClientId::new(member.client_id).ok()).collect();
            }
            None => {
                let welcomed = self.welcomed_since(group_id, commit_seq).await?;
                members.retain(|member| !welcomed.contains(member.as_bytes()));
            }
        }
        members.retain(|member| person_of(member.as_bytes()) != person_of(&author));
        Ok((members, by_person))
    }

    /// Whom this commit and those after it have welcomed.
    async fn welcomed_since(
        &self,
        group_id: &GroupId,
        commit_seq: u64,
    ) -> Result<BTreeSet<Bytes>, GatewayError> {
        let (mut after, mut welcomed) = (commit_seq.saturating_sub(1), BTreeSet::new());
        // Beyond that the cluster refuses.
        while after < commit_seq.saturating_add(MAX_VOIDED_ENTRIES) {
            let page = self.cluster.reader.entries(group_id, after, CATCH_UP_PAGE, true).await?;
            for entry in &page {
                if let Some(Content::Commit(commit)) = content(entry) {
                    welcomed.extend(commit.recipients.iter().map(|to| Bytes::copy_from_slice(&to.client_id)));
                }
            }
            let Some(last) = page.last() else { break };
            after = last.seq;
        }
        Ok(welcomed)
    }
}
