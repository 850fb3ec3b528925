//! How all servers of a gateway speak HTTP/2.

use service_kit::net::Incoming;
use tonic::transport::Server;

use crate::limits::{
    CLIENT_CONNECTION_WINDOW, CLIENT_FRAME_BYTES, CLIENT_STREAM_WINDOW, STREAMS_PER_CONNECTION_MAX,
};

/// A server for these connections. It sends no pings: the connections of clients do that themselves.
pub(crate) fn server(incoming: &Incoming) -> Server {
    Server::builder()
        .max_connection_age(incoming.connection_age())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_frame_size(CLIENT_FRAME_BYTES)
        .initial_stream_window_size(CLIENT_STREAM_WINDOW)
        .initial_connection_window_size(CLIENT_CONNECTION_WINDOW)
}
