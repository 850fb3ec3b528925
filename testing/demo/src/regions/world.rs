//! Two regions with three nodes and a gateway each, the people in them, and their groups.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use concordat_proto::catalogue::MAIN_REGION;
use links::{Links, Quality};
use mls_client::{Client, GroupKind, Randomness};
use testbed::{
    Cluster, ClusterOptions, Placement,
    cluster::{Cell, CellOptions},
    room::Room,
};

use crate::world::{Member, open};

/// The region that is added, and its cell.
pub(super) const EU: &str = "eu";
pub(super) const EU_CELL: &str = "eu/1";

/// Between the regions: about that of Virginia and Ireland.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);

/// Timings of nodes and gateways that suit this distance.
const PROFILE: &str = "wan";

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) eu: Cell,
    members: Vec<Member>,
}

/// Ann and Bob use the gateway in `main`, Cid and Dee the one in `eu`.
pub(super) struct People {
    pub(super) ann: Client,
    pub(super) bob: Client,
    pub(super) cid: Client,
    pub(super) dee: Client,
}

pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) kind: GroupKind,
    /// Where its log has to be.
    pub(super) cell: &'static str,
    pub(super) room: Room,
}

impl World {
    /// Lays everything out without starting a process.
    pub(super) fn prepare() -> anyhow::Result<Self> {
        // The seed draws only jitter, and the link has none.
        let links = Arc::new(Links::start([MAIN_REGION, EU], 0)?);
        links.set_both(MAIN_REGION, EU, Quality::delay(ROUND_TRIP / 2))?;
        let in_main = |count| vec![MAIN_REGION.to_owned(); count];
        let cluster = Cluster::prepare(ClusterOptions {
            gateways: 1,
            node_args: ["--timing", PROFILE].map(str::to_owned).to_vec(),
            gateway_args: ["--profile", PROFILE].map(str::to_owned).to_vec(),
            placement: Some(Placement { links, nodes: in_main(3), gateways: in_main(1) }),
            ..ClusterOptions::default()
        })?;
        let eu = cluster.plan_cell(CellOptions::of(EU))?;
        Ok(Self { cluster, eu, members: Vec::new() })
    }

    /// A running client at the gateway with this index.
    pub(super) async fn sign_in(&mut self, name: &str, gateway: usize) -> anyhow::Result<Client> {
        let path = self.cluster.dir().join("clients").join(format!("{name}.state"));
        let (clients, address) = (self.cluster.clients(), &self.cluster.gateway_addresses()[gateway]);
        let member = open(&clients, name.to_owned(), address, &path, Randomness::from_os()).await;
        let member = member.with_context(|| format!("client {name}"))?;
        let client = member.client.clone();
        self.members.push(member);
        Ok(client)
    }

    pub(super) async fn stop(&self) {
        for member in &self.members {
            member.stop().await;
        }
    }
}

impl Group {
    /// Every member sends so many messages.
    pub(super) async fn talk(&self, rounds: usize) -> anyhow::Result<()> {
        for _ in 0..rounds {
            self.room.talk().await.with_context(|| format!("sending to {}", self.name))?;
        }
        Ok(())
    }
}
