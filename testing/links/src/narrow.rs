//! Sockets with small segments and a small window. The kernel sizes a sender's buffer by its segments, and on loopback an ordinary
//! socket takes megabytes at once: minutes of a satellite line, which the sender would believe to be on their way.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, TcpStream, lookup_host};

use crate::limits::{CONNECTIONS_MAX, NARROW_WINDOW_BYTES, SEGMENT_BYTES};

/// Listens on a free port of loopback. Accepted connections inherit the options.
pub(crate) fn listen() -> io::Result<TcpListener> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let socket = socket(address)?;
    socket.bind(&address.into())?;
    socket.listen(CONNECTIONS_MAX as i32)?;
    Ok(socket.into())
}

/// Connects to `target` (host:port).
pub(crate) async fn connect(target: &str) -> io::Result<TcpStream> {
    let address = lookup_host(target).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    TcpSocket::from_std_stream(socket(address)?.into()).connect(address).await
}

/// Both options have to be set before the handshake, which announces them.
fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(NARROW_WINDOW_BYTES)?;
    socket.set_tcp_mss(SEGMENT_BYTES as u32)?;
    Ok(socket)
}
