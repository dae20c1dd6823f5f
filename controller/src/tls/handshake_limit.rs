//! Connections that are accepted and have not shaken hands yet: how many there may be at a port, and how many from one address.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// At one port. Each costs a file descriptor and a few kilobytes.
const PLACES: usize = 4096;
/// From one address. Behind a NAT a thousand sidecars may come back at once, and each waits only for a moment; whoever says
/// nothing leaves three quarters to the others.
const PLACES_OF_ONE: usize = 1024;

/// Where connections of a port wait. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct WaitingRoom {
    port: &'static str,
    places: Arc<Semaphore>,
    /// By what [`counted_as`] makes of them.
    addresses: Arc<Mutex<HashMap<IpAddr, Waiting>>>,
}

/// Those from one address.
#[derive(Debug, Default)]
struct Waiting {
    count: usize,
    /// The log says once that there are too many, until none of them waits any more.
    is_told: bool,
}

/// A connection's place, free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    room: WaitingRoom,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
}

impl WaitingRoom {
    pub(super) fn new(port: &'static str) -> Self {
        Self {
            port,
            places: Arc::new(Semaphore::new(PLACES)),
            addresses: Arc::default(),
        }
    }

    /// Waits until there is a place for one more, whoever it will be.
    pub(super) async fn vacancy(&self) -> OwnedSemaphorePermit {
        let places = Arc::clone(&self.places);
        let vacancy = places.acquire_owned().await;
        vacancy.expect("the semaphore is never closed")
    }

    /// Gives the place to a connection from `address`; none where too many from there wait already.
    pub(super) fn enter(&self, vacancy: OwnedSemaphorePermit, address: IpAddr) -> Option<Place> {
        let counted = counted_as(address);
        let mut addresses = self.addresses();
        let waiting = addresses.entry(counted).or_default();
        if waiting.count == PLACES_OF_ONE {
            if !waiting.is_told {
                waiting.is_told = true;
                warn!(port = self.port, %address, "{PLACES_OF_ONE} connections from one address (or one IPv6 /64) have not completed the TLS handshake; closing further connections from it");
            }
            return None;
        }
        waiting.count += 1;
        Some(Place {
            room: self.clone(),
            address: counted,
            _permit: vacancy,
        })
    }

    fn addresses(&self) -> MutexGuard<'_, HashMap<IpAddr, Waiting>> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The address that a client's place is counted under. Whoever has one address of IPv6 has its whole /64.
fn counted_as(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Entry::Occupied(mut waiting) = self.room.addresses().entry(self.address) {
            waiting.get_mut().count -= 1;
            if waiting.get().count == 0 {
                waiting.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn one_address_leaves_room_for_others_and_gets_its_places_back() {
        let room = WaitingRoom::new("test");
        let (one, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut places = Vec::new();
        for _ in 0..PLACES_OF_ONE {
            places.push(room.enter(room.vacancy().await, one).unwrap());
        }
        assert!(room.enter(room.vacancy().await, one).is_none());
        places.push(room.enter(room.vacancy().await, other).unwrap());
        assert_eq!(
            PLACES - PLACES_OF_ONE - 1,
            room.places.available_permits(),
            "who is refused keeps no place"
        );
        places.remove(0);
        places.push(room.enter(room.vacancy().await, one).unwrap());

        places.clear();
        assert_eq!(PLACES, room.places.available_permits());
        assert!(room.addresses().is_empty());
    }

    #[tokio::test]
    async fn a_network_of_ipv6_counts_as_one_address() {
        let room = WaitingRoom::new("test");
        let mut places = Vec::new();
        for address in [
            "2001:db8::1",
            "2001:db8::ffff:0:0:2",
            "2001:db8:0:1::1",
            "10.0.0.1",
            "::ffff:10.0.0.1",
            "::ffff:10.0.0.2",
        ] {
            let address = address.parse().unwrap();
            places.push(room.enter(room.vacancy().await, address).unwrap());
        }
        let mut counts: Vec<String> = room
            .addresses()
            .iter()
            .map(|(address, waiting)| format!("{address} {}", waiting.count))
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

        places.clear();
        assert!(room.addresses().is_empty());
    }
}
