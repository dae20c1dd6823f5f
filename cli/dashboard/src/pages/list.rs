//! The lists of Services and workloads, which are also the results of a search.

use std::cmp::Reverse;

use cli_core::cluster::Client;
use cli_core::failure::Outcome;
use cli_core::printer::pluralize;
use cli_core::traffic::{self, PartyView, ResourceRow};
use futures_util::{FutureExt, try_join};
use maud::{Html, html};
use xds_api::maille::v1::TrafficRequest;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};

use super::{in_namespace, inventory, query};
use crate::frame::{self, Content};
use crate::health::Health;
use crate::location::Location;
use crate::outages::Outages;
use crate::source::Source;
use crate::widgets::{self, FIGURES};

pub(crate) async fn list(location: &Location, source: &Source) -> Outcome<Content> {
    let base = TrafficRequest {
        window_seconds: location.window_seconds(),
        to: in_namespace(location.namespace()),
        group_by: vec![Dimension::Error.into()],
        ..TrafficRequest::default()
    };
    let by_service = TrafficRequest {
        perspective: Perspective::Client.into(),
        group_by: vec![Dimension::Service.into(), Dimension::Error.into()],
        ..base.clone()
    };
    let by_owner = TrafficRequest {
        perspective: Perspective::NativeClient.into(),
        servers: Granularity::Owner.into(),
        ..base
    };
    let fetch = async |client: Client| {
        try_join!(
            query(&client, by_service.clone()),
            query(&client, by_owner.clone()),
            inventory(&client, None),
            Outages::fetch(&client, location.namespace()).map(Ok),
        )
    };
    let (by_service, by_owner, inventory, mut outages) =
        source.call("cannot read the traffic", fetch).await?;
    let pods = &inventory.workloads;
    outages.add_proxies(pods);
    let services = traffic::resource_rows(
        &by_service.rows,
        traffic::services_of_flow,
        pods,
        traffic::services_of_workload,
    );
    let mut workloads = traffic::resource_rows(
        &by_owner.rows,
        |flow| vec![PartyView::of(flow.server.as_ref())],
        pods,
        |party, _| vec![PartyView::owner_of(party)],
    );
    workloads.retain(|row| row.resource.kind != PartyView::SERVICE);
    let title = match location.get("q") {
        "" => "Services and workloads".to_owned(),
        search => format!("Results for “{search}”"),
    };
    let toolbar = html! { h1 { (title) } (frame::namespaces(location, &inventory)) (frame::windows(location)) };
    let live = html! {
        (outages.notes(location))
        (table(location, "Services", services, &outages))
        (table(location, "Workloads", workloads, &outages))
    };
    Ok(Content {
        notes: traffic::notes(&by_owner),
        ..Content::new(&title, toolbar, live)
    })
}

/// Renders the rows that match the namespace and the search, those with problems first.
fn table(location: &Location, title: &str, mut rows: Vec<ResourceRow>, outages: &Outages) -> Html {
    let health = |row: &ResourceRow| {
        if outages.includes(&row.resource) {
            Health::Failing
        } else {
            Health::of(&row.figures)
        }
    };
    let search = location.get("q").to_lowercase();
    rows.retain(|ResourceRow { resource, .. }| {
        !resource.namespace.is_empty() && ["", &resource.namespace].contains(&location.namespace())
    });
    let (mut rows, hidden): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| {
        let mut words = search.split_whitespace();
        words.all(|word| widgets::has_word(&row.resource, word))
    });
    let hidden = hidden.iter().filter(|row| health(row) > Health::Healthy);
    let hidden = hidden.count();
    rows.sort_by_cached_key(|row| Reverse(health(row).max(Health::Healthy)));
    let cells = rows.iter().map(|row| {
        html! {
            td { (health(row).dot()) " " (widgets::party(location, &row.resource)) }
            td .muted { (row.resource.kind) }
            td .number { (row.meshed()) }
            (widgets::figure_cells(&row.figures, location.page_of(&row.resource).as_ref()))
        }
    });
    let empty = if search.is_empty() {
        "There are none here."
    } else {
        "No name matches the search."
    };
    let headings = ["Name", "Kind", "#Meshed"].into_iter().chain(FIGURES);
    html! {
        @if hidden > 0 {
            p .note.degraded {
                "The search hides " (pluralize(hidden, "problem", "problems")) " among the " (title) ". "
                a href=(location.clone().with("q", "").href()) { "Show all" }
            }
        }
        (widgets::table(title, headings, cells, empty))
    }
}
