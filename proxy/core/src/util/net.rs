//! Socket helpers: listen, accept, original destination, connect and reset.

mod buffers;
mod chunk;
mod dead_peers;
mod dialer;
mod service_manager;
mod listening;
mod sock_diag;
mod prefixed;
mod redirected;
mod source_ports;
mod transparent;

pub use buffers::limit_unsent;
pub use chunk::{MAX_CHUNK, poll_chunk};
pub use dead_peers::close_dead_peers;
pub use dialer::Dialer;
pub use listening::other_user_listens;
pub use prefixed::Prefixed;
pub use redirected::{has_virtual_routes, is_local, is_redirected, source_address};
pub use service_manager::{ServiceManager, notify_ready};
pub use sock_diag::{
    SockDiag, SocketOwner, is_trusted_uid, listen_addresses, min_round_trip, retransmissions,
    unacknowledged_bytes,
};
pub(crate) use source_ports::ephemeral_ports;
pub use transparent::{TransparentSockets, acquire_capability, drop_capability, is_transparent};

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

/// The listen backlog. It fits a burst of a few thousand clients, within the kernel's own limit.
const BACKLOG: i32 = 4_096;
/// Backoff when file descriptors are exhausted. `accept` then fails at once, so the proxy would
/// spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Idle time before TCP keepalive starts, which detects peers whose host is gone. It also preserves
/// the conntrack entry of a redirected connection. After a half-close, the kernel drops that entry
/// after 60 s of silence (`nf_conntrack_tcp_timeout_close_wait`), and a pending response is lost.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The peer counts as gone after 15 minutes without a reply. TCP retransmits data for as long, so
/// an idle connection survives every network pause that a busy one survives.
const KEEPALIVE_PROBES: u32 = 90;
/// The well-known NAT64 prefix, which always stands for a public IPv4 address (RFC 6052 §3.1).
const NAT64_PREFIX: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// The reason why a connection could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// The kernel returned an error.
    #[error("cannot connect to {address}: {kind}")]
    Refused {
        /// The destination.
        address: SocketAddr,
        /// The kernel's error.
        kind: io::ErrorKind,
    },
    /// The connection closed immediately after it opened.
    #[error("the connection closed immediately: {0}")]
    Closed(io::ErrorKind),
    /// There was no address to try.
    #[error("there is no address to connect to")]
    NoAddress,
    /// The server did not respond in time.
    #[error("connecting to {address} timed out after {timeout:?}")]
    TimedOut {
        /// The destination.
        address: SocketAddr,
        /// The timeout that expired.
        timeout: Duration,
    },
}

/// Returns whether an address is public. Cluster networks are private, shared (RFC 6598) or
/// reserved.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let shared = first == 100 && (64..128).contains(&second);
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || shared || first >= 224)
        }
        IpAddr::V6(v6) => {
            let segments = v6.segments();
            segments[0] & 0xe000 == 0x2000 || segments.starts_with(&NAT64_PREFIX)
        }
    }
}

/// Binds a listener. With `reuse_port`, several sockets may listen on one address, and the kernel
/// balances connections across them.
pub fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    listen_on(socket, address, reuse_port)
}

fn listen_on(socket: Socket, address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        // IPv4 has its own listener. A dual-stack socket would show IPv4 peers as mapped addresses.
        socket.set_only_v6(true)?;
    }
    set_socket_options(&socket)?;
    buffers::limit_send_queue(&socket);
    if address.ip().is_loopback() {
        buffers::limit_receive_buffer(&socket, address.ip());
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Accepts the next connection. Skips per-connection errors, and backs off when out of descriptors.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        let error = match listener.accept().await {
            Ok((stream, peer)) => match configure_accepted(&stream) {
                Ok(()) => return (stream, peer),
                Err(error) => error,
            },
            Err(error) => error,
        };
        handle_accept_error(error).await;
    }
}

fn configure_accepted(stream: &TcpStream) -> io::Result<()> {
    // Linux copies the listener's options. Only a listener from elsewhere may lack them.
    if !stream.nodelay().unwrap_or(false) {
        set_socket_options(stream)?;
    }
    dead_peers::watch(stream)
}

/// Accepts the connections that are queued now, which closing the listener would reset.
pub fn accept_queued(listener: &TcpListener) -> impl Iterator<Item = (TcpStream, SocketAddr)> {
    let accept = move |_| {
        let (socket, peer) = SockRef::from(listener).accept().ok()?;
        socket.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(socket.into()).ok()?, peer.as_socket()?))
    };
    (0..BACKLOG).map_while(accept)
}

/// Like [`accept`], for a Unix socket.
pub async fn accept_unix(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => handle_accept_error(error).await,
        }
    }
}

async fn handle_accept_error(error: io::Error) {
    if is_connection_error(&error) {
        tracing::debug!(%error, "connection closed before it was accepted");
    } else {
        tracing::warn!(%error, "cannot accept connections; raise the open file limit if this continues");
        tokio::time::sleep(ACCEPT_BACKOFF).await;
    }
}

/// Returns whether an `accept` error concerns one connection rather than the listener.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted
            | Kind::ConnectionReset
            | Kind::InvalidInput
            | Kind::NotConnected
            | Kind::TimedOut
            | Kind::Interrupted
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
    )
}

/// Returns the destination before redirection, or the local address if there was no redirection.
pub fn original_destination(stream: &TcpStream) -> io::Result<SocketAddr> {
    let local = stream.local_addr()?;
    let socket = SockRef::from(stream);
    let original = if local.is_ipv6() {
        socket.original_dst_v6()
    } else {
        socket.original_dst_v4()
    };
    // Without connection tracking, or without an entry, there was no redirection.
    let original = original.ok().and_then(|address| address.as_socket());
    Ok(original.unwrap_or(local))
}

/// Connects with a timeout.
pub async fn connect(address: SocketAddr, timeout: Duration) -> Result<TcpStream, ConnectError> {
    let connecting = source_ports::connect(None, address, |_| Ok(()));
    connect_with(connecting, address, timeout).await
}

/// Like [`connect`], but holds back the last ACK of the handshake for up to 200 ms, until the first
/// write. The server then finds those bytes as soon as it accepts the connection.
pub async fn connect_to_send(
    address: SocketAddr,
    timeout: Duration,
) -> Result<TcpStream, ConnectError> {
    let connecting = source_ports::connect(None, address, |socket| {
        // Only an optimization, which sandboxed kernels may lack.
        SockRef::from(socket).set_tcp_quickack(false).ok();
        Ok(())
    });
    connect_with(connecting, address, timeout).await
}

fn socket_for(address: IpAddr) -> io::Result<TcpSocket> {
    match address {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    }
}

async fn connect_with(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    address: SocketAddr,
    timeout: Duration,
) -> Result<TcpStream, ConnectError> {
    let refused = |error: io::Error| ConnectError::Refused {
        address,
        kind: error.kind(),
    };
    let stream = tokio::time::timeout(timeout, connecting)
        .await
        .map_err(|_| ConnectError::TimedOut { address, timeout })?
        .map_err(refused)?;
    set_socket_options(&stream).map_err(refused)?;
    dead_peers::watch(&stream).map_err(refused)?;
    buffers::limit_send_queue(&stream);
    Ok(stream)
}

/// Enables `TCP_NODELAY` and TCP keepalive.
fn set_socket_options(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// Closes the connection with a reset, so that the peer does not mistake it for complete.
pub fn reset(stream: TcpStream) {
    reset_on_close(&stream);
}

/// Makes the kernel send a reset when the socket is closed.
pub fn reset_on_close(stream: &TcpStream) {
    if let Err(error) = stream.set_zero_linger() {
        tracing::debug!(%error, "connection closed before it could be reset");
    }
}

/// Returns a future that completes when the kernel has sent all bytes that were written.
pub fn wait_until_sent(stream: &TcpStream) -> impl Future<Output = ()> + use<> {
    // With this low-water mark, the socket is writable only while no byte is unsent.
    let configured = SockRef::from(stream).set_tcp_notsent_lowat(1);
    let stream = configured.and_then(|()| duplicate(stream));
    async move {
        if let Ok(stream) = stream {
            stream.writable().await.ok();
        }
    }
}

/// Returns a future that completes when the connection breaks.
pub fn wait_until_broken(stream: &TcpStream) -> impl Future<Output = ()> + use<> {
    let stream = duplicate(stream);
    async move {
        match stream {
            Ok(stream) => drop(stream.ready(Interest::ERROR).await),
            // Without a free descriptor, only the next write can find out.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Returns another descriptor of the same socket, for which the runtime has cached no readiness.
fn duplicate(stream: &TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(SockRef::from(stream).try_clone()?.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::AsyncReadExt;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let address = listener.local_addr().unwrap();
        let client = connect(address, Duration::from_secs(5)).await.unwrap();
        (client, accept(&listener).await.0)
    }

    #[tokio::test]
    async fn a_connection_that_was_not_redirected_has_its_local_address() {
        let (_client, server) = pair().await;
        assert_eq!(
            original_destination(&server).unwrap(),
            server.local_addr().unwrap()
        );
    }

    #[tokio::test]
    async fn a_reset_is_seen_as_a_reset() {
        let (mut client, server) = pair().await;
        reset(server);
        let error = client.read(&mut [0; 1]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn accept_sets_the_options_that_its_listener_lacks() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (server, _) = accept(&listener).await;
        assert!(server.nodelay().unwrap() && SockRef::from(&server).keepalive().unwrap());
    }

    #[tokio::test]
    async fn keepalive_probes_precede_the_conntrack_timeout() {
        let (client, server) = pair().await;
        for stream in [client, server] {
            let socket = SockRef::from(&stream);
            assert!(socket.keepalive().unwrap());
            let idle = socket.tcp_keepalive_time().unwrap();
            // One probe may be lost.
            let second_probe = idle + socket.tcp_keepalive_interval().unwrap();
            assert!(second_probe < Duration::from_secs(60), "{second_probe:?}");
        }
    }

    #[tokio::test]
    async fn an_idle_connection_survives_a_pause_of_15_minutes() {
        let (client, server) = pair().await;
        for stream in [client, server] {
            let socket = SockRef::from(&stream);
            let probes = socket.tcp_keepalive_retries().unwrap();
            let timeout = probes * socket.tcp_keepalive_interval().unwrap();
            assert!(timeout >= Duration::from_secs(15 * 60), "{timeout:?}");
        }
    }

    #[tokio::test]
    async fn dialer_does_not_try_other_addresses_after_a_timeout() {
        let busy = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        busy.bind(&any.into()).unwrap();
        // The kernel queues one connection, and makes further ones wait.
        busy.listen(0).unwrap();
        let address = busy.local_addr().unwrap().as_socket().unwrap();
        let _queued = connect(address, Duration::from_secs(5)).await.unwrap();
        let other = listen(any, false).unwrap();
        let dialer = Dialer::new(vec![address, other.local_addr().unwrap()]);
        let result = dialer.connect(Duration::from_millis(100)).await;
        let error = result.unwrap_err();
        assert!(matches!(error, ConnectError::TimedOut { .. }), "{error}");
    }

    #[tokio::test]
    async fn refused_connection_error_names_the_address() {
        let listener = listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let error = connect(address, Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("cannot connect to {address}: connection refused")
        );
    }
}
