//! `diff` queries only the flows that a change may affect. The evaluation of all flows is the
//! oracle.

use serde_json::{Value, json};
use xds_api::maille::v1::{self as api, TrafficSelector, party};

use super::shop::{ISSUER, gateway};
use super::{Cluster, as_user_of_shop};
use crate::{impact, traffic_request};
use controller_model::testing::observe::{pod, source};
use controller_model::{Instance, Kind, Observe};

/// Each has a Service and one pod. The routes of `front` and of the Gateway send some requests to
/// `canary`, although the statistics have none of them.
const APPS: [&str; 4] = ["front", "canary", "public", "lonely"];
const GATEWAY_POD: &str = "edge-1";

type Change = (Kind, String, Value);

fn backends(names: &[&str]) -> Value {
    let backends = names.iter().map(|name| json!({"name": name, "port": 80}));
    json!([{"backendRefs": Vec::from_iter(backends)}])
}

fn route(parent: &str, rules: &Value) -> Change {
    let spec = json!({"parentRefs": [{"kind": "Service", "name": parent}], "rules": rules});
    (Kind::HttpRoute, format!("shop/{parent}"), spec)
}

fn site(rules: &Value) -> Change {
    let spec = json!({"parentRefs": [{"name": "edge"}], "rules": rules});
    (Kind::HttpRoute, "shop/site".to_owned(), spec)
}

fn mesh() -> Cluster {
    let mut cluster = Cluster::new();
    let mut pods = vec![Instance {
        identity: "spiffe://test.mesh/ns/shop/sa/edge-maille".into(),
        addresses: vec!["10.0.2.1".into()],
        labels: [].into(),
        ..pod(GATEWAY_POD, source(GATEWAY_POD, 1))
    }];
    for (number, app) in APPS.into_iter().enumerate() {
        pods.push(Instance {
            addresses: vec![format!("10.0.1.{number}")],
            labels: [("app".into(), app.into())].into(),
            ..pod(app, source(app, 1))
        });
        let spec = json!({
            "clusterIPs": [format!("10.96.1.{number}")],
            "selector": {"app": app},
            "ports": [{"port": 80, "targetPort": 8080}],
        });
        cluster.put(Kind::Service, &format!("shop/{app}"), &spec);
    }
    cluster.observe(Observe {
        pods,
        ..Observe::default()
    });
    let (kind, name, spec) = gateway("shop/edge", json!({}));
    cluster.put(kind, name, &spec);
    for (kind, name, spec) in [
        route("front", &backends(&["front", "canary"])),
        site(&backends(&["public", "canary"])),
    ] {
        cluster.put(kind, &name, &spec);
    }
    cluster
}

/// Returns a call of each Service and of each pod's address, and one through the Gateway.
fn flows() -> Vec<api::Flow> {
    let party = |name: &str| api::Party {
        kind: party::Kind::Workload.into(),
        namespace: "shop".into(),
        name: name.into(),
        mesh: api::Mesh::Native.into(),
        ..api::Party::default()
    };
    let call = |client: &str, app: &str| api::Flow {
        client: Some(party(client)),
        server: Some(party(app)),
        service: format!("shop/{app}:80"),
        port: 8080,
        operation: "GET /".into(),
        mtls: true,
        ..api::Flow::default()
    };
    let mut flows = vec![api::Flow {
        route: "shop/site#0".into(),
        ..call(GATEWAY_POD, "public")
    }];
    for app in APPS {
        flows.push(call("client", app));
        flows.push(api::Flow {
            service: String::new(),
            ..call("client", app)
        });
    }
    flows
}

fn changes() -> Vec<Change> {
    let policy = |kind: Kind, spec: Value| (kind, "shop/new".to_owned(), spec);
    let closed = |field: &str, target: Value| {
        let spec = json!({field: target, "action": "Deny", "rules": [{}]});
        policy(Kind::AuthorizationPolicy, spec)
    };
    let issuer = json!({"issuer": ISSUER, "audiences": ["shop"], "jwksUrl": ISSUER});
    let only_put = json!([{"matches": [{"method": "PUT"}]}]);
    let mut changes = vec![site(&only_put), site(&backends(&["missing"]))];
    for (kind, name) in [("Gateway", "edge"), ("HTTPRoute", "site")] {
        changes.push(closed("targetRef", json!({"kind": kind, "name": name})));
    }
    for app in APPS {
        let target = json!({"name": app});
        let jwt = json!({"targetRef": target, "issuers": [issuer]});
        changes.extend([
            closed("targetRef", target),
            closed("selector", json!({"matchLabels": {"app": app}})),
            policy(Kind::JwtPolicy, jwt),
            route(app, &only_put),
            route(app, &backends(&[app, "missing"])),
        ]);
    }
    changes
}

fn selects(selector: &TrafficSelector, flow: &api::Flow) -> bool {
    let mut ends = flow.client.iter().chain(&flow.server);
    match selector.kind.as_str() {
        "Service" => flow.service == format!("{}/{}:80", selector.namespace, selector.name),
        "Workload" => ends.any(|party| party.name == selector.name),
        // Only the flows of the Gateway need its namespace.
        _ => ends.any(|party| party.name == GATEWAY_POD),
    }
}

#[test]
fn the_queried_flows_have_every_change_and_are_not_all() {
    for (kind, name, spec) in changes() {
        let mut cluster = mesh();
        let before = cluster.0.state.mesh().clone();
        cluster.put(kind, &name, &spec);
        let meshes = [&before, cluster.0.state.mesh()];
        let evaluate = |flows: &[api::Flow]| {
            let rows = flows.iter().map(|flow| api::TrafficRow {
                flow: Some(flow.clone()),
                stats: Some(api::TrafficStats::default()),
                ..api::TrafficRow::default()
            });
            let traffic = api::TrafficResponse {
                rows: rows.collect(),
                ..api::TrafficResponse::default()
            };
            as_user_of_shop(|context| impact(meshes, context, &traffic)).changes
        };
        let expected = evaluate(&flows());
        assert!(!expected.is_empty(), "{spec}");

        let selectors = traffic_request(meshes, 900).unwrap().any_of;
        let mut queried = flows();
        queried.retain(|flow| selectors.iter().any(|it| selects(it, flow)));
        assert!(queried.len() < flows().len(), "{spec}");
        assert_eq!(evaluate(&queried), expected, "{spec}");
    }
}

#[test]
fn a_route_of_an_authorizer_queries_all_flows() {
    let authorizer = json!({"name": "lonely", "port": 80});
    let policy = json!({"targetRef": {"name": "public"}, "backendRef": authorizer});
    let filter = json!({"protocol": "HTTP", "backendRef": authorizer});
    let mut rules = backends(&["public"]);
    rules[0]["filters"] = json!([{"type": "ExternalAuth", "externalAuth": filter}]);
    for (kind, name, spec) in [
        (Kind::ExternalAuthPolicy, "shop/public".to_owned(), policy),
        site(&rules),
    ] {
        let mut cluster = mesh();
        cluster.put(kind, &name, &spec);
        let before = cluster.0.state.mesh().clone();
        let (kind, name, broken) = route("lonely", &backends(&["missing"]));
        cluster.put(kind, &name, &broken);
        let request = traffic_request([&before, cluster.0.state.mesh()], 900);
        assert_eq!(request.unwrap().any_of, [], "{spec}");
    }
}

#[test]
fn a_policy_of_a_backend_queries_the_callers_of_its_routes() {
    let mut cluster = mesh();
    let before = cluster.0.state.mesh().clone();
    let spec = json!({"targetRef": {"name": "canary"}});
    cluster.put(Kind::TrafficPolicy, "shop/canary", &spec);
    let request = traffic_request([&before, cluster.0.state.mesh()], 900);
    let selectors = request.unwrap().any_of;
    let names = Vec::from_iter(selectors.iter().map(|it| it.name.as_str()));
    assert_eq!(names, ["canary", "front", ""]);
}

#[test]
fn any_other_change_queries_all_flows_and_no_change_none() {
    let mut cluster = mesh();
    let before = cluster.0.state.mesh().clone();
    assert_eq!(traffic_request([&before, &before], 900), None);
    cluster.put_service(json!({}));
    let request = traffic_request([&before, cluster.0.state.mesh()], 900);
    assert_eq!(request.unwrap().any_of, []);
}
