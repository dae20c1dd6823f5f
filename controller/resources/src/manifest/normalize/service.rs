//! Removes the parts of a Kubernetes Service that the mesh does not use.

use super::{Skip, ignore, values};
use crate::Kind;
use crate::manifest::node::{Node, NodeExt, Value};
use crate::manifest::problem::Findings;
use crate::manifest::schema::{self, Shape, suggest, walk};

const VIRTUAL_IP: &str = "the mesh assigns its own virtual IPs to every Service";
const INTERNAL: &str = "the mesh does not expose Services to outside clients";

/// Each field without an effect, with its default in Kubernetes and the reason for the warning.
const IGNORED: [(&str, &str, &str); 14] = [
    ("clusterIP", "", VIRTUAL_IP),
    ("clusterIPs", "", VIRTUAL_IP),
    ("ipFamilies", "", VIRTUAL_IP),
    ("ipFamilyPolicy", "SingleStack", VIRTUAL_IP),
    ("allocateLoadBalancerNodePorts", "", INTERNAL),
    ("externalIPs", "", INTERNAL),
    ("externalTrafficPolicy", "Cluster", INTERNAL),
    ("healthCheckNodePort", "", INTERNAL),
    ("loadBalancerClass", "", INTERNAL),
    ("loadBalancerIP", "", INTERNAL),
    ("loadBalancerSourceRanges", "", INTERNAL),
    ("externalName", "", "the type is not ExternalName"),
    (
        "internalTrafficPolicy",
        "Cluster",
        "workloads outside Kubernetes have no node",
    ),
    (
        "sessionAffinityConfig",
        "",
        "session affinity expires after three idle hours",
    ),
];

pub(super) fn normalize(spec: &mut Node, findings: &mut Findings) -> Result<(), Skip> {
    values::drop_empty_strings(spec, schema::spec(Kind::Service));
    let is_headless = text(spec, "clusterIP") == Some("None");
    let is_alias = text(spec, "type") == Some("ExternalName");
    if matches!(text(spec, "type"), Some("NodePort" | "LoadBalancer")) {
        ignore(spec, "spec", "type", INTERNAL, findings);
    }
    for (name, default, reason) in IGNORED {
        if text(spec, name) == Some(default) {
            spec.remove(name);
        }
        ignore(spec, "spec", name, reason, findings);
    }
    if is_alias {
        return Err(Skip("an ExternalName Service is only a DNS alias"));
    }
    if is_headless && spec.get("ports").is_none_or(values::is_empty) {
        return Err(Skip("it is headless and has no ports"));
    }
    let Some(ports) = values::items(spec, "ports").filter(|ports| !ports.is_empty()) else {
        return Ok(());
    };
    let mut index = 0;
    ports.retain_mut(|port| {
        index += 1;
        normalize_port(port, &format!("spec.ports[{}]", index - 1), findings)
    });
    if ports.is_empty() {
        return Err(Skip("it has no TCP port"));
    }
    Ok(())
}

/// Returns whether the mesh carries the port.
fn normalize_port(port: &mut Node, path: &str, findings: &mut Findings) -> bool {
    let shape = schema::spec(Kind::Service).at("ports");
    values::drop_empty_strings(port, shape);
    port.retain(|key, value| key.name != "targetPort" || !matches!(value.value, Value::Integer(0)));
    ignore(port, path, "nodePort", INTERNAL, findings);
    if let Some(name) = text(port, "appProtocol")
        && let Shape::Enum(protocols) = shape.at("appProtocol")
        && !protocols.iter().any(|protocol| protocol == name)
    {
        let advice = suggest(name, protocols).map_or_else(
            || "use `tcp` if the server speaks first".to_owned(),
            |suggestion| format!("did you mean `{suggestion}`?"),
        );
        let reason =
            format!("the mesh does not know `{name}`, so it detects the protocol; {advice}");
        ignore(port, path, "appProtocol", &reason, findings);
    }
    if !matches!(text(port, "protocol"), Some("UDP" | "SCTP")) {
        return true;
    }
    findings.warning(
        port.position,
        path,
        "has no effect: the mesh carries only TCP",
    );
    port.remove("protocol");
    walk(port, shape, path, findings);
    false
}

fn text<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.get(name)?.text()
}
