//! Finds the calls between meshed workloads.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::util::json::ValueExt;
use serde::{Deserialize, Serialize};

use super::access::AccessRules;
use crate::input::LinkerdInput;
use crate::workload::{Membership, SourceWorkload, WorkloadIndex, port_number};

/// An entry of `linkerd viz edges -o json`.
#[derive(Debug, Deserialize)]
pub struct ObservedEdge {
    src: String,
    src_namespace: String,
    dst: String,
    dst_namespace: String,
}

/// A workload, or the service account of one that the input lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallParty {
    pub(super) namespace: String,
    name: String,
    pub(super) has_moved: bool,
}

impl CallParty {
    fn of(workload: &SourceWorkload<'_>) -> Option<Self> {
        let (object, membership) = (workload.object, workload.membership());
        (membership != Membership::Unmeshed).then(|| Self {
            has_moved: membership == Membership::Maille,
            ..Self::named(object.namespace(), object.name())
        })
    }

    fn named(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            has_moved: false,
        }
    }
}

impl std::fmt::Display for CallParty {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl Serialize for CallParty {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[derive(Debug, Default)]
pub(super) struct CallFacts {
    pub(super) evidence: BTreeSet<&'static str>,
    pub(super) needs_identity: bool,
}

/// A client and its server.
pub(super) type CallKey = (CallParty, CallParty);
pub(super) type Calls = BTreeMap<CallKey, CallFacts>;

pub(super) fn find(
    input: &LinkerdInput,
    workloads: &[SourceWorkload<'_>],
    rules: &AccessRules<'_>,
    edges: &[ObservedEdge],
) -> Calls {
    let by_label = WorkloadIndex::new(workloads);
    let mut by_account = BTreeMap::<(&str, &str), Vec<&SourceWorkload<'_>>>::new();
    let mut by_name = BTreeMap::new();
    for workload in workloads {
        let namespace = workload.object.namespace();
        for account in [workload.service_account(), "*"] {
            by_account
                .entry((namespace, account))
                .or_default()
                .push(workload);
        }
        by_name
            .entry((namespace, workload.object.name()))
            .or_insert(workload);
    }
    let mut calls = Calls::new();
    let mut add = |client: Option<CallParty>,
                   server: Option<CallParty>,
                   evidence: &'static str,
                   needs: bool| {
        let is_own = |it: &CallParty| !input.is_linkerd_namespace(&it.namespace);
        // Replicas may call each other, but a workload often just mentions its own name.
        if let Some(key) = client
            .zip(server)
            .filter(|(a, b)| (a != b || evidence != "address") && is_own(a) && is_own(b))
        {
            let facts = calls.entry(key).or_default();
            facts.evidence.insert(evidence);
            facts.needs_identity |= needs;
        }
    };
    for server in workloads {
        for named in rules.clients_of(server) {
            let clients = by_account.get(&(named.namespace, named.account));
            let clients = clients.into_iter().flatten().copied();
            let mut clients = Vec::from_iter(clients.map(CallParty::of));
            if clients.is_empty() && !input.is_complete {
                clients.push(Some(CallParty::named(named.namespace, named.account)));
            }
            let needs = rules.needs_identity(server, named.port);
            for client in clients {
                add(client, CallParty::of(server), "policy", needs);
            }
        }
    }
    for client in workloads {
        for (namespace, name, port) in mentioned_services(client) {
            let Some(service) = input.service(namespace, name) else {
                continue;
            };
            for server in by_label.behind(service) {
                let ports = service.spec()["ports"].items();
                let mut ports =
                    ports.filter(|it| port.is_none() || port == port_number(&it["port"]));
                let needs = ports.any(|it| rules.needs_identity(server, server.target_port(it)));
                add(
                    CallParty::of(client),
                    CallParty::of(server),
                    "address",
                    needs,
                );
            }
        }
    }
    let find = |namespace: &str, name: &str| match by_name.get(&(namespace, name)).copied() {
        Some(workload) => (CallParty::of(workload), Some(workload)),
        None => (Some(CallParty::named(namespace, name)), None),
    };
    for edge in edges {
        let (server, workload) = find(&edge.dst_namespace, &edge.dst);
        // The policies of an unknown workload may deny the call.
        let needs = workload.is_none_or(|it| rules.needs_identity(it, None));
        add(
            find(&edge.src_namespace, &edge.src).0,
            server,
            "edges",
            needs,
        );
    }
    calls
}

/// Returns the namespace, name and port of each word in the containers' environment and arguments
/// that may address a Service.
fn mentioned_services<'a>(
    client: &SourceWorkload<'a>,
) -> BTreeSet<(&'a str, &'a str, Option<u16>)> {
    let texts = client.containers().flat_map(|it| {
        let values = it["env"].items().map(|variable| &variable["value"]);
        values
            .chain(it["command"].items())
            .chain(it["args"].items())
    });
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"-_.:/".contains(it);
    let words = texts.flat_map(|it| it.text().split(is_separator));
    let services = words.filter_map(|word| {
        let rest = word
            .split_once("://")
            .map_or(word, |(_, rest)| rest.trim_start_matches('/'));
        let authority = rest.split('/').next()?;
        let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
        let (namespace, name) = match host.split('.').collect::<Vec<_>>()[..] {
            [name] => (client.object.namespace(), name),
            [name, namespace] | [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => {
                (namespace, name)
            }
            _ => return None,
        };
        Some((namespace, name, port.parse().ok()))
    });
    services.collect()
}
