//! The pure rules for which backups a cluster accepts as a lost cell.
//!
//! Invariant: a restored cell comes from this cluster or from one that this cluster was restored from, and its backup knows no revocation
//! and no move of one of its shards that this cluster lacks. Only the operator can waive the second half. The tags of the shards must match in any case.

use bytes::Bytes;
use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{Catalogue, FormerCluster},
    raft::v1::BackupOrigin,
};

use crate::{catalogue::rules::Rejection, limits::FORMER_CLUSTERS, storage::cell::Origin};

impl From<Origin> for BackupOrigin {
    fn from(
        Origin { cluster_id, last_restriction, catalogue_version, tags, ignores_directory }: Origin,
    ) -> Self {
        Self {
            cluster_id,
            last_restriction,
            catalogue_version,
            tags: tags.into_iter().map(Bytes::from).collect(),
            ignores_directory,
        }
    }
}

/// Records in the catalogue of a new cluster where its directory came from. Idempotent.
pub(super) fn record(catalogue: &mut Catalogue, origin: &Origin) {
    let former = &mut catalogue.former_clusters;
    former.retain(|cluster| cluster.cluster_id != origin.cluster_id);
    former.push(FormerCluster {
        cluster_id: origin.cluster_id.clone(),
        last_restriction: origin.last_restriction,
        catalogue_version: origin.catalogue_version,
    });
    former.drain(..former.len().saturating_sub(FORMER_CLUSTERS));
}

/// Whether the cluster `cluster_id` may admit a node of `cell` that was restored from `backup`.
pub(crate) fn check(
    catalogue: &Catalogue,
    cluster_id: &str,
    cell: &str,
    backup: &BackupOrigin,
) -> Result<(), Rejection> {
    let from = backup.cluster_id.escape_debug();
    let former = catalogue.former_clusters.iter().find(|former| former.cluster_id == backup.cluster_id);
    let is_related = former.is_some() || backup.cluster_id == cluster_id;
    let has_shards = backup.tags.iter().all(|tag| catalogue.shards.iter().any(|shard| shard.tag == tag));
    let redo_main = format!("restore {MAIN_CELL} again with --directory-from and this cell's backup");
    // The node would erase such a shard. That is safe only if the restored directory knew all that the backup's copy knows.
    let has_foreign_shard =
        catalogue.shards.iter().any(|of| of.cell != cell && !of.is_lost() && backup.tags.contains(&of.tag));
    // The node would form such a shard empty, although it may have moved away.
    let lacks_shard = catalogue.shards.iter().any(|of| of.cell == cell && !backup.tags.contains(&of.tag));
    let retired = catalogue.cell(cell).map_or(0, |cell| cell.retired_generation);
    match former {
        _ if !has_shards && is_related => {
            Err(format!("the backup has shards that this cluster's directory does not list: {redo_main}"))
        }
        _ if !has_shards => Err(format!(
            "the backup belongs to cluster {from}, whose shards are not those of this cluster, {cluster_id}: restore a backup of this \
             cluster"
        )),
        _ if is_related && backup.catalogue_version < retired => Err(format!(
            "the backup is from before cell {cell} was retired: restore a newer one, or start the node with an empty data directory"
        )),
        _ if backup.ignores_directory => Ok(()),
        None if !is_related => Err(format!(
            "the backup belongs to cluster {from}, and this cluster, {cluster_id}, has no record of being restored from it: restore a \
             backup of this cluster. If an older version restored {MAIN_CELL} from that cluster, add --ignore-directory"
        )),
        Some(former) if backup.last_restriction > former.last_restriction => Err(format!(
            "the backup knows revocations or erasures that were lost when {MAIN_CELL} was restored, so those devices are valid again: \
             {redo_main}, or restore this node again with --ignore-directory and repeat them"
        )),
        Some(former) if has_foreign_shard && backup.catalogue_version > former.catalogue_version => {
            Err(format!(
                "the backup has a shard that the directory lists in another cell, and may have its newest state: {redo_main}, or restore this \
             node again with --ignore-directory, which erases that shard from it"
            ))
        }
        Some(former) if lacks_shard && backup.catalogue_version > former.catalogue_version => Err(format!(
            "the directory lists a shard in cell {cell} that the backup lacks, and may have missed its move: {redo_main}, restore a backup \
             that has the shard, or accept the loss of its groups with --ignore-directory"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{MoveStage, ShardMove};

    use super::*;
    use crate::catalogue::rules::initial;

    fn backup(cluster_id: &str, last_restriction: u64, tag: u8) -> Origin {
        Origin {
            cluster_id: cluster_id.into(),
            last_restriction,
            catalogue_version: 7,
            tags: vec![vec![tag; 8]],
            ignores_directory: false,
        }
    }

    #[test]
    fn a_cluster_accepts_only_its_own_backups_and_loses_no_revocation_silently() {
        let mut catalogue = initial(1, &|| [1; 8]);
        record(&mut catalogue, &backup("first", 5, 1));
        record(&mut catalogue, &backup("second", 9, 1));
        let check = |origin: Origin| check(&catalogue, "own", MAIN_CELL, &origin.into());
        for accepted in [backup("own", 99, 1), backup("second", 9, 1), backup("first", 4, 1)] {
            assert_eq!(check(accepted), Ok(()));
        }
        for (rejected, remedy, can_be_waived) in [
            (backup("staging", 0, 2), "a backup of this cluster", false),
            (backup("second", 0, 2), "--directory-from", false),
            (backup("a copy of own", 0, 1), "no record", true),
            (backup("first", 6, 1), "--directory-from", true),
        ] {
            assert!(check(rejected.clone()).unwrap_err().contains(remedy), "{rejected:?}");
            assert_eq!(check(Origin { ignores_directory: true, ..rejected }).is_ok(), can_be_waived);
        }
    }

    #[test]
    fn a_restored_directory_does_not_erase_a_shard_whose_move_it_may_have_missed() {
        let mut catalogue = initial(1, &|| [1; 8]);
        record(&mut catalogue, &backup("first", 0, 1));
        let newer = |cluster_id| Origin { catalogue_version: 8, ..backup(cluster_id, 0, 1) };
        // The shard may have moved back, or its move may have ended, since the restored copy.
        catalogue.shards[0].previous_cell = "jp/1".into();
        catalogue.shards[0].transfer =
            Some(ShardMove { other_cell: "jp/1".into(), stage: MoveStage::Leaving.into() });
        let check = |cell, origin: Origin| check(&catalogue, "own", cell, &origin.into());
        assert!(check("jp/1", newer("first")).unwrap_err().contains("--directory-from"));
        assert_eq!(check("jp/1", Origin { ignores_directory: true, ..newer("first") }), Ok(()));
        assert_eq!(check("jp/1", backup("first", 0, 1)), Ok(()));
        assert_eq!(check("jp/1", newer("own")), Ok(()));
        assert_eq!(check(MAIN_CELL, newer("first")), Ok(()));
    }

    #[test]
    fn no_shard_is_formed_empty_after_a_missed_move_or_from_a_retired_cells_backup() {
        let mut catalogue = initial(1, &|| [1; 8]);
        record(&mut catalogue, &backup("first", 0, 1));
        let emptied = Origin { catalogue_version: 8, tags: Vec::new(), ..backup("first", 0, 1) };
        let check =
            |catalogue: &Catalogue, origin: Origin| check(catalogue, "own", MAIN_CELL, &origin.into());
        assert!(check(&catalogue, emptied.clone()).unwrap_err().contains("missed its move"));
        assert_eq!(check(&catalogue, Origin { ignores_directory: true, ..emptied }), Ok(()));
        for (retired, is_accepted) in [(7, true), (8, false)] {
            catalogue.cells[0].retired_generation = retired;
            assert_eq!(check(&catalogue, backup("own", 0, 1)).is_ok(), is_accepted);
        }
    }

    #[test]
    fn recording_is_idempotent_and_bounded() {
        let mut catalogue = Catalogue::default();
        for number in 0..40 {
            record(&mut catalogue, &backup(&number.to_string(), 0, 1));
            let once = catalogue.clone();
            record(&mut catalogue, &backup(&number.to_string(), 0, 1));
            assert_eq!(catalogue, once);
        }
        assert_eq!(catalogue.former_clusters.len(), FORMER_CLUSTERS);
        assert_eq!(catalogue.former_clusters[FORMER_CLUSTERS - 1].cluster_id, "39");
    }
}
