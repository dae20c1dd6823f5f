//! The page of a Service or a workload.

mod data;
mod policies;
mod tables;

use maud::html;

use super::tap;
use crate::cluster::Client;
use crate::dashboard::chart;
use crate::dashboard::frame::{self, Content};
use crate::dashboard::location::{Location, Page};
use crate::dashboard::source::Source;
use crate::dashboard::widgets::{self, Health};
use crate::failure::{Exit, Failure, Outcome};
use crate::traffic::{self, PartyView};
use data::ResourceData;

pub(in crate::dashboard) async fn resource(
    location: &Location,
    source: &Source,
) -> Outcome<Content> {
    let resource = location.resource();
    let not_found = || {
        let message = format!("{resource} does not exist, or you may not view its namespace");
        Failure::new(Exit::NotFound, message)
    };
    let selector = resource
        .selector()
        .filter(|it| !it.kind.is_empty() && !it.name.is_empty());
    let selector = selector.ok_or_else(not_found)?;
    let fetch = async |client: Client| {
        ResourceData::fetch(&client, &selector, location.window_seconds()).await
    };
    let data = source.call("cannot read the traffic", fetch).await?;
    if !data.exists(&resource) {
        return Err(not_found());
    }
    let (callers, callees) = (
        traffic::edges(&data.inbound.rows),
        traffic::edges(&data.outbound.rows),
    );
    // A workload that only sends would otherwise have an empty page.
    let is_client = data.inbound_timeline.is_empty() && callers.is_empty() && !callees.is_empty();
    let (direction, edges, timeline) = if is_client {
        ("Outbound", &callees, &data.outbound_timeline)
    } else {
        ("Inbound", &callers, &data.inbound_timeline)
    };
    let live = html! {
        div .tiles { (widgets::tiles(&widgets::total(edges.iter().map(|edge| &edge.figures)))) }
        (chart::charts(timeline, direction))
        @if !is_client {
            (tables::routes(location, &data.routes.rows))
            (tables::edges(location, "Callers", &callers, |edge| &edge.client))
        }
        @if resource.kind != PartyView::SERVICE { (tables::edges(location, "Calls to", &callees, |edge| &edge.server)) }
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
        a .button href="#tap" { "Live requests" }
        (frame::windows(location))
    };
    Ok(Content {
        notes: traffic::notes(&data.inbound),
        after: tap::panel(location),
        ..Content::new(&resource.name, toolbar, live)
    })
}
