//! Reduces calls to a graph that is small enough to read.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::traffic::{Figures, PartyView, Security};

use crate::calls::Call;
use crate::health::Health;
use crate::outages::Outage;

/// With more nodes, the namespaces that are not selected become one node each.
const MAX_EXPANDED_NODES: usize = 30;
/// With more nodes even then, only those with problems and the best connected ones are drawn.
const MAX_NODES: usize = 48;
/// Likewise for links. The layout's cost grows faster than their number.
const MAX_LINKS: usize = 160;

/// The choices that decide which nodes the traffic passes.
#[derive(Debug, Default)]
pub(crate) struct GraphView<'a> {
    /// The namespace that stays expanded, if any.
    pub(crate) namespace: &'a str,
    /// Otherwise a Service has a node only if it splits its traffic.
    pub(crate) has_all_services: bool,
    pub(crate) outages: Vec<&'a Outage>,
}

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
    /// Whether it, or one of its members, has an outage.
    pub(super) is_down: bool,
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
    /// Returns the health of the worst member.
    pub(super) fn health(&self) -> Health {
        if self.is_down {
            return Health::Failing;
        }
        let members = self.members.values().map(Health::of);
        members.fold(Health::Healthy, Health::max)
    }
}

impl Topology {
    /// Builds the graph of the calls that are shown. Its figures are those of all calls.
    pub(crate) fn new(
        calls: &[Call],
        is_shown: impl Fn(&Call) -> bool,
        view: &GraphView<'_>,
    ) -> Self {
        let collapses = needs_collapsing(calls.iter().filter(|call| is_shown(call)), view);
        let is_collapsed = |namespace: &str| collapses && namespace != view.namespace;
        let mut topology = Self::default();
        let mut shown = BTreeSet::new();
        for call in calls {
            let is_shown = is_shown(call);
            for hop in hops(call, view, is_collapsed) {
                if is_shown {
                    shown.insert((hop.nodes[0].clone(), hop.nodes[1].clone()));
                }
                topology.add(call, hop);
            }
        }
        let ends: BTreeSet<_> = shown.iter().flat_map(|(from, to)| [from, to]).collect();
        topology.nodes.retain(|party, _| ends.contains(party));
        topology.links.retain(|ends, _| shown.contains(ends));
        for outage in &view.outages {
            topology.add_outage(outage, calls, is_collapsed);
        }
        topology.truncate();
        topology
    }

    /// Marks the nodes of an outage. A Service without a node is drawn as its server, and anything
    /// without traffic gets a node without links.
    fn add_outage(&mut self, outage: &Outage, calls: &[Call], is_collapsed: impl Fn(&str) -> bool) {
        let subject = &outage.subject;
        let is_bypassed = |call: &&Call| {
            call.service.as_ref() == Some(subject) && !self.nodes.contains_key(subject)
        };
        let servers = calls.iter().filter(is_bypassed).map(|call| &call.server);
        let parties = outage.parties().chain(servers);
        let nodes = parties.map(|party| node_of(party, &is_collapsed));
        let mut nodes: Vec<_> = nodes.filter(|it| self.nodes.contains_key(it)).collect();
        if nodes.is_empty() {
            nodes.push(node_of(subject, &is_collapsed));
        }
        for node in nodes {
            self.nodes.entry(node).or_default().is_down = true;
        }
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
            link.is_plaintext |= call.security.is_plaintext();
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
        keep_highest(&mut self.nodes, MAX_NODES, |party, node| {
            (node.is_down, importance.get(party).copied())
        });
        self.links
            .retain(|(from, to), _| self.nodes.contains_key(from) && self.nodes.contains_key(to));
        keep_highest(&mut self.links, MAX_LINKS, |_, link| {
            (Health::of(&link.figures), link.is_plaintext)
        });
        self.omitted = (nodes - self.nodes.len(), links - self.links.len());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(crate) fn is_collapsed(&self) -> bool {
        self.nodes
            .keys()
            .any(|party| party.kind == PartyView::NAMESPACE)
    }
}

/// Returns whether the whole graph has too many nodes, in several namespaces.
fn needs_collapsing<'a>(calls: impl Iterator<Item = &'a Call>, view: &GraphView<'_>) -> bool {
    let (mut nodes, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
    for call in calls {
        let hops = hops(call, view, |_| false);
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

/// Returns the node that stands for a party.
fn node_of(party: &PartyView, is_collapsed: impl Fn(&str) -> bool) -> PartyView {
    match &*party.namespace {
        "" if party.kind == PartyView::ADDRESS => PartyView::new(PartyView::ADDRESS, "", ""),
        name if !name.is_empty() && is_collapsed(name) => {
            PartyView::new(PartyView::NAMESPACE, name, "")
        }
        _ => party.clone(),
    }
}

fn hops<'a>(
    call: &'a Call,
    view: &GraphView<'_>,
    is_collapsed: impl Fn(&str) -> bool,
) -> Vec<Hop<'a>> {
    let has_node = |service: &&PartyView| {
        (call.is_split || view.has_all_services) && !is_collapsed(&service.namespace)
    };
    let service = call.service.as_ref().filter(has_node);
    let mut path = vec![&call.client];
    path.extend(service.filter(|service| **service != call.server));
    path.push(&call.server);

    let mut hops = Vec::new();
    for ends in path.windows(2) {
        let parties = [ends[0], ends[1]];
        let [from, mut to] = parties.map(|party| node_of(party, &is_collapsed));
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
                client_identity: String::new(),
                services: BTreeSet::new(),
                routes: BTreeSet::new(),
                denying_policies: BTreeSet::new(),
                figures,
            }
        };
        (1..count).map(edge).collect()
    }

    #[test]
    fn a_large_graph_is_reduced_without_hiding_a_failure() {
        let check = |count, per_namespace, selected, expected: (usize, usize)| {
            let view = GraphView {
                namespace: selected,
                ..GraphView::default()
            };
            let topology = Topology::new(&chain(count, per_namespace), |_| true, &view);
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
