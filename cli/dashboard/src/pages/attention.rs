//! The list beside the graph: the outages, and then the calls that have a problem, each with the
//! change that came just before it.

use cli_core::printer::{one_line, pluralize};
use cli_core::traffic::{Security, format_duration};
use jiff::Timestamp;
use maud::{Html, html};
use xds_api::maille::v1::{MeshEvent, TrafficResponse};

use super::filter;
use crate::calls::Call;
use crate::health::{self, Health};
use crate::location::Location;
use crate::outages::Outages;
use crate::widgets::Availability;
use crate::{changes, problems, widgets};

const MAX_PROBLEMS: usize = 50;
const MAX_CHANGES: usize = 6;

pub(super) fn render(
    location: &Location,
    calls: &[Call],
    outages: &Outages,
    response: &TrafficResponse,
) -> Html {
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
            (problem_list(location, calls, outages, response))
            @if !recent.is_empty() {
                section .card.changes aria-label="Recent changes" {
                    h2 { "Recent changes" }
                    ul data-key="changes" tabindex="0" { @for event in recent { li { (changes::render(event)) } } }
                }
            }
        }
    }
}

fn problem_list(
    location: &Location,
    calls: &[Call],
    outages: &Outages,
    response: &TrafficResponse,
) -> Html {
    let mut problems = problems::ordered(calls);
    let mut down: Vec<_> = outages.list.iter().collect();
    // Such an outage is only a symptom, which the entries of its calls show after the cause.
    down.retain(|outage| !problems::is_explained(&outage.subject, &problems));
    let count = down.len() + problems.len();
    down.retain(|outage| filter::shows_outage(location, outage));
    problems.retain(|problem| filter::shows_call(location, problem.call));
    let hidden = count - down.len() - problems.len();

    let now = Timestamp::now().as_second();
    let cause = |call| changes::cause(call, &response.changes, response.interval_seconds, now);
    html! {
        section .card.problems aria-label="Needs attention" {
            h2 { "Needs attention" @if count > 0 { span .count { (count) } } }
            (outages.warning())
            @if hidden > 0 {
                p .note.degraded {
                    "The filter hides " (pluralize(hidden, "problem", "problems")) ". "
                    a href=(filter::cleared(location).href()) { "Show all" }
                }
            }
            @if count == 0 && outages.availability() == Availability::Up {
                p .muted {
                    @if calls.is_empty() { "No outage is known, but there is no traffic to check." }
                    @else { "Nothing is failing or denied, and no meshed workload accepts plaintext traffic." }
                }
            }
            ul data-key="problems" {
                @for outage in down { li { (Health::Failing.dot()) div { (outage.render(location)) } } }
                @for problem in problems.iter().take(MAX_PROBLEMS) {
                    (item(location, problem.call, if problem.is_consequence { None } else { cause(problem.call) }))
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
                @for policy in &call.denying_policies { div .cause { "Denied by " (one_line(policy)) } }
                @if let Some(event) = cause.filter(|_| health > Health::Healthy) { div .cause { "Began after " (changes::render(event)) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::Outage;

    use super::*;
    use crate::graph::chain;
    use crate::location::Page;

    fn list(query: &str, calls: &[Call], outages: &Outages) -> String {
        let location = Location::new(Page::Graph, query);
        problem_list(&location, calls, outages, &TrafficResponse::default()).into_string()
    }

    #[test]
    fn an_outage_comes_first_even_without_traffic_and_is_never_hidden_silently() {
        let outages = Outages::new(vec![Outage {
            kind: "Gateway".to_owned(),
            namespace: "shop".to_owned(),
            name: "edge".to_owned(),
            cause: "no proxy is connected".to_owned(),
        }]);
        for calls in [Vec::new(), chain(2, 2)] {
            let html = list("", &calls, &outages);
            let first = html.split("<li>").nth(1).unwrap_or_default();
            assert!(first.contains("no proxy is connected"), "{html}");
        }
        let html = list("find=other", &chain(2, 2), &outages);
        assert!(html.contains("The filter hides 2 problems"), "{html}");
    }

    #[test]
    fn unknown_outages_do_not_read_as_health() {
        let healthy = &chain(3, 3)[..1];
        assert!(list("", healthy, &Outages::default()).contains("Nothing is failing"));
        let html = list("", healthy, &Outages::unknown("timed out".to_owned()));
        assert!(html.contains("Cannot check for outages"), "{html}");
        assert!(!html.contains("Nothing is failing"), "{html}");
    }
}
