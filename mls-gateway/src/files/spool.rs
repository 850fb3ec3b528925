//! The body of an upload: read in pieces, hashed, and written to a temporary file.

use std::{
    fs,
    io::{self, Seek, SeekFrom, Write},
    path::PathBuf,
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http_body_util::BodyExt;
use ring::digest::{Context, SHA256};
use tempfile::{NamedTempFile, TempPath};
use tokio::time::timeout;
use tonic::body::Body;

use super::{CHUNK_BYTES, Hash, IDLE_TIMEOUT, blocking, record::HEADER_BYTES, refusal::Refusal};

/// Completes when the caller's device is revoked.
pub(super) type Revoked = BoxFuture<'static, Refusal>;

pub(super) struct Upload {
    body: Body,
    /// What is left of the last frame.
    frame: Bytes,
    /// Of the announced length.
    left: u64,
    revoked: Revoked,
}

impl Upload {
    pub(super) fn new(body: Body, size: u64, revoked: Revoked) -> Self {
        Self { body, frame: Bytes::new(), left: size, revoked: revoked.fuse().boxed() }
    }

    /// The bytes that have yet to be read.
    pub(super) fn left(&self) -> u64 {
        self.left
    }

    /// Replaces the content of `piece` with the next `most` bytes, or the rest. Returns whether there were any. After a failure, `piece` has
    /// what has arrived.
    pub(super) async fn read(&mut self, piece: &mut Vec<u8>, most: usize) -> Result<bool, Refusal> {
        let wanted = most.min(self.left as usize);
        piece.clear();
        piece.reserve_exact(wanted);
        while piece.len() < wanted {
            if self.frame.is_empty() {
                let frame = tokio::select! {
                    biased;
                    refusal = &mut self.revoked => return Err(refusal),
                    frame = timeout(IDLE_TIMEOUT, self.body.frame()) => frame,
                };
                let Ok(Some(Ok(frame))) = frame else { return Err(Refusal::interrupted()) };
                self.frame = frame.into_data().unwrap_or_default();
            }
            piece.extend_from_slice(&self.frame.split_to(self.frame.len().min(wanted - piece.len())));
        }
        self.left -= wanted as u64;
        Ok(wanted > 0)
    }

    /// Copies the rest to `sink`, and fails unless it has this hash.
    pub(super) async fn verify_into<W: Write + Send + 'static>(
        &mut self,
        hash: &Hash,
        mut sink: W,
    ) -> Result<W, Refusal> {
        // Unlike `sha2`, `ring` has assembly for CPUs without SHA instructions.
        let (mut piece, mut hasher) = (Vec::new(), Context::new(&SHA256));
        while self.read(&mut piece, CHUNK_BYTES).await? {
            (piece, hasher, sink) = blocking(move || {
                hasher.update(&piece);
                sink.write_all(&piece).map(|()| (piece, hasher, sink))
            })
            .await?;
        }
        if hasher.finish().as_ref() == hash { Ok(sink) } else { Err(Refusal::mismatch()) }
    }

    /// Writes the verified file into `folder`, behind room for its header.
    pub(super) async fn spool(&mut self, hash: &Hash, folder: PathBuf) -> Result<TempPath, Refusal> {
        let create = move || -> io::Result<_> {
            fs::create_dir_all(&folder)?;
            let mut file = NamedTempFile::new_in(folder)?;
            file.seek(SeekFrom::Start(HEADER_BYTES)).map(|_| file)
        };
        Ok(self.verify_into(hash, blocking(create).await?).await?.into_temp_path())
    }
}
