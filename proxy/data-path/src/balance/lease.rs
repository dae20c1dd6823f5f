//! One request or connection at its endpoint, which feeds the endpoint's history.

use super::EndpointState;
use super::history::Trial;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// The meaning of an attempt for its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Success,
    /// The application works, and has rejected the request, as with a 404.
    Rejected,
    /// The endpoint is broken or overloaded.
    Failure,
    /// The outcome does not depend on the endpoint, as with a policy's denial.
    NoEvidence,
}

/// A picked endpoint, which counts as one request in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct EndpointLease<T> {
    /// The picked endpoint.
    pub state: Arc<EndpointState<T>>,
    phase: Mutex<Phase>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    AwaitsEndpoint(Trial),
    AwaitsClient(Trial),
    /// The response has begun well, and may still fail.
    Responding(Trial),
    /// Nothing more is recorded.
    Done,
}

impl<T> EndpointLease<T> {
    /// Creates a lease for a request or connection that starts at `now`.
    pub(super) fn new(state: Arc<EndpointState<T>>, now: Instant) -> Self {
        let trial = state.update(|history, all| history.start_waiting(all, now));
        Self::in_phase(state, Phase::AwaitsEndpoint(trial))
    }

    /// Creates a lease for an endpoint that the client's session demands. It counts only as load,
    /// or one client's bad requests could turn all other clients away from an endpoint.
    pub(crate) fn pinned(state: Arc<EndpointState<T>>) -> Self {
        Self::in_phase(state, Phase::Done)
    }

    fn in_phase(state: Arc<EndpointState<T>>, phase: Phase) -> Self {
        state.in_flight().fetch_add(1, Ordering::Relaxed);
        let phase = Mutex::new(phase);
        Self { state, phase }
    }

    /// Excludes the connect time from the latency, because later requests do not pay it.
    pub(crate) fn record_connected(&self, now: Instant) {
        if let Phase::AwaitsEndpoint(trial) = &mut *self.phase.lock() {
            trial.started = now;
        }
    }

    /// Stops the clock while the request waits for more of its body, and restarts it afterwards.
    pub(crate) fn set_awaits_client(&self, awaits_client: bool, now: Instant) {
        let mut phase = self.phase.lock();
        match *phase {
            Phase::AwaitsEndpoint(trial) if awaits_client => {
                self.state.update(|history, _| history.stop_waiting(trial));
                *phase = Phase::AwaitsClient(trial);
            }
            Phase::AwaitsClient(trial) if !awaits_client => {
                let trial = self
                    .state
                    .update(|history, _| history.resume_waiting(trial, now));
                *phase = Phase::AwaitsEndpoint(trial);
            }
            _ => {}
        }
    }

    /// Records a response's head or the lack of one. A success can be followed by a failed body.
    pub(crate) fn record(&self, verdict: Verdict, now: Instant) {
        let mut phase = self.phase.lock();
        *phase = self.state.update(|history, all| {
            if let Phase::AwaitsEndpoint(trial) = *phase {
                history.stop_waiting(trial);
            }
            match (*phase, verdict) {
                (Phase::Done, _) | (_, Verdict::NoEvidence) => Phase::Done,
                (
                    Phase::AwaitsEndpoint(trial)
                    | Phase::AwaitsClient(trial)
                    | Phase::Responding(trial),
                    Verdict::Failure,
                ) => {
                    history.on_failure(trial, all, now);
                    Phase::Done
                }
                (Phase::AwaitsEndpoint(trial), _) => {
                    let trial = history.on_response(trial);
                    history.on_latency(trial, all, now);
                    history.standing.is_rejecting = verdict == Verdict::Rejected;
                    Phase::Responding(trial)
                }
                // A response before the end of the request has no latency.
                (Phase::AwaitsClient(trial), _) => {
                    history.avoidance.on_good_response(trial.started);
                    Phase::Responding(history.on_response(trial))
                }
                (Phase::Responding(_), _) => Phase::Done,
            }
        });
    }

    /// Records that the client gave up.
    pub(super) fn record_cancelled(&self, now: Instant) {
        let phase = std::mem::replace(&mut *self.phase.lock(), Phase::Done);
        if let Phase::AwaitsEndpoint(trial) = phase {
            self.state
                .update(|history, all| history.on_cancelled(trial, all, now));
        }
    }
}

impl<T> Drop for EndpointLease<T> {
    fn drop(&mut self) {
        if let Phase::AwaitsEndpoint(_) = self.phase.get_mut() {
            self.record_cancelled(Instant::now());
        }
        self.state.in_flight().fetch_sub(1, Ordering::Relaxed);
    }
}
