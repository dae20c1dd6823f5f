//! Removes the parts of a Gateway API route that the mesh does not use.

use serde_json::json;

use super::{Skip, ignore, values};
use crate::Kind;
use crate::kinds::gateway::GATEWAY_GROUP;
use crate::manifest::foreign;
use crate::manifest::node::{self, Node, NodeExt, Value};
use crate::manifest::problem::Findings;
use crate::manifest::schema::{join, suggest};

pub(super) fn normalize(spec: &mut Node, kind: Kind, findings: &mut Findings) -> Result<(), Skip> {
    let parents = values::items(spec, "parentRefs");
    let has_gateway = parents.is_some_and(|parents| parents.iter().any(is_gateway));
    if kind == Kind::TcpRoute || (kind != Kind::TlsRoute && !has_gateway) {
        // GEP-1294.
        let reason = "a route of a Service matches requests to any host name";
        ignore(spec, "spec", "hostnames", reason, findings);
    }
    ignore(
        spec,
        "spec",
        "useDefaultGateways",
        "a route must name its Gateways",
        findings,
    );
    if let Some(rules) = spec.get_mut("rules") {
        drop_refused(rules, "spec.rules", findings);
    } else if let (Kind::HttpRoute, Value::Map(entries)) = (kind, &mut spec.value) {
        // The default of the CRD: one rule that matches every request and has no backend.
        entries.push(node::entry("rules", &json!([{}])));
    }
    if let Some(parents) = values::items(spec, "parentRefs") {
        let mut index = 0;
        parents.retain_mut(|parent| {
            index += 1;
            normalize_parent(
                parent,
                kind,
                &format!("spec.parentRefs[{}]", index - 1),
                findings,
            )
        });
    }
    let is_map = matches!(spec.value, Value::Map(_));
    if is_map && spec.get("parentRefs").is_none_or(values::is_empty) {
        return Err(Skip("none of its parentRefs is a Service or a Gateway"));
    }
    Ok(())
}

/// Returns whether a parent is Gateway API's Gateway, which is the default, or its ListenerSet.
fn is_gateway(parent: &Node) -> bool {
    let field = |name: &str| parent.get(name).and_then(Node::text);
    field("group").is_none_or(|group| group == GATEWAY_GROUP)
        && matches!(field("kind"), None | Some("Gateway" | "ListenerSet"))
}

/// Returns whether to keep the parent: a supported kind, or something that validation will reject.
fn normalize_parent(parent: &mut Node, kind: Kind, path: &str, findings: &mut Findings) -> bool {
    if is_gateway(parent) {
        return true;
    }
    // The API server defaults the group to Gateway API's, which has no Service, so assume the core
    // group.
    let default_group = foreign::group(kind.api_version());
    parent.retain(|key, value| key.name != "group" || value.text() != Some(default_group));
    let parent_kind = parent.get("kind").map_or(Some("Gateway"), Node::text);
    let ours = ["Service", "ExternalService", "Gateway", "ListenerSet"];
    // A Gateway that gets here has another project's group.
    let is_other =
        parent_kind.is_some_and(|name| ours[2..].contains(&name) || suggest(name, &ours).is_none());
    let known = ["group", "kind", "name", "namespace", "port", "sectionName"];
    let mut names = parent.entries().iter().map(|(key, _)| key.name.as_str());
    if is_other && parent.get("name").is_some() && names.all(|name| known.contains(&name)) {
        let message =
            "has no effect: a parent must be a Service, or a Gateway or ListenerSet of Gateway API";
        findings.warning(parent.position, path, message);
        return false;
    }
    true
}

/// Removes the `refused` fields that `maille get` shows in routes from Kubernetes.
fn drop_refused(node: &mut Node, path: &str, findings: &mut Findings) {
    if let Value::List(items) = &mut node.value {
        for (index, item) in items.iter_mut().enumerate() {
            drop_refused(item, &format!("{path}[{index}]"), findings);
        }
        return;
    }
    ignore(node, path, "refused", "the controller writes it", findings);
    for name in [
        "backendRefs",
        "filters",
        "requestMirror",
        "externalAuth",
        "backendRef",
    ] {
        if let Some(child) = node.get_mut(name) {
            drop_refused(child, &join(path, name), findings);
        }
    }
}
