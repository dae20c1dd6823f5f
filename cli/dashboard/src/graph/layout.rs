//! Places nodes in layers from left to right, with a box around each namespace. A layout is reused
//! until a new node appears, so the graph holds still while its figures change.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::f64::consts::{PI, TAU};
use std::rc::Rc;

use cli_core::failure::{FailureContext, Outcome};
use cli_core::traffic::PartyView;
use dagre::graph::{Graph, GraphOptions};
use dagre::{EdgeLabel, GraphLabel, LayoutOptions, NodeLabel, RankDir};

use super::topology::Topology;

pub(super) const NODE_WIDTH: f64 = 184.0;
pub(super) const NODE_HEIGHT: f64 = 54.0;
/// The most nodes that fit on a screen with generous spacing.
const MAX_ROOMY_NODES: usize = 14;
/// The layouts that are remembered, one for each namespace that was viewed.
const MAX_CACHED: usize = 64;

/// A position: `(x, y)`.
pub(super) type Point = (f64, f64);

#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub(super) size: Point,
    /// The centre of each node.
    pub(super) nodes: BTreeMap<PartyView, Point>,
    /// Whether the nodes form a ring instead of layers.
    pub(super) is_ring: bool,
    /// The points at which a link crosses the layers between its ends.
    pub(super) routes: BTreeMap<(PartyView, PartyView), Vec<Point>>,
    /// The centre and size of each namespace's box.
    pub(super) boxes: BTreeMap<String, (Point, Point)>,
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
                layers(&nodes, links)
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
    let radii = ((count * 42.0).max(300.0), (count * 21.0).max(150.0));
    let centre = (radii.0 + NODE_WIDTH * 0.7, radii.1 + NODE_HEIGHT);
    let place = |(index, party)| {
        let (sin, cos) = (PI + TAU * index as f64 / count).sin_cos();
        (
            party,
            (
                (centre.0 + radii.0 * cos).round(),
                (centre.1 + radii.1 * sin).round(),
            ),
        )
    };
    Layout {
        size: (2.0 * centre.0, 2.0 * centre.1),
        nodes: nodes.into_iter().enumerate().map(place).collect(),
        is_ring: true,
        ..Layout::default()
    }
}

/// Places sorted `nodes` in layers.
fn layers(nodes: &[PartyView], links: Vec<(PartyView, PartyView)>) -> Layout {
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
    for (from, to) in &links {
        graph.set_edge(id(from), id(to), Some(EdgeLabel::default()), None);
    }
    // A large graph is scaled down to fit, so it is drawn tighter.
    let is_small = nodes.len() <= MAX_ROOMY_NODES;
    let options = LayoutOptions {
        rankdir: RankDir::LR,
        nodesep: if is_small { 32.0 } else { 18.0 },
        edgesep: if is_small { 26.0 } else { 10.0 },
        ranksep: if is_small { 190.0 } else { 170.0 },
        marginx: 24.0,
        marginy: 40.0,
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
    let route = |link: (PartyView, PartyView)| {
        let points = graph.edge(&id(&link.0), &id(&link.1), None)?.points.iter();
        let ends = [centres.get(&link.0)?.0, centres.get(&link.1)?.0];
        let is_layer = |x: f64| centres.values().any(|centre| centre.0 == x) && !ends.contains(&x);
        Some((
            link,
            points
                .filter(|it| is_layer(it.x))
                .map(|it| (it.x, it.y))
                .collect(),
        ))
    };
    let routes = links.into_iter().filter_map(route).collect();
    let size = graph
        .graph_label::<GraphLabel>()
        .map(|it| (it.width, it.height));
    Layout {
        size: size.unwrap_or_default(),
        nodes: centres,
        is_ring: false,
        routes,
        boxes: boxed()
            .filter_map(|it| Some((it.namespace.clone(), place(&box_id(&it.namespace))?)))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::graph::topology::tests::chain;

    #[tokio::test]
    async fn nodes_stay_in_place_until_a_new_one_appears() {
        let cache = LayoutCache::default();
        let layout = async |count| {
            cache
                .get("", &Topology::new(&chain(count, 3), "", false))
                .await
                .unwrap()
        };
        let first = layout(6).await;
        assert_eq!((first.nodes.len(), first.boxes.len()), (6, 2));
        assert!(
            first
                .nodes
                .values()
                .is_sorted_by(|a, b| a.0 + NODE_WIDTH < b.0)
        );
        assert_eq!(layout(5).await.nodes, first.nodes);
        assert_eq!(layout(7).await.nodes.len(), 7);
    }
}
