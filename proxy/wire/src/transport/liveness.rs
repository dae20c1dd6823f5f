//! Liveness probing for HTTP/2 connections, as a pure state machine.
//!
//! An unresponsive server alone never closes a connection, because TCP would survive a network
//! pause. New streams go elsewhere, and so do the requests that can be retried. The connection
//! closes if its endpoint is also withdrawn, or if a client's keepalive ping would have timed out
//! without the mesh.

use std::time::Duration;

/// The interval between two calls of [`Liveness::tick`]. The other limits count ticks.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// How long a connection to a sidecar may be quiet before it is probed.
const PROBE_AFTER: u32 = 10;
/// The same for a peered mesh, so that an idle connection leaves a lost gateway within 10 s.
const PROBE_REMOTE_AFTER: u32 = 3;
/// How long a probe may be unanswered before the connection takes no new streams.
const SILENT_AFTER: u32 = 4;
/// How long a client's ping may be unanswered. This is gRPC's default keepalive timeout.
const KEEPALIVE_TIMEOUT: u32 = 20;
/// How long a probe may be unanswered by a withdrawn endpoint whose host, or a gateway on the way,
/// still acknowledges. On a slow link, the probe may wait behind an upload.
const WITHDRAWN_TIMEOUT: u32 = 20;

/// What happened on a connection since the last tick.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Activity {
    /// The server sent bytes.
    pub(super) received: bool,
    /// A stream was opened after the server's last bytes, or a sidecar has yet to respond.
    pub(super) awaits_server: bool,
    /// A client pinged while the connection had streams.
    pub(super) client_pinged: bool,
    /// The server is in a peered mesh.
    pub(super) is_remote: bool,
}

/// What to do after a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LivenessAction {
    /// Send a frame that the server must acknowledge.
    Probe,
    /// Forward a client's keepalive ping.
    Ping,
    /// Close the connection, and fail its streams.
    Close,
}

/// The cause of an unanswered probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The server or the network may only be slow.
    Unresponsive,
    /// The host of a sidecar acknowledges no packets. The network may only have paused.
    Unacknowledged,
    /// That has lasted for `http.unreachableTimeout`, which the user has set. Requests fail.
    Unreachable,
}

/// The ticks since the server's last bytes, since the probe, and since the client's ping.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    quiet: u32,
    probed: Option<u32>,
    pinged: Option<u32>,
    unreachable_timeout: Option<Duration>,
}

impl Liveness {
    pub(super) fn new(unreachable_timeout: Option<Duration>) -> Self {
        Self {
            unreachable_timeout,
            ..Self::default()
        }
    }

    /// Advances by one [`TICK`]. Only a sidecar is probed without cause: some servers close a
    /// connection on which they receive nothing but probes.
    pub(super) fn tick(&mut self, activity: Activity, is_sidecar: bool) -> Option<LivenessAction> {
        if activity.received {
            *self = Self::new(self.unreachable_timeout);
            return None;
        }
        let timers = [
            Some(&mut self.quiet),
            self.probed.as_mut(),
            self.pinged.as_mut(),
        ];
        for ticks in timers.into_iter().flatten() {
            *ticks = ticks.saturating_add(1);
        }
        if self.pinged >= Some(KEEPALIVE_TIMEOUT) {
            return Some(LivenessAction::Close);
        }
        if activity.client_pinged && self.pinged.is_none() {
            self.pinged = Some(0);
            self.probed.get_or_insert(0);
            return Some(LivenessAction::Ping);
        }
        let limit = if activity.is_remote {
            PROBE_REMOTE_AFTER
        } else {
            PROBE_AFTER
        };
        let is_due = activity.awaits_server || (is_sidecar && self.quiet >= limit);
        if is_due && self.probed.is_none() {
            self.probed = Some(0);
            return Some(LivenessAction::Probe);
        }
        None
    }

    /// Returns why the server is silent, if it is. `is_unacknowledged` asks the kernel whether the
    /// host of a sidecar has stopped acknowledging packets.
    pub(super) fn silence(&self, is_unacknowledged: impl FnOnce() -> bool) -> Option<Silence> {
        if !self.is_silent() {
            return None;
        }
        if !(self.is_overdue() && is_unacknowledged()) {
            return Some(Silence::Unresponsive);
        }
        Some(match self.unreachable_timeout {
            Some(_) => Silence::Unreachable,
            None => Silence::Unacknowledged,
        })
    }

    /// Returns whether the connection should take no new streams.
    fn is_silent(&self) -> bool {
        self.probed >= Some(SILENT_AFTER)
    }

    /// Returns whether the silence has outlasted `http.unreachableTimeout`, if that is set.
    fn is_overdue(&self) -> bool {
        let timeout = self.unreachable_timeout.unwrap_or_default();
        // A quiet tick precedes the probe.
        self.probed
            .is_some_and(|ticks| TICK + TICK * ticks >= timeout)
    }

    /// Returns whether the connection should close if its endpoint is withdrawn.
    pub(super) fn is_abandoned(&self, silence: Silence) -> bool {
        // A network pause also withdraws an endpoint, which must not shorten the configured wait.
        let has_timed_out = self.probed >= Some(WITHDRAWN_TIMEOUT) && self.is_overdue();
        silence != Silence::Unresponsive || has_timed_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an hour of ticks. Returns the actions with their ticks, and the first silent tick.
    fn run(
        is_sidecar: bool,
        activity: impl Fn(u32) -> Activity,
    ) -> (Vec<(u32, LivenessAction)>, Option<u32>) {
        let (mut liveness, mut actions, mut silent) = (Liveness::default(), Vec::new(), None);
        for tick in 1..=3600 {
            let action = liveness.tick(activity(tick), is_sidecar);
            actions.extend(action.map(|action| (tick, action)));
            silent = silent.or(liveness.is_silent().then_some(tick));
            if action == Some(LivenessAction::Close) {
                break;
            }
        }
        (actions, silent)
    }

    #[test]
    fn a_silent_server_gets_no_new_streams_and_keeps_its_connection() {
        let idle = |_| Activity::default();
        assert_eq!(
            run(true, idle),
            (vec![(10, LivenessAction::Probe)], Some(14))
        );
        let remote = |_| Activity {
            is_remote: true,
            ..Activity::default()
        };
        assert_eq!(run(true, remote).1, Some(7));
        let waiting = |_| Activity {
            awaits_server: true,
            ..Activity::default()
        };
        for is_sidecar in [true, false] {
            assert_eq!(
                run(is_sidecar, waiting),
                (vec![(1, LivenessAction::Probe)], Some(5))
            );
        }
    }

    #[test]
    fn a_withdrawn_server_gets_more_time_while_its_host_acknowledges() {
        let mut liveness = Liveness::default();
        let abandoned_at = (1..100).find(|_| {
            liveness.tick(Activity::default(), true);
            liveness.is_abandoned(Silence::Unresponsive)
        });
        assert_eq!(abandoned_at, Some(30));
    }

    #[test]
    fn the_unreachable_timeout_delays_failures_but_not_the_move_of_new_streams() {
        let check = |seconds, condition: fn(&Liveness) -> bool, expected| {
            let mut liveness = Liveness::new(Some(Duration::from_secs(seconds)));
            let first = (0..100).find(|tick| {
                let activity = Activity {
                    received: *tick == 0,
                    awaits_server: true,
                    ..Activity::default()
                };
                liveness.tick(activity, true);
                condition(&liveness)
            });
            assert_eq!(first, Some(expected));
        };
        check(5, Liveness::is_overdue, 5);
        check(60, Liveness::is_overdue, 60);
        check(60, Liveness::is_silent, 5);
        check(60, |state| state.is_abandoned(Silence::Unresponsive), 60);
    }

    #[test]
    fn only_a_configured_timeout_fails_requests_to_a_listed_endpoint() {
        let check = |timeout, expected| {
            let mut liveness = Liveness::new(timeout);
            for _ in 0..3600 {
                liveness.tick(Activity::default(), true);
            }
            assert_eq!(liveness.silence(|| false), Some(Silence::Unresponsive));
            assert_eq!(liveness.silence(|| true), Some(expected));
            assert!(liveness.is_abandoned(expected));
        };
        check(None, Silence::Unacknowledged);
        check(Some(Duration::from_secs(5)), Silence::Unreachable);
    }

    #[test]
    fn an_application_is_not_probed_without_cause() {
        assert_eq!(run(false, |_| Activity::default()), (vec![], None));
    }

    #[test]
    fn an_unanswered_client_ping_closes_the_connection() {
        let pings = |answered_at| {
            move |tick| Activity {
                client_pinged: tick == 30,
                received: tick == answered_at,
                ..Activity::default()
            }
        };
        let ping = (30, LivenessAction::Ping);
        assert_eq!(run(false, pings(0)).0, [ping, (50, LivenessAction::Close)]);
        assert_eq!(run(false, pings(49)).0, [ping]);
        assert_eq!(run(false, pings(30)).0, []);
    }
}
