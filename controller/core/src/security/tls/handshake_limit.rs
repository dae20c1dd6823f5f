//! Limits on pending TLS handshakes, per port and per source address.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// The limit per port. Each pending handshake costs a file descriptor and a few kilobytes.
const MAX_PENDING: usize = 4096;
/// The limit of the port to which a whole mesh reconnects. Further connections wait in the kernel,
/// where an urgent one cannot pass the others.
const MAX_PENDING_PROXIES: usize = 16_384;
/// The limit per address. A thousand sidecars behind a NAT may reconnect at once, each only
/// briefly. A client that stalls still leaves most of the port to others.
const MAX_PENDING_PER_IP: usize = 1024;

/// Tracks the pending handshakes of one port. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct HandshakeLimiter {
    port: &'static str,
    permits: Arc<Semaphore>,
    /// The limit per IPv6 /64.
    max_per_subnet: usize,
    sources: Arc<Mutex<HashMap<Source, PendingCount>>>,
}

/// The clients that share a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    Address(IpAddr),
    /// An IPv6 /64, all of which one client may control.
    Subnet(Ipv6Addr),
}

impl Source {
    /// Returns the sources that a connection from `address` counts against.
    fn all_of(address: IpAddr) -> impl Iterator<Item = Self> {
        let address = address.to_canonical();
        let subnet = match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(v6) => Some(Self::Subnet(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64))),
        };
        std::iter::once(Self::Address(address)).chain(subnet)
    }
}

/// The pending handshakes from one source.
#[derive(Debug, Default)]
struct PendingCount {
    count: usize,
    /// Whether reaching the limit has been logged. Resets when the count drops to zero.
    is_logged: bool,
}

/// A permit for one pending handshake, released on drop.
#[derive(Debug)]
pub(super) struct HandshakePermit {
    limiter: HandshakeLimiter,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
}

impl HandshakeLimiter {
    pub(super) fn new(port: &'static str) -> Self {
        Self::with_limits(port, MAX_PENDING, MAX_PENDING_PER_IP)
    }

    /// Creates the limiter of the port that proxies connect to. All pods of a zone may share one
    /// /64, so a /64 may take all but the share of one other address.
    pub(super) fn for_proxies(port: &'static str) -> Self {
        let capacity = proxy_capacity(getrlimit(Resource::Nofile).current);
        Self::with_limits(port, capacity, capacity - MAX_PENDING_PER_IP)
    }

    fn with_limits(port: &'static str, capacity: usize, max_per_subnet: usize) -> Self {
        Self {
            port,
            permits: Arc::new(Semaphore::new(capacity)),
            max_per_subnet,
            sources: Arc::default(),
        }
    }

    /// Waits until the port has capacity for one more connection.
    pub(super) async fn reserve(&self) -> OwnedSemaphorePermit {
        let permits = Arc::clone(&self.permits);
        let reservation = permits.acquire_owned().await;
        reservation.expect("the semaphore is never closed")
    }

    /// Assigns the reservation to `address`. Returns `None` if that address or its /64 is at its
    /// limit.
    pub(super) fn admit(
        &self,
        reservation: OwnedSemaphorePermit,
        address: IpAddr,
    ) -> Option<HandshakePermit> {
        let mut sources = self.sources.lock();
        for source in Source::all_of(address) {
            let (limit, name) = match source {
                Source::Address(_) => (MAX_PENDING_PER_IP, "address"),
                Source::Subnet(_) => (self.max_per_subnet, "IPv6 /64"),
            };
            if let Some(pending) = sources.get_mut(&source)
                && pending.count == limit
            {
                if !pending.is_logged {
                    pending.is_logged = true;
                    warn!(port = self.port, %address, "{limit} connections from one {name} have not completed the TLS handshake; closing further connections from it");
                }
                return None;
            }
        }
        for source in Source::all_of(address) {
            sources.entry(source).or_default().count += 1;
        }
        Some(HandshakePermit {
            limiter: self.clone(),
            address,
            _permit: reservation,
        })
    }
}

/// A full queue must leave half of the open files to established streams and to Raft.
fn proxy_capacity(open_file_limit: Option<u64>) -> usize {
    let half = open_file_limit.and_then(|limit| usize::try_from(limit / 2).ok());
    half.map_or(MAX_PENDING_PROXIES, |half| {
        half.clamp(MAX_PENDING, MAX_PENDING_PROXIES)
    })
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut sources = self.limiter.sources.lock();
        for source in Source::all_of(self.address) {
            if let Entry::Occupied(mut pending) = sources.entry(source) {
                pending.get_mut().count -= 1;
                if pending.get().count == 0 {
                    pending.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn one_address_cannot_exhaust_the_port_and_permits_are_released() {
        let limiter = HandshakeLimiter::new("test");
        let (first, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut permits = Vec::new();
        for _ in 0..MAX_PENDING_PER_IP {
            permits.push(limiter.admit(limiter.reserve().await, first).unwrap());
        }
        assert!(limiter.admit(limiter.reserve().await, first).is_none());
        permits.push(limiter.admit(limiter.reserve().await, other).unwrap());
        assert_eq!(
            MAX_PENDING - MAX_PENDING_PER_IP - 1,
            limiter.permits.available_permits(),
            "a rejected connection must release its permit"
        );
        permits.remove(0);
        permits.push(limiter.admit(limiter.reserve().await, first).unwrap());

        permits.clear();
        assert_eq!(MAX_PENDING, limiter.permits.available_permits());
        assert!(limiter.sources.lock().is_empty());
    }

    #[test]
    fn the_queue_of_proxies_grows_with_the_open_file_limit() {
        let limits = [Some(1_024), Some(20_000), Some(1 << 20), None];
        assert_eq!(limits.map(proxy_capacity), [4_096, 10_000, 16_384, 16_384]);
    }

    /// Connects from one address after another until the limiter closes a connection.
    async fn fill(
        limiter: &HandshakeLimiter,
        address: impl Fn(u16) -> String,
    ) -> Vec<HandshakePermit> {
        let mut permits = Vec::new();
        for number in 0.. {
            let address = address(number).parse().unwrap();
            let Some(permit) = limiter.admit(limiter.reserve().await, address) else {
                break;
            };
            permits.push(permit);
        }
        permits
    }

    #[tokio::test]
    async fn a_subnet_of_pods_may_take_most_of_the_port_of_proxies() {
        let pod = |number| format!("2001:db8::{number:x}:0:0:1");
        let limiter = HandshakeLimiter::for_proxies("test");
        let permits = fill(&limiter, pod).await;
        assert_eq!(limiter.permits.available_permits(), MAX_PENDING_PER_IP);
        let other_subnet = "2001:db8:0:1::1".parse().unwrap();
        assert!(
            limiter
                .admit(limiter.reserve().await, other_subnet)
                .is_some()
        );
        drop(permits);
        assert!(limiter.sources.lock().is_empty());

        assert_eq!(fill(&limiter, |_| pod(1)).await.len(), MAX_PENDING_PER_IP);
        let other_port = HandshakeLimiter::new("test");
        assert_eq!(fill(&other_port, pod).await.len(), MAX_PENDING_PER_IP);
    }

    #[tokio::test]
    async fn a_mapped_address_counts_as_ipv4() {
        let limiter = HandshakeLimiter::new("test");
        let _permits = fill(&limiter, |_| "::ffff:10.0.0.1".to_owned()).await;
        for (address, is_admitted) in [("10.0.0.1", false), ("::ffff:10.0.0.2", true)] {
            let permit = limiter.admit(limiter.reserve().await, address.parse().unwrap());
            assert_eq!(permit.is_some(), is_admitted, "{address}");
        }
    }
}
