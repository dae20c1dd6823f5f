//! The tables of traffic on the page of a Service or a workload.

use std::cmp::Reverse;

use maud::{Markup, html};
use xds_api::maille::v1::{Mesh, TrafficRow};

use super::data::ResourceData;
use crate::dashboard::location::Location;
use crate::dashboard::pages::tap;
use crate::dashboard::widgets::{self, FIGURES, Health};
use crate::traffic::{self, Decision, DecisionRow, EdgeRow, PartyView};

const NO_TRAFFIC: &str = "No traffic in this window.";

/// Lists requests by operation and route. Each error links to a tap on such requests.
pub(super) fn routes(location: &Location, rows: &[TrafficRow]) -> Markup {
    let routes = traffic::route_traffic(rows, |flow| {
        Some((flow.operation.clone(), flow.route.clone()))
    });
    let mut routes: Vec<_> = routes.into_iter().collect();
    routes.sort_by_key(|(_, traffic)| Reverse(Health::of(&traffic.figures)));
    let cells = routes.iter().map(|((operation, route), traffic)| {
        let it = &traffic.figures;
        html! {
            td .request {
                (Health::of(it).dot()) " "
                @if operation.is_empty() { span .muted { "(path not reported)" } } @else { (widgets::untrusted(operation)) }
                @if !route.is_empty() { " " (Health::Idle.badge(&crate::printer::one_line(route))) }
            }
            td {
                @for (error, count) in traffic.ranked_errors().into_iter().take(3) {
                    a .badge.(if error == "denied" || error == "rate_limited" { "denied" } else { "failing" })
                        href=(tap::link(location, operation, error)) title="Watch these requests" {
                        (crate::printer::one_line(error)) " × " (count)
                    } " "
                }
            }
            @for cell in [it.success(), it.rate(), it.requests(it.stats.retries), it.latency(0.5), it.latency(0.99)] {
                td .number { (cell) }
            }
        }
    });
    let headings = [
        "Request", "Errors", "#Success", "#Req/s", "#Retries", "#p50", "#p99",
    ];
    widgets::table("Routes", headings, cells, "No requests in this window.")
}

pub(super) fn edges(
    location: &Location,
    title: &str,
    edges: &[EdgeRow],
    peer: fn(&EdgeRow) -> &PartyView,
) -> Markup {
    let mut edges: Vec<&EdgeRow> = edges.iter().collect();
    edges.sort_by_key(|edge| Reverse(Health::of(&edge.figures)));
    let cells = edges.iter().map(|edge| html! {
        td { (Health::of(&edge.figures).dot()) " " (widgets::party(location, peer(edge))) }
        td title=(format!("{}\n{}", edge.client_identity, edge.server_identity)) { (widgets::security(edge.security)) }
        (widgets::figure_cells(&edge.figures))
    });
    widgets::table(
        title,
        ["Name", "Security"].into_iter().chain(FIGURES),
        cells,
        NO_TRAFFIC,
    )
}

pub(super) fn decisions(location: &Location, decisions: &[DecisionRow]) -> Markup {
    let cells = decisions.iter().map(|row| {
        let health = match row.decision {
            Decision::Denied => Health::Denied,
            Decision::Audited => Health::Degraded,
            Decision::Allowed => Health::Healthy,
        };
        html! {
            td { (widgets::party(location, &row.client)) }
            td .number { (row.port) }
            td { (health.badge(row.decision.label())) }
            td { (row.policy) }
            td .number { (row.figures.stats.total()) }
        }
    });
    let headings = ["Caller", "#Port", "Decision", "Policy", "#Count"];
    widgets::table(
        "Authorization",
        headings,
        cells,
        "No native sidecar has reported a decision in this window.",
    )
}

pub(super) fn endpoints(location: &Location, data: &ResourceData) -> Markup {
    let by_pod = traffic::group(&data.by_pod.rows, |flow| {
        Some(PartyView::of(flow.server.as_ref()))
    });
    let cells = data.inventory.workloads.iter().map(|workload| {
        let party = PartyView::of(workload.party.as_ref());
        let figures = by_pod.get(&party).cloned().unwrap_or_default();
        let sidecar = match workload.party.as_ref().map(|party| party.mesh()) {
            Some(Mesh::Native) => "native",
            Some(Mesh::Envoy) => "Envoy",
            Some(Mesh::Grpc) => "proxyless gRPC",
            Some(Mesh::None) | None => "none",
        };
        html! {
            td { (Health::of(&figures).dot()) " " (widgets::party(location, &party)) }
            td { @if workload.healthy { (Health::Healthy.badge("ready")) } @else { (Health::Failing.badge("not ready")) } }
            td .muted { (workload.addresses.join(", ")) }
            td .muted { (sidecar) }
            (widgets::figure_cells(&figures))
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
