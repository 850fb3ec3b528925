//! The file `receipts`: how far the disks of other nodes have come, and whether this disk was rolled back. Older versions ignore it.
//!
//! ```text
//! file = format 4 | own disk id 16 | witness 8 (0 for none) | count 4, each: disk id 16 | run 8 | blocks 8 | checksum 4
//! ```

use std::{collections::BTreeMap, fs, io, path::Path};

use bytes::Bytes;
use concordat_proto::raft::v1::DiskPosition;

use super::{
    StorageError,
    marker::replace_file,
    wire::{DecodeError, Fields, Put},
};
use crate::types::NodeId;

const FILE: &str = "receipts";
const FORMAT: u32 = 1;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StoredReceipts {
    /// The peer that has proved the rollback of this disk.
    pub(crate) witness: Option<NodeId>,
    pub(crate) by_disk: BTreeMap<[u8; 16], DiskPosition>,
}

impl StoredReceipts {
    /// Empty if there is no file, or if it was left by the disk that a restore has replaced.
    pub(super) fn read(directory: &Path, disk_id: [u8; 16]) -> Result<Self, StorageError> {
        let path = directory.join(FILE);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(StorageError::file("reading", &path, &error)),
        };
        let corrupt = |detail: String| StorageError::Corrupt { what: path.display().to_string(), detail };
        let checked =
            bytes.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body).to_be_bytes() == **sum);
        let (body, _) = checked.ok_or_else(|| corrupt("its checksum does not match".into()))?;
        let mut fields = Fields::new(Bytes::copy_from_slice(body));
        let found = fields.int32("format").map_err(|error| corrupt(error.to_string()))?;
        if found != FORMAT {
            return Err(StorageError::Format { path: path.display().to_string(), found, supported: FORMAT });
        }
        let (owner, stored) = decode(fields).map_err(|error| corrupt(error.to_string()))?;
        Ok(if owner == disk_id { stored } else { Self::default() })
    }

    /// Durable when it returns.
    pub(super) fn write(&self, directory: &Path, disk_id: [u8; 16]) -> Result<(), StorageError> {
        let mut bytes = Vec::new();
        bytes.put_int32(FORMAT);
        bytes.extend_from_slice(&disk_id);
        bytes.put_int(self.witness.unwrap_or(0));
        bytes.put_int32(self.by_disk.len() as u32);
        for (disk_id, position) in &self.by_disk {
            bytes.extend_from_slice(disk_id);
            bytes.put_int(position.run);
            bytes.put_int(position.blocks);
        }
        let checksum = crc32fast::hash(&bytes);
        bytes.put_int32(checksum);
        replace_file(directory, FILE, &bytes)
    }
}

fn decode(mut fields: Fields) -> Result<([u8; 16], StoredReceipts), DecodeError> {
    let owner = fields.array("own disk id")?;
    let witness = Some(fields.int("witness")?).filter(|witness| *witness > 0);
    let mut by_disk = BTreeMap::new();
    for _ in 0..fields.count("receipts", 32)? {
        let disk_id = fields.array("disk id")?;
        by_disk.insert(disk_id, DiskPosition { run: fields.int("run")?, blocks: fields.int("blocks")? });
    }
    fields.end()?;
    Ok((owner, StoredReceipts { witness, by_disk }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::RECEIPTS_KEPT;

    const SAMPLE: &[u8] = include_bytes!("../../tests/samples/receipts-1");

    #[test]
    fn the_sample_of_format_1_is_read_and_written_and_any_damage_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, file) = (directory.path(), directory.path().join(FILE));
        assert_eq!(StoredReceipts::read(directory, [1; 16]).unwrap(), StoredReceipts::default());
        let by_disk = BTreeMap::from([([2; 16], DiskPosition { run: 5, blocks: 900 })]);
        let stored = StoredReceipts { witness: Some(3), by_disk };
        stored.write(directory, [1; 16]).unwrap();
        assert_eq!(fs::read(&file).unwrap(), SAMPLE);
        assert_eq!(StoredReceipts::read(directory, [1; 16]).unwrap(), stored);
        assert_eq!(StoredReceipts::read(directory, [9; 16]).unwrap(), StoredReceipts::default());
        for at in 0..SAMPLE.len() {
            let mut damaged = SAMPLE.to_vec();
            damaged[at] ^= 1;
            for bytes in [&damaged[..], &SAMPLE[..at]] {
                fs::write(&file, bytes).unwrap();
                assert!(matches!(
                    StoredReceipts::read(directory, [1; 16]),
                    Err(StorageError::Corrupt { .. })
                ));
            }
        }
    }

    #[test]
    fn the_most_receipts_that_are_kept_are_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let receipt = |n: u64| (u128::from(n).to_be_bytes(), DiskPosition { run: !n, blocks: n << 40 });
        let stored =
            StoredReceipts { witness: None, by_disk: (0..RECEIPTS_KEPT as u64).map(receipt).collect() };
        stored.write(directory.path(), [1; 16]).unwrap();
        assert_eq!(StoredReceipts::read(directory.path(), [1; 16]).unwrap(), stored);
    }
}
