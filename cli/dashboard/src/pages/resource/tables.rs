//! The tables of traffic on the page of a Service or a workload.

use cli_core::traffic::{self, Decision, DecisionRow, Figures, PartyView};
use std::cmp::Reverse;
use xds_api::enrolment::STEP_LABEL;

use maud::{Html, html};
use xds_api::maille::v1::{Mesh, MeshEvent, TrafficRow};

use super::data::ResourceData;
use crate::calls::Call;
use crate::changes;
use crate::health::{self, Health};
use crate::location::Location;
use crate::widgets::{self, FIGURES};

const NO_TRAFFIC: &str = "No traffic in this window.";

/// Lists requests by operation and route. Each error links to a tap on such requests.
pub(super) fn routes(location: &Location, rows: &[TrafficRow]) -> Html {
    let routes = traffic::route_traffic(rows, |flow| {
        Some((flow.operation.clone(), flow.route.clone()))
    });
    let mut routes: Vec<_> = routes.into_iter().collect();
    routes.sort_by_key(|(_, figures)| Reverse(Health::of(figures)));
    let cells = routes.iter().map(|((operation, route), it)| {
        html! {
            td .request {
                (Health::of(it).dot()) " "
                @if operation.is_empty() { span .muted { "(path not available)" } } @else { (widgets::untrusted(operation)) }
                @if !route.is_empty() { " " (Health::Idle.badge(&cli_core::printer::one_line(route))) }
            }
            td .errors { (widgets::errors(it, Some(location), operation)) }
            @for cell in [it.success(), it.rate(), it.requests(it.stats.retries), it.latency(0.5), it.latency(0.99), it.in_flight(), it.streams(), it.body_rate()] {
                td .number { (cell) }
            }
        }
    });
    let headings = [
        "Request",
        "Errors",
        "#Success",
        "#Req/s",
        "#Retries",
        "#p50",
        "#p99",
        "#In flight",
        "#Streams",
        "#Bytes",
    ];
    widgets::table("Routes", headings, cells, "No requests in this window.")
}

pub(super) fn callers(location: &Location, calls: &[Call]) -> Html {
    let page = |call: &Call| location.page_between(&call.client, &location.resource());
    edges(location, "Callers", calls, |call| {
        (&call.client, page(call))
    })
}

pub(super) fn callees(location: &Location, calls: &[Call]) -> Html {
    edges(location, "Calls to", calls, |call| {
        (call.target(), call.page(location))
    })
}

/// Lists calls. `peer` returns the other end, and the page on which its errors can be tapped.
fn edges<'a>(
    location: &Location,
    title: &str,
    calls: &'a [Call],
    peer: impl Fn(&'a Call) -> (&'a PartyView, Option<Location>),
) -> Html {
    let mut calls: Vec<&Call> = calls.iter().collect();
    calls.sort_by_key(|call| Reverse(Health::of(&call.figures)));
    let cells = calls.into_iter().map(|call| {
        let (peer, page) = peer(call);
        html! {
            td { (Health::of(&call.figures).dot()) " " (widgets::party(location, peer)) }
            td { (widgets::security(call.security)) }
            (widgets::figure_cells(&call.figures, page.as_ref()))
        }
    });
    widgets::table(
        title,
        ["Name", "Security"].into_iter().chain(FIGURES),
        cells,
        NO_TRAFFIC,
    )
}

/// Lists the requests by status. Each links to a tap on such requests.
pub(super) fn statuses(location: &Location, total: &Figures) -> Html {
    let statuses: Vec<_> = total.statuses().collect();
    let sum = statuses
        .iter()
        .fold(0, |sum: u64, (_, count)| sum.saturating_add(*count));
    let cells = statuses.iter().map(|(status, count)| {
        html! {
            td { a href=(location.tap_link("", status)) title="Watch these requests" { (status) } }
            td .number { (count) }
            td .number { (health::percent(health::share(*count, sum))) }
        }
    });
    widgets::table(
        "Status codes",
        ["Status", "#Requests", "#Share"],
        cells,
        "No native sidecar has reported a response in this window.",
    )
}

/// Lists the changes that the charts mark, the latest first.
pub(super) fn changes(events: &[&MeshEvent]) -> Html {
    let cells = events
        .iter()
        .rev()
        .map(|event| html! { td .request { (changes::render(event)) } });
    widgets::table(
        "Changes",
        ["Marked on the charts"],
        cells,
        "Nothing that concerns this has changed recently.",
    )
}

pub(super) fn decisions(location: &Location, decisions: &[DecisionRow]) -> Html {
    let cells = decisions.iter().map(|row| {
        let health = match row.decision {
            Decision::Denied => Health::Denied,
            Decision::Audited => Health::Degraded,
            Decision::Allowed => Health::Healthy,
        };
        html! {
            td { (widgets::party(location, &row.client)) }
            td { (widgets::party(location, &row.server)) }
            td .number { (row.port) }
            td { (health.badge(row.decision.label())) }
            td { (row.policy) }
            td .number { (row.figures.stats.total().saturating_add(row.figures.open_requests())) }
        }
    });
    let headings = ["Caller", "Server", "#Port", "Decision", "Policy", "#Count"];
    widgets::table(
        "Authorization",
        headings,
        cells,
        "No native sidecar has reported a decision in this window.",
    )
}

pub(super) fn endpoints(location: &Location, data: &ResourceData) -> Html {
    let by_pod = traffic::group(&data.by_pod.rows, |flow| {
        Some(PartyView::of(flow.server.as_ref()))
    });
    let cells = data.inventory.workloads.iter().map(|workload| {
        let party = PartyView::of(workload.party.as_ref());
        let figures = by_pod.get(&party).cloned().unwrap_or_default();
        let sidecar = match workload.party.as_ref().map(|party| party.mesh()) {
            Some(Mesh::Native) if workload.labels.contains_key(STEP_LABEL) => "node daemon",
            Some(Mesh::Native) => "native",
            Some(Mesh::Envoy) => "Envoy",
            Some(Mesh::Grpc) => "proxyless gRPC",
            Some(Mesh::None) | None => "none",
        };
        html! {
            td { (Health::of(&figures).dot()) " " (widgets::party(location, &party)) }
            td {
                @if let Some(reason) = &workload.maintenance { (Health::Idle.badge("maintenance")) " " span .muted { (reason) } }
                @else if workload.is_silent { (Health::Failing.badge("silent")) }
                @else if workload.healthy { (Health::Healthy.badge("ready")) }
                @else { (Health::Failing.badge("not ready")) }
            }
            td .muted { (workload.addresses.join(", ")) }
            td .muted { (sidecar) }
            (widgets::figure_cells(&figures, location.page_of(&party).as_ref()))
        }
    });
    let headings = ["Name", "State", "Address", "Sidecar"]
        .into_iter()
        .chain(FIGURES);
    widgets::table(
        "Endpoints",
        headings,
        cells,
        "There are no pods or workloads, so requests fail.",
    )
}
