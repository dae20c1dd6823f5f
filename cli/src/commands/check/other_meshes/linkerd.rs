//! What Linkerd's policies require of a pod. No IO.
//!
//! A ServerAuthorization or an AuthorizationPolicy only grants access to a Server. The Server is
//! what denies, so it stands for them.

use std::collections::BTreeSet;

use cli_core::kubernetes::objects::ObjectExt;
use cli_core::util::json::ValueExt;
use cli_linkerd::input::{ADMIN_PORT, admin_port, default_policy};
use cli_linkerd::security::{selects_pod, uses_injected_labels};
use cli_linkerd::workload::tcp_ports;
use serde_json::{Value, json};
use xds_api::other_meshes::linkerd::{
    DEFAULT_INBOUND_POLICY, OPEN_POLICIES, REQUIRE_IDENTITY_PORTS,
};

use super::requirement::{MeshedPod, Need, RequiredPorts, Requirement};
use super::translation::{AppliedPolicies, admits_by_host, covers, matches_all};

/// The default namespace of the EgressNetworks that apply to all pods.
const GLOBAL_EGRESS_NAMESPACE: &str = "linkerd-egress";
const SKIPPED_PORTS: &str = "config.linkerd.io/skip-inbound-ports";

#[derive(Debug, Default)]
pub(super) struct LinkerdPolicies {
    pub(super) servers: Vec<Value>,
    pub(super) egress_networks: Vec<Value>,
    /// Maille's AuthorizationPolicies.
    pub(super) applied: Vec<Value>,
    /// The policies in which those differ from a new translation.
    pub(super) outdated: Vec<(Value, Need)>,
    /// The Helm values of each installation.
    pub(super) values: Vec<Value>,
}

impl LinkerdPolicies {
    pub(super) fn requirements(&self, pod: MeshedPod<'_>) -> Vec<Requirement> {
        // Maille creates a gateway's pods, so they never ran in Linkerd.
        if pod.is_gateway() {
            return Vec::new();
        }
        let mut found = Vec::new();
        // Linkerd enforced nothing on these ports.
        let skipped = parse_ports(pod.inherited(SKIPPED_PORTS).unwrap_or_default());
        let applied = AppliedPolicies::new(pod, &self.applied);
        // The admin port has left with Linkerd's proxy, so its Server needs no policy.
        let values = self.values.first().unwrap_or(&Value::Null);
        let admin = admin_port(pod.inherited(ADMIN_PORT), values);
        let mut servers = self.servers_of(pod);
        servers.retain(|(port, _)| *port != u32::from(admin));
        let with_server: Vec<u32> = servers.iter().map(|it| it.0).collect();
        for &(port, server) in servers.iter().filter(|(port, _)| !skipped.contains(port)) {
            let require =
                |kind, need| Requirement::of(kind, server, need, RequiredPorts::Listed(vec![port]));
            let translation = applied.translation(server);
            let need = need_of(server["spec"]["accessPolicy"].as_str().unwrap_or("deny"));
            // The Server's authorizations may admit more than its `accessPolicy`.
            let need = need.map(|need| match translation {
                Some(policy) if matches_all(policy) => Need::Proxy,
                Some(_) => Need::AllowList,
                None => need,
            });
            found.extend(need.map(|need| require("Server", need)));
            if translation.is_some_and(admits_by_host) {
                found.push(require("hostnames", Need::HostCase));
            }
        }
        for (policy, need) in self.outdated.iter().filter(|it| covers(&it.0, pod)) {
            if policy["spec"]["ports"] == json!([admin]) {
                continue;
            }
            found.push(Requirement::of(
                "AuthorizationPolicy",
                policy,
                *need,
                RequiredPorts::Any,
            ));
        }
        // Unlike `outdated`, this also holds after Linkerd is removed.
        let own_default = pod.object.annotation(DEFAULT_INBOUND_POLICY);
        let is_exceeded = own_default.is_some_and(|it| applied.default_exceeds(it.trim()));
        if let Some(need) = self.default_policy(pod).and_then(need_of) {
            let need = if is_exceeded { Need::Fallback } else { need };
            let ports = RequiredPorts::AllExcept(with_server.clone());
            found.push(of_annotation(DEFAULT_INBOUND_POLICY, need, ports));
        }
        if let Some(list) = pod.inherited(REQUIRE_IDENTITY_PORTS)
            && self.default_policy(pod) != Some("audit")
        {
            let mut ports = parse_ports(list);
            ports.retain(|it| !with_server.contains(it) && !skipped.contains(it));
            let ports = RequiredPorts::Listed(ports);
            found.push(of_annotation(REQUIRE_IDENTITY_PORTS, Need::Identity, ports));
        }
        let networks = self.egress_networks.iter();
        let denying = networks.filter(|it| self.denies_egress(it, pod));
        let require = |it| Requirement::of("EgressNetwork", it, Need::Egress, RequiredPorts::Any);
        found.extend(denying.map(require));
        found
    }

    /// Returns each of the pod's ports with the Servers that may have it. Linkerd uses the oldest.
    fn servers_of(&self, pod: MeshedPod<'_>) -> Vec<(u32, &Value)> {
        let labels = pod.object.labels_json();
        let mut servers = Vec::from_iter(self.servers.iter().filter(|it| {
            it["metadata"]["namespace"] == pod.namespace_name()
                && selects_pod(&it["spec"]["podSelector"], pod.namespace_name(), &labels)
        }));
        servers
            .sort_by_key(|&it| ["creationTimestamp", "name"].map(|key| it["metadata"][key].text()));
        let (mut found, mut taken) = (Vec::new(), BTreeSet::new());
        for server in servers {
            let ports = tcp_ports(&json!(pod.object), &server["spec"]["port"]);
            found.extend(ports.difference(&taken).map(|&port| (port.into(), server)));
            if !uses_injected_labels(&server["spec"]["podSelector"]) {
                taken.extend(ports);
            }
        }
        found
    }

    /// Returns the pod's default policy, or else an installation's, preferring one that denies.
    fn default_policy<'a>(&'a self, pod: MeshedPod<'a>) -> Option<&'a str> {
        let of_clusters = self.values.iter().map(default_policy);
        let own = pod.inherited(DEFAULT_INBOUND_POLICY).map(str::trim);
        own.or_else(|| of_clusters.min_by_key(|it| OPEN_POLICIES.contains(it)))
    }

    fn denies_egress(&self, network: &Value, pod: MeshedPod<'_>) -> bool {
        let mut values = self.values.iter();
        let global = values.find_map(|it| it["egress"]["globalEgressNetworkNamespace"].as_str());
        // A namespace's own networks replace the global ones.
        let owners = self.egress_networks.iter();
        let own = owners
            .map(|it| it["metadata"]["namespace"].text())
            .find(|it| *it == pod.namespace_name());
        network["spec"]["trafficPolicy"] == "Deny"
            && network["metadata"]["namespace"] == own.or(global).unwrap_or(GLOBAL_EGRESS_NAMESPACE)
    }
}

/// Returns what an inbound policy needs. An unknown one counts as `deny`.
fn need_of(policy: &str) -> Option<Need> {
    (!OPEN_POLICIES.contains(&policy)).then_some(match policy {
        "all-authenticated" | "cluster-authenticated" => Need::Identity,
        "cluster-unauthenticated" => Need::ClusterClients,
        _ => Need::AllowList,
    })
}

/// Creates the requirement of an annotation, which is named without its prefix.
fn of_annotation(key: &str, need: Need, ports: RequiredPorts) -> Requirement {
    let policy = key.rsplit('/').next().unwrap_or(key).to_owned();
    Requirement {
        policy,
        need,
        ports,
    }
}

/// Parses a list such as `80,8000-8100`.
fn parse_ports(list: &str) -> Vec<u32> {
    let ranges = list.split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number = |text: &str| text.trim().parse::<u16>().ok();
        Some(number(first)?..=number(last)?)
    });
    ranges.flatten().map(u32::from).collect()
}
