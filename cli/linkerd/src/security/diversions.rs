//! Finds the namespaces in which a route may extend a policy to another backend.

use std::collections::BTreeSet;

use cli_core::util::json::ValueExt;
use serde_json::Value;

use crate::input::LinkerdInput;
use crate::output::Migration;

/// Searches the input's routes, and those that the translation of traffic has generated.
pub(super) fn namespaces(input: &LinkerdInput, migration: &Migration) -> BTreeSet<String> {
    let kept = input.objects().map(|it| (it.namespace(), it.spec()));
    let generated = migration.objects.iter();
    let generated = generated.map(|((namespace, ..), object)| (&**namespace, &object["spec"]));

    let mut found = BTreeSet::new();
    for (namespace, route) in kept.chain(generated) {
        for parent in route["parentRefs"].items() {
            let mut rules = route["rules"].items();
            if rules.any(|rule| diverts(input, namespace, parent, rule)) {
                found.insert(namespace.to_owned());
            }
        }
    }
    found
}

/// Returns whether a rule may send the traffic of one Service port to another.
fn diverts(input: &LinkerdInput, namespace: &str, parent: &Value, rule: &Value) -> bool {
    // Linkerd's routes of a Server only authorize requests.
    if parent["kind"] == "Server" {
        return false;
    }
    let mut filters = rule["filters"].items();
    if filters.any(|filter| filter["type"] == "RequestMirror") {
        return true;
    }
    let mut backends = rule["backendRefs"].items();
    if parent["kind"] != "Service" {
        // A gateway's canary has a weight, or a rule with a condition.
        let is_conditional = |it: &Value| !it["headers"].is_null() || !it["queryParams"].is_null();
        return backends.count() > 1 || rule["matches"].items().any(is_conditional);
    }
    // A route without a port takes the traffic of all ports of its parent.
    let name = parent["name"].as_str();
    let service = name.and_then(|name| input.service(namespace, name));
    let has_several_ports = service.is_some_and(|it| it.spec()["ports"].items().count() > 1);
    backends.any(|backend| {
        let has_other_port = if parent["port"].is_null() {
            has_several_ports
        } else {
            parent["port"] != backend["port"]
        };
        parent["name"] != backend["name"] || has_other_port
    })
}
