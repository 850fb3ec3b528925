//! TCP of the operating system behind [`crate::net::Network`].

use std::{
    collections::VecDeque,
    io,
    net::{Ipv4Addr, SocketAddr},
};

use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, lookup_host},
    time::{sleep, timeout},
};

use crate::{
    limits::{ACCEPT_BACKOFF, CONNECT_TIMEOUT, LISTEN_BACKLOG, NEXT_ADDRESS_AFTER},
    linger::Lingering,
    net::{Incoming, Io, Network},
    open_files::Headroom,
};

#[derive(Debug)]
pub(crate) struct TcpNetwork;

impl Network for TcpNetwork {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        async move {
            let connecting = async { connect(lookup_host(&address).await?.collect()).await };
            let stream = timeout(CONNECT_TIMEOUT, connecting)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                .map_err(|error| named(&error, "cannot connect to", &address))?;
            stream.set_nodelay(true)?;
            let peer = stream.peer_addr().ok();
            Ok(Io::new(stream, peer))
        }
        .boxed()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        async move {
            let listener =
                bind(&address).await.map_err(|error| named(&error, "cannot listen on", &address))?;
            let local = listener.local_addr()?;
            Ok(Incoming::new(
                local,
                stream::unfold(listener, |listener| async { Some((accept(&listener).await, listener)) }),
            ))
        }
        .boxed()
    }
}

/// Connects to whichever of a name's addresses answers first. The next one is tried as soon as one has failed or was silent for
/// [`NEXT_ADDRESS_AFTER`]; IPv6 and IPv4 take turns, because often one of them leads nowhere.
async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let first_is_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (mut next, mut other): (VecDeque<_>, VecDeque<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == first_is_ipv6);
    let mut attempts = FuturesUnordered::new();
    let mut failure = no_address();
    loop {
        if let Some(address) = next.pop_front().or_else(|| other.pop_front()) {
            attempts.push(TcpStream::connect(address));
            std::mem::swap(&mut next, &mut other);
        }
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if !(next.is_empty() && other.is_empty()) => {}
        }
    }
}

async fn bind(address: &str) -> io::Result<TcpListener> {
    let mut failure = no_address();
    for resolved in lookup_host(address).await? {
        match bind_to(resolved) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            // A name may stand for an address of a family that this machine does not have.
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn bind_to(address: SocketAddr) -> io::Result<TcpListener> {
    let (socket, address) = match address {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, address),
        SocketAddr::V6(any) => match TcpSocket::new_v6() {
            // [::] stands for every address that there is, and some machines have no IPv6.
            Err(_) if any.ip().is_unspecified() => {
                (TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, any.port()).into())
            }
            socket => (socket?, address),
        },
    };
    // A restarted process takes its port back at once, although old connections linger in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the name has no address")
}

async fn accept(listener: &TcpListener) -> Io {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Fails only on a connection that is already dead; reading it will tell.
                let _ = stream.set_nodelay(true);
                // An IPv4 address stays one, also where the listener is for IPv6 as well.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let headroom = Headroom::beside(&stream);
                return Io::new(Lingering::new(stream), Some(peer))
                    .with_headroom(headroom)
                    .expecting_request();
            }
            Err(error) if concerns_one_connection(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections; raise the limit of open files if this persists");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

fn named(error: &io::Error, what: &str, address: &str) -> io::Error {
    io::Error::new(error.kind(), format!("{what} {address}: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_reach_the_other_side_and_the_peer_is_known() {
        let mut incoming = TcpNetwork.listen("127.0.0.1:0".into()).await.unwrap();
        let mut client = TcpNetwork.dial(incoming.local_addr().to_string()).await.unwrap();
        let mut server = incoming.next().await.unwrap().unwrap();
        client.write_all(b"hello").await.unwrap();
        let mut got = [0; 5];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"hello");
        assert_eq!(client.peer(), Some(incoming.local_addr()));
        assert!(server.peer().is_some());
    }

    /// A socket of this machine that answers no SYN: its queue is full, and nobody takes anything out of it.
    async fn silent() -> (SocketAddr, TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let (address, mut queued) = (listener.local_addr().unwrap(), Vec::new());
        while let Ok(connected) = timeout(NEXT_ADDRESS_AFTER, TcpStream::connect(address)).await {
            queued.push(connected.unwrap());
        }
        (address, listener, queued)
    }

    #[tokio::test]
    async fn a_name_with_dead_addresses_and_a_living_one_is_reached_quickly() {
        let closed = TcpNetwork.listen("127.0.0.1:0".into()).await.unwrap().local_addr();
        let (silent, _listener, _queued) = silent().await;
        let living = TcpNetwork.listen("127.0.0.1:0".into()).await.unwrap();
        let addresses = vec![closed, silent, silent, closed, living.local_addr()];
        let reached = timeout(CONNECT_TIMEOUT / 2, connect(addresses)).await.expect("quickly").unwrap();
        assert_eq!(reached.peer_addr().unwrap(), living.local_addr());
        let refused = connect(vec![closed, closed]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect(Vec::new()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn whoever_listens_on_all_addresses_is_reached_over_ipv4() {
        let mut incoming = TcpNetwork.listen("[::]:0".into()).await.unwrap();
        let address = format!("127.0.0.1:{}", incoming.local_addr().port());
        let _client = TcpNetwork.dial(address).await.unwrap();
        let peer = incoming.next().await.unwrap().unwrap().peer().unwrap();
        assert!(peer.is_ipv4(), "{peer}");
    }

    #[tokio::test]
    async fn errors_name_the_address() {
        let incoming = TcpNetwork.listen("127.0.0.1:0".into()).await.unwrap();
        let address = incoming.local_addr().to_string();
        let error = TcpNetwork.listen(address.clone()).await.unwrap_err();
        assert!(error.to_string().contains(&address), "{error}");
        // Bound, so that the port stays ours, and not listening.
        let deaf = TcpSocket::new_v4().unwrap();
        deaf.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = deaf.local_addr().unwrap().to_string();
        let error = TcpNetwork.dial(address.clone()).await.unwrap_err();
        assert!(error.to_string().contains(&address), "{error}");
    }
}
