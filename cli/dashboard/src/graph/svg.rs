//! Draws the graph. Every node and edge is a link, so the keyboard reaches all of it.

use cli_core::printer::{one_line, pluralize};
use cli_core::traffic::{Figures, PartyView};
use maud::{Html, html};

use super::layout::{Layout, NODE_HEIGHT, NODE_WIDTH, Point};
use super::links::{self, volume};
use super::topology::{Node, Topology};
use crate::health::{Health, diagnose};
use crate::location::Location;

/// The characters of a name that fit into a node.
const MAX_NAME_CHARS: usize = 18;
/// With more links, only those with a problem have a label until the pointer is on them.
const MAX_LABELLED_LINKS: usize = 24;

pub(crate) fn render(location: &Location, topology: &Topology, layout: &Layout) -> Html {
    let ((x, y), (width, height)) = layout.bounds();
    let is_used = |namespace: &String| topology.nodes.keys().any(|it| it.namespace == *namespace);
    let links = links::draw(location, topology, layout);
    html! {
        svg #graph .dense[links.len() > MAX_LABELLED_LINKS] viewBox=(format!("{x} {y} {width} {height}"))
            role="group" aria-label="Traffic graph" {
            @for (namespace, ((x, y), (width, height))) in layout.boxes.iter().filter(|(it, _)| is_used(it)) {
                g .namespace {
                    rect x=(x - width / 2.0) y=(y - height / 2.0) width=(width) height=(height) rx="14" {}
                    text x=(x - width / 2.0 + 14.0) y=(y - height / 2.0 + 4.0) { (namespace) }
                }
            }
            @for [line, _] in &links { (line) }
            @for [_, label] in &links { (label) }
            @for (party, node) in &topology.nodes {
                @if let Some(centre) = layout.nodes.get(party) { (draw_node(location, party, node, *centre)) }
            }
        }
    }
}

fn draw_node(location: &Location, party: &PartyView, node: &Node, (x, y): Point) -> Html {
    let is_service = party.kind == PartyView::SERVICE;
    let prefix = if is_service { "svc/" } else { "" };
    let (health, name) = (
        node.health(),
        one_line(&format!("{prefix}{}", party.label())),
    );
    let is_client_only = Health::of(&node.inbound) == Health::Idle;
    let health = if node.is_unmeshed && is_client_only && !node.is_down {
        Health::Idle
    } else {
        health
    };
    let detail = match &*party.kind {
        _ if node.is_down => "outage".to_owned(),
        PartyView::NAMESPACE => {
            let has_problem = |it: &&Figures| Health::of(it) >= Health::Degraded;
            match node.members.values().filter(has_problem).count() {
                0 => pluralize(node.members.len(), "workload", "workloads"),
                count => format!("{count} of {} with errors", node.members.len()),
            }
        }
        _ if is_client_only && node.is_unmeshed => "no sidecar".to_owned(),
        _ if is_client_only => format!("sends {}", volume(&node.outbound)),
        _ => match diagnose(&node.inbound) {
            (_, Some(problem)) => {
                format!("{} · {problem}", volume(&node.inbound))
            }
            _ => volume(&node.inbound),
        },
    };
    let description = format!(
        "{} {}: {}, {detail}",
        party.kind,
        one_line(&party.to_string()),
        health.name()
    );
    let position = format!(
        "translate({} {})",
        x - NODE_WIDTH / 2.0,
        y - NODE_HEIGHT / 2.0
    );
    let is_group = party.kind == PartyView::NAMESPACE;
    let shape = html! {
        g .node.(health.name()).unmeshed[node.is_unmeshed] transform=(position) data-node=(party.key()) {
            title { (description) }
            @if is_group { rect .stack x="5" y="-5" width=(NODE_WIDTH) height=(NODE_HEIGHT) rx="10" {} }
            rect width=(NODE_WIDTH) height=(NODE_HEIGHT) rx=(if is_service { NODE_HEIGHT / 2.0 } else { 10.0 }) {}
            circle cx="23" cy="27" r="11" {}
            text .mark x="23" y="31.5" text-anchor="middle" { (health.mark()) }
            text .name x="42" y="23" { (shorten(&name)) }
            text .detail x="42" y="40" { (detail) }
        }
    };
    html! {
        @if let Some(page) = location.page_of(node.service.as_ref().unwrap_or(party)) {
            a href=(page.href()) aria-label=(description) { (shape) }
        } @else { (shape) }
    }
}

/// Cuts a long name in the middle, because names often differ only at their end.
fn shorten(name: &str) -> String {
    let chars: Vec<char> = name.chars().collect();
    if chars.len() <= MAX_NAME_CHARS {
        return name.to_owned();
    }
    let tail = MAX_NAME_CHARS / 3;
    let (start, end) = (
        &chars[..MAX_NAME_CHARS - tail - 1],
        &chars[chars.len() - tail..],
    );
    start.iter().chain(&['…']).chain(end).collect()
}
