//! Reduces calls to a graph that is small enough to read.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::traffic::{Figures, PartyView, Security};

use crate::calls::Call;
use crate::health::Health;

/// With more nodes, the namespaces that are not selected become one node each.
const MAX_EXPANDED_NODES: usize = 30;
/// With more nodes even then, only those with problems and the best connected ones are drawn.
const MAX_NODES: usize = 48;
/// Likewise for links. The layout's cost grows faster than their number.
const MAX_LINKS: usize = 160;

#[derive(Debug, Default)]
pub(crate) struct Topology {
    pub(super) nodes: BTreeMap<PartyView, Node>,
    pub(super) links: BTreeMap<(PartyView, PartyView), Link>,
    /// The numbers of nodes and links that are not drawn.
    pub(crate) omitted: (usize, usize),
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) inbound: Figures,
    pub(super) outbound: Figures,
    /// The workloads that a namespace's node stands for, with their inbound traffic.
    pub(super) members: BTreeMap<PartyView, Figures>,
    pub(super) is_unmeshed: bool,
    /// The Service of its requests that reached no server. Its page has those too.
    pub(super) service: Option<PartyView>,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) figures: Figures,
    pub(super) is_plaintext: bool,
    pub(super) is_mtls: bool,
}

/// One link of a call's path.
struct Hop<'a> {
    /// The sender and the receiver.
    parties: [&'a PartyView; 2],
    /// The nodes that stand for them.
    nodes: [PartyView; 2],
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
    /// Builds the graph of `calls`. `selected` is the namespace that stays expanded, if any. A
    /// Service has a node if it splits its traffic, or with `has_all_services`.
    pub(crate) fn new(calls: &[Call], selected: &str, has_all_services: bool) -> Self {
        let collapses = needs_collapsing(calls, has_all_services);
        let is_collapsed = |namespace: &str| collapses && namespace != selected;
        let mut topology = Self::default();
        for call in calls {
            for hop in hops(call, has_all_services, is_collapsed) {
                topology.add(call, hop);
            }
        }
        topology.truncate();
        topology
    }

    /// Adds a call to one link of its path.
    fn add(&mut self, call: &Call, hop: Hop<'_>) {
        let ([sender, receiver], [from, to]) = (hop.parties, hop.nodes);
        let is_workload =
            |node: &PartyView| ![PartyView::NAMESPACE, PartyView::SERVICE].contains(&&*node.kind);
        let client = self.nodes.entry(from.clone()).or_default();
        client.outbound.add(&call.figures);
        client.members.entry(sender.clone()).or_default();
        client.is_unmeshed |= call.security == Security::Plaintext && is_workload(&from);
        let server = self.nodes.entry(to.clone()).or_default();
        server.inbound.add(&call.figures);
        server
            .members
            .entry(receiver.clone())
            .or_default()
            .add(&call.figures);
        server.is_unmeshed |= call.security == Security::UnmeshedServer && is_workload(&to);
        if call.has_unsent && is_workload(&to) {
            server.service.clone_from(&call.service);
        }
        if from != to {
            let link = self.links.entry((from, to)).or_default();
            link.figures.add(&call.figures);
            link.is_mtls |= call.security == Security::Mtls;
            link.is_plaintext |= matches!(
                call.security,
                Security::Plaintext | Security::UnmeshedServer
            );
        }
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

    pub(crate) fn is_collapsed(&self) -> bool {
        self.nodes
            .keys()
            .any(|party| party.kind == PartyView::NAMESPACE)
    }
}

/// Returns whether the whole graph has too many nodes, in several namespaces.
fn needs_collapsing(calls: &[Call], has_all_services: bool) -> bool {
    let (mut nodes, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
    for call in calls {
        let hops = hops(call, has_all_services, |_| false);
        for node in hops.into_iter().flat_map(|hop| hop.nodes) {
            if !node.namespace.is_empty() {
                namespaces.insert(node.namespace.clone());
            }
            nodes.insert(node);
        }
        if nodes.len() > MAX_EXPANDED_NODES && namespaces.len() > 1 {
            return true;
        }
    }
    false
}

fn hops(call: &Call, has_all_services: bool, is_collapsed: impl Fn(&str) -> bool) -> Vec<Hop<'_>> {
    let node_of = |party: &PartyView| match &*party.namespace {
        "" if party.kind == PartyView::ADDRESS => PartyView::new(PartyView::ADDRESS, "", ""),
        name if !name.is_empty() && is_collapsed(name) => {
            PartyView::new(PartyView::NAMESPACE, name, "")
        }
        _ => party.clone(),
    };
    let has_node =
        |it: &&PartyView| (call.is_split || has_all_services) && !is_collapsed(&it.namespace);
    let service = call.service.as_ref().filter(has_node);
    let mut path = vec![&call.client];
    path.extend(service.filter(|service| **service != call.server));
    path.push(&call.server);

    let mut hops = Vec::new();
    for ends in path.windows(2) {
        let parties = [ends[0], ends[1]];
        let [from, mut to] = parties.map(node_of);
        // Separate nodes for clients and servers outside the mesh avoid a cycle through it.
        if to.kind == PartyView::ADDRESS {
            "(external servers)".clone_into(&mut to.name);
        }
        let nodes = [from, to];
        hops.push(Hop { parties, nodes });
    }
    hops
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
    pub(crate) fn chain(count: usize, per_namespace: usize) -> Vec<Call> {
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
            Call {
                client: party(n - 1),
                server: party(n),
                security: Security::Mtls,
                service: None,
                is_split: false,
                has_unsent: false,
                names: BTreeSet::new(),
                figures,
            }
        };
        (1..count).map(edge).collect()
    }

    #[test]
    fn a_large_graph_is_reduced_without_hiding_a_failure() {
        let check = |count, per_namespace, selected, expected: (usize, usize)| {
            let topology = Topology::new(&chain(count, per_namespace), selected, false);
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
