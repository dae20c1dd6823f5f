//! Picks an endpoint for the algorithms that do not hash.
//!
//! Each request is the turn of one endpoint in a rotation. A turn that is skipped goes to the next
//! in rotation, never to the quickest, so wrong answers cannot attract traffic. `leastRequest` and
//! `peakEwma` then compare the result with a random rival.

use super::EndpointState;
use super::avoidance::Turn;
use super::history::EndpointHistory;
use super::tiers::Tier;
use proxy_rules::snapshot::{Balancing, Cluster};
use rand::{Rng, RngExt};
use std::sync::Arc;
use tokio::time::Instant;

/// The part of its share with which an endpoint begins its slow start, as in Envoy.
const MIN_WARMTH: f64 = 0.1;

/// The inputs of one pick. Endpoints are indexes into `endpoints`.
pub(super) struct Picker<'a, T> {
    pub(super) cluster: &'a Cluster,
    pub(super) endpoints: &'a [Arc<EndpointState<T>>],
    pub(super) usable: &'a dyn Fn(usize) -> bool,
    pub(super) now: Instant,
}

impl<T> Picker<'_, T> {
    /// Picks in the first of `tiers`, or in a later one if all nearer endpoints lose their turns.
    pub(super) fn pick(&self, tiers: &[Tier], rng: &mut impl Rng) -> Option<usize> {
        let mut nearest = None;
        for tier in tiers {
            let Some(owner) = tier.next_turn(|index| self.share(index), rng) else {
                continue;
            };
            let first = *nearest.get_or_insert(owner);
            let turn = self.endpoints[owner].update(|history, all| history.on_turn(all, self.now));
            let picked = match turn {
                Turn::Take if owner == first => return Some(self.better_of_two(owner, tier, rng)),
                Turn::Probe if owner == first => return Some(owner),
                Turn::Take | Turn::Probe if self.is_worse(first, owner) => owner,
                Turn::Take | Turn::Probe => break,
                // A random taker stands for all, so turns return as more of them fail.
                Turn::Skip => match tier.find_random(|index| self.takes_turns(index), rng) {
                    Some(taker) if self.can_take_more(taker) && self.is_worse(first, taker) => {
                        let share = |index| f64::from(self.takes_turns(index)) * self.share(index);
                        let next = tier.next_turn(share, rng).unwrap_or(taker);
                        self.better_of_two(next, tier, rng)
                    }
                    Some(_) => break,
                    None => continue,
                },
            };
            self.endpoints[first].update(|history, all| history.on_skip(all, self.now));
            return Some(picked);
        }
        nearest
    }

    fn share(&self, index: usize) -> f64 {
        f64::from((self.usable)(index)) * self.endpoints[index].weight() * self.warmth(index)
    }

    /// Returns the part of its slow start that an endpoint has completed.
    fn warmth(&self, index: usize) -> f64 {
        match (self.cluster.slow_start, self.endpoints[index].added) {
            (Some(window), Some(added)) if self.now - added < window => {
                MIN_WARMTH.max((self.now - added).div_duration_f64(window))
            }
            _ => 1.0,
        }
    }

    fn takes_turns(&self, index: usize) -> bool {
        (self.usable)(index)
            && !self.endpoints[index].read(|history, all| history.loses_turns(all, self.now))
    }

    fn can_take_more(&self, index: usize) -> bool {
        self.endpoints[index].read(EndpointHistory::can_take_more)
    }

    fn is_worse(&self, index: usize, other: usize) -> bool {
        let standing = self.endpoints[other].read(|history, _| history.standing);
        self.endpoints[index].read(|history, _| history.is_worse_than(standing))
    }

    /// Returns a random rival if it costs less (Mitzenmacher, "The Power of Two Choices").
    fn better_of_two(&self, first: usize, tier: &Tier, rng: &mut impl Rng) -> usize {
        let (Balancing::LeastRequest | Balancing::PeakEwma) = self.cluster.balancing else {
            return first;
        };
        // Quick rejections make an endpoint look idle and fast.
        let may_win = |history: &EndpointHistory, _: &_| {
            history.avoidance.fault().is_none() && !history.standing.is_rejecting
        };
        let is_rival =
            |index| index != first && (self.usable)(index) && self.endpoints[index].read(may_win);
        let Some(rival) = tier.find_random(is_rival, rng) else {
            return first;
        };
        // An idle endpoint wins every comparison, so slow start must limit those too.
        let takes_part = rng.random::<f64>() * self.warmth(first) < self.warmth(rival);
        if takes_part && self.cost(rival, first) < self.cost(first, rival) {
            rival
        } else {
            first
        }
    }

    /// An endpoint without a latency is assumed to be as fast as `other`.
    fn cost(&self, index: usize, other: usize) -> f64 {
        let endpoint = &self.endpoints[index];
        if self.cluster.balancing == Balancing::LeastRequest {
            return endpoint.load() / endpoint.weight();
        }
        let peak =
            |index: usize| self.endpoints[index].read(|history, _| history.peak.get(self.now));
        let latency = peak(index).or_else(|| peak(other)).unwrap_or(1.0);
        latency * (endpoint.load() + 1.0) / endpoint.weight()
    }
}
