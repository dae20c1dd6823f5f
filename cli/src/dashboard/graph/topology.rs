//! Reduces edges to a graph that is small enough to read.

use std::collections::{BTreeMap, BTreeSet};

use crate::dashboard::widgets::Health;
use crate::traffic::{EdgeRow, Figures, PartyView, Security};

/// With more nodes, the namespaces that are not selected become one node each.
const MAX_EXPANDED_NODES: usize = 30;
/// With more nodes even then, only those with problems and the best connected ones are drawn.
const MAX_NODES: usize = 48;
/// Likewise for links. The layout's cost grows faster than their number.
const MAX_LINKS: usize = 160;

#[derive(Debug, Default)]
pub(in crate::dashboard) struct Topology {
    pub(super) nodes: BTreeMap<PartyView, Node>,
    pub(super) links: BTreeMap<(PartyView, PartyView), Link>,
    /// The numbers of nodes and links that are not drawn.
    pub(in crate::dashboard) omitted: (usize, usize),
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) inbound: Figures,
    pub(super) outbound: Figures,
    /// The workloads that a namespace's node stands for, with their inbound traffic.
    pub(super) members: BTreeMap<PartyView, Figures>,
    pub(super) is_unmeshed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) figures: Figures,
    pub(super) is_plaintext: bool,
}

impl Node {
    /// Returns the health of the worst member. Denials are marked on links, since the server that
    /// denies is working as intended.
    pub(super) fn health(&self) -> Health {
        match self.members.values().map(Health::of).max() {
            Some(health @ (Health::Degraded | Health::Failing)) => health,
            _ => Health::Healthy,
        }
    }
}

impl Topology {
    /// Builds the graph of `edges`. `selected` is the namespace that stays expanded, if any.
    pub(in crate::dashboard) fn new(edges: &[EdgeRow], selected: &str) -> Self {
        let mut topology = Self::build(edges, |_| false);
        let namespaces = topology
            .nodes
            .keys()
            .map(|it| &*it.namespace)
            .filter(|it| !it.is_empty());
        let has_several = namespaces.collect::<BTreeSet<_>>().len() > 1;
        if topology.nodes.len() > MAX_EXPANDED_NODES && has_several {
            topology = Self::build(edges, |namespace| namespace != selected);
        }
        topology.truncate();
        topology
    }

    fn build(edges: &[EdgeRow], is_collapsed: impl Fn(&str) -> bool) -> Self {
        let node_of = |party: &PartyView| match &*party.namespace {
            "" if party.kind == PartyView::ADDRESS => PartyView::new(PartyView::ADDRESS, "", ""),
            name if !name.is_empty() && is_collapsed(name) => {
                PartyView::new(PartyView::NAMESPACE, name, "")
            }
            _ => party.clone(),
        };
        let mut topology = Self::default();
        for edge in edges {
            let (from, mut to) = (node_of(&edge.client), node_of(&edge.server));
            // Separate nodes for clients and servers outside the mesh avoid a cycle through it.
            if to.kind == PartyView::ADDRESS {
                "(external servers)".clone_into(&mut to.name);
            }
            let client = topology.nodes.entry(from.clone()).or_default();
            client.outbound.add(&edge.figures);
            client.members.entry(edge.client.clone()).or_default();
            client.is_unmeshed |=
                edge.security == Security::Plaintext && from.kind != PartyView::NAMESPACE;
            let server = topology.nodes.entry(to.clone()).or_default();
            server.inbound.add(&edge.figures);
            server
                .members
                .entry(edge.server.clone())
                .or_default()
                .add(&edge.figures);
            server.is_unmeshed |=
                edge.security == Security::UnmeshedServer && to.kind != PartyView::NAMESPACE;
            if from != to {
                let link = topology.links.entry((from, to)).or_default();
                link.figures.add(&edge.figures);
                link.is_plaintext |= matches!(
                    edge.security,
                    Security::Plaintext | Security::UnmeshedServer
                );
            }
        }
        topology
    }

    /// Keeps the most important nodes and links. Rates do not count, because they fluctuate.
    fn truncate(&mut self) {
        let (nodes, links) = (self.nodes.len(), self.links.len());
        let mut importance: BTreeMap<PartyView, (Health, usize)> = BTreeMap::new();
        for ((from, to), link) in &self.links {
            for end in [from, to] {
                let (worst, degree) = importance.entry(end.clone()).or_insert((Health::Idle, 0));
                (*worst, *degree) = (Health::of(&link.figures).max(*worst), *degree + 1);
            }
        }
        keep_highest(&mut self.nodes, MAX_NODES, |party, _| {
            importance.get(party).copied()
        });
        self.links
            .retain(|(from, to), _| self.nodes.contains_key(from) && self.nodes.contains_key(to));
        keep_highest(&mut self.links, MAX_LINKS, |_, link| {
            (Health::of(&link.figures), link.is_plaintext)
        });
        self.omitted = (nodes - self.nodes.len(), links - self.links.len());
    }

    pub(in crate::dashboard) fn is_collapsed(&self) -> bool {
        self.nodes
            .keys()
            .any(|party| party.kind == PartyView::NAMESPACE)
    }
}

fn keep_highest<K: Ord, V, R: Ord>(
    map: &mut BTreeMap<K, V>,
    limit: usize,
    rank: impl Fn(&K, &V) -> R,
) {
    let mut entries: Vec<_> = std::mem::take(map).into_iter().collect();
    entries.sort_by_cached_key(|(key, value)| std::cmp::Reverse(rank(key, value)));
    map.extend(entries.into_iter().take(limit));
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds a chain of `count` workloads, `per_namespace` to a namespace, of which the last
    /// fails.
    pub(in crate::dashboard::graph) fn chain(count: usize, per_namespace: usize) -> Vec<EdgeRow> {
        let party = |n: usize| {
            PartyView::new(
                "Deployment",
                &format!("n{}", n / per_namespace),
                &format!("w{n}"),
            )
        };
        let edge = |n: usize| {
            let mut figures = Figures::default();
            (figures.stats.requests, figures.stats.failed) = (10, u64::from(n == count - 1));
            EdgeRow {
                client: party(n - 1),
                server: party(n),
                security: Security::Mtls,
                client_identity: String::new(),
                server_identity: String::new(),
                figures,
            }
        };
        (1..count).map(edge).collect()
    }

    #[test]
    fn a_large_graph_is_reduced_without_hiding_a_failure() {
        let check = |count, per_namespace, selected, expected: (usize, usize)| {
            let topology = Topology::new(&chain(count, per_namespace), selected);
            assert_eq!((topology.nodes.len(), topology.omitted.0), expected);
            let failing = topology
                .nodes
                .values()
                .filter(|it| it.health() == Health::Failing);
            assert_eq!(failing.count(), 1);
        };
        check(20, 5, "", (20, 0));
        check(200, 20, "", (10, 0));
        check(200, 20, "n3", (29, 0));
        check(200, 200, "", (MAX_NODES, 200 - MAX_NODES));
    }
}
