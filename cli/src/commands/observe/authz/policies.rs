//! Builds least-privilege policies from observed traffic. No IO.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::traffic::PartyView;
use serde::Serialize;
use xds_api::maille::v1::{Mesh, TrafficRow, WorkloadSummary};

use super::evidence::{self, Evidence};
use super::operations::{Operation, operations};
use super::workloads::{Labels, OwnerIndex};
use crate::args::traffic::AuthzSuggest;

/// The operations of each client identity on each port. Plaintext has the empty identity.
type Clients<'a> = BTreeMap<&'a str, BTreeMap<u32, BTreeSet<&'a str>>>;

/// The client identities and ports of the requests whose paths are no longer known.
type OldRequests<'a> = BTreeSet<(&'a str, u32)>;

/// The traffic that one policy admits.
#[derive(Debug, Default)]
struct Draft<'a> {
    name: String,
    clients: Clients<'a>,
    old: OldRequests<'a>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Policy {
    api_version: &'static str,
    kind: &'static str,
    metadata: Metadata,
    spec: PolicySpec,
}

#[derive(Debug, Serialize)]
struct Metadata {
    name: String,
    namespace: String,
}

#[derive(Debug, Serialize)]
struct PolicySpec {
    #[serde(flatten)]
    target: Target,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    audit: bool,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Target {
    Selector { match_labels: Labels },
    TargetRef { name: String },
}

#[derive(Debug, Serialize)]
struct Rule {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    from: Vec<Source>,
    to: Vec<Operation>,
}

#[derive(Debug, Serialize)]
struct Source {
    identities: Vec<String>,
}

/// The policies, and the traffic that they do not admit exactly.
#[derive(Debug, Default)]
pub(super) struct Suggestion {
    pub(super) policies: Vec<Policy>,
    pub(super) warnings: BTreeSet<String>,
}

/// Builds a policy for each server. `workloads` are at least those that the policies select.
pub(super) fn suggest(
    args: &AuthzSuggest,
    rows: &[TrafficRow],
    workloads: &[WorkloadSummary],
) -> Suggestion {
    let mut suggestion = Suggestion::default();
    let mut servers: BTreeMap<PartyView, Clients<'_>> = BTreeMap::new();
    let mut omitted = BTreeSet::new();
    let mut old_requests: BTreeMap<PartyView, OldRequests<'_>> = BTreeMap::new();
    for row in rows {
        let (Some(flow), Some(stats)) = (&row.flow, &row.stats) else {
            continue;
        };
        let server = PartyView::of(flow.server.as_ref());
        match evidence::evaluate(args, flow, stats) {
            Evidence::Irrelevant => {}
            Evidence::Omitted(warning) => {
                suggestion.warnings.insert(warning);
                omitted.insert(server);
            }
            Evidence::OldRequests { identity } => {
                servers.entry(server.clone()).or_default();
                let old = old_requests.entry(server).or_default();
                old.insert((identity, flow.port));
            }
            Evidence::Call {
                identity,
                operation,
            } => {
                if !args.ports_only && flow.server.iter().any(|it| it.mesh() != Mesh::Native) {
                    suggestion.warnings.insert(format!(
                        "the rules for {server} allow every method and path, because it does not report its requests"
                    ));
                }
                let clients = servers.entry(server).or_default();
                let ports = clients.entry(identity).or_default();
                ports.entry(flow.port).or_default().insert(operation);
            }
        }
    }
    for server in omitted.iter().filter(|it| !servers.contains_key(*it)) {
        suggestion.warnings.insert(format!(
            "no rules for {server}: without a policy it stays as open as it is now, even to the traffic that is not admitted"
        ));
    }
    let workloads = OwnerIndex::new(workloads);
    // Replicas on hosts have the same labels, and so share a policy.
    let mut targets: BTreeMap<(String, Target), Draft<'_>> = BTreeMap::new();
    for (server, clients) in servers {
        let Some(target) = suggestion.target(&server, &workloads) else {
            continue;
        };
        let entry = targets.entry((server.namespace.clone(), target));
        let draft = entry.or_insert_with(|| Draft {
            name: policy_name(&server),
            ..Draft::default()
        });
        draft
            .old
            .extend(old_requests.remove(&server).unwrap_or_default());
        for (identity, ports) in clients {
            for (port, observed) in ports {
                draft
                    .clients
                    .entry(identity)
                    .or_default()
                    .entry(port)
                    .or_default()
                    .extend(observed);
            }
        }
    }
    for ((namespace, target), mut draft) in targets {
        suggestion.warn_of_opaque(&draft.name, &draft.clients);
        suggestion.admit_old_requests(&mut draft);
        let Draft { name, clients, .. } = draft;
        suggestion.policies.push(Policy {
            api_version: "maille.dev/v1alpha1",
            kind: "AuthorizationPolicy",
            metadata: Metadata { name, namespace },
            spec: PolicySpec {
                target,
                audit: args.audit,
                rules: rules(&clients),
            },
        });
    }
    suggestion
}

/// Returns a client's identity for a message.
const fn describe(identity: &str) -> &str {
    if identity.is_empty() {
        "anyone"
    } else {
        identity
    }
}

impl Suggestion {
    /// Admits a client to a whole port if none of its paths there is known, as for a nightly job.
    fn admit_old_requests(&mut self, draft: &mut Draft<'_>) {
        let policy = &draft.name;
        for &(identity, port) in &draft.old {
            let client = describe(identity);
            let ports = draft.clients.entry(identity).or_default();
            let observed = ports.entry(port).or_default();
            self.warnings.insert(if observed.iter().all(|it| it.is_empty()) {
                observed.insert("");
                format!(
                    "{policy} allows every path on port {port} for {client}, whose requests are too old to have paths"
                )
            } else {
                format!(
                    "{policy} admits only the recent paths of {client} on port {port}; if its older requests had others, add them or pass --ports-only"
                )
            });
        }
    }

    /// Warns about the opaque connections to a port that also serves HTTP requests.
    fn warn_of_opaque(&mut self, policy: &str, clients: &Clients<'_>) {
        let has_requests = |observed: &BTreeSet<&str>| observed.iter().any(|it| !it.is_empty());
        let all = clients.values().flatten();
        let http: BTreeSet<u32> = all
            .filter(|(_, it)| has_requests(it))
            .map(|(port, _)| *port)
            .collect();
        for (identity, ports) in clients {
            let client = describe(identity);
            for (port, observed) in ports {
                if !observed.contains("") || !http.contains(port) {
                    continue;
                }
                self.warnings.insert(if has_requests(observed) {
                    format!(
                        "{policy} admits only the listed requests of {client} on port {port}, and not the opaque connections; pass --ports-only to admit both"
                    )
                } else {
                    format!(
                        "{policy} allows every path on the HTTP port {port} for {client}, because of opaque connections; remove that rule unless they are needed"
                    )
                });
            }
        }
    }

    /// Returns what selects a server: a Service, or the labels that all its pods have.
    fn target(&mut self, server: &PartyView, workloads: &OwnerIndex<'_>) -> Option<Target> {
        if server.kind == PartyView::SERVICE {
            let name = server.name.clone();
            return Some(Target::TargetRef { name });
        }
        let labels = workloads.stable_labels(server);
        if labels.is_empty() {
            let warning = format!(
                "no policy for {server}: it no longer exists, or has no labels to select it by"
            );
            self.warnings.insert(warning);
            return None;
        }
        for other in workloads.owners_with_more(&server.namespace, &labels) {
            if other != server {
                self.warnings.insert(format!(
                    "the policy for {server} also selects {other}, which has the same labels"
                ));
            }
        }
        Some(Target::Selector {
            match_labels: labels,
        })
    }
}

/// Returns a name that differs for a Service, a Deployment and a pod of the same name.
fn policy_name(server: &PartyView) -> String {
    match server.kind.as_str() {
        "Deployment" => format!("allow-{}", server.name),
        kind => format!("allow-{}-{}", kind.to_lowercase(), server.name),
    }
}

/// Builds the rules. Clients that use the same operations share one.
fn rules(clients: &Clients<'_>) -> Vec<Rule> {
    let mut grouped: BTreeMap<(bool, Vec<Operation>), Vec<String>> = BTreeMap::new();
    for (identity, ports) in clients {
        let to = ports
            .iter()
            .flat_map(|(port, observed)| operations(*port, observed));
        let identities = grouped
            .entry((identity.is_empty(), to.collect()))
            .or_default();
        identities.push((*identity).to_owned());
    }
    let rule = |((is_plaintext, to), identities): ((bool, _), _)| Rule {
        from: Vec::from_iter((!is_plaintext).then_some(Source { identities })),
        to,
    };
    grouped.into_iter().map(rule).collect()
}

#[cfg(test)]
mod tests;
