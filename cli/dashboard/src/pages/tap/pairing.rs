//! Joins the events that a request causes at its client and at its server. The client's has the
//! route, and the server's the policy. Pure: time is an argument.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use cli_core::traffic::{is_missing_at_server, is_status};
use xds_api::maille::v1::{Direction, Flow, TapEvent};

/// How long an event waits for that of the other end. Proxies report twice a second.
const WAIT: Duration = Duration::from_millis(1_500);
/// The tolerated difference between the clocks of two hosts.
const CLOCK_SKEW_MICROS: u64 = 1_000_000;

/// The proxies that an event comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// Those of the tapped resource, in either direction.
    Target,
    Caller,
}

/// The events that wait, oldest first. The taps' rate limits bound their number.
#[derive(Debug, Default)]
pub(super) struct Pairing(VecDeque<PendingEvent>);

#[derive(Debug)]
struct PendingEvent {
    origin: Origin,
    event: TapEvent,
    arrived: Instant,
}

impl Pairing {
    pub(super) fn push(&mut self, origin: Origin, event: TapEvent, now: Instant) {
        self.0.push_back(PendingEvent {
            origin,
            event,
            arrived: now,
        });
    }

    /// Returns one event for each request that has waited long enough.
    pub(super) fn take_ready(&mut self, now: Instant) -> Vec<TapEvent> {
        let mut ready = Vec::new();
        while let Some(oldest) = self.0.front().filter(|it| now - it.arrived >= WAIT) {
            let caller = self.closest(|pending| distance(pending, oldest));
            let Some(pending) = self.0.remove(caller.unwrap_or(0)) else {
                break;
            };
            match pending.origin {
                Origin::Target => ready.push(pending.event),
                Origin::Caller => ready.extend(self.join(pending)),
            }
        }
        ready
    }

    /// Completes a caller's event by the servers' events of its attempts, and removes those.
    fn join(&mut self, mut caller: PendingEvent) -> Option<TapEvent> {
        let mut attempts = Vec::new();
        while attempts.len() < caller.event.attempts.max(1) as usize
            && let Some(index) = self.closest(|pending| distance(&caller, pending))
        {
            attempts.extend(self.0.remove(index).map(|pending| pending.event));
        }
        let flow = caller.event.flow.as_mut()?;
        let Some(last) = attempts.into_iter().max_by_key(|it| it.time_micros) else {
            // If the server's event is merely late, it becomes this request's row.
            return is_missing_at_server(flow).then_some(caller.event);
        };
        let at_server = last.flow.unwrap_or_default();
        // A gateway's own policy has not decided a denial of the server.
        if last.denied || !at_server.policy.is_empty() {
            flow.policy = at_server.policy;
        }
        if !at_server.audit.is_empty() {
            flow.audit = at_server.audit;
        }
        Some(caller.event)
    }

    fn closest(&self, distance: impl Fn(&PendingEvent) -> Option<u64>) -> Option<usize> {
        let distances = self.0.iter().map(distance).enumerate();
        let candidates = distances.filter_map(|(index, distance)| Some((distance?, index)));
        candidates.min().map(|(_, index)| index)
    }
}

/// Returns the time between the starts of two events, if they can be the ends of one request.
fn distance(caller: &PendingEvent, server: &PendingEvent) -> Option<u64> {
    if caller.origin != Origin::Caller || server.event.direction() != Direction::Inbound {
        return None;
    }
    let (sent, received) = (&caller.event, &server.event);
    let (outbound, inbound) = (sent.flow.as_ref()?, received.flow.as_ref()?);
    let identity = |flow: &Flow| flow.client.as_ref().map(|it| it.identity.clone());
    let server = |flow: &Flow| flow.server.as_ref().map(|it| it.name.clone());
    let is_retried = sent.attempts > 1;
    let has_same_ends = identity(outbound) == identity(inbound)
        && (is_retried || server(outbound) == server(inbound));

    // The server does not see the result of a request that the caller's proxy has ended.
    let has_proxy_reason = !outbound.error.is_empty() && !is_status(&outbound.error);
    let has_same_result = sent.status == received.status || has_proxy_reason || is_retried;

    // A route may rewrite the path. Then only the time identifies the request.
    let distance = received.time_micros.abs_diff(sent.time_micros);
    let is_in_time = if sent.path == received.path {
        distance <= sent.duration_micros.saturating_add(CLOCK_SKEW_MICROS)
    } else {
        received.time_micros >= sent.time_micros
            && distance.saturating_add(received.duration_micros) <= sent.duration_micros
            && !outbound.route.is_empty()
    };
    let is_same_kind = sent.method == received.method && sent.opened == received.opened;
    (has_same_ends && is_same_kind && has_same_result && is_in_time).then_some(distance)
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{Mesh, Party};

    use super::*;

    /// Returns an event that starts at a millisecond. A caller's lasts for 10 of them, and has a
    /// route.
    fn event(origin: Origin, start: i64, path: &str, status: u32, error: &str) -> PendingEvent {
        let server = Party {
            mesh: Mesh::Native.into(),
            ..Party::default()
        };
        let mut flow = Flow {
            server: Some(server),
            error: error.to_owned(),
            ..Flow::default()
        };
        let (direction, duration_micros, name) = match origin {
            Origin::Caller => (Direction::Outbound, 10_000, &mut flow.route),
            Origin::Target => (Direction::Inbound, 1_000, &mut flow.policy),
        };
        *name = format!("{origin:?}");
        let event = TapEvent {
            direction: direction.into(),
            flow: Some(flow),
            time_micros: start * 1_000,
            duration_micros,
            path: path.to_owned(),
            status,
            ..TapEvent::default()
        };
        PendingEvent {
            origin,
            event,
            arrived: Instant::now(),
        }
    }

    fn check<const N: usize>(events: [PendingEvent; N], expected: &[&str]) {
        let start = events[0].arrived;
        let mut pairing = Pairing(events.into());
        assert_eq!(pairing.take_ready(start), []);
        let row = |event: TapEvent| {
            let flow = event.flow.unwrap_or_default();
            format!("{} {}+{}", event.status, flow.route, flow.policy)
        };
        let rows = pairing.take_ready(Instant::now() + WAIT).into_iter();
        assert_eq!(Vec::from_iter(rows.map(row)), expected);
    }

    #[test]
    fn each_request_is_one_row_with_what_both_ends_know() {
        let caller = |status, error| event(Origin::Caller, 0, "/a", status, error);
        let server = |start, path, status| event(Origin::Target, start, path, status, "");
        check(
            [server(1, "/a", 403), caller(403, "denied")],
            &["403 Caller+Target"],
        );
        check(
            [caller(504, "timeout"), server(-500, "/a", 0)],
            &["504 Caller+Target"],
        );
        check(
            [caller(200, ""), server(1, "/rewritten", 200)],
            &["200 Caller+Target"],
        );
        let mut retried = caller(200, "");
        retried.event.attempts = 2;
        check(
            [server(1, "/a", 503), server(5, "/a", 200), retried],
            &["200 Caller+Target"],
        );
        // Other requests keep their rows.
        check(
            [caller(200, ""), server(1, "/a", 200), server(2, "/a", 200)],
            &["200 Caller+Target", "200 +Target"],
        );
        check(
            [caller(503, "connect"), server(50, "/b", 200)],
            &["503 Caller+", "200 +Target"],
        );
        check([caller(200, ""), server(1, "/a", 500)], &["500 +Target"]);
    }
}
