#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;

/// Parses a route in the namespace `shop`.
fn parse_with(grants: &ReferenceGrants, kind: Kind, spec: &Value) -> RouteOutcome {
    let metadata = Metadata {
        name: "web.canary".to_owned(),
        namespace: "shop".to_owned(),
        ..Metadata::default()
    };
    parse(kind, &metadata, spec, grants, false)
}

fn accepted(kind: Kind, spec: &Value) -> AnyObject {
    match parse_with(&ReferenceGrants::default(), kind, spec) {
        RouteOutcome::Accepted(object) => object,
        other => panic!("{other:?}"),
    }
}

/// Asserts the one-line summary of a parsed route: its outcome, and its rejected rules and
/// backends.
fn check_with(grants: &ReferenceGrants, kind: Kind, spec: &Value, expected: &str) {
    let summary = match parse_with(grants, kind, spec) {
        RouteOutcome::Foreign => "foreign".to_owned(),
        RouteOutcome::AwaitingGrants => "unknown".to_owned(),
        RouteOutcome::Rejected(problems) => {
            let paths: Vec<&str> = problems.iter().map(|item| item.path.as_str()).collect();
            format!("refused: {}", paths.join(", "))
        }
        RouteOutcome::Accepted(mut object) => summarize(&mut object),
    };
    assert_eq!(summary, expected, "{spec}");
}

fn summarize(object: &mut AnyObject) -> String {
    let mut summary = Vec::new();
    edit_route(object, Vec::new(), |rule, reason, backends| {
        if let Some(reason) = reason {
            let (path, _) = reason.split_once(": ").unwrap_or((reason, ""));
            summary.push(format!("{rule} without {path}"));
        }
        let rejected = backends.into_iter().filter_map(|(_, item)| {
            item.refused
                .map(|reason| format!("{rule} to {}: {reason:?}", item.name))
        });
        summary.extend(rejected);
    });
    if summary.is_empty() {
        "as written".to_owned()
    } else {
        summary.join("; ")
    }
}

fn check(spec: &Value, expected: &str) {
    check_with(&ReferenceGrants::default(), Kind::HttpRoute, spec, expected);
}

/// Returns a route spec whose only parent is the Service `web`.
fn route(rules: Value) -> Value {
    let web = json!({"group": "", "kind": "Service", "name": "web", "port": 80});
    json!({"parentRefs": [web], "rules": rules})
}

/// Returns a backend reference with the API server's defaults.
fn backend(name: &str) -> Value {
    json!({"group": "", "kind": "Service", "name": name, "port": 80, "weight": 1})
}

#[test]
fn routes_with_api_server_defaults_are_accepted() {
    let any = json!([{"path": {"type": "PathPrefix", "value": "/"}}]);
    check(
        &route(json!([{"matches": any, "backendRefs": [backend("web")]}])),
        "as written",
    );
    for to in [
        json!({"port": 8083, "statusCode": 302}),
        json!({"statusCode": 303}),
    ] {
        let redirect = json!({"type": "RequestRedirect", "requestRedirect": to});
        check(
            &route(json!([{"matches": any, "filters": [redirect]}])),
            "as written",
        );
    }
    let strip = json!({"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": ""}}});
    check(
        &route(json!([{"matches": any, "filters": [strip], "backendRefs": [backend("web")]}])),
        "as written",
    );
    let mut named = route(json!([{"name": "all.v1", "backendRefs": [backend("web")]}]));
    named["hostnames"] = json!(["shop.example.com"]);
    check(&named, "as written");
}

#[test]
fn rules_that_the_crds_accept_are_accepted() {
    let path = |kind, value| json!({"matches": [{"path": {"type": kind, "value": value}}]});
    let filter = |kind, field: &str, value| json!({"filters": [{"type": kind, field: value}]});
    let full = |path| json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": path}});
    for rule in [
        path("RegularExpression", r"/users/\w+/orders/\w+"),
        path("RegularExpression", r"/cards/\d{16}"),
        path("RegularExpression", r"/{id}/[\w-.]{1,1000}/\Q+\E"),
        path("PathPrefix", "/files/*"),
        path("Exact", "/a*b"),
        filter(
            "RequestHeaderModifier",
            "requestHeaderModifier",
            json!({"set": []}),
        ),
        filter("CORS", "cors", json!({"exposeHeaders": ["*", "x-basket"]})),
        filter("URLRewrite", "urlRewrite", json!({})),
        filter("URLRewrite", "urlRewrite", full("/a//*")),
        filter("RequestRedirect", "requestRedirect", full("/login?next=1")),
    ] {
        check(&route(json!([rule])), "as written");
    }
    let call = route(json!([{"matches": [{"method": {"service": ".shop.Cart"}}]}]));
    check_with(
        &ReferenceGrants::default(),
        Kind::GrpcRoute,
        &call,
        "as written",
    );
}

#[test]
fn a_rule_that_http_cannot_express_fails_alone() {
    let header = json!({"add": [{"name": "X-Note", "value": "one\ntwo"}]});
    let query = json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/a?b"}});
    let rules = json!([
        {"filters": [{"type": "ResponseHeaderModifier", "responseHeaderModifier": header}]},
        {"backendRefs": [backend("web")]},
    ]);
    let field = "spec.rules[0].filters[0].responseHeaderModifier.add[0].value";
    check(&route(rules), &format!("0 without {field}"));
    let rules = json!([{"filters": [{"type": "URLRewrite", "urlRewrite": query}]}]);
    let field = "spec.rules[0].filters[0].urlRewrite.path.replaceFullPath";
    check(&route(rules), &format!("0 without {field}"));
}

#[test]
fn malformed_routes_are_rejected() {
    // The API server would reject these, but any client of the webhook can send them.
    check(&route(json!(["all"])), "refused: spec.rules[0]");
    let mut forged = route(json!([{"backendRefs": [backend("web")]}]));
    forged["rules[7]"] = json!("all");
    check(&forged, "refused: spec.rules[7]");
}

#[test]
fn non_service_parents_are_ignored() {
    let gateway = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "front"});
    let rules = json!([{"backendRefs": [backend("web")]}]);
    check(&json!({"parentRefs": [gateway], "rules": rules}), "foreign");
    let mut both = route(rules);
    both["parentRefs"].as_array_mut().unwrap().push(gateway);
    check(&both, "as written");
    assert_eq!(service_parents(&both).count(), 1);
}

#[test]
fn unsupported_rule_is_retained_with_only_its_matches() {
    let other = json!({"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}});
    let matches = json!([{"path": {"type": "PathPrefix", "value": "/a"}}]);
    let spec = route(json!([
        {"backendRefs": [backend("web")]},
        {"matches": matches, "filters": [other], "backendRefs": [backend("web")]},
    ]));
    check(&spec, "1 without spec.rules[1].filters[0].extensionRef");
    let unreadable = json!([{"path": {"type": "RegularExpression", "value": "("}}]);
    check(
        &route(json!([{"matches": unreadable, "backendRefs": [backend("web")]}])),
        "refused: spec.rules[0].matches[0].path.value",
    );
}

#[test]
fn backend_may_appear_more_than_once() {
    let mark = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-trial", "value": "yes"}]}});
    let mut marked = backend("web");
    marked["filters"] = json!([mark]);
    let spec = route(json!([{"backendRefs": [backend("web"), marked]}]));
    check(&spec, "as written");
}

#[test]
fn non_service_backend_is_retained_as_invalid() {
    let bucket =
        json!({"group": "storage.example.com", "kind": "Bucket", "name": "old.files", "weight": 3});
    let spec = route(json!([{"backendRefs": [backend("web"), bucket]}]));
    check(&spec, "0 to old.files: InvalidKind");
}

#[test]
fn first_match_on_a_header_wins() {
    let headers =
        json!([{"name": "Version", "value": "one"}, {"name": "version", "value": "other"}]);
    let spec = route(json!([{"matches": [{"headers": headers}], "backendRefs": [backend("web")]}]));
    for kind in [Kind::HttpRoute, Kind::GrpcRoute] {
        let json = accepted(kind, &spec).to_json();
        assert!(json.contains("one") && !json.contains("other"), "{json}");
    }
}

/// Returns a mirror filter with the API server's defaults.
fn mirror(to: &Value) -> Value {
    json!({"type": "RequestMirror", "requestMirror": {"backendRef": to, "percent": 10}})
}

#[test]
fn mirror_backends_follow_the_same_rules_as_other_backends() {
    let with =
        |to: &Value| route(json!([{"filters": [mirror(to)], "backendRefs": [backend("web")]}]));
    let copy = json!({"group": "", "kind": "Service", "name": "copy", "port": 80});
    check(&with(&copy), "as written");
    let bucket = json!({"group": "storage.example.com", "kind": "Bucket", "name": "old.files"});
    check(&with(&bucket), "0 to old.files: InvalidKind");
    let mut other = copy;
    other["namespace"] = json!("bank");
    check(&with(&other), "unknown");
    let mut grants = ReferenceGrants::default();
    grants.apply_list(Vec::new());
    let denied = "0 to copy: RefNotPermitted";
    check_with(&grants, Kind::HttpRoute, &with(&other), denied);
    check_with(&grants, Kind::GrpcRoute, &with(&other), denied);
}

#[test]
fn only_producer_routes_need_a_grant_for_another_namespace() {
    let mut other = backend("ledger");
    other["namespace"] = json!("bank");
    let rules = json!([{"backendRefs": [other]}]);
    let producer = route(rules.clone());
    let parent = json!({"group": "", "kind": "Service", "name": "ledger", "namespace": "bank"});
    let consumer = json!({"parentRefs": [parent], "rules": rules});
    let mut grants = ReferenceGrants::default();
    check(&producer, "unknown");
    check(&consumer, "as written");
    let grant = |from: &str, name: Value| {
        let from =
            json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": from});
        let mut to = json!({"group": "", "kind": "Service"});
        if name.is_string() {
            to["name"] = name;
        }
        let grant = json!({
            "metadata": {"name": "one", "namespace": "bank"},
            "spec": {"from": [from], "to": [to]},
        });
        serde_json::from_value(grant).unwrap()
    };
    let denied = "0 to ledger: RefNotPermitted";
    for (grant, expected) in [
        (None, denied),
        (Some(grant("shop", Value::Null)), "as written"),
        (Some(grant("shop", json!("ledger"))), "as written"),
        (Some(grant("shop", json!("vault"))), denied),
        (Some(grant("desk", Value::Null)), denied),
    ] {
        grants.apply_list(grant.into_iter().collect());
        check_with(&grants, Kind::HttpRoute, &producer, expected);
    }
}

#[test]
fn grpc_routes_are_parsed_like_http_routes() {
    let method = json!([{"method": {"type": "Exact", "service": "shop.Cart", "method": "Add"}}]);
    let other = json!({"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}});
    let spec =
        route(json!([{"matches": method, "filters": [other], "backendRefs": [backend("web")]}]));
    let expected = "0 without spec.rules[0].filters[0].extensionRef";
    check_with(
        &ReferenceGrants::default(),
        Kind::GrpcRoute,
        &spec,
        expected,
    );
}

#[test]
fn hostnames_matter_only_for_tls_routes() {
    let mut spec = route(json!([{"backendRefs": [backend("web")]}]));
    let check = |kind, spec: &Value, expected: &str| {
        check_with(&ReferenceGrants::default(), kind, spec, expected);
    };
    check(Kind::TlsRoute, &spec, "refused: spec.hostnames");
    check(Kind::HttpRoute, &spec, "as written");
    // The API server accepts duplicate hostnames.
    spec["hostnames"] = json!(["shop.example", "shop.example"]);
    check(Kind::TlsRoute, &spec, "as written");
    check(Kind::HttpRoute, &spec, "as written");
}

#[test]
fn an_unsupported_rule_keeps_the_targets_of_its_policies() {
    let other = json!({"type": "ExtensionRef", "extensionRef": {"group": "a.test", "kind": "A", "name": "a"}});
    let path = json!({"type": "ReplaceFullPath", "replaceFullPath": "/b"});
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"path": path}});
    let mut filtered = backend("next");
    filtered["filters"] = json!([other]);
    let bucket = json!({"group": "a.test", "kind": "Bucket", "name": "files"});
    let backends = json!([bucket, {"name": "portless"}, backend("web"), filtered]);
    let rule = json!({"name": "admin", "filters": [other, rewrite], "backendRefs": backends});
    let metadata = Metadata {
        name: "web".to_owned(),
        namespace: "shop".to_owned(),
        ..Metadata::default()
    };
    let (spec, grants) = (route(json!([rule])), ReferenceGrants::default());
    let kept = json!({
        "name": "admin", "filters": [rewrite],
        "backendRefs": [{"name": "web", "port": 80}, {"name": "next", "port": 80}],
    });
    let RouteOutcome::Accepted(route) = parse(Kind::HttpRoute, &metadata, &spec, &grants, false)
    else {
        panic!("the route is rejected");
    };
    let mut stored: Value = serde_json::from_str(&route.to_json()).unwrap();
    let rule = stored["spec"]["rules"][0].as_object_mut().unwrap();
    assert!(rule.remove("refused").is_some());
    assert_eq!(json!(rule), kept);
}
