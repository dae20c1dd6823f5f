//! The first page: the traffic graph, with the edges that need attention beside it.

use std::cmp::Reverse;

use futures_util::try_join;
use maud::{Markup, html};
use xds_api::maille::v1::traffic_request::Granularity;
use xds_api::maille::v1::{TrafficRequest, WorkloadsResponse};

use super::{in_namespace, inventory, query};
use crate::cluster::Client;
use crate::dashboard::frame::{self, Content};
use crate::dashboard::graph::{self, LayoutCache, Topology};
use crate::dashboard::location::{Location, Page};
use crate::dashboard::source::Source;
use crate::dashboard::widgets::{self, Health};
use crate::failure::Outcome;
use crate::printer::pluralize;
use crate::traffic::{self, EdgeRow, Security, is_meshed};

/// The edges that are listed beside the graph.
const MAX_PROBLEMS: usize = 50;

pub(in crate::dashboard) async fn graph(
    location: &Location,
    source: &Source,
    layouts: &LayoutCache,
) -> Outcome<Content> {
    let request = TrafficRequest {
        either: in_namespace(location.namespace()),
        ..traffic::edges_request(location.window_seconds(), Granularity::Owner)
    };
    let fetch =
        async |client: Client| try_join!(query(&client, request.clone()), inventory(&client, None));
    let (response, inventory) = source.call("cannot read the traffic", fetch).await?;
    let edges = traffic::edges(&response.rows);
    let live = if edges.is_empty() {
        no_traffic(location, &inventory)
    } else {
        let topology = Topology::new(&edges, location.namespace());
        let layout = layouts.get(location.namespace(), &topology).await?;
        html! {
            div .tiles { (widgets::tiles(&widgets::total(edges.iter().map(|edge| &edge.figures)))) }
            div .overview {
                section .card.canvas aria-label="Graph" {
                    (graph::render(location, &topology, &layout))
                    (controls())
                    (legend(location, &topology))
                }
                (problems(location, &edges))
            }
        }
    };
    let toolbar = html! { h1 { "Traffic" } (frame::namespaces(location, &inventory)) (frame::windows(location)) };
    Ok(Content {
        notes: traffic::notes(&response),
        ..Content::new("Traffic", toolbar, live)
    })
}

fn no_traffic(location: &Location, inventory: &WorkloadsResponse) -> Markup {
    let parties = inventory
        .workloads
        .iter()
        .flat_map(|workload| &workload.party);
    let in_scope = parties.filter(|it| ["", &it.namespace].contains(&location.namespace()));
    match in_scope.filter(|party| is_meshed(Some(party))).count() {
        0 => widgets::empty_state(
            "No meshed workloads here",
            &html! {
                "Only sidecars report traffic. On Kubernetes, label a namespace "
                code { "maille.dev/inject=enabled" } " and restart its pods. On a host, start "
                code { "maille-proxy" } " beside the application."
            },
        ),
        count => widgets::empty_state(
            "No traffic in this window",
            &html! {
                (pluralize(count, "meshed workload is", "meshed workloads are"))
                " idle. New traffic appears here within seconds, or you can choose a longer window."
            },
        ),
    }
}

fn controls() -> Markup {
    html! {
        div .zoom {
            @for (action, label, sign) in [("in", "Zoom in", "+"), ("out", "Zoom out", "−"), ("fit", "Fit the graph", "⤢")] {
                button type="button" data-zoom=(action) data-key=(action) aria-label=(label) title=(label) { (sign) }
            }
        }
    }
}

fn legend(location: &Location, topology: &Topology) -> Markup {
    let list = location.go_to(Page::List).with("ns", location.namespace());
    html! {
        p .legend {
            @for health in [Health::Healthy, Health::Degraded, Health::Failing, Health::Denied] {
                span { (health.dot()) " " (health.name()) }
            }
            span .key.plaintext { "plaintext" }
            @if topology.is_collapsed() { span { "Open a namespace to see its workloads." } }
            @if topology.omitted != (0, 0) {
                a href=(list.href()) { (topology.omitted.0) " nodes and " (topology.omitted.1) " links are not drawn; see the list" }
            }
        }
    }
}

/// Lists the edges that fail, are denied or are in plaintext, the worst first.
fn problems(location: &Location, edges: &[EdgeRow]) -> Markup {
    let has_problem = |edge: &&EdgeRow| {
        Health::of(&edge.figures) > Health::Healthy || edge.security == Security::Plaintext
    };
    let mut problems: Vec<&EdgeRow> = edges.iter().filter(has_problem).collect();
    problems.sort_by_key(|edge| Reverse(Health::of(&edge.figures)));
    html! {
        section .card.problems aria-label="Needs attention" {
            h2 { "Needs attention" @if !problems.is_empty() { span .count { (problems.len()) } } }
            @if problems.is_empty() { p .muted { "Nothing is failing or denied, and no meshed workload accepts plaintext traffic." } }
            ul data-key="problems" {
                @for edge in problems.iter().take(MAX_PROBLEMS) {
                    @let (it, health) = (&edge.figures, Health::of(&edge.figures));
                    li {
                        (health.dot())
                        div {
                            (widgets::party(location, &edge.client)) " → " (widgets::party(location, &edge.server))
                            div .muted {
                                @if it.stats.total_failed() > 0 { (it.stats.total_failed()) " of " (it.stats.total()) " failed " }
                                @if it.stats.total_denied() > 0 { (it.denied()) " denied " }
                                @if edge.security != Security::Mtls { (widgets::security(edge.security)) }
                            }
                        }
                    }
                }
            }
        }
    }
}
