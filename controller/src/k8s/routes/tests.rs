#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;

/// Reads a route of the namespace `shop`.
fn read_with(grants: &Grants, kind: Kind, spec: &Value) -> Route {
    let metadata = Metadata {
        name: "web.canary".to_owned(),
        namespace: "shop".to_owned(),
        ..Metadata::default()
    };
    read(kind, &metadata, spec, grants)
}

fn taken(kind: Kind, spec: &Value) -> AnyObject {
    match read_with(&Grants::default(), kind, spec) {
        Route::Taken(object) => object,
        other => panic!("{other:?}"),
    }
}

/// What becomes of a route: parents, refused rules and refused backends in a line.
fn check_with(grants: &Grants, kind: Kind, spec: &Value, expected: &str) {
    let told = match read_with(grants, kind, spec) {
        Route::Foreign => "foreign".to_owned(),
        Route::Unknown => "unknown".to_owned(),
        Route::Refused(problems) => {
            let paths: Vec<&str> = problems.iter().map(|one| one.path.as_str()).collect();
            format!("refused: {}", paths.join(", "))
        }
        Route::Taken(mut object) => line(&mut object),
    };
    assert_eq!(told, expected, "{spec}");
}

fn line(object: &mut AnyObject) -> String {
    let mut told = Vec::new();
    change(object, Vec::new(), |rule, why, backends| {
        if let Some(why) = why {
            let (path, _) = why.split_once(": ").unwrap_or((why, ""));
            told.push(format!("{rule} without {path}"));
        }
        let refused = backends.into_iter().filter_map(|(_, one)| {
            one.refused
                .map(|why| format!("{rule} to {}: {why:?}", one.name))
        });
        told.extend(refused);
    });
    match told.is_empty() {
        true => "as written".to_owned(),
        false => told.join("; "),
    }
}

fn check(spec: &Value, expected: &str) {
    check_with(&Grants::default(), Kind::HttpRoute, spec, expected);
}

/// With one parent, the service `web`.
fn route(rules: Value) -> Value {
    let web = json!({"group": "", "kind": "Service", "name": "web", "port": 80});
    json!({"parentRefs": [web], "rules": rules})
}

/// As an API server completes it.
fn backend(name: &str) -> Value {
    json!({"group": "", "kind": "Service", "name": name, "port": 80, "weight": 1})
}

#[test]
fn what_an_api_server_completes_is_read_as_it_stands() {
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
    check_with(&Grants::default(), Kind::GrpcRoute, &call, "as written");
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
fn what_no_api_server_would_ask_about_is_refused() {
    // Whoever reaches the webhook can ask about it all the same.
    check(&route(json!(["all"])), "refused: spec.rules[0]");
    let mut forged = route(json!([{"backendRefs": [backend("web")]}]));
    forged["rules[7]"] = json!("all");
    check(&forged, "refused: spec.rules[7]");
}

#[test]
fn parents_that_are_no_services_are_others_affair() {
    let gateway = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "front"});
    let rules = json!([{"backendRefs": [backend("web")]}]);
    check(&json!({"parentRefs": [gateway], "rules": rules}), "foreign");
    let mut both = route(rules);
    both["parentRefs"].as_array_mut().unwrap().push(gateway);
    check(&both, "as written");
    assert_eq!(parents(&both).len(), 1);
}

#[test]
fn a_rule_that_the_mesh_cannot_do_stays_without_what_it_says() {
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
fn a_backend_may_have_several_shares() {
    let mark = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-trial", "value": "yes"}]}});
    let mut marked = backend("web");
    marked["filters"] = json!([mark]);
    let spec = route(json!([{"backendRefs": [backend("web"), marked]}]));
    check(&spec, "as written");
}

#[test]
fn a_backend_that_is_no_service_keeps_its_share_and_gets_nothing() {
    let bucket =
        json!({"group": "storage.example.com", "kind": "Bucket", "name": "old.files", "weight": 3});
    let spec = route(json!([{"backendRefs": [backend("web"), bucket]}]));
    check(&spec, "0 to old.files: InvalidKind");
}

#[test]
fn of_conditions_on_one_header_the_first_counts() {
    let headers =
        json!([{"name": "Version", "value": "one"}, {"name": "version", "value": "other"}]);
    let spec = route(json!([{"matches": [{"headers": headers}], "backendRefs": [backend("web")]}]));
    for kind in [Kind::HttpRoute, Kind::GrpcRoute] {
        let json = taken(kind, &spec).to_json();
        assert!(json.contains("one") && !json.contains("other"), "{json}");
    }
}

/// As an API server completes it.
fn mirror(to: &Value) -> Value {
    json!({"type": "RequestMirror", "requestMirror": {"backendRef": to, "percent": 10}})
}

#[test]
fn copies_go_where_requests_may_go() {
    let with =
        |to: &Value| route(json!([{"filters": [mirror(to)], "backendRefs": [backend("web")]}]));
    let copy = json!({"group": "", "kind": "Service", "name": "copy", "port": 80});
    check(&with(&copy), "as written");
    let bucket = json!({"group": "storage.example.com", "kind": "Bucket", "name": "old.files"});
    check(&with(&bucket), "0 to old.files: InvalidKind");
    let mut other = copy;
    other["namespace"] = json!("bank");
    check(&with(&other), "unknown");
    let mut grants = Grants::default();
    grants.list(Vec::new());
    let denied = "0 to copy: RefNotPermitted";
    check_with(&grants, Kind::HttpRoute, &with(&other), denied);
    check_with(&grants, Kind::GrpcRoute, &with(&other), denied);
}

#[test]
fn who_routes_others_requests_elsewhere_needs_a_grant() {
    let mut other = backend("ledger");
    other["namespace"] = json!("bank");
    let rules = json!([{"backendRefs": [other]}]);
    let producer = route(rules.clone());
    let parent = json!({"group": "", "kind": "Service", "name": "ledger", "namespace": "bank"});
    let consumer = json!({"parentRefs": [parent], "rules": rules});
    let mut grants = Grants::default();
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
        grants.list(grant.into_iter().collect());
        check_with(&grants, Kind::HttpRoute, &producer, expected);
    }
}

#[test]
fn calls_are_read_as_requests_are() {
    let method = json!([{"method": {"type": "Exact", "service": "shop.Cart", "method": "Add"}}]);
    let other = json!({"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}});
    let spec =
        route(json!([{"matches": method, "filters": [other], "backendRefs": [backend("web")]}]));
    let expected = "0 without spec.rules[0].filters[0].extensionRef";
    check_with(&Grants::default(), Kind::GrpcRoute, &spec, expected);
}

#[test]
fn names_mean_something_to_tls_alone() {
    let mut spec = route(json!([{"backendRefs": [backend("web")]}]));
    let check = |kind, spec: &Value, expected: &str| {
        check_with(&Grants::default(), kind, spec, expected);
    };
    check(Kind::TlsRoute, &spec, "refused: spec.hostnames");
    check(Kind::HttpRoute, &spec, "as written");
    // An API server lets a name stand twice.
    spec["hostnames"] = json!(["shop.example", "shop.example"]);
    check(Kind::TlsRoute, &spec, "as written");
    check(Kind::HttpRoute, &spec, "as written");
}
