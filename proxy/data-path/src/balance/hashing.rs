//! Consistent hashing for session affinity: ring hash and Maglev (Eisenbud et al., NSDI 2016,
//! §3.4).

use super::EndpointState;
use proxy_rules::snapshot::Endpoint;
use std::sync::Arc;

/// Ring points for an endpoint of mean weight. With 160, load varies by about 8 %.
const RING_POINTS: u64 = 160;
/// Maximum points on a ring. Each takes 16 bytes, in every cluster that hashes.
const MAX_RING_POINTS: u64 = 65_536;
/// The size of the Maglev table: a prime, 100 times the endpoints of a large service.
const MAGLEV_SLOTS: u64 = 65_537;
/// Entries to probe for a usable endpoint before falling back to any endpoint.
const MAX_PROBES: usize = 1_024;

/// A lookup table from hash keys to endpoints.
#[derive(Debug)]
pub(super) enum HashTable {
    /// Sorted hashes, each with its endpoint's index.
    Ring(Vec<(u64, u32)>),
    /// An endpoint index for each slot.
    Maglev(Vec<u32>),
}

/// Hashes bytes with mixed FNV-1a. Stable across processes, so that all proxies map a key alike.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, fold))
}

/// Spreads a number over all 64 bits (the SplitMix64 finalizer).
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Hashes an endpoint's address and workload. Workloads on one host may share a port, each behind
/// its own proxy.
pub(super) fn endpoint_hash(endpoint: &Endpoint) -> u64 {
    let (address, namespace, workload) =
        (endpoint.address, &endpoint.namespace, &endpoint.workload);
    hash(format!("{address} {namespace}/{workload}").as_bytes())
}

fn weight<T>(endpoint: &EndpointState<T>) -> u64 {
    u64::from(endpoint.endpoint.weight.max(1))
}

fn to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("a cluster has fewer than 2^32 endpoints")
}

impl HashTable {
    pub(super) fn ring<T>(endpoints: &[Arc<EndpointState<T>>]) -> Self {
        let count = (endpoints.len() as u64).max(1);
        let total: u64 = endpoints.iter().map(|endpoint| weight(endpoint)).sum();
        let points = (RING_POINTS * count).min(MAX_RING_POINTS.max(count));
        let mut ring = Vec::new();
        for (index, endpoint) in endpoints.iter().enumerate() {
            let own_points = (points * weight(endpoint) / total.max(1)).max(1);
            let seed = endpoint.hash;
            ring.extend((0..own_points).map(|number| (mix(seed ^ mix(number + 1)), to_u32(index))));
        }
        ring.sort_unstable();
        Self::Ring(ring)
    }

    pub(super) fn maglev<T>(endpoints: &[Arc<EndpointState<T>>]) -> Self {
        if endpoints.is_empty() {
            return Self::Maglev(Vec::new());
        }
        let max_weight = endpoints
            .iter()
            .map(|endpoint| weight(endpoint))
            .max()
            .unwrap_or(1);
        // Each endpoint visits the slots in its own order. Lighter endpoints skip some rounds.
        let mut cursors: Vec<_> = endpoints
            .iter()
            .map(|endpoint| MaglevCursor::new(endpoint))
            .collect();
        let mut slots = vec![u32::MAX; usize::try_from(MAGLEV_SLOTS).unwrap_or(0)];
        let mut free = slots.len();
        while free > 0 {
            for (index, cursor) in cursors.iter_mut().enumerate() {
                if free > 0 && cursor.has_turn(max_weight) {
                    cursor.claim_slot(&mut slots, to_u32(index));
                    free -= 1;
                }
            }
        }
        Self::Maglev(slots)
    }

    /// Returns the endpoint for a key, or the next usable one.
    pub(super) fn pick(&self, key: u64, usable: impl Fn(usize) -> bool) -> Option<usize> {
        let (start, length) = match self {
            Self::Ring(ring) => (ring.partition_point(|(hash, _)| *hash < key), ring.len()),
            Self::Maglev(slots) => (
                usize::try_from(key % MAGLEV_SLOTS).unwrap_or(0),
                slots.len(),
            ),
        };
        let endpoint_at = |step: usize| match self {
            Self::Ring(ring) => ring[(start + step) % length].1 as usize,
            Self::Maglev(slots) => slots[(start + step) % length] as usize,
        };
        (0..length.min(MAX_PROBES))
            .map(endpoint_at)
            .find(|index| usable(*index))
    }
}

/// One endpoint's position in its permutation of the Maglev slots.
struct MaglevCursor {
    next: u64,
    step: u64,
    weight: u64,
    credit: u64,
}

impl MaglevCursor {
    fn new<T>(endpoint: &EndpointState<T>) -> Self {
        let seed = endpoint.hash;
        let weight = weight(endpoint);
        Self {
            next: seed % MAGLEV_SLOTS,
            step: mix(seed.wrapping_add(1)) % (MAGLEV_SLOTS - 1) + 1,
            weight,
            credit: 0,
        }
    }

    fn has_turn(&mut self, max_weight: u64) -> bool {
        self.credit += self.weight;
        let turn = self.credit >= max_weight;
        if turn {
            self.credit -= max_weight;
        }
        turn
    }

    fn claim_slot(&mut self, slots: &mut [u32], index: u32) {
        loop {
            let slot = usize::try_from(self.next).unwrap_or(0);
            self.next = (self.next + self.step) % MAGLEV_SLOTS;
            if slots[slot] == u32::MAX {
                slots[slot] = index;
                return;
            }
        }
    }
}
