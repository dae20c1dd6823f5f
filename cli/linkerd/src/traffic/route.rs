//! Translates the routes that have a Service as a parent.
//!
//! Both meshes read a Gateway API route, so it is edited in ways that mean the same to Linkerd.
//! Linkerd's own HTTPRoute gets a copy that only Maille reads.

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use serde_json::{Value, json};

use super::annotations::{
    RETRY_HTTP, RETRY_TIMEOUT, Translated, retry_all_methods, untranslatable,
};
use super::context::{ServiceName, TrafficContext, maille_parent, service_ref};
use super::route_rules;
use crate::output::{GENERATED_LABEL, is_generated, manifest, object_name};
use crate::source::{GATEWAY_GROUP, POLICY_GROUP, SourceObject};
use crate::workload::port_number;

const KINDS: [(&str, Kind); 5] = [
    (POLICY_GROUP, Kind::HttpRoute),
    (GATEWAY_GROUP, Kind::HttpRoute),
    (GATEWAY_GROUP, Kind::GrpcRoute),
    (GATEWAY_GROUP, Kind::TlsRoute),
    (GATEWAY_GROUP, Kind::TcpRoute),
];
const PARENTS: &str = "spec.parentRefs";

#[derive(Clone, Copy)]
struct ServiceParent<'a> {
    service: ServiceName<'a>,
    port: Option<u16>,
    written: &'a Value,
}

pub(super) fn translate(context: &mut TrafficContext<'_>) {
    let (input, mut routes) = (context.input, Vec::new());
    for (group, kind) in KINDS {
        for route in input
            .of_kind(group, kind.name())
            .filter(|it| !is_generated(it))
        {
            let parents = service_parents(route);
            for parent in &parents {
                context
                    .routes
                    .entry(parent.service)
                    .or_default()
                    .push(route);
            }
            if !parents.is_empty() {
                routes.push((route, kind, parents));
            }
        }
    }
    for (route, kind, parents) in routes {
        let result = translate_route(context, route, kind, parents);
        context.record(&route.id, result);
    }
}

fn service_parents(route: &SourceObject) -> Vec<ServiceParent<'_>> {
    let parents = route.spec()["parentRefs"].items();
    let parents = parents.filter(|it| it["kind"].text().eq_ignore_ascii_case("Service"));
    Vec::from_iter(parents.map(|it| ServiceParent {
        service: (
            it["namespace"].as_str().unwrap_or(route.namespace()),
            it["name"].text(),
        ),
        port: port_number(&it["port"]),
        written: it,
    }))
}

fn translate_route<'a>(
    context: &mut TrafficContext<'a>,
    route: &'a SourceObject,
    kind: Kind,
    parents: Vec<ServiceParent<'a>>,
) -> Translated {
    let (id, mut active) = (&route.id, Vec::new());
    for parent in parents {
        if is_in_effect(context, route, parent)? {
            active.push(parent);
        }
    }
    if active.is_empty() {
        return Ok(());
    }
    let rules = route_rules::translate(context, route, kind)?;
    for parent in &active {
        report_producer_routes(context, route, *parent);
        for rule in &rules {
            context.check_backends(id, kind, parent.service, &rule["backendRefs"])?;
        }
    }
    // A rule's backend names one port, so each port of the parents needs a route of its own.
    let groups = if rules.iter().any(lacks_backends) {
        let ports = each_port(context, route, kind, &active)?;
        ports.into_iter().map(|it| vec![it]).collect()
    } else {
        vec![active]
    };
    let groups = groups.iter().enumerate();
    let mut objects =
        Vec::from_iter(groups.map(|(index, it)| build(route, kind, it, &rules, index)));
    let is_annotated = [RETRY_HTTP, RETRY_TIMEOUT]
        .iter()
        .any(|key| route.annotation(key).is_some());
    if is_annotated && rules.iter().any(|rule| rule.get("retry").is_some()) {
        objects.iter_mut().for_each(retry_all_methods);
    }
    if id.group == GATEWAY_GROUP {
        let is_unchanged = |it: &Value| it["spec"]["rules"] == route.spec()["rules"];
        if objects.iter().all(is_unchanged) {
            let result = objects
                .iter()
                .try_for_each(|it| context.migration.validate(it));
            return result.map_err(|it| untranslatable("spec", it));
        }
        if service_parents(route).len() < route.spec()["parentRefs"].items().count() {
            let message = "the rules must change, which would affect the parents that are not \
                           Services; give those a route of their own";
            return Err(untranslatable(PARENTS, message));
        }
        context.migration.note(
            id,
            "spec.rules",
            "--manifests replaces them; update your own copy",
        );
    }
    context.report_owner(route);
    context.emit(id, objects)
}

/// Returns whether Maille is to apply the route to a parent.
fn is_in_effect<'a>(
    context: &mut TrafficContext<'a>,
    route: &'a SourceObject,
    parent: ServiceParent<'a>,
) -> Translated<bool> {
    let is_shared = route.id.group == GATEWAY_GROUP;
    let is_http = matches!(route.id.kind.as_str(), "HTTPRoute" | "GRPCRoute");
    if parent.port.is_none() && parent.written.get("port").is_some_and(|it| *it != 0) {
        return Err(untranslatable(PARENTS, "`port` must be a port number"));
    }
    if parent.port.is_none() && parent.written["sectionName"].is_string() {
        return Err(untranslatable(
            PARENTS,
            "only Maille reads `sectionName`; use `port`",
        ));
    }
    let (reason, is_applied) = match context.profile_of(parent.service, route.namespace()) {
        _ if is_http
            && parent
                .port
                .is_some_and(|it| context.is_opaque(parent.service, it)) =>
        {
            ("its port is opaque".to_owned(), is_shared)
        }
        Some(profile) if is_http && is_shared => {
            let message =
                format!("{profile} overrides the route in Linkerd, but not in Maille; delete one");
            return Err(untranslatable(PARENTS, message));
        }
        Some(profile) if is_http => (format!("{profile} overrides it"), false),
        _ if matches!(parent.written["group"].as_str(), Some("" | "core")) => return Ok(true),
        _ => ("the parent lacks `group: core`".to_owned(), is_shared),
    };
    let result = if is_applied {
        "Maille reads it"
    } else {
        "it is not translated"
    };
    let message = format!(
        "Linkerd ignores the route for `{}`, because {reason}; {result}",
        parent.service.1
    );
    context.migration.differ(&route.id, PARENTS, message);
    Ok(is_applied)
}

/// Linkerd merges a consumer route with the producer's routes, but Gateway API replaces them.
fn report_producer_routes<'a>(
    context: &mut TrafficContext<'a>,
    route: &SourceObject,
    parent: ServiceParent<'a>,
) {
    let others = context.routes.get(&parent.service).into_iter().flatten();
    let producers = others.filter(|it| it.namespace() == parent.service.0);
    for producer in producers.filter(|it| it.namespace() != route.namespace()) {
        let message = format!(
            "replaces {} for this namespace, where Linkerd merges both; repeat its rules here, \
             or their requests may get 404",
            producer.id
        );
        context.migration.differ(&route.id, PARENTS, message);
    }
}

/// Linkerd sends the requests of such a rule to the parent, but Maille would respond with 500.
fn lacks_backends(rule: &Value) -> bool {
    rule.get("backendRefs").is_none_or(|it| *it == json!([]))
        && !rule["filters"]
            .items()
            .any(|it| it["type"] == "RequestRedirect")
}

fn each_port<'a>(
    context: &mut TrafficContext<'_>,
    route: &SourceObject,
    kind: Kind,
    parents: &[ServiceParent<'a>],
) -> Translated<Vec<ServiceParent<'a>>> {
    let (mut found, is_http) = (
        Vec::new(),
        matches!(kind, Kind::HttpRoute | Kind::GrpcRoute),
    );
    for parent in parents {
        let (namespace, name) = parent.service;
        if parent.port.is_some() {
            found.push(*parent);
            continue;
        }
        // An assumed port would change the route for Linkerd too.
        if route.id.group == GATEWAY_GROUP && context.input.service(namespace, name).is_none() {
            let message = format!(
                "a rule without `backendRefs` needs the ports of Service {namespace}/{name}; add \
                 it to the input"
            );
            return Err(untranslatable(PARENTS, message));
        }
        let mut ports = context.ports(&route.id, parent.service);
        ports.retain(|it| !is_http || !context.is_opaque(parent.service, *it));
        found.extend(ports.into_iter().map(|port| ServiceParent {
            port: Some(port),
            ..*parent
        }));
    }
    Ok(found)
}

/// Builds one of the routes that replace `route`.
fn build(
    route: &SourceObject,
    kind: Kind,
    parents: &[ServiceParent<'_>],
    rules: &[Value],
    index: usize,
) -> Value {
    let (namespace, mut rules) = (route.namespace(), rules.to_vec());
    for rule in rules.iter_mut().filter(|it| lacks_backends(it)) {
        rule["backendRefs"] = parents
            .iter()
            .map(|it| service_ref(it.service, it.port, namespace))
            .collect();
    }
    let mut spec = route.spec().clone();
    spec["rules"] = json!(rules);
    let name = match index {
        0 => route.name().to_owned(),
        _ => object_name(&format!("{}-part-{}", route.name(), index + 1)),
    };
    let is_shared = route.id.group == GATEWAY_GROUP;
    let reference = |parent: &ServiceParent<'_>| {
        let mut reference = maille_parent(parent.service, parent.port, namespace);
        if let Some(group) = parent.written.get("group").filter(|_| is_shared) {
            reference["group"] = group.clone();
        }
        reference
    };
    spec["parentRefs"] = parents.iter().map(reference).collect();
    if !is_shared {
        return manifest(kind, namespace, &format!("{name}-linkerd"), spec);
    }
    let mut metadata = json!({"name": name, "namespace": namespace});
    for field in ["labels", "annotations"] {
        let mut map = route.manifest["metadata"][field]
            .as_object()
            .cloned()
            .unwrap_or_default();
        map.remove("kubectl.kubernetes.io/last-applied-configuration");
        // A GitOps tool would prune a new object that has its tracking labels.
        map.retain(|key, _| index == 0 || key.contains("linkerd.io/"));
        if index > 0 && field == "labels" {
            map.insert(GENERATED_LABEL.to_owned(), json!("linkerd"));
        }
        if !map.is_empty() {
            metadata[field] = map.into();
        }
    }
    let version = &route.manifest["apiVersion"];
    json!({"apiVersion": version, "kind": kind.name(), "metadata": metadata, "spec": spec})
}
