//! How all servers of a gateway speak HTTP/2.

use service_kit::net::Incoming;
use tonic::transport::Server;

use crate::limits::{
    CLIENT_CONNECTION_WINDOW, CLIENT_FRAME_BYTES, CLIENT_STREAM_WINDOW, KEEP_ALIVE_INTERVAL,
    KEEP_ALIVE_TIMEOUT, STREAMS_PER_CONNECTION_MAX,
};

/// A server for these connections.
pub(crate) fn server(incoming: &Incoming) -> Server {
    Server::builder()
        .max_connection_age(incoming.connection_age())
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL * 10))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT * 5))
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_frame_size(CLIENT_FRAME_BYTES)
        .initial_stream_window_size(CLIENT_STREAM_WINDOW)
        .initial_connection_window_size(CLIENT_CONNECTION_WINDOW)
}
