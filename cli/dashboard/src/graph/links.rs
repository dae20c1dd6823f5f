//! Draws the links of the graph, with labels that cover neither each other nor another link.

use std::cmp::Reverse;

use cli_core::printer::one_line;
use cli_core::traffic::{Figures, PartyView};
use maud::{Html, html};

use super::layout::{Layout, Point};
use super::topology::{Link, Topology};
use super::wire::{LabelEnd, Wire};
use crate::health::{self, Health};
use crate::location::Location;

const LABEL_HEIGHT: f64 = 20.0;
/// The space that the padlock of mTLS takes in a label.
const LOCK_WIDTH: f64 = 13.0;

struct PlacedLink<'a> {
    ends: &'a (PartyView, PartyView),
    link: &'a Link,
    health: Health,
    wire: Wire,
    label: String,
    width: f64,
}

/// Returns the line and the label of each link, with problems last, and so on top.
pub(super) fn draw(location: &Location, topology: &Topology, layout: &Layout) -> Vec<[Html; 2]> {
    let placed = topology
        .links
        .iter()
        .filter_map(|(ends, link)| place(topology, layout, ends, link));
    let mut placed: Vec<PlacedLink<'_>> = placed.collect();
    placed.sort_by_key(|it| Reverse((it.health, it.link.is_plaintext)));
    let mut labelled: Vec<&PlacedLink<'_>> = Vec::new();
    let mut drawn = Vec::new();
    for it in &placed {
        let mut others = placed.iter().filter(|other| other.ends != it.ends);
        let covers_link = others.any(|other| {
            other
                .wire
                .points
                .iter()
                .any(|point| it.covers(*point, (0.0, 0.0)))
        });
        let covers_label = labelled
            .iter()
            .any(|other| it.covers(other.wire.label, (other.width, LABEL_HEIGHT)));
        // A problem's label matters more than a line beneath it.
        let is_crowded = covers_label || (covers_link && it.health <= Health::Healthy);
        labelled.extend((!is_crowded).then_some(it));
        drawn.push(it.render(location, topology, is_crowded));
    }
    drawn.reverse();
    drawn
}

fn place<'a>(
    topology: &Topology,
    layout: &Layout,
    ends: &'a (PartyView, PartyView),
    link: &'a Link,
) -> Option<PlacedLink<'a>> {
    let degree = |end: fn(&(PartyView, PartyView)) -> &PartyView| {
        topology
            .links
            .keys()
            .filter(|other| end(other) == end(ends))
            .count()
    };
    // Links are furthest apart at the end that has fewer of them.
    let end = if degree(|it| &it.0) < degree(|it| &it.1) {
        LabelEnd::From
    } else {
        LabelEnd::To
    };
    let (it, (health, problem)) = (&link.figures, health::diagnose(&link.figures));
    let label = match problem {
        Some(problem) => format!("{} {problem}", health.mark()),
        None if link.is_plaintext => "plaintext".to_owned(),
        None if it.stats.latency.is_none() => volume(it),
        None if ends.0.kind == PartyView::SERVICE => {
            let total = topology.nodes.get(&ends.0)?.outbound.stats.total();
            format!(
                "{} · {}",
                health::percent(health::share(it.stats.total(), total)),
                it.latency(0.99)
            )
        }
        None => format!("{} · {}", volume(it), it.latency(0.99)),
    };
    let lock = if link.is_secure() { LOCK_WIDTH } else { 0.0 };
    Some(PlacedLink {
        wire: Wire::new(layout, ends, end)?,
        width: 14.0 + lock + 7.5 * label.chars().count() as f64,
        ends,
        link,
        health,
        label,
    })
}

impl Link {
    fn is_secure(&self) -> bool {
        self.is_mtls && !self.is_plaintext
    }
}

impl PlacedLink<'_> {
    /// Returns whether the label overlaps a box with this centre and size.
    fn covers(&self, (x, y): Point, (width, height): Point) -> bool {
        let label = self.wire.label;
        (label.0 - x).abs() < self.width.midpoint(width)
            && (label.1 - y).abs() < LABEL_HEIGHT.midpoint(height)
    }

    fn render(&self, location: &Location, topology: &Topology, is_crowded: bool) -> [Html; 2] {
        let Self {
            ends: (from, to),
            link,
            wire,
            width,
            ..
        } = self;
        let it = &link.figures;
        let weight = (it.per_second(it.stats.total()).unwrap_or(0.0) + 1.0)
            .log10()
            .min(3.0);
        let ((x, y), angle) = wire.arrow;
        let line = html! {
            path .target d=(wire.path) {}
            path .wire d=(wire.path) stroke-width=(format!("{:.1}", 1.2 + weight * 0.4)) {}
            path .arrow d="M0 -5L9 0L0 5z" transform=(format!("translate({x:.0} {y:.0}) rotate({angle:.0})")) {}
        };
        let label = html! {
            g .label.crowded[is_crowded] transform=(format!("translate({:.0} {:.0})", wire.label.0, wire.label.1)) {
                rect x=(-width / 2.0) y="-10" width=(width) height=(LABEL_HEIGHT) rx="10" {}
                @if link.is_secure() {
                    path .lock d="M0 -1h7v6H0zM1.5 -1v-2a2 2 0 0 1 4 0v2" transform=(format!("translate({:.0})", 7.0 - width / 2.0)) {}
                }
                text x=(if link.is_secure() { LOCK_WIDTH / 2.0 } else { 0.0 }) y="4" text-anchor="middle" { (self.label) }
            }
        };
        let security = match (link.is_plaintext, link.is_mtls) {
            (true, _) => ", plaintext",
            (false, true) => ", mTLS",
            (false, false) => "",
        };
        let description = one_line(&format!(
            "{from} → {to}: {}, success {}, p50 {}, p99 {}, errors {}{security}",
            volume(it),
            it.success(),
            it.latency(0.5),
            it.latency(0.99),
            it.error_summary(),
        ));
        let server = topology
            .nodes
            .get(to)
            .and_then(|node| node.service.as_ref())
            .unwrap_or(to);
        let page = if from.kind == PartyView::SERVICE {
            location.page_of(server)
        } else {
            location.page_between(from, server)
        };
        // The keyboard stops at each link once.
        [(line, "0"), (label, "-1")].map(|(shape, tab_index)| {
            let shape = html! {
                g .link.(self.health.name()).plaintext[link.is_plaintext] data-from=(from.key()) data-to=(to.key()) {
                    title { (description) }
                    (shape)
                }
            };
            html! {
                @if let Some(page) = &page {
                    a href=(page.href()) aria-label=(description) tabindex=(tab_index) { (shape) }
                } @else { (shape) }
            }
        })
    }
}

/// Describes the amount of some traffic in a few characters.
pub(super) fn volume(figures: &Figures) -> String {
    match figures.open_requests() {
        _ if figures.has_requests() => format!("{}/s", figures.rate()),
        open @ 1.. => format!("{open} open"),
        _ if figures.bytes() > 0 => format!("TCP {}", figures.byte_rate(figures.bytes())),
        _ => "TCP".to_owned(),
    }
}
