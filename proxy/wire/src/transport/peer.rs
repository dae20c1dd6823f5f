//! What a proxy can learn about a peer: from TCP, and from the control plane.

use crate::tls::AbortableSocket;
use proxy_core::util::net;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The retransmissions that mark a host as unreachable. A single one may follow an ordinary loss.
const UNREACHABLE_AFTER: u8 = 2;
/// The round-trip time of a distant peer. Within a region, queues drain and losses are repaired
/// quickly, so more connections would only cost memory and batching.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(5);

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
}

impl TcpPath {
    /// Returns `None` if the connection has been reset.
    pub fn of(socket: &AbortableSocket) -> Option<Self> {
        let socket = socket.get_ref();
        Some(Self {
            local: socket.local_addr().ok()?,
            remote: socket.peer_addr().ok()?,
        })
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
