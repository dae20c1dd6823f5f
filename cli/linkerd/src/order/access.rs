//! Reads from the translated policies which clients a workload expects, and whether they need an
//! identity. The translation preserves both, so the answers hold for Linkerd too.

use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::network_policy::selects;

use crate::output::Migration;
use crate::security::PodSelectorIndex;
use crate::workload::SourceWorkload;

pub(super) struct AccessRules<'a> {
    /// The specs of the AuthorizationPolicies.
    specs: PodSelectorIndex<&'a Value>,
    cluster_networks: &'a [String],
}

/// A client that a policy names.
pub(super) struct NamedClient<'a> {
    pub(super) namespace: &'a str,
    /// The service account, or `*`.
    pub(super) account: &'a str,
    pub(super) port: Option<u16>,
}

impl<'a> AccessRules<'a> {
    pub(super) fn new(migration: &'a Migration, cluster_networks: &'a [String]) -> Self {
        let mut specs = PodSelectorIndex::new();
        for ((namespace, kind, _), object) in &migration.objects {
            if kind == "AuthorizationPolicy" {
                specs.insert(namespace, &object["spec"]["selector"], &object["spec"]);
            }
        }
        Self {
            specs,
            cluster_networks,
        }
    }

    fn selecting(&self, server: &SourceWorkload<'_>) -> Vec<&'a Value> {
        let specs = self
            .specs
            .candidates(server.object.namespace(), server.labels())
            .into_iter()
            .copied();
        specs
            .filter(|it| selects(&it["selector"], server.labels()))
            .collect()
    }

    pub(super) fn clients_of(&self, server: &SourceWorkload<'_>) -> Vec<NamedClient<'a>> {
        let mut clients = Vec::new();
        for spec in self.selecting(server).into_iter().filter(|it| is_allow(it)) {
            let port = server.port(&spec["ports"][0]);
            if port.is_none() && spec["ports"].is_array() {
                continue;
            }
            for source in spec["rules"].items().flat_map(|it| it["from"].items()) {
                let accounts = source["identities"].items().filter_map(|identity| {
                    let (namespace, rest) =
                        identity.text().split_once("/ns/")?.1.split_once('/')?;
                    Some((namespace, rest.trim_start_matches("sa/")))
                });
                let names = accounts.chain(source["namespaces"].items().map(|it| (it.text(), "*")));
                clients.extend(names.map(|(namespace, account)| NamedClient {
                    namespace,
                    account,
                    port,
                }));
            }
        }
        clients
    }

    /// Returns whether a client loses access to a port, or to any if it is unknown, by losing its
    /// identity.
    pub(super) fn needs_identity(&self, server: &SourceWorkload<'_>, port: Option<u16>) -> bool {
        let mut specs = self.selecting(server);
        specs.retain(|it| it["audit"] != true);
        let ports_of = |spec: &'a Value| spec["ports"].items().filter_map(|it| server.port(it));
        let named = specs
            .iter()
            .flat_map(|it| ports_of(it))
            .filter(|_| port.is_none());
        named.map(Some).chain([port]).any(|port| {
            let covers = |spec: &&'a Value| {
                spec["ports"].is_null() || ports_of(spec).any(|it| Some(it) == port)
            };
            self.port_needs_identity(specs.iter().copied().filter(covers).collect())
        })
    }

    fn port_needs_identity(&self, specs: Vec<&Value>) -> bool {
        let (mut allows, others): (Vec<_>, Vec<_>) = specs.into_iter().partition(|it| is_allow(it));
        let tier = |spec: &&Value| (spec["fallback"] == true).then(|| spec["selector"].is_null());
        let first = allows.iter().map(tier).min();
        allows.retain(|it| Some(tier(it)) == first);
        let rules = || allows.iter().flat_map(|it| it["rules"].items());
        let is_also_open = |rule: &Value| {
            rules().any(|it| {
                self.admits_plaintext(it) && (it["to"].is_null() || it["to"] == rule["to"])
            })
        };
        let has_identity = |rule: &Value| rule["from"].items().any(names_identity);
        rules().any(|it| has_identity(it) && !is_also_open(it))
            || others
                .iter()
                .any(|it| it["action"] == "RequireMTLS" || it["rules"].items().any(has_identity))
    }

    /// The client's address is unknown, so only the cluster's networks count.
    fn admits_plaintext(&self, rule: &Value) -> bool {
        let is_wide = |it: &Value| {
            it.text().ends_with("/0") || self.cluster_networks.iter().any(|own| it == own)
        };
        let admits = |it: &Value| {
            !names_identity(it) && (it["networks"].is_null() || it["networks"].items().any(is_wide))
        };
        rule["from"][0].is_null() || rule["from"].items().any(admits)
    }
}

fn is_allow(spec: &Value) -> bool {
    matches!(spec["action"].text(), "" | "Allow")
}

fn names_identity(source: &Value) -> bool {
    let fields = [
        "identities",
        "notIdentities",
        "namespaces",
        "notNamespaces",
        "trustDomains",
    ];
    fields.iter().any(|it| !source[it][0].is_null())
}
