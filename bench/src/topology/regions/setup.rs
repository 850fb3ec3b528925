//! How long `mls-client` takes to create a group and to invite somebody: the everyday calls that can involve the directory.

use std::time::Instant;

use anyhow::Context;
use mls_client::{ClientId, GroupId, NewGroup, Randomness};

use super::groups::Stage;
use crate::{
    client::Client,
    devices::{self, median_ms},
    topology::limits::SETUP_SAMPLES,
};

/// Medians, in milliseconds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Setup {
    /// Including the call `NewGroupId`.
    pub(super) create_ms: f64,
    pub(super) invite_ms: f64,
}

/// A client at one gateway, and the people whom it invites.
pub(super) struct Host {
    gateway: Client,
    client: mls_client::Client,
    guests: Vec<ClientId>,
}

impl Host {
    /// Registers all of them, which needs the directory.
    pub(super) async fn open(stage: &Stage<'_>, region: usize) -> anyhow::Result<Self> {
        let (clients, address) =
            (stage.world.cluster.clients(), &stage.world.cluster.gateway_addresses()[region]);
        let name = format!("host-{region}");
        let client = devices::open(&clients, address, &name, None, Randomness::from_os()).await?;
        let names = (0..SETUP_SAMPLES).map(|guest| format!("guest-{region}-{guest}"));
        let guests = devices::absent(&clients, address, names).await?;
        Ok(Self { gateway: stage.world.clients[region].clone(), client, guests })
    }

    /// Creates a group for each guest, and invites the guest to it.
    pub(super) async fn measure(&self) -> anyhow::Result<Setup> {
        let (mut creations, mut invitations) = (Vec::new(), Vec::new());
        for guest in self.guests.chunks(1) {
            let begun = Instant::now();
            let group = self.create(self.gateway.new_group_id().await?.to_vec()).await?;
            creations.push(begun.elapsed());
            let begun = Instant::now();
            self.client.invite(&group, guest).await.context("inviting")?;
            invitations.push(begun.elapsed());
        }
        Ok(Setup { create_ms: median_ms(&creations), invite_ms: median_ms(&invitations) })
    }

    /// The median time to create a group with an id of the client's own, which the directory assigns.
    pub(super) async fn create_with_own_id_ms(&self) -> anyhow::Result<f64> {
        let mut creations = Vec::new();
        for _ in 0..SETUP_SAMPLES {
            let begun = Instant::now();
            self.create(rand::random::<[u8; 16]>().to_vec()).await?;
            creations.push(begun.elapsed());
        }
        Ok(median_ms(&creations))
    }

    async fn create(&self, id: Vec<u8>) -> anyhow::Result<GroupId> {
        let new = NewGroup { id: Some(GroupId::new(id)?), ..NewGroup::default() };
        self.client.create_group(new).await.context("creating a group")
    }
}
