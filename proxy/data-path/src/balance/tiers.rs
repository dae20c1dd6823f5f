//! Locality-aware load balancing: the local region, then the rest, spilling over as endpoints
//! become unusable. Priorities from the control plane, which prefer a zone or a node, take
//! precedence, and the failover ranks of peered meshes take precedence over both.

use super::rotation::Rotation;
use parking_lot::Mutex;
use proxy_rules::snapshot::{Endpoint, Locality};
use rand::{Rng, RngExt};
use std::collections::BTreeMap;

/// Envoy's overprovisioning factor. A tier takes all traffic while at least 71 % of it is usable.
/// Below that, the shortfall spills to the next tier.
const OVERPROVISIONING_PERCENT: usize = 140;

#[derive(Debug)]
pub(super) struct LocalityTiers {
    nearest_first: Vec<Tier>,
    /// All endpoints, for when none is usable. Any mesh may be the first to recover.
    pub(super) all: Tier,
}

/// The indexes of equally near endpoints.
#[derive(Debug)]
pub(super) struct Tier {
    rank: u32,
    members: Vec<usize>,
    rotation: Mutex<Rotation>,
}

impl LocalityTiers {
    pub(super) fn new<'a>(
        endpoints: impl Iterator<Item = &'a Endpoint> + Clone,
        local: &Locality,
    ) -> Self {
        let has_priorities = endpoints.clone().any(|endpoint| endpoint.priority > 0);
        let mut groups: BTreeMap<(u32, u32), Vec<usize>> = BTreeMap::new();
        for (index, endpoint) in endpoints.clone().enumerate() {
            let distance = if has_priorities {
                endpoint.priority
            } else {
                // A proxy without a locality is near every endpoint.
                u32::from(!local.region.is_empty() && local.region != endpoint.locality.region)
            };
            let group = groups.entry((endpoint.rank, distance)).or_default();
            group.push(index);
        }
        let tier = |((rank, _), members)| Tier::new(rank, members);
        Self {
            nearest_first: groups.into_iter().map(tier).collect(),
            all: Tier::new(0, (0..endpoints.count()).collect()),
        }
    }

    /// Chooses the tier for one pick, and returns it with the farther ones of its failover rank.
    /// Returns `None` if no endpoint is usable.
    pub(super) fn choose(
        &self,
        usable: impl Fn(usize) -> bool,
        rng: &mut impl Rng,
    ) -> Option<&[Tier]> {
        let tiers = self.nearest_first.as_slice();
        if let [only] = tiers {
            return only.members.iter().copied().any(usable).then_some(tiers);
        }
        let mut draw = rng.random_range(0..100);
        // If the shares add up to less than 100 %, the nearest usable tier takes the rest.
        let mut chosen = None;
        for (position, tier) in tiers.iter().enumerate() {
            let count = tier.members.iter().filter(|index| usable(**index)).count();
            if count > 0 {
                chosen.get_or_insert(position);
            }
            let share = count * OVERPROVISIONING_PERCENT / tier.members.len();
            if draw < share {
                chosen = Some(position);
                break;
            }
            draw -= share;
        }
        tiers[chosen?..].chunk_by(|a, b| a.rank == b.rank).next()
    }
}

impl Tier {
    fn new(rank: u32, members: Vec<usize>) -> Self {
        let rotation = Mutex::new(Rotation::new(&members));
        Self {
            rank,
            members,
            rotation,
        }
    }

    pub(super) fn next_turn(
        &self,
        share: impl Fn(usize) -> f64,
        rng: &mut impl Rng,
    ) -> Option<usize> {
        self.rotation.lock().next(share, rng)
    }

    /// Returns the first member that satisfies `predicate`, from a random start.
    pub(super) fn find_random(
        &self,
        predicate: impl Fn(usize) -> bool,
        rng: &mut impl Rng,
    ) -> Option<usize> {
        let start = rng.random_range(0..self.members.len());
        let (before, after) = self.members.split_at(start);
        after
            .iter()
            .chain(before)
            .copied()
            .find(|index| predicate(*index))
    }
}
