//! The first page: the traffic graph, with the edges that need attention beside it.

use cli_core::cluster::Client;
use cli_core::failure::Outcome;
use cli_core::printer::pluralize;
use cli_core::traffic::{self, is_meshed};
use futures_util::{FutureExt, try_join};
use maud::{Html, html};
use tonic::Status;
use xds_api::maille::v1::{TrafficRequest, TrafficResponse, WorkloadsResponse};

use super::{attention, filter, in_namespace, inventory, query};
use crate::calls::{self, Call};
use crate::changes::LOOKBACK_SECONDS;
use crate::frame::{self, Content};
use crate::graph::{self, GraphView, LayoutCache, Topology};
use crate::health::Health;
use crate::location::{Location, Page};
use crate::outages::Outages;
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
    let fetch = async |client: Client| {
        let outages = Outages::fetch(&client, location.namespace()).map(Ok);
        try_join!(calls(&client, &request), inventory(&client, None), outages)
    };
    let ((calls, response), inventory, mut outages) =
        source.call("cannot read the traffic", fetch).await?;
    outages.add_proxies(&inventory.workloads);
    // The inventory lacks a proxy that has left.
    for call in &calls {
        outages.add_proxy(&call.client, &call.client_identity);
    }

    let down = outages.list.iter();
    let view = GraphView {
        namespace: location.namespace(),
        has_all_services: location.get("services") == "all",
        outages: down
            .filter(|it| filter::shows_outage(location, it))
            .collect(),
    };
    let topology = Topology::new(&calls, |call| filter::shows_call(location, call), &view);
    let canvas = if !topology.is_empty() {
        let key = location.clone().with("window", "").href();
        let layout = layouts.get(&key, &topology).await?;
        html! {
            section .card.canvas aria-label="Graph" {
                (graph::render(location, &topology, &layout))
                (controls())
                (legend(location, &topology))
            }
        }
    } else if calls.is_empty() {
        no_traffic(location, &inventory)
    } else {
        widgets::empty_state(
            "No traffic matches the filters",
            &html! { a href=(filter::cleared(location).href()) { "Show all traffic" } },
        )
    };
    let total = widgets::total(calls.iter().map(|call| &call.figures));
    let live = html! {
        div .tiles { (widgets::tiles(&total, outages.availability())) }
        div .overview { (canvas) (attention::render(location, &calls, &outages, &response)) }
    };
    let toolbar = html! { h1 { "Traffic" } (frame::namespaces(location, &inventory)) (filters(location)) (frame::windows(location)) };
    Ok(Content {
        notes: traffic::notes(&response),
        ..Content::new("Traffic", toolbar, live)
    })
}

/// Queries the calls, and the policies that deny any of them.
async fn calls(
    client: &Client,
    request: &TrafficRequest,
) -> Result<(Vec<Call>, TrafficResponse), Status> {
    let response = query(client, request.clone()).await?;
    let mut calls = calls::calls(&response.rows);
    if calls.iter().any(Call::has_denials) {
        let denials = query(client, calls::denials_request(request.clone())).await?;
        calls::add_denying_policies(&mut calls, &denials.rows);
    }
    Ok((calls, response))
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
        p .note.degraded.cropped { "Some nodes are out of view: drag the graph, or press 0." }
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
