//! The state machine that decides whether an endpoint loses its turns.

use std::time::Duration;
use tokio::time::Instant;

/// The wait for the first probe. It doubles with each, so a minute of failures costs nine probes.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The fewest turns from one probe to the next, so that probes are a small part of rare requests.
const MIN_TURNS: u32 = 32;
/// The most, which bounds the turns that an endpoint loses after it has recovered.
const MAX_TURNS: u32 = 256;
/// The good responses after which an endpoint's fault is forgotten.
const RECOVERY_RESPONSES: u32 = 20;

#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Avoidance {
    #[default]
    Trusted,
    /// The endpoint loses its turns, except for probes.
    Avoided {
        fault: Fault,
        since: Instant,
        probes: u32,
        /// The time of the last probe, and the turns since then.
        last_probe: (Instant, u32),
    },
    /// The endpoint has its turns, but another fault continues the backoff of its probes.
    Recovering { probes: u32, responses: u32 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Fails,
    Hangs,
    Slow,
}

/// The use of an endpoint's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Take,
    Probe,
    /// Another endpoint should get the request, if the others can bear it.
    Skip,
}

impl Avoidance {
    /// Returns the reason for which the endpoint is avoided, if it is.
    pub(super) fn fault(&self) -> Option<Fault> {
        match self {
            Self::Avoided { fault, .. } => Some(*fault),
            Self::Trusted | Self::Recovering { .. } => None,
        }
    }

    pub(super) fn on_fault(&mut self, fault: Fault, now: Instant) {
        let probes = match self {
            Self::Trusted => 0,
            Self::Recovering { probes, .. } => *probes,
            // The outcome of a request is better evidence than the wait for it.
            Self::Avoided { .. } if fault == Fault::Hangs => return,
            Self::Avoided { fault: known, .. } => {
                *known = fault;
                return;
            }
        };
        *self = Self::Avoided {
            fault,
            since: now,
            probes,
            last_probe: (now, 0),
        };
    }

    /// Handles a prompt response to a request that began at `started`.
    pub(super) fn on_good_response(&mut self, started: Instant) {
        match self {
            // A long request from before the fault says nothing about the present.
            Self::Avoided { since, .. } if started <= *since => {}
            &mut Self::Avoided { probes, .. } => {
                *self = Self::Recovering {
                    probes,
                    responses: 1,
                }
            }
            Self::Recovering { responses, .. } if *responses < RECOVERY_RESPONSES => {
                *responses += 1
            }
            Self::Recovering { .. } | Self::Trusted => *self = Self::Trusted,
        }
    }

    pub(super) fn on_turn(&mut self, now: Instant) -> Turn {
        let Self::Avoided {
            probes,
            last_probe: (probed_at, turns),
            ..
        } = self
        else {
            return Turn::Take;
        };
        *turns += 1;
        // All three limits start lower, because a young fault is likely to end soon.
        let backoff = 1 << MAX_TURNS.ilog2().min(*probes);
        let has_waited = now - *probed_at >= MAX_INTERVAL.min(FIRST_INTERVAL * backoff);
        let needed = if has_waited {
            MIN_TURNS.min(2 * backoff)
        } else {
            MAX_TURNS.min(MIN_TURNS * backoff)
        };
        if *turns < needed {
            return Turn::Skip;
        }
        *probes = probes.saturating_add(1);
        *probed_at = now;
        *turns = 0;
        Turn::Probe
    }
}
