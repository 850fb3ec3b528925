//! What a store needs of a folder or a bucket.

use std::{io, ops::Range, path::Path};

use futures::stream::BoxStream;

use super::Chunks;

pub(super) struct Listed {
    pub key: String,
    pub modified_ms: u64,
}

pub(super) type Listing = BoxStream<'static, io::Result<Listed>>;

#[tonic::async_trait]
pub(super) trait Backend: Send + Sync {
    /// Stores a local file atomically and durably. It may move the file.
    async fn put(&self, key: &str, spooled: &Path, bytes: u64) -> io::Result<()>;

    /// Stores a few bytes durably. A crash can leave the object empty.
    async fn write(&self, key: &str, content: Vec<u8>) -> io::Result<()>;

    /// Creates an empty object, durably.
    async fn mark(&self, key: &str) -> io::Result<()> {
        self.write(key, Vec::new()).await
    }

    async fn has(&self, key: &str) -> io::Result<bool>;

    /// Fails with `NotFound` if there is no such object. The range is not empty.
    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Chunks>;

    /// Succeeds if there is no such object.
    async fn delete(&self, key: &str) -> io::Result<()>;

    /// All objects under a prefix, at any depth.
    fn list(&self, prefix: &str) -> Listing;
}
