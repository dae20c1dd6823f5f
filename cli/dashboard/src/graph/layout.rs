//! Places nodes in layers, with a box around each namespace. A layout is reused until a new node
//! appears, so the graph holds still while its figures change.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::f64::consts::{PI, TAU};
use std::rc::Rc;

use cli_core::failure::{FailureContext, Outcome};
use cli_core::traffic::PartyView;
use dagre::graph::{Graph, GraphOptions};
use dagre::{EdgeLabel, LayoutOptions, NodeLabel, RankDir};

use super::topology::Topology;

pub(super) const NODE_WIDTH: f64 = 184.0;
pub(super) const NODE_HEIGHT: f64 = 54.0;
/// The most nodes that fit on a screen with generous spacing.
const MAX_ROOMY_NODES: usize = 14;
/// The size of the canvas in a window of 1,280 by 800 pixels.
const CANVAS: Point = (900.0, 500.0);
/// The space around the graph.
const MARGIN: f64 = 16.0;
/// The space between a namespace's box and its first and last layer.
const BOX_PADDING: f64 = 18.0;
/// The layouts that are remembered, one for each namespace that was viewed.
const MAX_CACHED: usize = 64;

/// A position: `(x, y)`.
pub(super) type Point = (f64, f64);

/// The direction in which the layers follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Right,
    Down,
}

impl Flow {
    /// Converts a position or a size to `(along the flow, across it)`, or back.
    pub(super) fn transpose(self, (x, y): Point) -> Point {
        match self {
            Self::Right => (x, y),
            Self::Down => (y, x),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// The centre of each node.
    pub(super) nodes: BTreeMap<PartyView, Point>,
    /// `None` if the nodes form a ring instead of layers.
    pub(super) flow: Option<Flow>,
    /// The points at which a link crosses the layers between its ends.
    pub(super) routes: BTreeMap<(PartyView, PartyView), Vec<Point>>,
    /// The centre and size of each namespace's box.
    pub(super) boxes: BTreeMap<String, (Point, Point)>,
}

impl Layout {
    /// Returns the top left corner and the size of the drawing.
    pub(super) fn bounds(&self) -> (Point, Point) {
        let nodes = self
            .nodes
            .values()
            .map(|it| (*it, (NODE_WIDTH, NODE_HEIGHT)));
        // A link has its label where it crosses a layer.
        let crossings = self.routes.values().flatten();
        let labels = crossings.map(|it| (*it, (NODE_WIDTH / 2.0, 0.0)));
        let (mut min, mut max) = ((f64::MAX, f64::MAX), (f64::MIN, f64::MIN));
        for ((x, y), (width, height)) in nodes.chain(labels).chain(self.boxes.values().copied()) {
            let (dx, dy) = (width / 2.0 + MARGIN, height / 2.0 + MARGIN);
            min = (min.0.min(x - dx), min.1.min(y - dy));
            max = (max.0.max(x + dx), max.1.max(y + dy));
        }
        (min, (max.0 - min.0, max.1 - min.1))
    }

    /// Returns the factor by which the drawing must shrink to fit a small window, or 1.
    fn scale(&self) -> f64 {
        let (_, (width, height)) = self.bounds();
        (CANVAS.0 / width).min(CANVAS.1 / height).min(1.0)
    }
}

/// The last layout of each view.
#[derive(Debug, Default)]
pub(crate) struct LayoutCache(RefCell<HashMap<String, Rc<Layout>>>);

impl LayoutCache {
    /// Returns the view's last layout if that has a place for every node, and otherwise a new one.
    pub(crate) async fn get(&self, view: &str, topology: &Topology) -> Outcome<Rc<Layout>> {
        let cached = self.0.borrow().get(view).cloned();
        let fits = |layout: &Rc<Layout>| {
            topology
                .nodes
                .keys()
                .all(|node| layout.nodes.contains_key(node))
                && layout.nodes.len() <= 2 * topology.nodes.len()
        };
        if let Some(layout) = cached.filter(fits) {
            return Ok(layout);
        }
        let nodes: Vec<_> = topology.nodes.keys().cloned().collect();
        let links: Vec<_> = topology.links.keys().cloned().collect();
        let computing = tokio::task::spawn_blocking(move || {
            let is_group =
                |it: &PartyView| it.kind == PartyView::NAMESPACE || it.namespace.is_empty();
            if nodes.iter().all(is_group) {
                ring(nodes)
            } else {
                largest_layers(&nodes, &links)
            }
        });
        let layout = Rc::new(computing.await.context("cannot lay out the graph")?);
        let mut cache = self.0.borrow_mut();
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert(view.to_owned(), layout.clone());
        Ok(layout)
    }
}

/// Places nodes on an ellipse. Namespaces call each other in every direction, so layers would give
/// one long chain.
fn ring(nodes: Vec<PartyView>) -> Layout {
    let count = nodes.len() as f64;
    let radii = ((count * 38.0).max(300.0), (count * 21.0).max(150.0));
    let place = |(index, party)| {
        let (sin, cos) = (PI + TAU * index as f64 / count).sin_cos();
        (party, ((radii.0 * cos).round(), (radii.1 * sin).round()))
    };
    Layout {
        nodes: nodes.into_iter().enumerate().map(place).collect(),
        ..Layout::default()
    }
}

/// Places sorted `nodes` in the direction that leaves their labels the largest. Nodes are wide, so
/// a deep graph fits better from top to bottom.
fn largest_layers(nodes: &[PartyView], links: &[(PartyView, PartyView)]) -> Layout {
    let right = layers(nodes, links, Flow::Right);
    if nodes.len() <= MAX_ROOMY_NODES && right.scale() < 1.0 {
        let down = layers(nodes, links, Flow::Down);
        if down.scale() > right.scale() {
            return down;
        }
    }
    right
}

fn layers(nodes: &[PartyView], links: &[(PartyView, PartyView)], flow: Flow) -> Layout {
    let id = |party: &PartyView| format!("node {}", nodes.binary_search(party).unwrap_or_default());
    let box_id = |namespace: &str| format!("box {namespace}");
    let boxed = || {
        nodes
            .iter()
            .filter(|it| !it.namespace.is_empty() && it.kind != PartyView::NAMESPACE)
    };
    let mut graph = Graph::with_options(GraphOptions {
        directed: true,
        multigraph: true,
        compound: true,
    });
    for party in nodes {
        let label = NodeLabel {
            width: NODE_WIDTH,
            height: NODE_HEIGHT,
            ..NodeLabel::default()
        };
        graph.set_node(id(party), Some(label));
    }
    for party in boxed() {
        graph.set_node(box_id(&party.namespace), Some(NodeLabel::default()));
        graph.set_parent(&id(party), Some(&box_id(&party.namespace)));
    }
    for (from, to) in links {
        graph.set_edge(id(from), id(to), Some(EdgeLabel::default()), None);
    }
    // The gap between two layers has the labels.
    let (rankdir, ranksep) = match flow {
        Flow::Right => (RankDir::LR, 170.0),
        Flow::Down => (RankDir::TB, 66.0),
    };
    let is_small = nodes.len() <= MAX_ROOMY_NODES;
    let options = LayoutOptions {
        rankdir,
        nodesep: if is_small { 22.0 } else { 18.0 },
        edgesep: if is_small { 20.0 } else { 10.0 },
        ranksep,
        ..LayoutOptions::default()
    };
    dagre::layout(&mut graph, Some(options));
    let place = |id: &str| {
        graph
            .node(id)
            .and_then(|it| Some(((it.x?, it.y?), (it.width, it.height))))
    };
    let centres = nodes
        .iter()
        .filter_map(|it| Some((it.clone(), place(&id(it))?.0)));
    let centres: BTreeMap<PartyView, Point> = centres.collect();
    let layer = |point: &Point| flow.transpose(*point).0;
    let route = |link: &(PartyView, PartyView)| {
        let points = graph.edge(&id(&link.0), &id(&link.1), None)?.points.iter();
        let ends = [centres.get(&link.0)?, centres.get(&link.1)?].map(layer);
        let is_crossing = |point: &Point| {
            centres.values().any(|it| layer(it) == layer(point)) && !ends.contains(&layer(point))
        };
        let crossings = points.map(|it| (it.x, it.y)).filter(is_crossing);
        Some((link.clone(), crossings.collect()))
    };
    // A box reaches to the middle of the gaps before and after its layers.
    let excess = flow.transpose((ranksep - 2.0 * BOX_PADDING, 0.0));
    let namespace_box = |party: &PartyView| {
        let (centre, (width, height)) = place(&box_id(&party.namespace))?;
        let size = (width - excess.0, height - excess.1);
        Some((party.namespace.clone(), (centre, size)))
    };
    Layout {
        routes: links.iter().filter_map(route).collect(),
        boxes: boxed().filter_map(namespace_box).collect(),
        nodes: centres,
        flow: Some(flow),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::graph::{GraphView, chain};

    #[tokio::test]
    async fn nodes_stay_in_place_until_a_new_one_appears() {
        let cache = LayoutCache::default();
        let layout = async |count| {
            cache
                .get(
                    "",
                    &Topology::new(&chain(count, 3), |_| true, &GraphView::default()),
                )
                .await
                .unwrap()
        };
        let first = layout(6).await;
        assert_eq!((first.nodes.len(), first.boxes.len()), (6, 2));
        let centres = first.nodes.values();
        assert!(centres.is_sorted_by(|a, b| a.1 + NODE_HEIGHT < b.1));
        assert_eq!(layout(5).await.nodes, first.nodes);
        assert_eq!(layout(7).await.nodes.len(), 7);
    }
}
