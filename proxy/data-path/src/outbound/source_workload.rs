//! Source workload resolution on a multi-workload host. The kernel reports the UID that opened a
//! connection, and each UID belongs to one workload.

use super::uid_map::UidMap;
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::{Direction, Metrics};
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::net::{SockDiag, SocketOwner};
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The reason why a connection is not attributed to a workload. It is the `reason` label in
/// metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceError {
    /// The user belongs to no workload.
    UnmappedUser(u32),
    /// The user belongs to another workload.
    OtherWorkload(u32),
    /// The client closed the socket before the lookup.
    Closed,
    /// The kernel does not know the owner, or several users are candidates.
    Unknown,
}

impl SourceError {
    fn reason(self) -> &'static str {
        match self {
            Self::UnmappedUser(_) => "unclaimed_user",
            Self::OtherWorkload(_) => "another_workload",
            Self::Closed => "owner_gone",
            Self::Unknown => "owner_unknown",
        }
    }
}

/// Attributes connections to workloads. The whole process shares one.
#[derive(Debug)]
pub struct SourceResolver {
    sock_diag: SockDiag,
    uid_map: UidMap,
    /// Workload names, by index.
    names: Vec<String>,
    metrics: Metrics,
    /// Rate limit for logging rejected users.
    log_throttle: LogThrottle<u32>,
    /// The source and original destination of each connection being served.
    accepted: Mutex<HashSet<(SocketAddr, SocketAddr)>>,
    /// The workload index and listener count of each explicit listener address.
    listening: Mutex<HashMap<SocketAddr, (usize, usize)>>,
}

/// A guard that marks a connection as being served.
#[derive(Debug)]
pub(super) struct AcceptedGuard {
    resolver: Arc<SourceResolver>,
    socket: (SocketAddr, SocketAddr),
}

/// A guard that reserves an explicit listener's address.
#[derive(Debug)]
pub(super) struct AddressGuard {
    resolver: Arc<SourceResolver>,
    address: SocketAddr,
}

impl SourceResolver {
    /// Creates a resolver. `names` and `uid_map` use the same indexes. Fails if the kernel lacks
    /// `sock_diag`.
    pub fn new(names: Vec<String>, uid_map: UidMap, metrics: Metrics) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            sock_diag: SockDiag::new()?,
            uid_map,
            names,
            metrics,
            log_throttle: LogThrottle::default(),
            accepted: Mutex::default(),
            listening: Mutex::default(),
        }))
    }

    /// Returns the workload of a redirected connection. If there is none, counts and logs the
    /// rejection.
    pub(super) fn resolve(
        self: &Arc<Self>,
        stream: &TcpStream,
        destination: SocketAddr,
    ) -> Option<(usize, AcceptedGuard)> {
        let found = stream.peer_addr().and_then(|peer| {
            let is_accepted = |local| self.lock_accepted().contains(&(local, destination));
            self.sock_diag
                .redirected_owner(peer, destination, is_accepted)
        });
        let rejection = match found {
            Ok(SocketOwner::User(uid, local)) => match self.uid_map.workload_for(uid) {
                Some(index) => {
                    let socket = (local, destination);
                    self.lock_accepted().insert(socket);
                    let resolver = self.clone();
                    return Some((index, AcceptedGuard { resolver, socket }));
                }
                None => SourceError::UnmappedUser(uid),
            },
            Ok(SocketOwner::Closed) => SourceError::Closed,
            Ok(SocketOwner::Unknown) => SourceError::Unknown,
            Err(error) => {
                tracing::debug!(%error, "cannot determine the user that owns a connection");
                SourceError::Unknown
            }
        };
        self.reject(rejection, destination);
        None
    }

    /// Returns whether a connection may use an explicit listener of the workload `workload`. Other
    /// workloads' users may not. Unmapped users may, because a remote connection has no local user
    /// either.
    pub(super) fn allows(&self, workload: usize, stream: &TcpStream) -> bool {
        if !self.uid_map.has_entries() {
            return true;
        }
        let addresses = stream
            .peer_addr()
            .and_then(|peer| Ok((peer, stream.local_addr()?)));
        let Ok((peer, listener)) = addresses else {
            // The connection has closed.
            return false;
        };
        let rejection = match self.sock_diag.owner(peer, listener) {
            Ok(SocketOwner::User(uid, _)) => match self.uid_map.workload_for(uid) {
                Some(index) if index != workload => SourceError::OtherWorkload(uid),
                _ => return true,
            },
            Ok(SocketOwner::Closed) => SourceError::Closed,
            Ok(SocketOwner::Unknown) => return true,
            Err(error) => {
                tracing::debug!(%error, "cannot determine the user that owns a connection");
                SourceError::Unknown
            }
        };
        self.reject(rejection, listener);
        false
    }

    /// Reserves a listen address for one workload, excluding all others.
    pub(super) fn reserve(
        self: &Arc<Self>,
        workload: usize,
        address: SocketAddr,
    ) -> io::Result<AddressGuard> {
        let mut listening = self.listening.lock();
        let (index, count) = listening.entry(address).or_insert((workload, 0));
        if *index != workload {
            let other = self
                .names
                .get(*index)
                .map_or("another workload", |name| name);
            let text = format!("{other} on this host already listens on that address");
            return Err(io::Error::new(io::ErrorKind::AddrInUse, text));
        }
        *count += 1;
        let resolver = self.clone();
        Ok(AddressGuard { resolver, address })
    }

    fn reject(&self, rejection: SourceError, destination: SocketAddr) {
        let reason = rejection.reason();
        self.metrics.error(Direction::Outbound, "", reason);
        match rejection {
            SourceError::UnmappedUser(uid) if self.log_throttle.should_log(uid, Instant::now()) => {
                tracing::warn!(uid, %destination, "rejected connections from a user that belongs to no workload; to allow them, add the user to a workload's users");
            }
            SourceError::OtherWorkload(uid)
                if self.log_throttle.should_log(uid, Instant::now()) =>
            {
                tracing::warn!(uid, listener = %destination, "rejected connections to an explicit listener from a user of another workload");
            }
            _ => tracing::debug!(%destination, reason, "rejected an outbound connection"),
        }
    }

    fn lock_accepted(&self) -> parking_lot::MutexGuard<'_, HashSet<(SocketAddr, SocketAddr)>> {
        self.accepted.lock()
    }
}

impl Drop for AcceptedGuard {
    fn drop(&mut self) {
        self.resolver.lock_accepted().remove(&self.socket);
    }
}

impl Drop for AddressGuard {
    fn drop(&mut self) {
        let listening = &self.resolver.listening;
        let mut listening = listening.lock();
        if let Some((_, count)) = listening.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                listening.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn two_workloads_cannot_listen_on_one_address() {
        let names = vec!["shop/web".to_owned(), "shop/api".to_owned()];
        let resolver = SourceResolver::new(names, UidMap::default(), Metrics::new()).unwrap();
        let address = "127.0.0.1:7000".parse().unwrap();
        // Two workers of one workload.
        let guards = [
            resolver.reserve(0, address).unwrap(),
            resolver.reserve(0, address).unwrap(),
        ];
        let error = resolver.reserve(1, address).unwrap_err().to_string();
        assert!(error.contains("shop/web"), "{error}");
        drop(guards);
        assert!(resolver.reserve(1, address).is_ok());
    }
}
