//! Which cell `admin backup` saves, and which of the servers may give that backup. Pure.
//!
//! Invariant: a job saves the same cell whichever of its servers are down. It fails rather than copy another region's groups.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{BackupHead, GetStatusResponse},
};

use super::members::{cell_of, members};
use crate::{backup::Manifest, catalogue::CellName};

/// A server's address, and its status if it has responded.
pub(super) type Probed<'a> = (&'a str, Option<GetStatusResponse>);

/// What a backup has to be of.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// `None` if no server has responded. The same goes for `cell`, unless the operator has named one.
    cluster_id: Option<String>,
    cell: Option<String>,
    /// The newest generation of the cell that any server knows.
    generation: u64,
}

impl Scope {
    /// The cell is the one that is `named`, or else that of the first server. `earlier` are the backups at the destination.
    pub(super) fn of(
        named: Option<&CellName>,
        servers: &[Probed<'_>],
        earlier: &[&Manifest],
    ) -> anyhow::Result<Self> {
        let statuses = || servers.iter().filter_map(|(_, status)| status.as_ref()).filter(|of| is_formed(of));
        let clusters = Vec::from_iter(statuses().map(|of| of.cluster_id.as_str()).collect::<BTreeSet<_>>());
        ensure!(
            clusters.len() <= 1,
            "no backup was made, because the servers belong to the clusters {}: stop the nodes of a former cluster, or remove them \
             from --server",
            clusters.join(" and ")
        );
        let cell_at = |(address, status): &Probed<'_>| match status.as_ref().filter(|of| is_formed(of)) {
            Some(status) => Some(or_main(&status.cell).to_owned()),
            None => statuses().find_map(|status| {
                let node = members(status).into_values().find(|node| node.address == *address)?;
                cell_of(status, node.node_id).map(str::to_owned)
            }),
        };
        let certain = named.map(CellName::to_string).or_else(|| cell_at(servers.first()?));
        let cell = certain.clone().or_else(|| servers.iter().find_map(cell_at));
        // Nobody knows the first server by this address. It may be a former node of the same cell, or another name for any node.
        if let Some(guess) = cell.as_ref().filter(|_| certain.is_none()) {
            let own = earlier.iter().filter(|backup| clusters.contains(&backup.cluster_id.as_str()));
            if let Some(other) = own.map(|backup| backup.cell()).find(|cell| cell.as_str() != guess) {
                bail!(
                    "no backup was made: {} does not respond, the next server belongs to cell {guess}, and the destination has backups \
                     of cell {other}. Name the cell with --cell",
                    servers[0].0
                );
            }
        }
        let generation = statuses().map(|status| generation(status, cell.as_deref())).max().unwrap_or(0);
        Ok(Self { cluster_id: clusters.first().map(|id| (*id).to_owned()), cell, generation })
    }

    /// Whether any server is known to belong to a cluster, or the cell is named.
    pub(super) fn is_known(&self) -> bool {
        self.cell.is_some()
    }

    /// Checks a server before it is asked for a backup.
    pub(super) fn check_server(&self, status: &GetStatusResponse) -> Result<(), String> {
        if !is_formed(status) {
            return Ok(());
        }
        self.check(&status.cluster_id, &status.cell)?;
        if generation(status, self.cell.as_deref()) < self.generation {
            return Err("it has data from before its cell was given up: stop it".into());
        }
        Ok(())
    }

    /// Checks the beginning of a backup, before any data is written.
    pub(super) fn check_head(&self, head: &BackupHead) -> Result<(), String> {
        self.check(&head.cluster_id, &head.cell)
    }

    fn check(&self, cluster_id: &str, cell: &str) -> Result<(), String> {
        let cell = or_main(cell);
        match (&self.cluster_id, &self.cell) {
            (Some(wanted), _) if wanted != cluster_id => {
                Err(format!("it belongs to cluster {cluster_id}, not to {wanted}"))
            }
            (_, Some(wanted)) if wanted != cell => Err(format!(
                "it belongs to cell {cell}, and this is a backup of cell {wanted}: each cell needs its own"
            )),
            _ => Ok(()),
        }
    }
}

fn is_formed(status: &GetStatusResponse) -> bool {
    !status.cluster_id.is_empty()
}

/// A cluster without a catalogue names no cell.
fn or_main(cell: &str) -> &str {
    if cell.is_empty() { MAIN_CELL } else { cell }
}

fn generation(status: &GetStatusResponse, cell: Option<&str>) -> u64 {
    status.catalogue.as_ref().zip(cell).map_or(0, |(catalogue, cell)| catalogue.generation(cell))
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{Catalogue, Cell, CellMember, NodeAddress, ShardStatus};

    use super::*;

    /// A node of the cluster `c`, whose node 1 at `main:1` is `main/1`.
    fn status(cell: &str, eu_generation: u64) -> GetStatusResponse {
        let voters = vec![NodeAddress { node_id: 1, address: "main:1".into(), ..NodeAddress::default() }];
        GetStatusResponse {
            cluster_id: "c".into(),
            cell: cell.into(),
            shards: vec![ShardStatus { voters, ..ShardStatus::default() }],
            catalogue: Some(Catalogue {
                cells: vec![Cell { name: "eu/1".into(), generation: eu_generation, ..Cell::default() }],
                members: vec![CellMember { node_id: 1, cell: MAIN_CELL.into(), ..CellMember::default() }],
                ..Catalogue::default()
            }),
            ..GetStatusResponse::default()
        }
    }

    #[test]
    fn a_job_never_falls_back_to_another_cell() {
        let (main, eu) = (status(MAIN_CELL, 0), status("eu/1", 0));
        let after = |first: Probed<'static>| [first, ("eu:1", Some(eu.clone()))];
        for scope in [
            Scope::of(None, &after(("main:1", Some(main.clone()))), &[]),
            Scope::of(None, &after(("main:1", None)), &[]),
            Scope::of(Some(&CellName::default()), &after(("alias:1", None)), &[]),
        ] {
            let scope = scope.unwrap();
            assert!(scope.check_server(&main).is_ok() && scope.check_server(&eu).is_err());
            let head = BackupHead { cluster_id: "c".into(), cell: "eu/1".into(), ..BackupHead::default() };
            assert!(scope.check_head(&head).is_err());
        }
        let of_main = Manifest {
            version: 1,
            cluster_id: "c".into(),
            node_id: 1,
            data_shards: 1,
            cell: None,
            other_cells: Vec::new(),
            shards: Vec::new(),
        };
        let unknown = after(("alias:1", None));
        assert!(Scope::of(None, &unknown, &[&of_main]).unwrap_err().to_string().contains("--cell"));
        assert_eq!(Scope::of(None, &unknown, &[]).unwrap().check_server(&eu), Ok(()));
    }

    #[test]
    fn nodes_of_a_former_generation_or_cluster_give_no_backup() {
        let (old, restored) = (status("eu/1", 0), status("eu/1", 5));
        let scope =
            Scope::of(None, &[("a:1", Some(old.clone())), ("b:1", Some(restored.clone()))], &[]).unwrap();
        assert!(scope.check_server(&old).is_err() && scope.check_server(&restored).is_ok());
        let former = GetStatusResponse { cluster_id: "former".into(), ..old };
        assert!(Scope::of(None, &[("a:1", Some(former)), ("b:1", Some(restored))], &[]).is_err());
    }
}
