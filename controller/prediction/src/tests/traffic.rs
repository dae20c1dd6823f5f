//! What the traffic statistics add to `why` and to `diff`.

use serde_json::json;
use xds_api::maille::v1::{self as api, Outcome};

use super::shop::{ISSUER, Object, allow, cluster, jwt, request, route, site};
use super::{Cluster, as_user_of_shop};
use crate::explain;
use controller_model::testing::observe::{pod, source};
use controller_model::{Instance, Kind, Observe};

/// Returns the outcomes that a change gives the client's flow, and whether tokens were assumed.
fn diff(before: &[Object], change: &[Object]) -> (Vec<(Outcome, f64)>, bool) {
    let apply = |cluster: &mut Cluster| {
        for (kind, name, spec) in change {
            cluster.put(*kind, name, spec);
        }
    };
    let impact = cluster(before).full_impact(true, apply);
    let changes = impact.changes.iter().map(|it| (it.after(), it.share));
    let is_assumed = impact.notes.iter().any(|it| it.contains("valid tokens"));
    (changes.collect(), is_assumed)
}

fn split_to(name: &str) -> Object {
    route(json!([{"backendRefs": [{"name": "web", "port": 80}, {"name": name, "port": 80}]}]))
}

fn other_service(app: &str) -> Object {
    let spec =
        json!({"clusterIPs": ["10.96.0.9"], "selector": {"app": app}, "ports": [{"port": 80}]});
    (Kind::Service, "shop/other", spec)
}

#[test]
fn a_flow_is_decided_under_an_unchanged_verification() {
    let before = [jwt(json!({}))];
    let claim_header = jwt(json!({"claimHeaders": [{"claim": "sub", "header": "x-user"}]}));
    assert_eq!(diff(&before, &[claim_header]), (vec![], true));
    assert_eq!(
        diff(&before, &[other_service("none"), split_to("other")]),
        (vec![(Outcome::Fail, 0.5)], true)
    );
    let closed = [jwt(json!({})), allow(json!({"to": [{"methods": ["PUT"]}]}))];
    assert_eq!(
        diff(&closed, &[allow(json!({}))]),
        (vec![(Outcome::Allow, 1.0)], true)
    );
    assert_eq!(diff(&before, &[other_service("none")]), (vec![], false));
}

#[test]
fn a_gateways_flow_is_decided_under_its_unchanged_verification() {
    for (kind, name) in [("Gateway", "edge"), ("HTTPRoute", "site")] {
        let policy = jwt(json!({"targetRef": {"kind": kind, "name": name}}));
        let mut cluster = cluster(&[site(json!({})), policy]);
        let gateway = Instance {
            identity: "spiffe://test.mesh/ns/shop/sa/edge-maille".into(),
            labels: [].into(),
            ..pod("client", source("client", 2))
        };
        cluster.observe(Observe {
            pods: vec![gateway],
            ..Observe::default()
        });
        let changes = cluster.impact(true, |it| it.deny("web-1"));
        assert_eq!(changes, [(Outcome::Deny, 0.5)], "{kind}");
    }
}

#[test]
fn a_flow_stays_undecided_if_its_tokens_matter() {
    let (required, optional) = (jwt(json!({})), jwt(json!({"optional": true})));
    let issuer =
        json!({"issuer": ISSUER, "audiences": ["bank"], "jwksUrl": format!("{ISSUER}/keys")});
    let claims = allow(json!({"from": [{"claims": [{"name": "sub", "values": ["ann"]}]}]}));
    let remove = json!({"remove": ["authorization"]});
    let without_token = route(json!([{
        "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": remove}],
        "backendRefs": [{"name": "web", "port": 80}],
    }]));
    for (before, change) in [
        (vec![], vec![required.clone()]),
        (vec![optional.clone()], vec![required.clone()]),
        (vec![required.clone()], vec![optional]),
        (
            vec![required.clone()],
            vec![jwt(json!({"issuers": [issuer]}))],
        ),
        (
            vec![required.clone()],
            vec![jwt(json!({"tokenSources": [{"cookie": "id"}]}))],
        ),
        (
            vec![jwt(json!({"routedBackends": "Exempt"}))],
            vec![other_service("client"), split_to("other")],
        ),
        (vec![required.clone()], vec![without_token]),
        (vec![required], vec![claims]),
    ] {
        assert_eq!(
            diff(&before, &change).0,
            [(Outcome::Unknown, 1.0)],
            "{change:?}"
        );
    }
}

/// Returns what `why` says about a request, given some flows to `shop/web:80`.
fn recent(line: &str) -> Option<String> {
    let row = |operation: &str, error: &str, requests: u64| api::TrafficRow {
        flow: Some(api::Flow {
            service: "shop/web:80".into(),
            route: "shop/site#0".into(),
            operation: operation.into(),
            error: error.into(),
            ..api::Flow::default()
        }),
        stats: Some(api::TrafficStats {
            requests,
            failed: if ["", "denied"].contains(&error) {
                0
            } else {
                requests
            },
            denied: if error == "denied" { requests } else { 0 },
            ..api::TrafficStats::default()
        }),
        ..api::TrafficRow::default()
    };
    let traffic = api::TrafficResponse {
        rows: vec![
            row("GET /", "", 10),
            row("GET /admin", "denied", 4),
            row("GET /users/{id}", "", 1),
            row("GET /users/{id}", "HTTP 500", 2),
            row("GET /users/{id}", "connect", 3),
        ],
        ..api::TrafficResponse::default()
    };
    let cluster = cluster(&[site(json!({}))]);
    let prediction = as_user_of_shop(|it| explain(cluster.0.state.mesh(), it, &request(line)));
    Some(prediction.unwrap().call?.recent_failures(&traffic)?.text)
}

#[test]
#[rustfmt::skip]
fn recent_failures_are_those_of_the_call() {
    for (line, expected) in [
        ("client http://web/", None),
        ("spiffe://test.mesh/ns/shop/sa/job http://web/admin", Some("4 of 4 such requests to shop/web:80 failed in the last minute: 4 with `denied`")),
        ("client http://web/users/7", Some("5 of 6 such requests to shop/web:80 failed in the last minute: 3 with `connect`, 2 with `HTTP 500`")),
        ("client http://web/users/me", Some("3 of 20 other calls to shop/web:80 failed in the last minute: 3 with `connect`")),
        ("outside http://shop.example/admin", Some("4 of 4 such requests through this rule failed in the last minute: 4 with `denied`")),
    ] {
        assert_eq!(recent(line).as_deref(), expected, "{line}");
    }
}

#[test]
fn requests_that_hang_are_recent_too() {
    let cluster = cluster(&[site(json!({}))]);
    let question = request("client http://web/");
    let prediction = as_user_of_shop(|it| explain(cluster.0.state.mesh(), it, &question));
    let call = prediction.unwrap().call.unwrap();
    let recent = |oldest_in_flight_millis| {
        let row = api::TrafficRow {
            flow: Some(api::Flow {
                service: "shop/web:80".into(),
                ..api::Flow::default()
            }),
            stats: Some(api::TrafficStats {
                in_flight: 20,
                oldest_in_flight_millis,
                ..api::TrafficStats::default()
            }),
            ..api::TrafficRow::default()
        };
        let traffic = api::TrafficResponse {
            rows: vec![row],
            ..api::TrafficResponse::default()
        };
        call.recent_failures(&traffic).map(|step| step.text)
    };
    assert_eq!(recent(300), None);
    let expected = "20 calls to shop/web:80 wait for a response, for up to 18 s";
    assert_eq!(recent(18_500).as_deref(), Some(expected));
}
