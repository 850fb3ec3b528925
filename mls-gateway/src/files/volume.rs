//! How much of its volume a store may take. By default, the gateway's messages are on the same one.

use std::{io, path::Path};

use crate::readiness::Space;

/// Files leave this much of a disk free, or half of a small one. That is at least twice what messages need.
const RESERVE_BYTES: u64 = 1 << 30;
/// Uploads leave this many inodes free, or a quarter of few. Tiny files use those up long before the bytes.
const RESERVE_INODES: u64 = 32 * 1024;

/// Folders are created when they are needed, so that a gateway starts on a full disk.
fn existing(folder: &Path) -> &Path {
    folder.ancestors().find(|folder| folder.exists()).unwrap_or(folder)
}

fn inode_reserve(inodes: &Space) -> u64 {
    RESERVE_INODES.min(inodes.total / 4)
}

/// The size of the volume that has or will have this folder.
pub(super) fn total_bytes(folder: &Path) -> io::Result<u64> {
    Ok(Space::of(existing(folder))?.total)
}

/// Its inodes, or `u64::MAX` if it has no such limit.
pub(super) fn total_inodes(folder: &Path) -> io::Result<u64> {
    Ok(Some(Space::inodes_of(existing(folder))?.total).filter(|total| *total > 0).unwrap_or(u64::MAX))
}

/// The bytes that new files may take.
pub(super) fn room(folder: &Path) -> io::Result<u64> {
    let folder = existing(folder);
    let (Space { free, total }, inodes) = (Space::of(folder)?, Space::inodes_of(folder)?);
    let has_inodes = inodes.free >= inode_reserve(&inodes);
    Ok(if has_inodes { free.saturating_sub(RESERVE_BYTES.min(total / 2)) } else { 0 })
}

/// Renewals, announcements and deletions create small objects without an upload. They may use half of the reserve.
pub(super) fn check_inodes(folder: &Path) -> io::Result<()> {
    let inodes = Space::inodes_of(existing(folder))?;
    if inodes.free < inode_reserve(&inodes) / 2 {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the volume is short of inodes"));
    }
    Ok(())
}
