//! Limits on pending TLS handshakes, per port and per source address.

use parking_lot::{Mutex, MutexGuard};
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
    /// Keyed by [`limit_key`].
    addresses: Arc<Mutex<HashMap<IpAddr, PendingCount>>>,
}

/// The pending handshakes from one address.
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
        Self::with_capacity(port, MAX_PENDING)
    }

    /// Creates the limiter of the port that proxies connect to.
    pub(super) fn for_proxies(port: &'static str) -> Self {
        Self::with_capacity(port, proxy_capacity(getrlimit(Resource::Nofile).current))
    }

    fn with_capacity(port: &'static str, capacity: usize) -> Self {
        Self {
            port,
            permits: Arc::new(Semaphore::new(capacity)),
            addresses: Arc::default(),
        }
    }

    /// Waits until the port has capacity for one more connection.
    pub(super) async fn reserve(&self) -> OwnedSemaphorePermit {
        let permits = Arc::clone(&self.permits);
        let reservation = permits.acquire_owned().await;
        reservation.expect("the semaphore is never closed")
    }

    /// Assigns the reservation to `address`. Returns `None` if that address is at its limit.
    pub(super) fn admit(
        &self,
        reservation: OwnedSemaphorePermit,
        address: IpAddr,
    ) -> Option<HandshakePermit> {
        let key = limit_key(address);
        let mut addresses = self.addresses();
        let pending = addresses.entry(key).or_default();
        if pending.count == MAX_PENDING_PER_IP {
            if !pending.is_logged {
                pending.is_logged = true;
                warn!(port = self.port, %address, "{MAX_PENDING_PER_IP} connections from one address (or one IPv6 /64) have not completed the TLS handshake; closing further connections from it");
            }
            return None;
        }
        pending.count += 1;
        Some(HandshakePermit {
            limiter: self.clone(),
            address: key,
            _permit: reservation,
        })
    }

    fn addresses(&self) -> MutexGuard<'_, HashMap<IpAddr, PendingCount>> {
        self.addresses.lock()
    }
}

/// A full queue must leave half of the open files to established streams and to Raft.
fn proxy_capacity(open_file_limit: Option<u64>) -> usize {
    let half = open_file_limit.and_then(|limit| usize::try_from(limit / 2).ok());
    half.map_or(MAX_PENDING_PROXIES, |half| {
        half.clamp(MAX_PENDING, MAX_PENDING_PROXIES)
    })
}

/// Returns the key for an address. IPv6 is limited per /64, because a client controls its whole
/// /64.
fn limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut pending) = self.limiter.addresses().entry(self.address) {
            pending.get_mut().count -= 1;
            if pending.get().count == 0 {
                pending.remove();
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
        assert!(limiter.addresses().is_empty());
    }

    #[test]
    fn the_queue_of_proxies_grows_with_the_open_file_limit() {
        let limits = [Some(1_024), Some(20_000), Some(1 << 20), None];
        assert_eq!(limits.map(proxy_capacity), [4_096, 10_000, 16_384, 16_384]);
    }

    #[tokio::test]
    async fn ipv6_prefix_counts_as_one_address() {
        let limiter = HandshakeLimiter::new("test");
        let mut permits = Vec::new();
        for address in [
            "2001:db8::1",
            "2001:db8::ffff:0:0:2",
            "2001:db8:0:1::1",
            "10.0.0.1",
            "::ffff:10.0.0.1",
            "::ffff:10.0.0.2",
        ] {
            let address = address.parse().unwrap();
            permits.push(limiter.admit(limiter.reserve().await, address).unwrap());
        }
        let mut counts: Vec<String> = limiter
            .addresses()
            .iter()
            .map(|(address, pending)| format!("{address} {}", pending.count))
            .collect();
        counts.sort();
        assert_eq!(
            counts,
            [
                "10.0.0.1 2",
                "10.0.0.2 1",
                "2001:db8:0:1:: 1",
                "2001:db8:: 2"
            ]
        );

        permits.clear();
        assert!(limiter.addresses().is_empty());
    }
}
