//! DiMLS groups at a gateway: kept on its own disk, brought to other gateways whenever there is a way, without any cluster.
//!
//! `stream` is the rule of one stream, pure, and `store` keeps streams and `dgroups`. `api` serves clients, `exchange` other gateways, and `link` pulls from
//! them by the rules of `pull`. `parts` puts storage and links together, for a gateway in front of a cluster as well as for one without, which
//! `server` is. The other modules of the gateway use what is named here.

mod api;
mod dgroups;
mod exchange;
mod limits;
mod link;
mod parts;
mod pull;
mod schema;
mod server;
mod store;
mod stream;
mod subscription;

pub(crate) use api::DimlsApi;
pub(crate) use exchange::Exchange;
pub(crate) use limits::PEERS_MAX;
pub use limits::{DROPPED_TIMEOUT, STREAM_BYTES_MAX, TOTAL_BYTES_MAX};
pub use parts::{DimlsParts, DimlsStartError};
pub use server::{MeshGateway, MeshParts};
pub use store::Bounds;
