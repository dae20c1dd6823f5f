//! Draws the graph. Every node is a link, so the keyboard reaches all of it.

use maud::{Markup, html};

use super::layout::{Layout, NODE_HEIGHT, NODE_WIDTH, Point};
use super::topology::{Link, Node, Topology};
use super::wire::Wire;
use crate::dashboard::location::Location;
use crate::dashboard::widgets::Health;
use crate::printer::{one_line, pluralize};
use crate::traffic::{Figures, PartyView};

/// The characters of a name that fit into a node.
const MAX_NAME_CHARS: usize = 18;
/// With more links, only those with a problem have a label until the pointer is on them.
const MAX_LABELLED_LINKS: usize = 24;
/// A small graph is centred in this area, instead of being magnified.
const MIN_SIZE: Point = (1_000.0, 440.0);

pub(in crate::dashboard) fn render(
    location: &Location,
    topology: &Topology,
    layout: &Layout,
) -> Markup {
    let (width, height) = (layout.size.0.max(MIN_SIZE.0), layout.size.1.max(MIN_SIZE.1));
    let (x, y) = (
        (layout.size.0 - width) / 2.0,
        (layout.size.1 - height) / 2.0,
    );
    let is_used = |namespace: &String| topology.nodes.keys().any(|it| it.namespace == *namespace);
    let mut links: Vec<_> = topology.links.iter().collect();
    // Problems are drawn last, on top.
    links.sort_by_key(|(_, link)| (Health::of(&link.figures), link.is_plaintext));
    let links: Vec<_> = links
        .iter()
        .filter_map(|(ends, link)| draw_link(layout, ends, link))
        .collect();
    html! {
        svg #graph .dense[links.len() > MAX_LABELLED_LINKS] viewBox=(format!("{x} {y} {width} {height}"))
            role="group" aria-label="Traffic graph" {
            @for (namespace, ((x, y), (width, height))) in layout.boxes.iter().filter(|(it, _)| is_used(it)) {
                g .namespace {
                    rect x=(x - width / 2.0 + 36.0) y=(y - height / 2.0) width=(width - 72.0) height=(height) rx="14" {}
                    text x=(x - width / 2.0 + 46.0) y=(y - height / 2.0 + 4.0) { (namespace) }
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

/// Returns the key by which the script connects a node with its links.
fn key(party: &PartyView) -> String {
    format!("{}/{}/{}", party.kind, party.namespace, party.name)
}

fn draw_node(location: &Location, party: &PartyView, node: &Node, (x, y): Point) -> Markup {
    let (health, name) = (node.health(), one_line(party.label()));
    let is_client_only = Health::of(&node.inbound) == Health::Idle;
    let health = if node.is_unmeshed && is_client_only {
        Health::Idle
    } else {
        health
    };
    let detail = match &*party.kind {
        PartyView::NAMESPACE => {
            let has_problem = |it: &&Figures| Health::of(it) >= Health::Degraded;
            match node.members.values().filter(has_problem).count() {
                0 => pluralize(node.members.len(), "workload", "workloads"),
                count => format!("{count} of {} with errors", node.members.len()),
            }
        }
        _ if is_client_only && node.is_unmeshed => "no sidecar".to_owned(),
        _ if is_client_only => format!("sends {}", volume(&node.outbound)),
        _ if node.inbound.has_requests() => {
            format!("{} · {}", volume(&node.inbound), node.inbound.success())
        }
        _ => volume(&node.inbound),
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
        g .node.(health.name()).unmeshed[node.is_unmeshed] transform=(position) data-node=(key(party)) {
            title { (description) }
            @if is_group { rect .stack x="5" y="-5" width=(NODE_WIDTH) height=(NODE_HEIGHT) rx="10" {} }
            rect width=(NODE_WIDTH) height=(NODE_HEIGHT) rx="10" {}
            circle cx="23" cy="27" r="11" {}
            text .mark x="23" y="31.5" text-anchor="middle" { (health.mark()) }
            text .name x="42" y="23" { (shorten(&name)) }
            text .detail x="42" y="40" { (detail) }
        }
    };
    html! {
        @if let Some(page) = location.page_of(party) {
            a href=(page.href()) aria-label=(description) { (shape) }
        } @else { (shape) }
    }
}

/// Draws the line of a link, and its label. Labels are a separate layer, above all lines.
fn draw_link(layout: &Layout, ends: &(PartyView, PartyView), link: &Link) -> Option<[Markup; 2]> {
    let wire = Wire::new(layout, ends)?;
    let (it, health) = (&link.figures, Health::of(&link.figures));
    let label = match health {
        Health::Denied => format!("{} denied", health.mark()),
        Health::Degraded | Health::Failing if it.has_requests() => {
            format!("{} {}", health.mark(), it.success())
        }
        Health::Degraded | Health::Failing => format!("{} TCP", health.mark()),
        _ if link.is_plaintext => "plaintext".to_owned(),
        _ => volume(it),
    };
    let label_width = 14.0 + 6.4 * label.chars().count() as f64;
    let weight = (it.per_second(it.stats.total()).unwrap_or(0.0) + 1.0)
        .log10()
        .min(3.0);
    let ((x, y), angle) = wire.arrow;
    let line = html! {
        path .wire d=(wire.path) stroke-width=(format!("{:.1}", 1.2 + weight * 0.4)) {}
        path .arrow d="M0 -5L9 0L0 5z" transform=(format!("translate({x:.0} {y:.0}) rotate({angle:.0})")) {}
    };
    let label = html! {
        g .label transform=(format!("translate({:.0} {:.0})", wire.label.0, wire.label.1)) {
            rect x=(-label_width / 2.0) y="-10" width=(label_width) height="20" rx="10" {}
            text y="4" text-anchor="middle" { (label) }
        }
    };
    Some([line, label].map(|shape| html! {
        g .link.(health.name()).plaintext[link.is_plaintext] data-from=(key(&ends.0)) data-to=(key(&ends.1)) {
            title {
                (one_line(&format!("{} → {}", ends.0, ends.1))) "\n" (volume(it))
                ", success " (it.success()) ", p99 " (it.latency(0.99)) ", denied " (it.denied())
                @if link.is_plaintext { ", plaintext" } @else { ", mTLS" }
            }
            (shape)
        }
    }))
}

fn volume(figures: &Figures) -> String {
    if figures.has_requests() {
        format!("{}/s", figures.rate())
    } else if figures.bytes() > 0 {
        format!("TCP {}", figures.byte_rate(figures.bytes()))
    } else {
        "TCP".to_owned()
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
