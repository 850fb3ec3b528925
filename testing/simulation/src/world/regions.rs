//! A cluster with regions: each site is one, with one cell. Its nodes join by themselves, and are replaced at the same address.

use std::{io, path::Path};

use anyhow::Context;
use ordering_service::{
    backup::{self, Source},
    config::{Config, Join},
    types::NodeInfo,
};
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use service_kit::rng::Randomness;

use super::{End, World, node_address, node_party};
use crate::wire::{GATEWAYS, Party, site_of};

/// The id of the node that comes after this one at its address.
pub fn successor_of(id: u64) -> u64 {
    id + u64::from(GATEWAYS)
}

impl World {
    /// The sites from 1 on are these regions. The first must be `main`.
    #[must_use]
    pub fn with_regions(self, regions: &'static [&'static str]) -> Self {
        Self { regions, ..self }
    }

    /// The nodes of a region, be they running or not.
    pub fn nodes_in(&self, region: &str) -> Vec<u64> {
        self.node_ids().into_iter().filter(|id| self.region_of(node_party(*id)) == Some(region)).collect()
    }

    /// Ends a node for good, with its disk. Nobody is told.
    pub fn lose_node(&self, id: u64) -> io::Result<()> {
        self.end_node(id, End::DiskLost)?;
        self.nodes.lock().remove(&id);
        Ok(())
    }

    /// The connections that one node dials to another carry nothing any more.
    pub fn cut_dials(&self, from: u64, to: u64) {
        self.wire.cut_dials(node_party(from), node_party(to));
    }

    /// Ends a gateway for good.
    pub fn remove_gateway(&self, number: u64) -> io::Result<()> {
        self.end_gateway(number, End::DiskLost)?;
        self.gateways.lock().remove(&number);
        Ok(())
    }

    /// Fills the disk of a node that has not run yet from the backup of its cell.
    pub async fn restore_node(&self, id: u64, from: &Path) -> anyhow::Result<()> {
        let cluster = self.node_ids().into_iter().find_map(|id| self.node(id)?.identity.cluster());
        let cluster = cluster.context("no node runs")?;
        let source = Source { backup: Some(from), cluster_id: Some(&cluster.id), ..Source::default() };
        let at = node_address(id);
        let info =
            NodeInfo { peer_address: at.peer_address, address: at.address, site: at.site, disk_id: [0; 16] };
        backup::restore_with(source, &self.first_dir("node", id), false, id, info, &Randomness::from_os())
            .await?;
        Ok(())
    }

    /// None in a cluster without regions.
    pub(super) fn region_of(&self, party: Party) -> Option<&'static str> {
        self.regions.get(usize::try_from(site_of(party)).ok()?.checked_sub(1)?).copied()
    }

    /// Gives a node its cell, and all other nodes as seeds in a drawn order.
    pub(super) fn place(&self, id: u64, config: &mut Config, rng: &mut ChaCha8Rng) -> io::Result<()> {
        let Some(region) = self.region_of(node_party(id)) else { return Ok(()) };
        config.cell = format!("{region}/1").parse().map_err(io::Error::other)?;
        let others = self.node_ids().into_iter().filter(|other| *other != id);
        let mut seeds: Vec<_> = others.map(|other| node_address(other).peer_address).collect();
        seeds.shuffle(rng);
        let at = node_address(id);
        let join = Join { seeds, peer_address: at.peer_address, address: at.address, site: at.site };
        config.join = Some(join).filter(|join| !join.seeds.is_empty());
        Ok(())
    }
}
