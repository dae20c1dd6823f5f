//! Orders the calls that have a problem, so that a cause comes before the errors that it explains.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cli_core::traffic::{PartyView, Security, is_status};

use super::calls::Call;
use super::changes::LOOKBACK_SECONDS;
use super::health::Health;

/// The longest chain of failures that is ordered. It also ends the search in a cycle.
const MAX_DEPTH: usize = 12;

#[derive(Debug)]
pub(super) struct Problem<'a> {
    pub(super) call: &'a Call,
    /// Whether a problem of the server's own calls may explain it.
    pub(super) is_consequence: bool,
}

/// Returns whether a call fails, is denied or is in plaintext.
pub(super) fn has_problem(call: &Call) -> bool {
    Health::of(&call.figures) > Health::Healthy || call.security == Security::Plaintext
}

/// Returns the failures and the denials that cause some, the deepest first, and then the rest.
pub(super) fn ordered(calls: &[Call]) -> Vec<Problem<'_>> {
    let problems: Vec<&Call> = calls.iter().filter(|call| has_problem(call)).collect();
    let is_harmful = |call: &Call| {
        is_failing(call)
            || problems
                .iter()
                .any(|upstream| denial_explains(call, upstream))
    };
    let (harmful, mut others): (Vec<&Call>, Vec<&Call>) =
        problems.iter().partition(|call| is_harmful(call));

    // The length of the longest chain of harmful calls that starts at each workload.
    let mut depths: BTreeMap<&PartyView, usize> = BTreeMap::new();
    for _ in 0..MAX_DEPTH {
        let below = std::mem::take(&mut depths);
        for call in harmful.iter().filter(|call| call.client != call.server) {
            let depth = depths.entry(&call.client).or_default();
            *depth = (below.get(&call.server).unwrap_or(&0) + 1).max(*depth);
        }
    }
    let depth = |call: &Call| match depths.get(&call.server) {
        Some(depth) if is_failing(call) && may_come_from_server(call) => *depth,
        _ => 0,
    };

    // Of equal problems, the newest is most likely the one that the user is looking for.
    let urgency = |call: &Call| Reverse((Health::of(&call.figures), call.figures.errors_since()));
    let mut ordered = harmful.clone();
    ordered.sort_by_cached_key(|call| (depth(call), urgency(call)));
    others.sort_by_cached_key(|call| urgency(call));
    ordered.extend(others);
    let problem = |call| Problem {
        call,
        is_consequence: depth(call) > 0,
    };
    ordered.into_iter().map(problem).collect()
}

/// Returns whether deeper problems explain all those of the calls to a Service.
pub(super) fn is_explained(service: &PartyView, problems: &[Problem<'_>]) -> bool {
    let is_own = |problem: &&Problem<'_>| {
        let name = format!("{}/{}", service.namespace, service.name);
        is_failing(problem.call) && problem.call.services.contains(&name)
    };
    let mut own = problems.iter().filter(is_own).peekable();
    service.kind == PartyView::SERVICE
        && own.peek().is_some()
        && own.all(|problem| problem.is_consequence)
}

fn is_failing(call: &Call) -> bool {
    Health::of(&call.figures) >= Health::Degraded
}

/// Returns whether the server's application may have caused a call's most frequent error. It does
/// not cause a proxy's reason, except by being slow.
fn may_come_from_server(call: &Call) -> bool {
    let errors = call.figures.ranked_errors();
    errors.first().is_none_or(|(error, _)| {
        is_status(error) || matches!(*error, "timeout" | "cancelled" | "reset")
    })
}

/// Returns whether a call's denials may cause the failures of an `upstream` call to its client.
fn denial_explains(call: &Call, upstream: &Call) -> bool {
    if !call.has_denials() || upstream.server != call.client {
        return false;
    }
    // A client that has long been denied without failing does not fail because of that now.
    let starts = call
        .figures
        .errors_since()
        .zip(upstream.figures.errors_since());
    let is_old =
        starts.is_some_and(|(denied, failed)| failed - denied > i64::from(LOOKBACK_SECONDS));
    !is_old && is_failing(upstream) && may_come_from_server(upstream)
}

#[cfg(test)]
mod tests {
    use cli_core::traffic::is_denial;
    use xds_api::maille::v1::party::Kind;
    use xds_api::maille::v1::{Flow, Party, TrafficRow, TrafficStats};

    use super::*;
    use crate::calls::calls;

    /// Checks the order of calls, each with its client, server, error, and the start of the errors.
    /// A server in parentheses is that of a consequence.
    fn check(rows: &[(&str, &str, &str, i64)], expected: &str) {
        let party = |name: &str| Party {
            kind: Kind::Workload.into(),
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            ..Party::default()
        };
        let row = |&(client, server, error, errors_since): &(&str, &str, &str, i64)| TrafficRow {
            flow: Some(Flow {
                client: Some(party(client)),
                server: Some(party(server)),
                error: error.to_owned(),
                ..Flow::default()
            }),
            stats: Some(TrafficStats {
                requests: 1,
                failed: (!is_denial(error)).into(),
                denied: is_denial(error).into(),
                ..TrafficStats::default()
            }),
            errors_since,
            ..TrafficRow::default()
        };
        let calls = calls(&Vec::from_iter(rows.iter().map(row)));
        let servers = ordered(&calls).into_iter().map(|problem| {
            let server = &problem.call.server.name;
            if problem.is_consequence {
                format!("({server})")
            } else {
                server.clone()
            }
        });
        assert_eq!(Vec::from_iter(servers).join(" "), expected);
    }

    #[test]
    fn the_deepest_failure_comes_first() {
        let chain = [
            ("edge", "web", "HTTP 502", 1),
            ("web", "api", "HTTP 500", 1),
            ("api", "db", "connect", 1),
        ];
        check(&chain, "db (api) (web)");
        let injected = [("edge", "web", "fault", 1), ("web", "api", "HTTP 500", 1)];
        check(&injected, "web api");
    }

    #[test]
    fn a_denial_comes_first_only_if_it_can_cause_a_failure() {
        let failure = ("edge", "web", "HTTP 502", 1_000);
        check(&[failure, ("web", "api", "denied", 1_000)], "api (web)");
        check(&[failure, ("web", "api", "denied", 500)], "web api");
        check(&[failure, ("crawler", "api", "denied", 1_000)], "web api");
    }
}
