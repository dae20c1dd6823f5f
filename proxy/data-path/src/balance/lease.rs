//! One request or connection at its endpoint, which feeds the endpoint's history.

use super::EndpointState;
use super::history::{ResponseCount, Verdict};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A picked endpoint, which counts as one request in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct EndpointLease<T> {
    /// The picked endpoint.
    pub state: Arc<EndpointState<T>>,
    phase: Mutex<Phase>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    AwaitsEndpoint {
        since: Instant,
        responses: ResponseCount,
    },
    AwaitsClient,
    /// The response has begun well, and may still fail.
    Responding,
    /// Nothing more is recorded.
    Done,
}

impl<T> EndpointLease<T> {
    /// Creates a lease for a request or connection that starts at `since`.
    pub(super) fn new(state: Arc<EndpointState<T>>, since: Instant) -> Self {
        let responses = state.history().start_waiting(since);
        Self::in_phase(state, Phase::AwaitsEndpoint { since, responses })
    }

    /// Creates a lease for an endpoint that the client's session demands. It counts only as load,
    /// or one client's bad requests could turn all other clients away from an endpoint.
    pub(crate) fn pinned(state: Arc<EndpointState<T>>) -> Self {
        Self::in_phase(state, Phase::Done)
    }

    fn in_phase(state: Arc<EndpointState<T>>, phase: Phase) -> Self {
        state.in_flight().fetch_add(1, Ordering::Relaxed);
        Self {
            state,
            phase: Mutex::new(phase),
        }
    }

    /// Excludes the connect time from the latency, because later requests do not pay it.
    pub(crate) fn record_connected(&self, now: Instant) {
        if let Phase::AwaitsEndpoint { since, .. } = &mut *self.phase.lock() {
            *since = now;
        }
    }

    /// Stops the clock while the request waits for more of its body, and restarts it afterwards.
    pub(crate) fn set_awaits_client(&self, awaits_client: bool) {
        let mut phase = self.phase.lock();
        match *phase {
            Phase::AwaitsEndpoint { responses, .. } if awaits_client => {
                self.state.history().stop_waiting(responses);
                *phase = Phase::AwaitsClient;
            }
            Phase::AwaitsClient if !awaits_client => {
                let since = Instant::now();
                let responses = self.state.history().start_waiting(since);
                *phase = Phase::AwaitsEndpoint { since, responses };
            }
            _ => {}
        }
    }

    /// Records a response's head, or the lack of one. A success awaits [`Self::record_end`].
    pub(crate) fn record(&self, verdict: Verdict, now: Instant) {
        let (mut phase, mut history) = (self.phase.lock(), self.state.history());
        match *phase {
            Phase::AwaitsEndpoint { since, responses } if verdict == Verdict::Failure => {
                history.failing_since.get_or_insert(now);
                history.stop_waiting(responses);
                history
                    .latency
                    .add_lower_bound((now - since).as_secs_f64(), now);
            }
            Phase::AwaitsEndpoint { since, responses } if history.is_outdated(since, now) => {
                history.stop_waiting(responses);
                *phase = Phase::Done;
                return;
            }
            Phase::AwaitsEndpoint { since, .. } => {
                history.latency.add((now - since).as_secs_f64(), now)
            }
            Phase::AwaitsClient => {}
            Phase::Responding | Phase::Done => return,
        }
        if verdict != Verdict::Failure {
            history.record_response(now);
        }
        *phase = if verdict == Verdict::Success {
            Phase::Responding
        } else {
            history.record(verdict);
            Phase::Done
        };
    }

    /// Records how a response that began well has ended.
    pub(crate) fn record_end(&self, verdict: Verdict) {
        match std::mem::replace(&mut *self.phase.lock(), Phase::Done) {
            Phase::Responding => self.state.history().record(verdict),
            Phase::AwaitsEndpoint { responses, .. } => self.state.history().stop_waiting(responses),
            Phase::AwaitsClient | Phase::Done => {}
        }
    }

    /// Records nothing, because the lack of a response does not reflect on the endpoint.
    pub(crate) fn skip_recording(&self) {
        self.record_end(Verdict::Rejected);
    }

    /// Records that the client gave up. That is the endpoint's failure if a response was overdue,
    /// and no other request got one meanwhile.
    pub(super) fn record_cancelled(&self, now: Instant) {
        let phase = std::mem::replace(&mut *self.phase.lock(), Phase::Done);
        if let Phase::AwaitsEndpoint { since, responses } = phase {
            let mut history = self.state.history();
            history.stop_waiting(responses);
            let waited = (now - since).as_secs_f64();
            if history.latency.add_lower_bound(waited, now) && history.is_silent_since(responses) {
                history.record(Verdict::Failure);
            }
        }
    }
}

impl<T> Drop for EndpointLease<T> {
    fn drop(&mut self) {
        match self.phase.get_mut() {
            Phase::AwaitsEndpoint { .. } => self.record_cancelled(Instant::now()),
            Phase::Responding => self.record_end(Verdict::Success),
            Phase::AwaitsClient | Phase::Done => {}
        }
        self.state.in_flight().fetch_sub(1, Ordering::Relaxed);
    }
}
