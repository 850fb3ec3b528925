//! The id of a restored cluster shows which cluster it was restored from, so any of its disks can be matched with a backup while it is offline.
//! This guards against an operator's mistake, and is no proof.

use service_kit::rng::Randomness;
use sha2::{Digest, Sha256};

use crate::cluster::bootstrap::new_cluster_id;

/// Of an id's 32 hex digits. The others are a checksum of these and the former id.
const RANDOM_DIGITS: usize = 24;

fn with_checksum(random: &str, former: &str) -> String {
    let hash = Sha256::new().chain_update(random).chain_update(former).finalize();
    format!("{random}{:08x}", u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
}

/// A new id for a cluster that is restored from `former`.
pub(super) fn successor_of(former: &str, randomness: &Randomness) -> String {
    with_checksum(&new_cluster_id(randomness)[..RANDOM_DIGITS], former)
}

/// Whether two clusters are the same, or one was restored from the other.
pub(super) fn are_related(one: &str, other: &str) -> bool {
    let follows =
        |id: &str, former| id.get(..RANDOM_DIGITS).is_some_and(|random| with_checksum(random, former) == id);
    one == other || follows(one, other) || follows(other, one)
}
