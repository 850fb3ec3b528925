//! Large commands that sites upload in pieces. They are kept in memory only: a site that finds its pieces gone sends them again.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{log::v1::Refused, ordering::v1::StagePieceRequest};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::{
    limits::{COMMAND_BYTES, STAGED_BYTES, STAGED_COMMANDS, STAGED_FOR},
    refusals::{malformed, too_large},
};

/// Commands by their SHA-256.
#[derive(Default)]
pub(crate) struct Staging(Mutex<BTreeMap<[u8; 32], Staged>>);

struct Staged {
    bytes: Vec<u8>,
    used: Instant,
}

impl Staging {
    /// Appends a piece if it is the next one. Returns how many bytes of the command there are.
    pub(crate) fn append(&self, request: &StagePieceRequest, now: Instant) -> Result<u64, Refused> {
        let StagePieceRequest { digest, offset, piece } = request;
        let digest = digest[..].try_into().map_err(|_| malformed("digest", "32 bytes", digest.len()))?;
        let mut all = self.0.lock();
        let had = all.get(&digest).map_or(0, |staged| staged.bytes.len());
        if *offset != had as u64 || piece.is_empty() {
            return Ok(had as u64);
        }
        let length = had + piece.len();
        if length > COMMAND_BYTES {
            return Err(too_large("a command", COMMAND_BYTES, length));
        }
        let mut staged = all.remove(&digest).unwrap_or(Staged { bytes: Vec::new(), used: now });
        let mut total: usize = all.values().map(|staged| staged.bytes.capacity()).sum();
        staged.bytes.reserve_exact(piece.len());
        staged.bytes.extend_from_slice(piece);
        while total + length > STAGED_BYTES || all.len() >= STAGED_COMMANDS {
            let oldest = all.iter().min_by_key(|(_, staged)| staged.used).map(|(digest, _)| *digest);
            let Some(dropped) = oldest.and_then(|digest| all.remove(&digest)) else { break };
            total -= dropped.bytes.capacity();
        }
        all.insert(digest, Staged { used: now, ..staged });
        Ok(length as u64)
    }

    /// The command with this digest. It stays, for a submission whose answer is lost. Bytes that do not match the digest are dropped.
    pub(crate) fn command(&self, digest: &[u8]) -> Option<Bytes> {
        let bytes = Bytes::from(self.0.lock().get(digest)?.bytes.clone());
        if Sha256::digest(&bytes)[..] == *digest {
            return Some(bytes);
        }
        self.0.lock().remove(digest);
        None
    }

    /// Drops commands that nobody has added to for long.
    pub(crate) fn expire(&self, now: Instant) {
        self.0.lock().retain(|_, staged| now.saturating_duration_since(staged.used) < STAGED_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(command: &[u8], offset: usize, piece: &[u8]) -> StagePieceRequest {
        let digest = Sha256::digest(command).to_vec().into();
        StagePieceRequest { digest, offset: offset as u64, piece: piece.to_vec().into() }
    }

    #[test]
    fn an_upload_resumes_where_it_was_and_only_the_right_bytes_make_a_command() {
        let (staging, now, digest) = (Staging::default(), Instant::now(), Sha256::digest(b"abcdef"));
        let append = |offset, bytes: &[u8]| staging.append(&piece(b"abcdef", offset, bytes), now).unwrap();
        assert_eq!([append(0, b"ab"), append(0, b"ab"), append(4, b"ef"), append(0, b"")], [2; 4]);
        assert_eq!(append(2, b"wxyz"), 6);
        assert_eq!((staging.command(&digest), append(0, b"")), (None, 0));
        assert_eq!([append(0, b"abc"), append(3, b"def")], [3, 6]);
        assert_eq!(staging.command(&digest).as_deref(), Some(&b"abcdef"[..]));
        staging.expire(now + STAGED_FOR);
        assert_eq!(staging.command(&digest), None);
    }

    #[test]
    fn staged_bytes_are_bounded_for_one_command_and_for_all() {
        let (staging, began, large) = (Staging::default(), Instant::now(), vec![0; COMMAND_BYTES]);
        for number in 0..=(STAGED_BYTES / COMMAND_BYTES) as u8 {
            let now = began + std::time::Duration::from_secs(number.into());
            staging.append(&piece(&[number], 0, &large), now).unwrap();
        }
        assert_eq!(staging.append(&piece(&[0], 0, b""), began), Ok(0), "the oldest is dropped");
        assert!(staging.append(&piece(&[1], COMMAND_BYTES, b"x"), began).is_err());
    }
}
