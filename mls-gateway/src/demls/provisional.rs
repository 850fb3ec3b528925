//! Groups that a site creates while it is cut off. The first entry of a log follows from its bytes, so the site writes the one that the
//! cluster is going to write, and branches from there.

use std::sync::Arc;

use concordat_proto::{
    convert::{GroupCommand, refused},
    log::v1::{Accepted, Reason, Refused},
    ordering::v1::{self as wire, command},
};
use group_log::{GroupId, View, fork::Command};

use super::{group::Group, registry::Registry, reporting::departures_in};
use crate::{
    cluster::Final,
    error::GatewayError,
    store::{Promise, Provisional, Seat, StoreError, StoredEntry},
};

/// The seat of a gateway that may fork, and that the cluster does not count on. The first answer of the cluster says so, and the site
/// then registers as after an eviction.
const UNREGISTERED: Seat = Seat::In(0);

impl Group {
    /// The final error for members, if the cluster has refused to create the group.
    pub(crate) fn refusal(&self) -> Option<GatewayError> {
        match &self.provisional {
            Some(Provisional::Refused(refused)) => Some(GatewayError::Refused(refused.clone())),
            _ => None,
        }
    }
}

impl Registry {
    /// Begins a group with its first entry, durably, unless it has begun with that entry before.
    pub(crate) async fn create_provisionally(
        &self,
        id: &GroupId,
        shard: u32,
        first: StoredEntry,
    ) -> Result<Accepted, GatewayError> {
        let entry = &first.entry;
        let accepted = Accepted {
            seq: 1,
            epoch: entry.epoch,
            state_id: entry.state_id.clone(),
            chain_hash: entry.chain_hash.clone(),
        };
        let old = self.get(id);
        let mut core = match &old {
            Some(old) => Some(old.core.lock().await),
            None => None,
        };
        if let (Some(old), Some(core)) = (&old, &core)
            && let Some(record) = old.rows.record(1)?
        {
            if record.chain.to_bytes() != accepted.chain_hash {
                let message = "a group with this id already exists: choose another id";
                return Err(GatewayError::Refused(refused(Reason::GroupExists, message, [])));
            }
            // Otherwise the line was cut after the cluster had created it, and before this gateway had registered.
            if old.may_fork_now(core) || old.log_seq()? > 1 {
                return old.sync().await.map(|()| accepted).map_err(Into::into);
            }
        }
        let group = self.serve_anew(id, old.as_ref().zip(core.as_deref_mut()), |rows| {
            rows.delete_all()?;
            rows.set_provisional(Some(&Provisional::Waiting))?;
            let promise = Promise { shard, position: 1, seat: UNREGISTERED };
            // Before the entry, so that a crash leaves no rows that no group accounts for.
            rows.set_promise(&promise)?;
            rows.append(&first).map(|_| promise)
        })?;
        drop(core);
        group.sync().await?;
        Ok(accepted)
    }

    /// The cluster has created the group in `shard`. This gateway registers before it reports anything, so that nothing becomes stable
    /// without it.
    pub(crate) async fn confirm(&self, group: &Arc<Group>, shard: u32) -> Result<(), GatewayError> {
        let (gateway, position, mut departures) = (self.store().gateway_id(), 1, 0);
        let seat = loop {
            let command = Command::Register { gateway, position, departures };
            let mut command = wire::Command::from(GroupCommand { group_id: group.id.clone(), command });
            if let Some(command::Command::RegisterGateway(register)) = &mut command.command {
                register.site = self.status().for_cluster();
            }
            match self.paths().submit(shard, &command).await? {
                Final::GatewayNoted(noted) => break Seat::In(noted.registration),
                Final::Refused(refused) => match departures_in(&refused).filter(|now| *now > departures) {
                    Some(now) => departures = now,
                    None => break UNREGISTERED,
                },
                _ => return Err(GatewayError::Reconciling),
            }
        };
        self.settle(group, None, Promise { shard, position, seat }).await
    }

    /// The cluster will never create the group.
    pub(crate) async fn refuse(&self, group: &Arc<Group>, refused: Refused) -> Result<(), GatewayError> {
        let promise = Promise { shard: group.shard, position: 1, seat: UNREGISTERED };
        self.settle(group, Some(Provisional::Refused(refused)), promise).await
    }

    async fn settle(
        &self,
        old: &Arc<Group>,
        now: Option<Provisional>,
        promise: Promise,
    ) -> Result<(), GatewayError> {
        let mut core = old.core.lock().await;
        let group = self.serve_anew(&old.id, Some((old, &mut core)), |rows| {
            rows.set_promise(&promise)?;
            rows.set_provisional(now.as_ref()).map(|()| promise)
        })?;
        drop(core);
        Ok(group.sync().await?)
    }

    /// Forgets a group that the cluster has refused, because somebody needs the one that has its id there.
    pub(crate) async fn forget_refused(&self, id: &GroupId) -> Result<(), StoreError> {
        if self.get(id).is_some_and(|group| group.refusal().is_some()) {
            self.deleted(id).await
        } else {
            Ok(())
        }
    }
}
