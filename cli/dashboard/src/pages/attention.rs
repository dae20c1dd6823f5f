//! The list beside the graph: the calls that have a problem, the deepest first, each with the
//! change that came just before it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cli_core::traffic::{PartyView, Security, format_duration};
use jiff::Timestamp;
use maud::{Html, html};
use xds_api::maille::v1::{MeshEvent, TrafficResponse};

use crate::calls::Call;
use crate::health::{self, Health};
use crate::location::Location;
use crate::{changes, widgets};

const MAX_PROBLEMS: usize = 50;
const MAX_CHANGES: usize = 6;
/// The longest chain of failures that is ordered. It also ends the search in a cycle.
const MAX_DEPTH: usize = 12;

/// Returns whether a call fails, is denied or is in plaintext.
pub(super) fn has_problem(call: &Call) -> bool {
    Health::of(&call.figures) > Health::Healthy || call.security == Security::Plaintext
}

pub(super) fn render(location: &Location, calls: &[Call], response: &TrafficResponse) -> Html {
    let (problems, now) = (ordered(calls), Timestamp::now().as_second());
    let is_listed =
        |it: &&MeshEvent| it.is_mesh_wide || ["", &it.namespace].contains(&location.namespace());
    let recent: Vec<_> = response
        .changes
        .iter()
        .rev()
        .filter(is_listed)
        .take(MAX_CHANGES)
        .collect();
    html! {
        div .aside {
            section .card.problems aria-label="Needs attention" {
                h2 { "Needs attention" @if !problems.is_empty() { span .count { (problems.len()) } } }
                @if problems.is_empty() { p .muted { "Nothing is failing or denied, and no meshed workload accepts plaintext traffic." } }
                ul data-key="problems" {
                    @for call in problems.iter().take(MAX_PROBLEMS) {
                        (item(location, call, changes::cause(call, &response.changes, response.interval_seconds, now)))
                    }
                }
            }
            @if !recent.is_empty() {
                section .card.changes aria-label="Recent changes" {
                    h2 { "Recent changes" }
                    ul data-key="changes" tabindex="0" { @for event in recent { li { (changes::render(event)) } } }
                }
            }
        }
    }
}

fn item(location: &Location, call: &Call, cause: Option<&MeshEvent>) -> Html {
    let (it, (health, problem)) = (&call.figures, health::diagnose(&call.figures));
    let stats = &it.stats;
    let problem = match problem {
        _ if stats.total_failed() > 0 => Some(format!(
            "{} of {} failed",
            stats.total_failed(),
            stats.total()
        )),
        _ if health == Health::Denied || Health::of_waiting(it) == health => None,
        problem => problem,
    };
    html! {
        li {
            (health.dot())
            div {
                (widgets::party(location, &call.client)) " → " (widgets::party(location, call.target()))
                @if let Some(service) = call.service.as_ref().filter(|it| it.name != call.target().name) {
                    span .muted { " via " } (widgets::party(location, service))
                }
                div .muted {
                    @if let Some(problem) = problem { (problem) " " }
                    @if Health::of_waiting(it) > Health::Idle { (stats.in_flight) " waiting, for up to " (format_duration(it.oldest_in_flight())) " " }
                    (widgets::errors(it, call.page(location).as_ref(), ""))
                    @if call.security != Security::Mtls { (widgets::security(call.security)) }
                }
                @if let Some(event) = cause.filter(|_| health > Health::Healthy) { div .cause { "Began after " (changes::render(event)) } }
            }
        }
    }
}

/// Returns the calls with a problem. A failure comes before those that it may explain.
fn ordered(calls: &[Call]) -> Vec<&Call> {
    let is_failing = |call: &Call| Health::of(&call.figures) >= Health::Degraded;
    let failing: Vec<&Call> = calls
        .iter()
        .filter(|it| is_failing(it) && it.client != it.server)
        .collect();
    // The length of the longest chain of failing calls that starts at each workload.
    let mut depths: BTreeMap<&PartyView, usize> = BTreeMap::new();
    for _ in 0..MAX_DEPTH {
        let below = std::mem::take(&mut depths);
        for call in &failing {
            let depth = depths.entry(&call.client).or_default();
            *depth = (below.get(&call.server).unwrap_or(&0) + 1).max(*depth);
        }
    }
    let mut problems: Vec<&Call> = calls.iter().filter(|call| has_problem(call)).collect();
    problems.sort_by_cached_key(|call| {
        // A server does not explain a failure that its client's proxy has caused.
        let depth = depths
            .get(&call.server)
            .copied()
            .filter(|_| is_failing(call) && !call.has_unsent);
        (!is_failing(call), depth, Reverse(Health::of(&call.figures)))
    });
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::chain;

    #[test]
    fn the_deepest_failure_comes_first() {
        let mut calls = chain(5, 5);
        // The last link fails by itself, and the third does not.
        calls[0].figures.stats.failed = 9;
        calls[1].figures.stats.failed = 5;
        let servers = ordered(&calls).into_iter().map(|call| &*call.server.name);
        assert_eq!(servers.collect::<Vec<_>>(), ["w2", "w4", "w1"]);
    }
}
