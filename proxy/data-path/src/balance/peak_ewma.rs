//! The default balancer. Each request is the turn of a random endpoint, as without a mesh. That
//! endpoint loses its turn only to one that is less loaded, faster or more reliable, and errors
//! never win a turn. An endpoint that keeps losing still gets probes.

use super::EndpointState;
use super::history::Assessment;
use super::probe::ProbeSchedule;
use std::sync::Arc;
use tokio::time::Instant;

/// Latencies within this factor count as equal. Scheduling alone causes such differences on one
/// host.
const LATENCY_TOLERANCE: f64 = 2.0;
/// Past failures raise an endpoint's load by at most the inverse of this.
const MIN_SUCCESS_RATE: f64 = 0.25;
/// The endpoints of a list that are considered in place of a suspect one.
const MAX_SUBSTITUTES: usize = 8;

#[derive(Debug, Clone, Copy)]
struct Candidate {
    index: usize,
    weight: f64,
    /// The requests in flight with this one, divided by the weight.
    load: f64,
    state: Assessment,
}

impl Candidate {
    fn is_failing(&self) -> bool {
        self.state.failures.is_failing()
    }

    fn is_suspect(&self) -> bool {
        self.is_failing() || self.state.is_degraded
    }

    /// A new endpoint is assumed to be as fast as `other`, until its requests wait longer.
    fn latency_beside(&self, other: &Self) -> f64 {
        let known = self.state.latency.or(other.state.latency);
        known.map_or(0.0, |latency| latency.max(self.state.waited))
    }

    /// Compares latency times load, or only load if the latencies are similar.
    fn is_cheaper_than(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.latency_beside(other), other.latency_beside(self));
        if ours.max(theirs) <= ours.min(theirs) * LATENCY_TOLERANCE {
            return self.load < other.load;
        }
        ours * self.load < theirs * other.load
    }

    /// Returns whether this endpoint takes the turn of `owner`. `draw` is uniform in `0..1`.
    fn wins_against(&self, owner: &Self, draw: f64) -> bool {
        let is_broken = self.state.failures.is_broken();
        if is_broken && owner.state.failures.is_broken() {
            return draw < (self.weight - owner.weight) / (self.weight + owner.weight);
        }
        let fails_more =
            self.is_failing() && self.state.failures.share_beside(&owner.state.failures) < 1.0;
        // Quick errors make an endpoint look idle and fast.
        let has_errors =
            is_broken || fails_more || (self.state.is_rejecting && !owner.state.is_rejecting);
        !has_errors && self.is_cheaper_than(owner)
    }

    /// Returns whether this endpoint should relieve a suspect one. It must show no sign of
    /// overload, or more requests would make it fail those that it still serves.
    fn relieves(&self, suspect: &Self, draw: f64) -> bool {
        // Before its first response, an endpoint that seems to hang may only have long requests.
        let is_unproven = self.state.latency.is_none() && suspect.is_failing();
        if self.is_failing() || (self.state.is_degraded && !is_unproven) {
            false
        } else if suspect.is_failing() {
            draw >= suspect.state.failures.share_beside(&self.state.failures)
        } else {
            self.state.latency.is_none() || self.wins_against(suspect, draw)
        }
    }
}

/// Chooses between `owner`, whose turn it is, and `rival`. If the better one is suspect, a usable
/// endpoint of the same failover rank may relieve it: preferably of its `tier`, or else of `all`.
pub(super) fn choose<T>(
    endpoints: &[Arc<EndpointState<T>>],
    (owner, rival): (usize, usize),
    [tier, all]: [&[usize]; 2],
    usable: impl Fn(usize) -> bool,
    now: Instant,
) -> usize {
    if endpoints.len() == 1 {
        return owner;
    }
    let candidate = |index: usize| {
        let endpoint = &endpoints[index];
        let state = endpoint.history().assess(now);
        // Failed requests leave early, which must not make room for more.
        let success_rate = (1.0 - state.failures.rate()).max(MIN_SUCCESS_RATE);
        Candidate {
            index,
            weight: endpoint.weight(),
            load: endpoint.weighted_load() / success_rate + 1.0 / endpoint.weight(),
            state,
        }
    };
    let (owner, rival, draw) = (candidate(owner), candidate(rival), rand::random());
    let mut chosen = if rival.wins_against(&owner, draw) {
        rival
    } else {
        owner
    };

    if chosen.is_suspect() {
        let rank = endpoints[owner.index].endpoint.rank;
        // A single error is no reason to leave the zone.
        let may_spill = chosen.state.is_degraded || chosen.state.failures.is_broken();
        let sampled = sample(tier).chain(sample(all).filter(|_| may_spill));
        let eligible =
            sampled.filter(|index| usable(*index) && endpoints[*index].endpoint.rank == rank);
        let mut others = [rival].into_iter().chain(eligible.map(candidate));
        chosen = others
            .find(|other| other.relieves(&chosen, draw))
            .unwrap_or(chosen);
    }

    let (endpoint, mut history) = (
        endpoints[owner.index].endpoint.address,
        endpoints[owner.index].history(),
    );
    if chosen.index == owner.index {
        history.probes.take_if(|_| !owner.is_suspect());
    } else if history
        .probes
        .get_or_insert(ProbeSchedule::new(now))
        .take_probe(now)
    {
        tracing::debug!(%endpoint, state = ?owner.state, "probing an avoided endpoint");
        return owner.index;
    }
    chosen.index
}

/// Returns a few neighbouring members of a list that is not empty.
fn sample(list: &[usize]) -> impl Iterator<Item = usize> {
    let (before, after) = list.split_at(rand::random_range(0..list.len()));
    after.iter().chain(before).copied().take(MAX_SUBSTITUTES)
}
