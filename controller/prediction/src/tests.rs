//! Predictions for pods. `tests/tests/mesh/generated` compares those for hosts with real traffic.
#![allow(clippy::unwrap_used)]

mod shop;
mod differences;
mod in_effect;
mod names;
mod outages;
mod questions;
mod replaced;
mod scope;
mod traffic;

use std::time::SystemTime;

use serde_json::{Value, json};
use xds_api::maille::v1::{self as api, Outcome, party};

use super::*;
use controller_model::testing::TestLog;
use controller_model::testing::observe::{pod, source, user_settings};
use controller_model::{
    AnyObject, Command, Instance, Kind, Name, ObjectKey, Observe, ObservedObject,
};

/// The namespaces `shop` and `bank`. The pods `web-1` and `web-2` are on different nodes, and
/// `client` shares the first.
struct Cluster(TestLog);

impl Cluster {
    fn new() -> Self {
        let log = TestLog::new();
        let pods = [
            ("web-1", "web", "one"),
            ("web-2", "web", "two"),
            ("client", "client", "one"),
        ];
        let pods = pods
            .iter()
            .zip(1..)
            .map(|((name, app, node), number)| Instance {
                addresses: vec![format!("10.0.0.{number}")],
                labels: [("app", app), ("pod", name)]
                    .map(|(key, it)| (key.into(), (*it).into()))
                    .into(),
                node: (*node).into(),
                identity: format!("spiffe://test.mesh/ns/shop/sa/{app}"),
                ..pod(name, source(name, 1))
            });
        let mut cluster = Self(log);
        cluster.observe(Observe {
            namespaces: vec!["shop".into(), "bank".into()],
            pods: pods.collect(),
            ..Observe::default()
        });
        cluster
    }

    fn observe(&mut self, batch: Observe) {
        assert_eq!(self.0.run(Command::Observe(batch)).skipped, 0);
    }

    fn put(&mut self, kind: Kind, name: &str, spec: &Value) {
        let (namespace, name) = name.split_once('/').unwrap();
        let metadata = json!({"namespace": namespace, "name": name});
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec});
        let object = ObservedObject {
            key: ObjectKey::new(kind, Name::new(namespace, name)),
            json: AnyObject::from_json(kind, &object.to_string())
                .unwrap()
                .to_json(),
            source: source(name, self.0.index),
            manager: String::new(),
        };
        self.observe(Observe {
            objects: vec![object],
            ..Observe::default()
        });
    }

    /// Puts `shop/web`, which maps port 80 to 8080, with further fields.
    fn put_service(&mut self, mut spec: Value) {
        spec["selector"] = json!({"app": "web"});
        spec["ports"] = json!([{"port": 80, "targetPort": 8080}]);
        self.put(Kind::Service, "shop/web", &spec);
    }

    fn deny(&mut self, pod: &str) {
        let rules = json!([{"to": [{"ports": [8080]}]}]);
        let spec =
            json!({"selector": {"matchLabels": {"pod": pod}}, "action": "Deny", "rules": rules});
        self.put(Kind::AuthorizationPolicy, "shop/closed", &spec);
    }

    fn why(&self, url: &str) -> Result<Explanation, PredictionError> {
        let request = WhyRequest {
            from: Some(api::TrafficSelector {
                namespace: "shop".into(),
                kind: String::new(),
                name: "client".into(),
            }),
            url: url.into(),
            ..WhyRequest::default()
        };
        as_user_of_shop(|context| explain(self.0.state.mesh(), context, &request))
            .map(|prediction| prediction.explanation)
    }

    fn outcome(&self, url: &str) -> Outcome {
        self.why(url).unwrap().outcome()
    }

    /// Returns the new outcome and its share for the flow from `client` to `shop/web:80`.
    fn impact(&mut self, mtls: bool, change: impl FnOnce(&mut Self)) -> Vec<(Outcome, f64)> {
        let changes = self.full_impact(mtls, change).changes;
        changes.iter().map(|it| (it.after(), it.share)).collect()
    }

    fn full_impact(&mut self, mtls: bool, change: impl FnOnce(&mut Self)) -> api::TrafficImpact {
        let before = self.0.state.mesh().clone();
        change(self);
        let party = |name: &str| api::Party {
            kind: party::Kind::Workload.into(),
            namespace: "shop".into(),
            name: name.into(),
            mesh: api::Mesh::Native.into(),
            ..api::Party::default()
        };
        let flow = api::Flow {
            client: Some(party("client")),
            server: Some(party("web-1")),
            service: "shop/web:80".into(),
            route: "shop/site#0".into(),
            operation: "GET /".into(),
            mtls,
            ..api::Flow::default()
        };
        let traffic = api::TrafficResponse {
            rows: vec![api::TrafficRow {
                flow: Some(flow),
                stats: Some(api::TrafficStats::default()),
                ..api::TrafficRow::default()
            }],
            ..api::TrafficResponse::default()
        };
        as_user_of_shop(|it| impact([&before, self.0.state.mesh()], it, &traffic))
    }
}

fn as_user_of_shop<T>(predict: impl FnOnce(&Context<'_>) -> T) -> T {
    as_user_of(&["shop"], predict)
}

fn as_user_of<T>(namespaces: &[&str], predict: impl FnOnce(&Context<'_>) -> T) -> T {
    predict(&Context {
        proxies: &Proxies::new(Vec::new()),
        is_visible: &|namespace| namespaces.contains(&namespace),
        now: SystemTime::now(),
    })
}

#[test]
fn every_pod_of_a_headless_service_counts() {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({}));
    assert_eq!(cluster.outcome("http://web:8080"), Outcome::Allow);
    assert_eq!(
        cluster.impact(true, |it| it.deny("web-2")),
        [(Outcome::Deny, 0.5)]
    );
    assert_eq!(cluster.outcome("http://web:8080"), Outcome::Mixed);
}

#[test]
fn a_node_local_service_leads_to_the_clients_node() {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({"clusterIPs": ["10.96.0.7"], "internalTrafficPolicy": "Local"}));
    cluster.deny("web-2");
    assert_eq!(cluster.outcome("http://web"), Outcome::Allow);
    assert_eq!(
        cluster.impact(true, |it| it.deny("web-1")),
        [(Outcome::Deny, 1.0)]
    );
}

#[test]
fn strict_mtls_denies_the_plaintext_flow_of_a_meshed_pod() {
    for (mtls, expected) in [(true, &[][..]), (false, &[(Outcome::Deny, 1.0)])] {
        let mut cluster = Cluster::new();
        cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
        let tighten = |it: &mut Cluster| drop(it.0.run(user_settings("{mtls: {mode: Strict}}")));
        assert_eq!(cluster.impact(mtls, tighten), expected);
    }
}

#[test]
fn a_policy_that_requires_mtls_denies_only_plaintext_flows() {
    for (mtls, expected) in [(true, &[][..]), (false, &[(Outcome::Deny, 1.0)])] {
        let mut cluster = Cluster::new();
        cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
        let spec = json!({"action": "RequireMTLS"});
        let tighten = |it: &mut Cluster| it.put(Kind::AuthorizationPolicy, "shop/strict", &spec);
        assert_eq!(cluster.impact(mtls, tighten), expected);
    }
}

#[test]
fn a_missing_service_may_be_a_dns_alias() {
    assert_eq!(Cluster::new().outcome("http://db.shop"), Outcome::Unknown);
}

#[test]
fn a_consumer_route_reveals_nothing_about_a_hidden_namespace() {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
    let service = json!({"clusterIPs": ["10.96.0.8"], "ports": [{"port": 80}]});
    cluster.put(Kind::Service, "bank/vault", &service);
    let fault =
        json!({"targetRef": {"name": "vault"}, "abort": {"percent": 37, "httpStatus": 503}});
    cluster.put(Kind::FaultPolicy, "bank/secret", &fault);
    let parent = json!({"kind": "Service", "namespace": "bank", "name": "vault"});
    let route =
        json!({"parentRefs": [parent], "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]});
    cluster.put(Kind::HttpRoute, "shop/detour", &route);
    let answer = format!("{:?}", cluster.why("http://vault.bank").unwrap());
    assert!(
        answer.contains("shop/detour") && !answer.contains("secret"),
        "{answer}"
    );
    for url in [
        "http://vault.bank:81",
        "http://none.bank",
        "http://none.vault.bank",
    ] {
        let results = cluster.why(url).unwrap().results;
        assert!(
            results[0].text.contains("may not view"),
            "{url}: {results:?}"
        );
    }
}

#[test]
fn a_host_beyond_the_limit_of_dns_is_rejected() {
    let answer = Cluster::new().why(&format!("http://{}b/", "a.".repeat(200)));
    assert!(
        matches!(answer, Err(PredictionError::Invalid(_))),
        "{answer:?}"
    );
}

#[test]
fn a_missing_backend_is_traced_to_its_rule() {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
    let backends = ["web", "gone"].map(|name| json!({"name": name, "port": 80}));
    let route = json!({"parentRefs": [{"kind": "Service", "name": "web"}], "rules": [{"backendRefs": backends}]});
    cluster.put(Kind::HttpRoute, "shop/split", &route);
    let failed = cluster.why("http://web").unwrap().results.pop().unwrap();
    let found = [failed.error, failed.object, failed.rule];
    assert_eq!(
        found,
        [
            "no_backend",
            "HTTPRoute shop/split",
            "spec.rules[0].backendRefs"
        ]
    );
}

#[test]
fn a_gateways_flow_is_replayed_on_a_listener_of_any_port() {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
    let listener = json!({"name": "http", "protocol": "HTTP", "port": 8000});
    cluster.put(
        Kind::Gateway,
        "shop/edge",
        &json!({"gatewayClassName": "maille", "listeners": [listener]}),
    );
    let route = json!({"parentRefs": [{"name": "edge"}], "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]});
    cluster.put(Kind::HttpRoute, "shop/site", &route);
    let gateway = Instance {
        identity: "spiffe://test.mesh/ns/shop/sa/edge-maille".into(),
        labels: [].into(),
        ..pod("client", source("client", 2))
    };
    cluster.observe(Observe {
        pods: vec![gateway],
        ..Observe::default()
    });
    assert_eq!(
        cluster.impact(true, |it| it.deny("web-1")),
        [(Outcome::Deny, 0.5)]
    );
}
