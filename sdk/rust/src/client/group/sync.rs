//! Reading a group's log from the cursor on, and applying it.

use std::time::Duration;

use concordat_proto::{
    gateway::v1::{CloseGroupRequest, ReadEntriesRequest, SetPolicyRequest},
    log::v1::{self as pb, Reason},
};
use group_log::{
    ClientId, GroupId, Policy, Turns,
    roles::{Right, Roles},
};

use super::GroupDriver;
use crate::{
    client::{Client, Retries},
    error::Error,
    event::EventKind,
    groups::common::{wire, work::GroupView},
    limits::READ_PAGE_ENTRIES,
    model::CallError,
    store::Status,
};

impl Client {
    /// Applies every entry that was accepted before the call, and returns the resulting view of the group. In
    /// a DeMLS group without a quorum, it applies everything that the gateway has, including branches, and
    /// uploads the entries that the gateway lacks.
    ///
    /// A member that cannot continue from its position resyncs automatically.
    pub async fn sync(&self, group: &GroupId) -> Result<GroupView, Error> {
        self.driver(group).sync().await
    }

    /// Closes a group permanently, for all members.
    pub async fn close_group(&self, group: &GroupId) -> Result<(), Error> {
        self.sync(group).await?;
        self.driver(group).submit_close().await
    }

    /// Changes a group's policy. The setting for [turns](Client::take_turns) is left unchanged.
    pub async fn set_policy(&self, group: &GroupId, policy: Policy) -> Result<(), Error> {
        self.driver(group).set_policy(policy).await
    }

    /// Makes the members of a group take turns to commit, each turn lasting at most `turn` (10 ms to one
    /// day). With `None`, any member can commit at any time.
    ///
    /// Adding and removing members does not require a turn. After such a commit, this library writes the new
    /// order to the log.
    pub async fn take_turns(&self, group: &GroupId, turn: Option<Duration>) -> Result<(), Error> {
        self.sync(group).await?;
        self.driver(group).submit_turns(turn).await
    }
}

impl GroupDriver<'_> {
    pub(crate) async fn sync(&self) -> Result<GroupView, Error> {
        match self.catch_up_or_resync().await {
            // The view shows the state so far, and why it is stuck.
            Err(Error::Stuck { .. }) => {}
            caught_up => caught_up?,
        }
        self.view()
    }

    pub(super) async fn submit_close(&self) -> Result<(), Error> {
        let request = CloseGroupRequest { group_id: self.group.to_bytes(), epoch: self.view()?.epoch };
        let accepted = self.retry(|| self.transport().close_group(request.clone())).await?;
        self.catch_up(accepted.seq).await
    }

    async fn set_policy(&self, policy: Policy) -> Result<(), Error> {
        self.sync().await?;
        // The service refuses an order that does not list exactly the members.
        self.renew_turns().await?;
        let turns = self.record()?.turns()?;
        self.submit_policy(policy, turns).await
    }

    async fn submit_turns(&self, turn: Option<Duration>) -> Result<(), Error> {
        let mut view = self.view()?;
        // A new device has two leaves until its next commit.
        view.members.dedup();
        let turns = match turn {
            None => None,
            Some(turn) => {
                let order = view.members.into_iter().map(ClientId::new).collect::<Result<_, _>>()?;
                let turn_ms = u32::try_from(turn.as_millis()).unwrap_or(u32::MAX);
                Some(Turns { turn_ms, order })
            }
        };
        self.submit_policy(view.policy, turns).await
    }

    /// Rewrites the order of turns if it differs from the current members.
    pub(super) async fn renew_turns(&self) -> Result<(), Error> {
        let Some(turns) = self.record()?.turns()? else { return Ok(()) };
        let mut listed: Vec<&[u8]> = turns.order.iter().map(ClientId::as_bytes).collect();
        listed.sort_unstable();
        let is_denied = |roles: Roles| roles.check(self.client_id().as_bytes(), Right::SetPolicy).is_err();
        if listed == self.view()?.members || self.roles().is_ok_and(|roles| roles.is_some_and(is_denied)) {
            return Ok(());
        }
        self.catch_up(0).await?;
        self.submit_turns(Some(Duration::from_millis(turns.turn_ms.into()))).await
    }

    async fn submit_policy(&self, policy: Policy, turns: Option<Turns>) -> Result<(), Error> {
        let epoch = self.record()?.epoch;
        let policy = pb::Policy { turns: turns.map(Into::into), ..policy.into() };
        let request = SetPolicyRequest { group_id: self.group.to_bytes(), epoch, policy: Some(policy) };
        let accepted = self.retry(|| self.transport().set_policy(request.clone())).await?;
        self.catch_up(accepted.seq).await
    }

    /// Reads and applies the log up to entry `seq`, or with 0 every entry that was accepted before the call.
    /// In a DeMLS group without a quorum, it reads all that the gateway has.
    pub(super) async fn catch_up(&self, seq: u64) -> Result<(), Error> {
        self.read_log(seq, u64::MAX).await
    }

    /// Reads and applies the log up to entry `seq`, and no further.
    pub(super) async fn read_up_to(&self, seq: u64) -> Result<(), Error> {
        self.read_log(seq, seq).await
    }

    async fn read_log(&self, seq: u64, last: u64) -> Result<(), Error> {
        let mut linearizable = true;
        loop {
            let record = self.record()?;
            if !record.takes_part() || (seq > 0 && record.seq >= seq) {
                return Ok(());
            }
            let request = ReadEntriesRequest {
                group_id: self.group.to_bytes(),
                cursor: Some(wire::cursor(&record)),
                max_entries: (last - record.seq).min(READ_PAGE_ENTRIES.into()) as u32,
                linearizable,
            };
            // If a quorum confirms a log that ends before this client's position, the gateway is not merely
            // lagging.
            let is_shorter =
                move |error: &CallError| linearizable && error.reason == Some(Reason::CursorAhead);
            let may_branch = record.may_branch();
            let read = || self.transport().read_entries(request.clone());
            let gives_up = |error: &CallError| is_shorter(error) || (may_branch && seq == 0);
            let page = match self.retry_unless(read, gives_up).await {
                Ok(page) => {
                    self.inbox().note_admission();
                    self.note_unknown_to_gateway(false)?;
                    page
                }
                Err(error) if error.reason == Some(Reason::CursorMismatch) || is_shorter(&error) => {
                    self.reject_log(&error.message);
                    return Err(error.into());
                }
                Err(error) if error.is_deleted() => {
                    self.find_deleted(&error)?;
                    return if seq == 0 { Ok(()) } else { Err(error.into()) };
                }
                // This client was removed, added and removed again, and may read only the entries of the last
                // membership.
                Err(error)
                    if error.removed_at().is_some_and(|at| at > record.seq)
                        && record.status == Status::Active
                        && record.only_way_in().is_none() =>
                {
                    self.find_removed()?;
                    return if seq == 0 { Ok(()) } else { Err(error.into()) };
                }
                Err(error) if error.branch_lost().is_some() && record.has_yet_to_enter_log() => {
                    return self
                        .find_branch_lost(error)
                        .and_then(|error| if seq == 0 { Ok(()) } else { Err(error.into()) });
                }
                // After retention, a gateway cannot tell a former member of a DeMLS group from a stranger. After a restore,
                // the removal may seem to lie behind this client.
                Err(error)
                    if error.reason == Some(Reason::PermissionDenied)
                        && Box::pin(self.confirms_removal(&record)).await =>
                {
                    self.find_removed()?;
                    return if seq == 0 { Ok(()) } else { Err(error.into()) };
                }
                Err(error) if error.reason == Some(Reason::PermissionDenied) && !error.is_temporary() => {
                    self.note_unknown_to_gateway(true)?;
                    return Err(error.into());
                }
                Err(error) if may_branch && linearizable && error.is_temporary() => {
                    linearizable = false;
                    continue;
                }
                // A step must distinguish an unreachable gateway from one that has nothing new.
                Err(error) if self.retries == Retries::Never && error.reason.is_none() => {
                    return Err(error.into());
                }
                // The group exists only on branches, or the gateway lags behind. There is nothing to read.
                Err(error) if may_branch && seq == 0 && error.is_temporary() => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            if page.entries.is_empty() {
                return match seq {
                    0 => Ok(()),
                    seq if !linearizable => {
                        Err(CallError::lost(format!("the gateway has not read entry {seq} yet")).into())
                    }
                    seq => Err(Error::Protocol(format!(
                        "entry {seq} was accepted, but the log ends at {}",
                        record.seq
                    ))),
                };
            }
            self.deliver(page.entries).await?;
            let head = page.head.map_or(0, |head| head.seq);
            if seq == 0 && self.record()?.seq >= head {
                return Ok(());
            }
        }
    }

    /// Reports an inconsistent log, and changes nothing.
    pub(super) fn reject_log(&self, reason: &str) {
        self.report(EventKind::LogRejected { reason: reason.to_owned() });
    }
}
