//! Who writes to and reads a forkable group, judged by the states that this gateway has: also on a branch, and without the cluster.

use std::collections::BTreeSet;

use concordat_proto::{
    convert::refused,
    gateway::v1::BranchEvent,
    log::v1::{Policy, Reason, WelcomeRecipient},
    ordering::v1::RosterQuery,
};
use group_log::{
    ClientId, Content, View,
    fork::{BranchEntry, ForkView, Recorded},
    roles::{Denied, Roles},
    roster::Sender,
};
use tokio::time::timeout;

use super::Forkable;
use crate::{
    access::{
        Access, Act, Denial, Doors, Handshake, Standing, Tenure, Violation, authorize, authorize_policy,
        has_person, judge,
    },
    delivery::Delivery,
    demls::Looked,
    error::GatewayError,
    limits::{DIRECTORY_SHARD, PARENT_TIMEOUT},
    mls::{Evidence, Leaf, MessageKind},
};

impl Forkable {
    /// What a client is to the group that has read up to the entry `after`. Of a former member it is only told whether it was in the
    /// state there.
    pub(in crate::delivery) async fn standing(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        after: u64,
    ) -> Result<Standing, GatewayError> {
        for is_last in [false, true] {
            if self.copy.is_member(client).await? {
                return Ok(Standing::Member);
            }
            if after <= self.copy.log_seq()? && self.copy.was_member_at(client, after).await? {
                return Ok(Standing::Former(Tenure { since: after, until: after + 1 }));
            }
            if !is_last {
                self.catch_up(delivery).await;
            }
        }
        self.copy.check_exists()?;
        let was_removed =
            (1..=self.copy.log_seq()?).contains(&after) && self.copy.was_member_at(client, after - 1).await?;
        Ok(if was_removed {
            Standing::Former(Tenure { since: after, until: after })
        } else {
            Standing::Stranger
        })
    }

    /// Nobody is refused on the word of a copy that is behind: waits until it has what the cluster has, if that can be asked, or until
    /// something new has come to a branch, for a moment.
    async fn catch_up(&self, delivery: &Delivery) {
        let mut changes = self.copy.changes();
        self.until_live().await;
        if delivery.detour(self.copy.shard).is_some() || self.linearize(delivery).await.is_err() {
            let _ = timeout(PARENT_TIMEOUT, changes.changed()).await;
        }
    }

    /// Whether a client is shown an entry of a branch.
    pub(in crate::delivery) async fn shows(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        event: &BranchEvent,
    ) -> Result<bool, GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(true);
        }
        let Some(entry) = event.entry.clone() else { return Ok(false) };
        Ok(self.copy.shows(client, &entry.try_into().map_err(GatewayError::bad_wire)?).await?)
    }

    /// Whether a member may set this policy.
    pub(in crate::delivery) async fn judge_policy(
        &self,
        delivery: &Delivery,
        author: &ClientId,
        policy: &Policy,
        is_admin: Option<bool>,
    ) -> Result<(), GatewayError> {
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        let is_creator =
            self.copy.rows.record(1)?.is_some_and(|create| create.author.as_ref() == Some(author));
        // The cluster refuses turns in such a group, and says why.
        let retention = Policy { turns: None, ..*policy };
        Ok(authorize_policy(
            &head.policy.into(),
            &retention,
            &BTreeSet::new(),
            is_admin.unwrap_or(is_creator),
        )?)
    }

    /// The roles at the head of the log.
    pub(in crate::delivery) async fn roles(
        &self,
        delivery: &Delivery,
    ) -> Result<Option<Roles>, GatewayError> {
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        Ok(self.copy.roles(&head.state_id).await?)
    }

    /// Whether the author of an entry may submit it now. Returns the leaves whose keys could not be held against the directory.
    pub(super) async fn authorize_submission(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<Vec<Leaf>, GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(Vec::new());
        }
        if !self.copy.is_member_after(&entry.author, &entry.parent).await? {
            self.authorize_newcomer(delivery, entry, looked).await?;
        } else if looked.sender != Sender::NewMemberCommit {
            self.require_in_parent(entry).await?;
        }
        self.judge(delivery, entry, looked).await
    }

    /// Whether an entry that a member brings can be what it is said to be. Its author may have been removed since.
    pub(super) async fn authorize_upload(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<(), GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(());
        }
        self.require_in_parent(entry).await?;
        self.judge(delivery, entry, looked).await.map(drop)
    }

    fn has_left_behind(&self, entry: &BranchEntry) -> Result<bool, GatewayError> {
        let is_canonical =
            matches!(self.copy.rows.recorded(&entry.parent.into())?, Some(Recorded::Canonical { .. }));
        Ok(is_canonical && self.copy.rows.head()?.is_some_and(|head| head.state_id != entry.parent))
    }

    async fn require_in_parent(&self, entry: &BranchEntry) -> Result<(), GatewayError> {
        match self.copy.members(&entry.parent).await? {
            Some(members) if members.contains(&entry.author) => Ok(()),
            _ => Err(Denial::Stranger.into()),
        }
    }

    /// Who is no member comes in by an external commit to the head of the log only. Whether it ever was a member, the cluster knows.
    async fn authorize_newcomer(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<(), GatewayError> {
        let is_verified = matches!(looked.evidence, Some(Evidence::Verified(_)));
        if looked.sender != Sender::NewMemberCommit
            || !is_verified
            || !self.registry.paths().is_direct(self.copy.shard)
        {
            return Err(Denial::Stranger.into());
        }
        let query = RosterQuery { client_id: entry.author.to_bytes(), ..RosterQuery::default() };
        let answer = delivery.cluster.reader.roster(&self.copy.id, query, true).await?;
        let head =
            answer.head.filter(|head| head.state_id == entry.parent.to_bytes()).ok_or(Denial::Stranger)?;
        let standing = match answer.standing {
            Some(standing) if !standing.has_joined => Standing::Stranger,
            _ => Standing::Former(Tenure::default()),
        };
        let commits = delivery.validator.last_commits(&self.copy.id, head.seq, true).await?;
        let has_its_person = has_person(&self.copy.everybody().await?, &entry.author);
        let doors = Doors {
            group_info_is_secret: !commits.may_have_removed,
            takes_join_requests: false,
            has_its_person,
        };
        authorize(Act::Commit { sender: looked.sender, is_past: false }, standing, doors)?;
        Ok(())
    }

    async fn judge(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<Vec<Leaf>, GatewayError> {
        let Some(evidence) = &looked.evidence else { return Ok(Vec::new()) };
        let recipients: Vec<WelcomeRecipient> = match &entry.content {
            Content::Commit(commit) => commit.recipients.iter().cloned().map(Into::into).collect(),
            _ => Vec::new(),
        };
        // What the log has was judged then, when other removals were owed.
        let is_recorded = self.copy.rows.recorded(&entry.id())?.is_some();
        let owed = self.copy.rows.fork()?.owed;
        let removed = if let Evidence::Verified(effect) = evidence { &effect.removed[..] } else { &[] };
        let is_owed = |client: &[u8]| {
            entry.facts.removes.iter().zip(removed).any(|(leaf, id)| id == client && owed.contains(leaf))
        };
        let judged = judge(&Handshake {
            members: &self.copy.members(&entry.parent).await?.unwrap_or_default(),
            handshakes: looked.handshakes,
            author: &entry.author,
            kind: looked.kind,
            sender: looked.sender,
            evidence,
            recipients: &recipients,
            has_tree: looked.has_tree,
            may_go: &|client| is_recorded || is_owed(client) || delivery.restrictions.is_gone(client),
        });
        let judged = match judged {
            // All members race for a removal that is owed, and it is owed no more when one has won.
            Err(Violation::Roles(Denied::Lacks(_))) if self.has_left_behind(entry)? => {
                return Err(GatewayError::Refused(refused(
                    Reason::WrongState,
                    "the log has gone on from this state: follow it",
                    [],
                )));
            }
            judged => judged?,
        };
        // A resync removes its own old leaf, which the fork rules would take for the removal that they wait for.
        if looked.sender == Sender::NewMemberCommit
            && self.copy.is_being_removed(&entry.author, &entry.facts.removes).await?
        {
            return Err(Denial::Stranger.into());
        }
        // No commit is voided here: a resync from its GroupInfo is the only way past one that nobody can process.
        if looked.kind == MessageKind::Commit && !looked.has_tree {
            return Err(Violation::NoTree.into());
        }
        // In a partition the directory cannot be asked, and members go on adding with the KeyPackages that they have.
        if !self.registry.paths().is_direct(DIRECTORY_SHARD) {
            return Ok(judged.foreign_leaves);
        }
        delivery.check_keys(&judged.foreign_leaves, &entry.author).await?;
        Ok(Vec::new())
    }
}
