//! The page of a Service or a workload.

mod data;
mod policies;
mod tables;

use std::collections::BTreeSet;

use cli_core::cluster::Client;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::traffic::{self, PartyView};
use futures_util::{FutureExt, try_join};
use maud::html;
use xds_api::maille::v1::MeshEvent;

use super::tap;
use crate::calls::{self, Call};
use crate::changes;
use crate::chart::{self, Timeline};
use crate::frame::{self, Content};
use crate::health::Health;
use crate::location::{Location, Page};
use crate::outages::Outages;
use crate::source::Source;
use crate::widgets;
use data::ResourceData;

pub(crate) async fn resource(location: &Location, source: &Source) -> Outcome<Content> {
    let resource = location.resource();
    let not_found = || {
        let message = format!("{resource} does not exist, or you may not view its namespace");
        Failure::new(Exit::NotFound, message)
    };
    let selector = resource
        .selector()
        .filter(|it| !it.kind.is_empty() && !it.name.is_empty());
    let selector = selector.ok_or_else(not_found)?;
    let (caller, window_seconds) = (
        location.caller().and_then(|it| it.selector()),
        location.window_seconds(),
    );
    let fetch = async |client: Client| {
        try_join!(
            ResourceData::fetch(&client, &selector, caller.as_ref(), window_seconds),
            Outages::fetch(&client, &resource.namespace).map(Ok),
        )
    };
    let (data, mut outages) = source.call("cannot read the traffic", fetch).await?;
    let callers = calls::merge(calls::calls(&data.inbound.rows), |it| it.client.clone());
    let callees = calls::merge(calls::calls(&data.outbound.rows), |it| it.target().clone());
    let workloads = data.inventory.workloads.iter().flat_map(|it| &it.party);
    let identities = workloads.map(|party| &party.identity);
    for identity in identities.chain(callees.iter().map(|call| &call.client_identity)) {
        outages.add_proxy(&resource, identity);
    }
    outages.list.retain(|outage| outage.includes(&resource));
    if !data.exists(&resource) && outages.list.is_empty() {
        return Err(not_found());
    }
    let changes = relevant_changes(&resource, &data, callers.iter().chain(&callees));
    // A workload that only sends would otherwise have an empty page.
    let is_client = data.inbound_timeline.is_empty() && callers.is_empty() && !callees.is_empty();
    let (direction, edges, timeline) = if is_client {
        ("Outbound", &callees, &data.outbound_timeline)
    } else {
        ("Inbound", &callers, &data.inbound_timeline)
    };
    let total = widgets::total(edges.iter().map(|edge| &edge.figures));
    let live = html! {
        (outages.notes(location))
        div .tiles { (widgets::tiles(&total, outages.availability())) }
        (chart::charts(Timeline { points: timeline, changes: &changes, window_seconds }, direction))
        @if !is_client {
            (tables::routes(location, &data.routes.rows))
            (tables::callers(location, &callers))
        }
        @if resource.kind != PartyView::SERVICE { (tables::callees(location, &callees)) }
        div .columns {
            (tables::statuses(location, &total))
            (tables::changes(&changes))
        }
        div .columns {
            (tables::decisions(location, &traffic::decisions(&data.decisions.rows)))
            (policies::table(&resource, &data))
        }
        (tables::endpoints(location, &data))
    };
    let namespace = location.go_to(Page::Graph).with("ns", &resource.namespace);
    let toolbar = html! {
        h1 { a .muted href=(namespace.href()) { (resource.namespace) } span .muted { " / " } (resource.name) }
        (Health::Idle.badge(&resource.kind))
        @if let Some(caller) = location.caller() {
            a .badge.total href=(location.clone().with("from", "").href()) title="Show all callers" { "only from " (caller) " ✕" }
        }
        a .button href="#tap" { "Live requests" }
        (frame::windows(location))
    };
    Ok(Content {
        notes: traffic::notes(&data.routes),
        after: tap::panel(location),
        ..Content::new(&resource.name, toolbar, live)
    })
}

/// Returns the changes that concern the resource, its Services, or the traffic on its page.
fn relevant_changes<'a, 'c>(
    resource: &PartyView,
    data: &'a ResourceData,
    calls: impl Iterator<Item = &'c Call>,
) -> Vec<&'a MeshEvent> {
    let services = data.inventory.workloads.iter().flat_map(|it| &it.services);
    let own = (resource.kind == PartyView::SERVICE).then_some(&resource.name);
    let mut services: BTreeSet<String> = services
        .chain(own)
        .map(|name| format!("{}/{name}", resource.namespace))
        .collect();
    let mut routes = BTreeSet::new();
    for call in calls {
        services.extend(call.services.iter().cloned());
        routes.extend(call.routes.iter().cloned());
    }
    let is_relevant = |event: &&MeshEvent| {
        changes::relevance(event, &services, &routes, &[&resource.namespace]).is_some()
    };
    data.changes.iter().filter(is_relevant).collect()
}
