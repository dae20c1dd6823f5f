//! What a proxy can learn about a peer: from TCP, and from the control plane.

use super::MAX_FRAME_SIZE;
use crate::tls::AbortableSocket;
use proxy_core::util::net;
use rustls::ConnectionCommon;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The retransmissions that mark a host as unreachable. A single one may follow an ordinary loss.
const UNREACHABLE_AFTER: u8 = 2;
/// The round-trip time of a distant peer. Within a region, queues drain and losses are repaired
/// quickly, so more connections would only cost memory and batching.
pub(super) const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(5);
/// The frame size and the kernel's send queue on a distant path. A new stream waits behind both,
/// and a lossy path sends about this much in a round trip. HTTP/2 allows no lower frame size.
const DISTANT_QUEUE: u32 = 16 * 1024;
/// Fits one such frame and the small ones before it.
const DISTANT_TLS_BUFFER: usize = DISTANT_QUEUE as usize + 1024;

/// An endpoint's entry in the current configuration.
pub trait Listing: Debug + Send + Sync {
    /// Returns whether the control plane has removed the endpoint, or reports it as unhealthy.
    fn is_withdrawn(&self) -> bool;
}

/// The sidecar that a client is connected to.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) path: TcpPath,
    pub(super) listing: Arc<dyn Listing>,
    /// Whether it is in a peered mesh.
    pub(super) is_remote: bool,
}

/// The addresses of a TCP connection, by which the kernel reports on it.
#[derive(Debug, Clone, Copy)]
pub struct TcpPath {
    local: SocketAddr,
    remote: SocketAddr,
    has_short_queues: bool,
}

impl TcpPath {
    /// Returns `None` if the connection has been reset.
    pub(crate) fn of(socket: &TcpStream) -> Option<Self> {
        Some(Self {
            local: socket.local_addr().ok()?,
            remote: socket.peer_addr().ok()?,
            has_short_queues: false,
        })
    }

    /// Returns a socket's path, and shortens its send queues if the other host is distant. Data
    /// then waits in `h2`, where streams take turns.
    pub fn tune<D>(socket: &AbortableSocket, tls: &mut ConnectionCommon<D>) -> Option<Self> {
        let mut path = Self::of(socket.get_ref())?;
        path.has_short_queues = path.is_distant();
        if path.has_short_queues {
            net::limit_unsent(socket.get_ref(), DISTANT_QUEUE);
            tls.set_buffer_limit(Some(DISTANT_TLS_BUFFER));
        }
        Some(path)
    }

    /// Returns the frame size to advertise to a sidecar.
    pub(super) fn frame_size(path: Option<Self>) -> u32 {
        if path.is_some_and(|it| it.has_short_queues) {
            DISTANT_QUEUE
        } else {
            MAX_FRAME_SIZE
        }
    }

    /// Returns whether the peer is on this host.
    pub(super) fn is_local(self) -> bool {
        let peer = self.remote.ip().to_canonical();
        peer.is_loopback() || net::is_local(peer)
    }

    /// Returns whether the other host is far away. False if that is unknown.
    pub(super) fn is_distant(self) -> bool {
        net::min_round_trip(self.local, self.remote) >= Some(DISTANT_ROUND_TRIP)
    }

    /// Returns whether the other host has stopped acknowledging packets. False if that is unknown.
    pub(super) fn is_unreachable(self) -> bool {
        net::retransmissions(self.local, self.remote).is_ok_and(|count| count >= UNREACHABLE_AFTER)
    }
}
