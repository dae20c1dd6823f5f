//! Draws the graph. Every node is a link, so the keyboard reaches all of it.

use maud::{Markup, html};

use super::layout::{Layout, NODE_HEIGHT, NODE_WIDTH, Point};
use super::topology::{Link, Node, Topology};
use crate::dashboard::location::Location;
use crate::dashboard::widgets::Health;
use crate::printer::{one_line, pluralize};
use crate::traffic::{Figures, PartyView};

/// The characters of a name that fit into a node.
const MAX_NAME_CHARS: usize = 18;
/// With more links, only those with a problem have a label until the pointer is on them.
const MAX_LABELLED_LINKS: usize = 24;
/// A small graph is centred in this area, instead of being magnified.
const MIN_SIZE: Point = (1_100.0, 480.0);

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
    html! {
        svg #graph .dense[links.len() > MAX_LABELLED_LINKS] viewBox=(format!("{x} {y} {width} {height}"))
            role="group" aria-label="Traffic graph" {
            @for (namespace, ((x, y), (width, height))) in layout.boxes.iter().filter(|(it, _)| is_used(it)) {
                g .namespace {
                    rect x=(x - width / 2.0) y=(y - height / 2.0) width=(width) height=(height) rx="14" {}
                    text x=(x - width / 2.0 + 14.0) y=(y - height / 2.0 + 17.0) { (namespace) }
                }
            }
            @for (ends, link) in links { (draw_link(layout, ends, link).unwrap_or_default()) }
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

fn draw_link(layout: &Layout, ends: &(PartyView, PartyView), link: &Link) -> Option<Markup> {
    let (from, to) = (*layout.nodes.get(&ends.0)?, *layout.nodes.get(&ends.1)?);
    let side = (to.0 - from.0).signum() * NODE_WIDTH / 2.0;
    let (start, tip) = ((from.0 + side, from.1), (to.0 - side, to.1));
    let end = (tip.0 - side.signum() * 9.0, tip.1);
    // A link that is newer than the layout has no route.
    let between = layout.routes.get(ends).map_or(&[][..], Vec::as_slice);
    let middle = between.get(between.len() / 2).copied();
    let middle = middle.unwrap_or((start.0.midpoint(end.0), start.1.midpoint(end.1)));
    let points: Vec<Point> = [&[start][..], between, &[end]].concat();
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
    let arrow = format!("M{} {}L{} {}v10z", tip.0, tip.1, end.0, end.1 - 5.0);
    Some(html! {
        g .link.(health.name()).plaintext[link.is_plaintext] data-from=(key(&ends.0)) data-to=(key(&ends.1)) {
            title {
                (one_line(&format!("{} → {}", ends.0, ends.1))) "\n" (volume(it))
                ", success " (it.success()) ", p99 " (it.latency(0.99)) ", denied " (it.denied())
                @if link.is_plaintext { ", plaintext" } @else { ", mTLS" }
            }
            path .wire d=(curve(&points)) stroke-width=(format!("{:.1}", 1.2 + weight * 0.6)) {}
            path .arrow d=(arrow) {}
            g .label transform=(format!("translate({} {})", middle.0, middle.1)) {
                rect x=(-label_width / 2.0) y="-10" width=(label_width) height="20" rx="10" {}
                text y="4" text-anchor="middle" { (label) }
            }
        }
    })
}

/// Returns a smooth path that is horizontal at each of the points.
fn curve(points: &[Point]) -> String {
    let segments = points.iter().zip(points.iter().skip(1)).map(|(from, to)| {
        let x = from.0.midpoint(to.0);
        format!(
            "C{x:.0} {:.0} {x:.0} {:.0} {:.0} {:.0}",
            from.1, to.1, to.0, to.1
        )
    });
    let start = points.first().map(|(x, y)| format!("M{x:.0} {y:.0}"));
    start.into_iter().chain(segments).collect()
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
