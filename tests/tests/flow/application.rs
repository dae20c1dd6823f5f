//! A client and a server that hand both ends of each stream to the test. Neither lets a stalled
//! stream block another.

mod credit;
mod http1;
mod http2;
mod progress;

mod stream;

mod server;

mod client;

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpSocket;

pub(crate) use client::Client;
pub(crate) use credit::CreditLog;
pub(crate) use server::Server;
pub(crate) use stream::{Direction, ENDLESS, MAX_MESSAGE, Pipe, Stream};

/// With the kernel's autotuning, a thousand stalled sockets would hold gigabytes.
const SOCKET_BUFFER: u32 = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP/1.1 with a `Content-Length`.
    Http1,
    /// HTTP/1.1 with one chunk for each message.
    Chunked,
    /// HTTP/1.1 after `101 Switching Protocols`.
    Upgrade,
    Http2,
    /// HTTP/2 with gRPC's headers and trailers.
    Grpc,
    Tcp,
}

impl Protocol {
    pub(crate) const ALL: [Self; 6] = [
        Self::Http1,
        Self::Chunked,
        Self::Upgrade,
        Self::Http2,
        Self::Grpc,
        Self::Tcp,
    ];
    /// One protocol for each port of the server.
    pub(crate) const BASIC: [Self; 3] = [Self::Http1, Self::Http2, Self::Tcp];

    /// Returns whether the download may start before the upload has ended.
    pub(crate) fn is_duplex(self) -> bool {
        !matches!(self, Self::Http1 | Self::Chunked)
    }
}

/// The addresses of the server, or of a proxy in front of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listeners {
    pub(crate) http1: SocketAddr,
    pub(crate) http2: SocketAddr,
    pub(crate) tcp: SocketAddr,
}

impl Listeners {
    pub(crate) fn allocate(ip: IpAddr) -> Self {
        let [http1, http2, tcp] = [(); 3].map(|()| (ip, maille_tests::ports::free().port()).into());
        Self { http1, http2, tcp }
    }
}

/// Returns a socket to connect to `address`, or to listen there. Beyond loopback, bounded buffers
/// would cap the speed.
fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    if address.ip().is_loopback() {
        socket.set_send_buffer_size(SOCKET_BUFFER)?;
        socket.set_recv_buffer_size(SOCKET_BUFFER)?;
    }
    socket.set_nodelay(true)?;
    Ok(socket)
}
