//! Locality-aware load balancing: the local zone, then the local region, then the rest, spilling
//! over as endpoints become unusable. Priorities from the control plane take precedence, and the
//! failover ranks of peered meshes take precedence over both.

use proxy_rules::snapshot::{Endpoint, Locality};
use std::collections::BTreeMap;

/// Envoy's overprovisioning factor. A tier takes all traffic while at least 71 % of it is usable.
/// Below that, the shortfall spills to the next tier.
const OVERPROVISIONING_PERCENT: u64 = 140;

/// Endpoint indexes grouped by tier, nearest first.
#[derive(Debug)]
pub(super) struct LocalityTiers {
    tiers: Vec<Vec<usize>>,
    all: Vec<usize>,
}

impl LocalityTiers {
    pub(super) fn new<'a>(
        endpoints: impl Iterator<Item = &'a Endpoint> + Clone,
        local: &Locality,
    ) -> Self {
        let has_priorities = endpoints.clone().any(|endpoint| endpoint.priority > 0);
        let mut tiers: BTreeMap<(u32, u32), Vec<usize>> = BTreeMap::new();
        let mut all = Vec::new();
        for (index, endpoint) in endpoints.enumerate() {
            let distance = if has_priorities {
                endpoint.priority
            } else {
                distance(local, &endpoint.locality)
            };
            tiers
                .entry((endpoint.rank, distance))
                .or_default()
                .push(index);
            all.push(index);
        }
        Self {
            tiers: tiers.into_values().collect(),
            all,
        }
    }

    /// Returns all endpoint indexes.
    pub(super) fn all(&self) -> &[usize] {
        &self.all
    }

    /// Chooses the tier for one pick. Returns `None` if no endpoint is usable.
    pub(super) fn choose(&self, random: u64, usable: impl Fn(usize) -> bool) -> Option<&[usize]> {
        if let [only] = self.tiers.as_slice() {
            return only.iter().any(|index| usable(*index)).then_some(only);
        }
        let mut draw = random % 100;
        let mut nearest = None;
        for tier in &self.tiers {
            let count = tier.iter().filter(|index| usable(**index)).count();
            if count == 0 {
                continue;
            }
            nearest = nearest.or(Some(tier.as_slice()));
            let share = (count as u64) * OVERPROVISIONING_PERCENT / (tier.len() as u64);
            if draw < share {
                return Some(tier);
            }
            draw -= share;
        }
        // The shares add up to less than 100 %, so the nearest usable tier takes the rest.
        nearest
    }
}

/// Returns 0 for the same zone, 1 for the same region and 2 otherwise. A proxy without a locality
/// is near every endpoint.
fn distance(local: &Locality, remote: &Locality) -> u32 {
    if local.region.is_empty() || *local == *remote {
        return 0;
    }
    if local.region == remote.region { 1 } else { 2 }
}
