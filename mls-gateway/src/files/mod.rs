//! Attachments: encrypted files that clients upload and download by their SHA-256.
//!
//! Invariants: a file can be read only after all of it has matched its hash. Once a store has it, no later upload changes its
//! owner (`ownership`), and only that owner its expiry (`renewal`). Only its region and sites write it to a disk. No message waits for a file.
//!
//! `http` authenticates, and `transfer` decides where a file goes or comes from. `store` keeps files in a `folder` or a `bucket`, `exchange`
//! reaches the stores of other gateways, `search` finds a file in them, and `site` moves files over an uplink.

mod announced;
mod backend;
mod bucket;
mod damage;
mod exchange;
mod folder;
mod http;
mod lanes;
mod ledger;
mod ownership;
mod parts;
mod probe;
mod range;
mod record;
mod refusal;
mod renewal;
mod search;
mod site;
mod spool;
mod store;
mod sweep;
mod throttle;
mod time;
mod transfer;
mod volume;

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::stream::BoxStream;
use tokio_util::task::AbortOnDropHandle;

pub use self::bucket::BucketConfig;
pub(crate) use self::http::{FilesLayer, GROUP_KEY, REASON_KEY, RECEIVED_KEY};
use self::{parts::Parts, site::Site, store::Store, throttle::Throttle};
use crate::delivery::Delivery;

/// The clients' limit, and the tag of AES-GCM.
const FILE_BYTES_MAX: u64 = 32 * 1024 * 1024 + 16;
/// What is read from or written to a disk at once.
const CHUNK_BYTES: usize = 128 * 1024;
/// What is sent to another gateway at once.
const PART_BYTES_MAX: usize = 512 * 1024;
/// A transfer that makes no progress for this long is ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

type Hash = [u8; 32];
type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Where a gateway stores attachments, and how many. Without a folder and a bucket it uses the stores of other gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesConfig {
    /// With a bucket, it holds only unfinished uploads.
    pub folder: Option<PathBuf>,
    pub bucket: Option<BucketConfig>,
    pub lifetime: Duration,
    /// By default half of a folder's volume, and no limit for a bucket.
    pub store_bytes: Option<u64>,
    /// By default 1 GiB, or a quarter of the store if that is less.
    pub person_bytes: Option<u64>,
    /// Bytes per second, for each direction.
    pub person_rate: u64,
}

impl Default for FilesConfig {
    fn default() -> Self {
        Self {
            folder: None,
            bucket: None,
            // The longest lease that nodes grant by default, so that a site finds what was sent while it was away.
            lifetime: Duration::from_secs(90 * 24 * 3600),
            store_bytes: None,
            person_bytes: None,
            person_rate: 8 * 1024 * 1024,
        }
    }
}

/// The attachments of one gateway.
pub struct Files {
    /// Names this gateway's store at the nodes.
    id: Bytes,
    delivery: Arc<Delivery>,
    store: Option<Arc<Store>>,
    parts: Parts,
    site: Option<Site>,
    throttle: Arc<Throttle>,
    /// By peer, so that a stalled region holds up no other.
    lanes: lanes::Lanes<exchange::Peer>,
}

/// The attachments, for the parts of a gateway that start before them.
#[derive(Clone, Default)]
pub(crate) struct LaterFiles(Arc<OnceLock<Weak<Files>>>);

impl LaterFiles {
    pub(crate) fn set(&self, files: &Arc<Files>) {
        self.0.get_or_init(|| Arc::downgrade(files));
    }

    pub(crate) fn get(&self) -> Option<Arc<Files>> {
        self.0.get()?.upgrade()
    }
}

impl Files {
    pub(crate) fn start(
        config: &FilesConfig,
        delivery: Arc<Delivery>,
    ) -> io::Result<(Arc<Self>, AbortOnDropHandle<()>)> {
        let store = Store::open(config, &delivery)?.map(Arc::new);
        let registry = delivery.demls.clone();
        let id = registry
            .as_ref()
            .map_or_else(|| delivery.rng.bytes(), |registry| registry.store().gateway_id().0);
        let site = store.clone().zip(registry).filter(|_| delivery.cluster.uplink().is_some());
        let files = Arc::new(Self {
            id: id.to_vec().into(),
            site: site.map(|(store, registry)| Site::open(store, registry)).transpose()?,
            store,
            parts: Parts::default(),
            throttle: Arc::new(Throttle::new(config.person_rate)),
            lanes: lanes::Lanes::new(exchange::PARTS_MAX),
            delivery,
        });
        Ok((Arc::clone(&files), AbortOnDropHandle::new(tokio::spawn(files.run()))))
    }

    async fn run(self: Arc<Self>) {
        let Some(store) = &self.store else { return };
        let exchanging = async {
            match &self.site {
                Some(site) => site.run(&self).await,
                None => self.offer_store().await,
            }
        };
        tokio::join!(
            exchanging,
            self.keep_time(store),
            store.keep_probing(),
            store.keep_sweeping(),
            store.keep_erasing(),
            self.parts.keep_tidy(store)
        );
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
