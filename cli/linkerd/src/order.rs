//! Proposes an order of namespaces, and finds the calls between the two meshes at each step.
//!
//! Servers move before their clients. Only Maille's policies then see plaintext clients from other
//! namespaces, and audit mode admits those without a change to Linkerd's policies.

mod access;
mod calls;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::input::LinkerdInput;
use super::output::Migration;
use super::workload::Membership;
use access::AccessRules;
pub use calls::ObservedEdge;
use calls::{CallFacts, CallKey, CallParty, Calls};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MigrationStep {
    pub namespace: String,
    /// The calls inside the namespace, while it has pods of both meshes.
    pub during_restart: Vec<PlaintextCall>,
    /// All calls between the meshes once the namespace has moved.
    pub plaintext: Vec<PlaintextCall>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PlaintextCall {
    pub client: CallParty,
    pub server: CallParty,
    pub evidence: Vec<&'static str>,
    /// The mesh whose policy requires the client's identity.
    pub denied_by: Option<&'static str>,
}

/// `enforced` is the translation without audit mode. With `audit`, Maille denies nothing.
pub fn propose(
    input: &LinkerdInput,
    enforced: &Migration,
    edges: &[ObservedEdge],
    audit: bool,
) -> Vec<MigrationStep> {
    let workloads = input.workloads();
    let rules = AccessRules::new(enforced, &input.settings.cluster_networks);
    let calls = calls::find(input, &workloads, &rules, edges);
    let meshed = workloads
        .iter()
        .filter(|it| matches!(it.membership(), Membership::Linkerd | Membership::Unknown));
    let mut pending = BTreeSet::from_iter(meshed.map(|it| it.object.namespace()));
    let parties = calls.keys().flat_map(|(client, server)| [client, server]);
    pending.extend(
        parties
            .filter(|it| !it.has_moved)
            .map(|it| it.namespace.as_str()),
    );
    pending.retain(|it| !input.is_linkerd_namespace(it));

    let mut by_namespace = BTreeMap::<&str, Vec<&CallKey>>::new();
    for key @ (client, server) in calls.keys() {
        for namespace in [&client.namespace, &server.namespace] {
            by_namespace.entry(namespace).or_default().push(key);
        }
    }
    // The calls that a step may list: those between the meshes, and those of its own namespace.
    let mut relevant = BTreeSet::from_iter(calls.keys());
    let mut steps = Vec::new();
    for namespace in servers_first(&pending, &calls) {
        pending.remove(namespace);
        relevant.extend(by_namespace.remove(namespace).unwrap_or_default());
        let listed = relevant.iter().map(|key| (*key, &calls[*key]));
        steps.push(step(namespace, &pending, listed, audit));
        relevant
            .retain(|(client, server)| has_moved(client, &pending) != has_moved(server, &pending));
    }
    steps
}

fn has_moved(party: &CallParty, pending: &BTreeSet<&str>) -> bool {
    party.has_moved || !pending.contains(party.namespace.as_str())
}

/// A namespace reaches more namespaces than one that it calls, unless they form a cycle.
fn servers_first<'a>(namespaces: &BTreeSet<&'a str>, calls: &'a Calls) -> Vec<&'a str> {
    let mut callees: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (client, server) in calls.keys().filter(|(a, b)| !a.has_moved && !b.has_moved) {
        callees
            .entry(&client.namespace)
            .or_default()
            .insert(&server.namespace);
    }
    let mut order = Vec::from_iter(namespaces.iter().copied());
    order.sort_by_cached_key(|start| {
        let (mut reached, mut queue) = (BTreeSet::new(), vec![*start]);
        while let Some(namespace) = queue.pop() {
            if reached.insert(namespace) {
                queue.extend(callees.get(namespace).into_iter().flatten());
            }
        }
        (reached.len(), reached)
    });
    order
}

fn step<'a>(
    namespace: &str,
    pending: &BTreeSet<&str>,
    calls: impl Iterator<Item = (&'a CallKey, &'a CallFacts)>,
    audit: bool,
) -> MigrationStep {
    let (mut during_restart, mut plaintext) = (Vec::new(), Vec::new());
    let restarts = |it: &CallParty| !it.has_moved && it.namespace == namespace;
    for ((client, server), facts) in calls {
        let call = |mesh: Option<&'static str>| PlaintextCall {
            client: client.clone(),
            server: server.clone(),
            evidence: facts.evidence.iter().copied().collect(),
            denied_by: mesh.filter(|_| facts.needs_identity),
        };
        match (has_moved(client, pending), has_moved(server, pending)) {
            (true, false) => plaintext.push(call(Some("Linkerd"))),
            (false, true) => plaintext.push(call((!audit).then_some("Maille"))),
            _ if restarts(client) && restarts(server) => {
                during_restart.push(call(Some(if audit { "Linkerd" } else { "Both" })));
            }
            _ => {}
        }
    }
    MigrationStep {
        namespace: namespace.to_owned(),
        during_restart,
        plaintext,
    }
}
