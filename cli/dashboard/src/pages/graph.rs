//! The first page: the traffic graph, with the edges that need attention beside it.

use cli_core::cluster::Client;
use cli_core::failure::Outcome;
use cli_core::printer::pluralize;
use cli_core::traffic::{self, Security, is_meshed};
use futures_util::try_join;
use maud::{Html, html};
use xds_api::maille::v1::{TrafficRequest, WorkloadsResponse};

use super::{attention, in_namespace, inventory, query};
use crate::calls::{self, Call};
use crate::changes::LOOKBACK_SECONDS;
use crate::frame::{self, Content};
use crate::graph::{self, LayoutCache, Topology};
use crate::health::Health;
use crate::location::{Location, Page};
use crate::source::Source;
use crate::{chart, widgets};

pub(crate) async fn graph(
    location: &Location,
    source: &Source,
    layouts: &LayoutCache,
) -> Outcome<Content> {
    let window_seconds = location.window_seconds();
    let request = TrafficRequest {
        either: in_namespace(location.namespace()),
        changes_seconds: chart::timeline_request(window_seconds).changes_seconds + LOOKBACK_SECONDS,
        ..calls::calls_request(window_seconds)
    };
    let fetch =
        async |client: Client| try_join!(query(&client, request.clone()), inventory(&client, None));
    let (response, inventory) = source.call("cannot read the traffic", fetch).await?;
    let mut calls = calls::calls(&response.rows);
    let has_traffic = !calls.is_empty();
    calls.retain(|call| is_selected(location, call));
    let live = if !has_traffic {
        no_traffic(location, &inventory)
    } else if calls.is_empty() {
        let all = location.clone().with("show", "").with("find", "");
        widgets::empty_state(
            "No traffic matches the filters",
            &html! { a href=(all.href()) { "Show all traffic" } },
        )
    } else {
        let topology = Topology::new(
            &calls,
            location.namespace(),
            location.get("services") == "all",
        );
        let view = location.clone().with("window", "").href();
        let layout = layouts.get(&view, &topology).await?;
        html! {
            div .tiles { (widgets::tiles(&widgets::total(calls.iter().map(|call| &call.figures)))) }
            div .overview {
                section .card.canvas aria-label="Graph" {
                    (graph::render(location, &topology, &layout))
                    (controls())
                    (legend(location, &topology))
                }
                (attention::render(location, &calls, &response))
            }
        }
    };
    let toolbar = html! { h1 { "Traffic" } (frame::namespaces(location, &inventory)) (filters(location)) (frame::windows(location)) };
    Ok(Content {
        notes: traffic::notes(&response),
        ..Content::new("Traffic", toolbar, live)
    })
}

fn filters(location: &Location) -> Html {
    html! {
        form action=(Page::Graph.path()) {
            input #find type="search" name="find" value=(location.get("find")) placeholder="Filter by name"
                aria-label="Filter the graph by name" autocomplete="off";
            @for name in ["ns", "show", "services", "window"] { input type="hidden" name=(name) value=(location.get(name)); }
        }
        (frame::choice(location, "Traffic to show", "show", &[("", "All"), ("problems", "Problems"), ("plaintext", "Plaintext")]))
        (frame::choice(location, "Service nodes", "services", &[("", "Splits"), ("all", "All Services")]))
    }
}

/// Returns whether a call passes the filters. One of the words must be in one of its names.
fn is_selected(location: &Location, call: &Call) -> bool {
    let parties = [&call.client, &call.server]
        .into_iter()
        .chain(&call.service);
    let mut names = parties.map(|it| format!("{}/{}", it.namespace, it.label()));
    let find = location.get("find").to_lowercase();
    let is_found = find.is_empty()
        || names.any(|name| find.split_whitespace().any(|word| name.contains(word)));
    is_found
        && match location.get("show") {
            "problems" => attention::has_problem(call),
            "plaintext" => matches!(
                call.security,
                Security::Plaintext | Security::UnmeshedServer
            ),
            _ => true,
        }
}

fn no_traffic(location: &Location, inventory: &WorkloadsResponse) -> Html {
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

fn controls() -> Html {
    html! {
        div .zoom {
            @for (action, label, sign) in [("in", "Zoom in", "+"), ("out", "Zoom out", "−"), ("fit", "Fit the graph", "⤢")] {
                button type="button" data-zoom=(action) data-key=(action) aria-label=(label) title=(label) { (sign) }
            }
        }
    }
}

fn legend(location: &Location, topology: &Topology) -> Html {
    let list = location.go_to(Page::List).with("ns", location.namespace());
    html! {
        p .legend {
            @for health in [Health::Healthy, Health::Degraded, Health::Failing, Health::Denied] {
                span { (health.dot()) " " (health.name()) }
            }
            span .key.plaintext { "plaintext" }
            span { "Labels show mTLS as a padlock, the rate or share, and p99." }
            @if topology.is_collapsed() { span { "Open a namespace to see its workloads." } }
            @if topology.omitted != (0, 0) {
                a href=(list.href()) { (topology.omitted.0) " nodes and " (topology.omitted.1) " links are not drawn; see the list" }
            }
        }
    }
}
