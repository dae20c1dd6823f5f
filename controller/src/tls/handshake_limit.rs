//! Connections that are accepted and have not shaken hands yet: how many there may be at a port, and how many from one address.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// At one port. Each costs a file descriptor and a few kilobytes.
const MAX_PENDING: usize = 4096;
/// From one address. Behind a NAT a thousand sidecars may come back at once, and each waits only for a moment; whoever says
/// nothing leaves three quarters to the others.
const MAX_PENDING_PER_IP: usize = 1024;

/// Where connections of a port wait. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct HandshakeLimiter {
    port: &'static str,
    permits: Arc<Semaphore>,
    /// By what [`counted_as`] makes of them.
    addresses: Arc<Mutex<HashMap<IpAddr, PendingCount>>>,
}

/// Those from one address.
#[derive(Debug, Default)]
struct PendingCount {
    count: usize,
    /// The log says once that there are too many, until none of them waits any more.
    is_logged: bool,
}

/// A connection's place, free again when this is dropped.
#[derive(Debug)]
pub(super) struct HandshakePermit {
    limiter: HandshakeLimiter,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
}

impl HandshakeLimiter {
    pub(super) fn new(port: &'static str) -> Self {
        Self {
            port,
            permits: Arc::new(Semaphore::new(MAX_PENDING)),
            addresses: Arc::default(),
        }
    }

    /// Waits until there is a place for one more, whoever it will be.
    pub(super) async fn reserve(&self) -> OwnedSemaphorePermit {
        let permits = Arc::clone(&self.permits);
        let reservation = permits.acquire_owned().await;
        reservation.expect("the semaphore is never closed")
    }

    /// Gives the place to a connection from `address`; none where too many from there wait already.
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
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The address that a client's place is counted under. Whoever has one address of IPv6 has its whole /64.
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
            "who is refused keeps no place"
        );
        permits.remove(0);
        permits.push(limiter.admit(limiter.reserve().await, first).unwrap());

        permits.clear();
        assert_eq!(MAX_PENDING, limiter.permits.available_permits());
        assert!(limiter.addresses().is_empty());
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
