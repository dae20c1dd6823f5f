//! Who calls, on a host with several workloads: the kernel says which user has opened a connection, and a user's connections
//! belong to one workload. One for the whole process.

use super::uid_map::UidMap;
use crate::metrics::{Direction, Metrics};
use crate::net::{SockDiag, SocketOwner};
use crate::telemetry::LogThrottle;
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Why a connection is nobody's: `reason` in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceError {
    /// No workload has this user.
    UnmappedUser(u32),
    /// Another workload has this user.
    OtherWorkload(u32),
    /// Whoever opened it has closed it before it was looked at.
    Closed,
    /// The kernel does not know whose it is, or cannot say which of several users'.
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

/// Tells workloads' connections apart.
#[derive(Debug)]
pub struct SourceResolver {
    sock_diag: SockDiag,
    uid_map: UidMap,
    /// By their places.
    names: Vec<String>,
    metrics: Metrics,
    /// Refused users.
    log_throttle: LogThrottle<u32>,
    /// Sockets of applications whose connections are being served, and where they were going.
    accepted: Mutex<HashSet<(SocketAddr, SocketAddr)>>,
    /// Explicit listeners' addresses, and the workload that each belongs to, as often as it listens.
    listening: Mutex<HashMap<SocketAddr, (usize, usize)>>,
}

/// A connection under way; dropped with it.
#[derive(Debug)]
pub(super) struct AcceptedGuard {
    resolver: Arc<SourceResolver>,
    socket: (SocketAddr, SocketAddr),
}

/// An explicit listener's address; dropped with the listener.
#[derive(Debug)]
pub(super) struct AddressGuard {
    resolver: Arc<SourceResolver>,
    address: SocketAddr,
}

impl SourceResolver {
    /// `names` and `claims` are by the workloads' places. An error: this kernel cannot say whose a connection is.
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

    /// The workload whose redirected connection this is. None: nobody's, it is counted and told of.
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

    /// Whether a connection to an explicit listener of the workload `own` may be its. Whoever no workload has may use it, as
    /// there is no user of this host behind a connection from elsewhere; another workload's users may not.
    pub(super) fn allows(&self, workload: usize, stream: &TcpStream) -> bool {
        if !self.uid_map.has_entries() {
            return true;
        }
        let addresses = stream
            .peer_addr()
            .and_then(|peer| Ok((peer, stream.local_addr()?)));
        let Ok((peer, listener)) = addresses else {
            // It is gone.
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

    /// The right to listen at an address, which other workloads lose meanwhile.
    pub(super) fn reserve(
        self: &Arc<Self>,
        workload: usize,
        address: SocketAddr,
    ) -> io::Result<AddressGuard> {
        let mut listening = self
            .listening
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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

    fn lock_accepted(&self) -> std::sync::MutexGuard<'_, HashSet<(SocketAddr, SocketAddr)>> {
        self.accepted.lock().unwrap_or_else(PoisonError::into_inner)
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
        let mut listening = listening.lock().unwrap_or_else(PoisonError::into_inner);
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
