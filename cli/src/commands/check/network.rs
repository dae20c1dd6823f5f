//! Finds NetworkPolicies that block sidecars. Policies see the mesh port, not the application's.

use serde_json::Value;

use super::{CheckId, Finding};
use crate::kubernetes::pod;
use crate::util::json::ValueExt;
use xds_api::ports;

/// The port for traffic between sidecars.
const MESH_PORT: u64 = ports::MESH as u64;
/// The controllers' xDS port.
const XDS_PORT: u64 = ports::CONTROLLER_XDS as u64;

/// Ingress or egress, with the ports that a sidecar needs.
struct PolicyDirection {
    kind: &'static str,
    rules: &'static str,
    ports: &'static [u64],
}

const DIRECTIONS: [PolicyDirection; 2] = [
    PolicyDirection {
        kind: "Ingress",
        rules: "ingress",
        ports: &[MESH_PORT],
    },
    PolicyDirection {
        kind: "Egress",
        rules: "egress",
        ports: &[MESH_PORT, XDS_PORT],
    },
];

/// A port that none of the policies that select a pod allows.
struct BlockedPort<'a> {
    pod: &'a Value,
    /// The first policy that selects the pod.
    policy: &'a Value,
    traffic: String,
}

/// Checks for meshed pods whose mesh ports are blocked.
pub(super) fn check_meshed(policies: &[Value], meshed: &[&Value]) -> Finding {
    let describe = |port: BlockedPort<'_>| {
        let policy = port.policy["metadata"]["name"].text();
        format!("{} ({}, by {policy})", pod::name(port.pod), port.traffic)
    };
    let offenders = blocked_ports(policies, meshed).into_iter().map(describe);
    Finding::from_offenders(
        CheckId::MeshPortOpen,
        &offenders.collect::<Vec<_>>(),
        "no NetworkPolicy blocks traffic between sidecars",
        "a NetworkPolicy blocks this port; allow meshed pods to reach each other on TCP 4743 and the controllers on TCP 4700",
    )
}

/// Checks for policies that would block these pods if they had sidecars.
pub(super) fn check_unmeshed(policies: &[Value], pods: &[&Value]) -> Finding {
    let mut offenders = Vec::new();
    for port in blocked_ports(policies, pods) {
        let entry = format!("{} ({})", pod::name(port.policy), port.traffic);
        if !offenders.contains(&entry) {
            offenders.push(entry);
        }
    }
    Finding::from_offenders(
        CheckId::NetworkPolicies,
        &offenders,
        "no NetworkPolicy would block traffic between sidecars",
        "these NetworkPolicies block ports that sidecars need; before you inject sidecars, allow the pods to reach each other on TCP 4743 and the controllers on TCP 4700",
    )
    .or_warning()
}

fn blocked_ports<'a>(policies: &'a [Value], pods: &[&'a Value]) -> Vec<BlockedPort<'a>> {
    let mut found = Vec::new();
    for &pod in pods {
        for direction in &DIRECTIONS {
            let applicable: Vec<&Value> = policies
                .iter()
                .filter(|policy| applies_to(policy, pod, direction))
                .collect();
            let open = |port: u64| {
                applicable
                    .iter()
                    .any(|policy| allows(policy, pod, direction, port))
            };
            let port = direction.ports.iter().find(|port| !open(**port));
            if let (Some(&policy), Some(port)) = (applicable.first(), port) {
                let traffic = format!("{} to {port}", direction.rules);
                found.push(BlockedPort {
                    pod,
                    policy,
                    traffic,
                });
            }
        }
    }
    found
}

fn applies_to(policy: &Value, pod: &Value, direction: &PolicyDirection) -> bool {
    let spec = &policy["spec"];
    let applies = match spec["policyTypes"].as_array() {
        Some(kinds) => kinds.iter().any(|kind| kind == direction.kind),
        // Without `policyTypes`, a policy covers ingress, and also egress if it has egress rules.
        None => direction.kind == "Ingress" || spec.get(direction.rules).is_some(),
    };
    let metadata = &pod["metadata"];
    applies
        && policy["metadata"]["namespace"] == metadata["namespace"]
        && selects(&spec["podSelector"], &metadata["labels"])
}

/// Returns whether a label selector matches. An empty selector matches everything.
pub(super) fn selects(selector: &Value, labels: &Value) -> bool {
    let mut pairs = selector["matchLabels"].as_object().into_iter().flatten();
    let matches = |expression: &Value| {
        let label = expression["key"].as_str().and_then(|key| labels.get(key));
        let values = expression["values"].as_array();
        let listed = || label.is_some_and(|label| values.is_some_and(|list| list.contains(label)));
        match expression["operator"].as_str() {
            Some("In") => listed(),
            Some("NotIn") => !listed(),
            Some("Exists") => label.is_some(),
            _ => label.is_none(),
        }
    };
    pairs.all(|(key, value)| labels.get(key) == Some(value))
        && selector["matchExpressions"].items().all(matches)
}

fn allows(policy: &Value, pod: &Value, direction: &PolicyDirection, port: u64) -> bool {
    let mut rules = policy["spec"][direction.rules].items();
    rules.any(|rule| match rule["ports"].as_array() {
        Some(ports) if !ports.is_empty() => ports.iter().any(|entry| covers_port(entry, pod, port)),
        _ => true,
    })
}

fn covers_port(allowed: &Value, pod: &Value, port: u64) -> bool {
    let is_tcp = allowed["protocol"]
        .as_str()
        .is_none_or(|protocol| protocol == "TCP");
    let matches = match &allowed["port"] {
        Value::Null => true,
        Value::String(name) => named_port(pod, name) == Some(port),
        first => {
            let first = first.as_u64().unwrap_or_default();
            let last = allowed["endPort"].as_u64().unwrap_or(first);
            (first..=last).contains(&port)
        }
    };
    is_tcp && matches
}

/// Resolves a named container port.
pub(super) fn named_port(pod: &Value, name: &str) -> Option<u64> {
    let mut ports = pod::containers(pod).flat_map(|container| container["ports"].items());
    let found = ports.find(|port| port["name"] == name)?;
    found["containerPort"].as_u64()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_that_blocks_the_mesh_port_is_reported() {
        let pod = json!({
            "metadata": {"namespace": "shop", "name": "web-1", "labels": {"app": "web"}},
            "spec": {"containers": [{"ports": [{"name": "mesh", "containerPort": MESH_PORT}]}]},
        });
        let check = |specs: &[Value], expected: &str| {
            let policy = |spec: &Value| json!({"metadata": {"namespace": "shop", "name": "p"}, "spec": spec});
            let policies: Vec<Value> = specs.iter().map(policy).collect();
            let finding = check_meshed(&policies, &[&pod]);
            assert_eq!(
                finding.passed(),
                expected.is_empty(),
                "{specs:?}: {finding:?}"
            );
            assert!(
                finding.passed() || finding.detail.starts_with(expected),
                "{finding:?}"
            );
        };
        let ingress = |ports: Value| json!({"podSelector": {}, "ingress": [{"ports": ports}]});
        let incoming = "shop/web-1 (ingress to 4743, by p)";
        check(&[], "");
        check(&[json!({"podSelector": {}})], incoming);
        check(&[ingress(json!([{"port": 8080}]))], incoming);
        check(
            &[ingress(json!([{"port": 4743, "protocol": "UDP"}]))],
            incoming,
        );
        check(&[ingress(json!([{"port": 4743}]))], "");
        check(&[ingress(json!([{"port": 4000, "endPort": 5000}]))], "");
        check(&[ingress(json!([{"port": "mesh"}]))], "");
        check(&[ingress(json!([]))], "");
        // Policies are additive.
        check(
            &[json!({"podSelector": {}}), ingress(json!([{"port": 4743}]))],
            "",
        );
        let egress = |ports: Value| json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"ports": ports}]});
        check(
            &[egress(json!([{"port": 4743}]))],
            "shop/web-1 (egress to 4700, by p)",
        );
        check(&[egress(json!([{"port": 4743}, {"port": 4700}]))], "");
        // Policies that select other pods.
        check(
            &[json!({"podSelector": {"matchLabels": {"app": "db"}}})],
            "",
        );
        let expression = |operator: &str| json!({"podSelector": {"matchExpressions": [{"key": "app", "operator": operator, "values": ["web"]}]}});
        check(&[expression("In")], incoming);
        check(&[expression("NotIn")], "");
        check(&[expression("DoesNotExist")], "");
    }

    #[test]
    fn the_preflight_check_reports_each_policy_once() {
        let pod = |namespace: &str| json!({"metadata": {"namespace": namespace, "name": "web-1"}});
        let deny =
            json!({"metadata": {"namespace": "shop", "name": "deny"}, "spec": {"podSelector": {}}});
        let (one, two, other) = (pod("shop"), pod("shop"), pod("bank"));
        let finding = check_unmeshed(&[deny], &[&one, &two, &other]);
        assert!(finding.passed() && finding.is_warning(), "{finding:?}");
        let start = "shop/deny (ingress to 4743): ";
        assert!(finding.detail.starts_with(start), "{finding:?}");
        assert!(!check_unmeshed(&[], &[&one]).is_warning());
    }
}
