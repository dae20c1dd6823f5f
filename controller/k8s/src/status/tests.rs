#![allow(clippy::unwrap_used)]

use kube::api::DynamicObject;

use super::*;
use crate::gateways::deployed::DeployedGateway;
use crate::sync::compact::CompactJson;
use crate::sync::pending::{ItemKey, ObservedItem, PendingChanges};
use crate::sync::resource_index::ResourceIndex;
use controller_capabilities::LimitedProxies;
use controller_model::testing::observe::too_many_services;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, MeshMode, Name, ObservedObject};

const NOW: &str = "2026-12-18T12:00:00Z";

/// The resource index, the pending changes and the committed state.
struct Fixture {
    index: ResourceIndex,
    pending: PendingChanges,
    log: TestLog,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self {
            index: ResourceIndex::default(),
            pending: PendingChanges::default(),
            log: TestLog::new(),
        };
        fixture
            .pending
            .upsert(ObservedItem::Namespace("shop".to_owned()));
        for name in ["web", "next"] {
            let service = serde_json::json!({
                "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "1"},
                "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
            });
            let service = serde_json::from_value(service).unwrap();
            let item = crate::translate::service(&service).unwrap();
            fixture.pending.upsert(ObservedItem::Object(item));
        }
        fixture
            .index
            .update_grants(|grants| grants.mark_unavailable());
        fixture.commit_all();
        fixture
    }

    fn commit_all(&mut self) {
        loop {
            let observe = self.pending.next_batch(1, &self.log.state);
            if observe.is_empty() {
                return;
            }
            self.log.run(Command::Observe(observe.clone()));
            self.pending.mark_committed(&observe);
        }
    }

    fn put(&mut self, kind: Kind, spec: &Value, status: &Value) {
        let item = self.index.put(kind, object(spec, status)).unwrap();
        self.pending.upsert(item);
        self.commit_all();
    }

    /// Returns the desired status of the only object, if it differs from the current one.
    fn desired(&self) -> Option<Value> {
        self.desired_with(Some(&[]))
    }

    fn desired_with(&self, clients: Option<&[Proxy]>) -> Option<Value> {
        let (key, entry) = self.index.entries().iter().next().unwrap();
        self.desired_for(key, entry, clients)
    }

    fn desired_for(
        &self,
        key: &ObjectKey,
        entry: &ResourceEntry,
        clients: Option<&[Proxy]>,
    ) -> Option<Value> {
        let context = StatusContext {
            excluded: ExcludedNamespaces::default(),
            state: &self.log.state,
            now: NOW,
            clients,
            audience: Audience::new(self.log.state.mesh()),
            gateways: GatewayContext::new(self.log.state.mesh(), None),
        };
        desired_status(key, entry, &context)
    }
}

fn object(spec: &Value, status: &Value) -> DynamicObject {
    let object = json!({
        "metadata": {"name": "one", "namespace": "shop", "uid": "u", "resourceVersion": "5", "generation": 3},
        "spec": spec,
        "status": status,
    });
    serde_json::from_value(object).unwrap()
}

/// Formats each condition as one line.
fn summarize(conditions: &Value) -> Vec<String> {
    let items = conditions.as_array().unwrap().iter();
    let line = |condition: &Value| {
        let text = |field: &str| condition[field].as_str().unwrap().to_owned();
        assert_eq!(condition["observedGeneration"], 3);
        format!("{} {} {}", text("type"), text("status"), text("reason"))
    };
    items.map(line).collect()
}

fn check_route(rules: Value, expected: &[&str]) -> Value {
    let mut fixture = Fixture::new();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let spec = json!({"parentRefs": [web], "rules": rules});
    fixture.put(Kind::HttpRoute, &spec, &Value::Null);
    let status = fixture.desired().unwrap();
    let parent = &status["parents"][0];
    assert_eq!(parent["parentRef"], web);
    assert_eq!(summarize(&parent["conditions"]), expected, "{status}");
    // Once the status is written, there is nothing more to write.
    fixture.put(Kind::HttpRoute, &spec, &status);
    assert_eq!(fixture.desired(), None);
    status
}

#[test]
fn route_status_reports_its_conditions() {
    let to = |name: &str| json!([{"group": "", "kind": "Service", "name": name, "port": 80, "weight": 1}]);
    let other = json!([{"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}}]);
    let mirror = |to: &str| json!([{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": to, "port": 80}}}]);
    let good = ["Accepted True Accepted", "ResolvedRefs True ResolvedRefs"];
    check_route(json!([{"backendRefs": to("next")}]), &good);
    check_route(
        json!([{"backendRefs": to("nowhere")}]),
        &[
            "Accepted True Accepted",
            "ResolvedRefs False BackendNotFound",
        ],
    );
    check_route(
        json!([{"filters": mirror("next"), "backendRefs": to("next")}]),
        &good,
    );
    check_route(
        json!([{"filters": mirror("nowhere"), "backendRefs": to("next")}]),
        &[good[0], "ResolvedRefs False BackendNotFound"],
    );
    let partly = check_route(
        json!([{"backendRefs": to("next")}, {"filters": other, "backendRefs": to("next")}]),
        &[good[0], good[1], "PartiallyInvalid True UnsupportedValue"],
    );
    let message = &partly["parents"][0]["conditions"][2]["message"];
    assert!(message.as_str().unwrap().starts_with("Dropped Rule"));
    check_route(
        json!([{"filters": other, "backendRefs": to("next")}]),
        &["Accepted False UnsupportedValue", good[1]],
    );
}

#[test]
fn parent_port_matches_by_name_and_by_number() {
    let service = json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "2"},
        "spec": {"selector": {"app": "web"}, "ports": [{"name": "main", "port": 80}, {"name": "other", "port": 81}]},
    });
    let service = serde_json::from_value(service).unwrap();
    let check = |parent: Value, expected: &str| {
        let mut fixture = Fixture::new();
        let item = crate::translate::service(&service).unwrap();
        fixture.pending.upsert(ObservedItem::Object(item));
        let to = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
        let spec = json!({"parentRefs": [parent], "rules": to});
        fixture.put(Kind::HttpRoute, &spec, &Value::Null);
        let status = fixture.desired().unwrap();
        let actual = summarize(&status["parents"][0]["conditions"]);
        assert_eq!(actual, [expected, "ResolvedRefs True ResolvedRefs"]);
    };
    let web = |port: Option<u16>, name: &str| json!({"group": "", "kind": "Service", "name": "web", "port": port, "sectionName": name});
    check(web(None, "main"), "Accepted True Accepted");
    check(web(Some(80), "main"), "Accepted True Accepted");
    check(web(Some(81), "main"), "Accepted False NoMatchingParent");
    check(web(None, "third"), "Accepted False NoMatchingParent");
}

#[test]
fn only_the_first_missing_service_gets_a_suggestion() {
    let to = |name: &str, port: u16| json!({"name": name, "port": port});
    let actual = check_route(
        json!([{"backendRefs": [to("web", 81), to("nexd", 80), to("nexx", 80)]}]),
        &[
            "Accepted True Accepted",
            "ResolvedRefs False BackendNotFound",
        ],
    );
    let message = actual["parents"][0]["conditions"][1]["message"].as_str();
    assert_eq!(message.unwrap().matches("(did you mean ").count(), 1);
}

#[test]
fn route_oversized_by_its_errors_is_rejected() {
    let mut fixture = Fixture::new();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    // Each invalid name adds a message to the stored route.
    let names = vec!["("; 4_000];
    let filter =
        json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": names}});
    let spec = json!({"parentRefs": [web], "rules": [{"filters": [filter]}]});
    fixture.put(Kind::HttpRoute, &spec, &Value::Null);
    let status = fixture.desired().unwrap();
    let actual = summarize(&status["parents"][0]["conditions"]);
    assert_eq!(actual, ["Accepted False UnsupportedValue"]);
}

#[test]
fn foreign_entries_and_transition_times_are_preserved() {
    let mut fixture = Fixture::new();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let gateway = json!({"name": "front"});
    let spec = json!({"parentRefs": [gateway, web], "rules": [{"backendRefs": [{"name": "next", "port": 80}]}]});
    let others =
        json!({"parentRef": gateway, "controllerName": "example.com/gateway", "conditions": []});
    let then = "2026-01-01T00:00:00Z";
    let before = json!({"type": "Accepted", "status": "True", "lastTransitionTime": then});
    let foreign =
        json!({"type": "example.com/Reviewed", "status": "True", "lastTransitionTime": then});
    let gone = json!({"type": "PartiallyKept", "status": "True", "lastTransitionTime": then});
    let own = json!({"parentRef": web, "controllerName": CONTROLLER_NAME, "conditions": [before, gone, foreign]});
    fixture.put(Kind::HttpRoute, &spec, &json!({"parents": [others, own]}));
    let parents = &fixture.desired().unwrap()["parents"];
    assert_eq!(parents[0], others);
    let times = parents[1]["conditions"].as_array().unwrap().iter();
    let times: Vec<_> = times
        .map(|condition| condition["lastTransitionTime"].as_str().unwrap())
        .collect();
    assert_eq!(times, [then, NOW, then]);
    assert_eq!(parents[1]["conditions"][2], foreign);
}

#[test]
fn route_that_leaves_the_mesh_loses_its_mesh_status() {
    let mut fixture = Fixture::new();
    let rules = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
    let (web, gateway) = (
        json!({"kind": "Service", "name": "web"}),
        json!({"name": "front"}),
    );
    let spec = json!({"parentRefs": [gateway, web], "rules": rules});
    let others =
        json!({"parentRef": gateway, "controllerName": "example.com/gateway", "conditions": []});
    fixture.put(Kind::HttpRoute, &spec, &json!({"parents": [others]}));
    let actual = fixture.desired().unwrap();
    assert_eq!(actual["parents"].as_array().unwrap().len(), 2);
    let mut leave = |status: &Value| {
        let spec = json!({"parentRefs": [gateway], "rules": rules});
        let gone = fixture.index.put(Kind::HttpRoute, object(&spec, status));
        fixture.pending.delete(gone.unwrap_err());
        fixture.commit_all();
        let desired = (!fixture.index.entries().is_empty()).then(|| fixture.desired());
        (desired, fixture.log.state.mesh().routes().count())
    };
    let without = json!({"parents": [others]});
    assert_eq!(leave(&actual), (Some(Some(without.clone())), 0));
    assert_eq!(leave(&without), (None, 0));
}

fn check_policy(spec: Value, expected: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.put(Kind::TrafficPolicy, &spec, &Value::Null);
    let status = fixture.desired().unwrap();
    assert_eq!(summarize(&status["conditions"]), expected, "{status}");
    fixture.put(Kind::TrafficPolicy, &spec, &status);
    assert_eq!(
        (fixture.desired(), fixture.desired_with(None)),
        (None, None)
    );
    fixture
}

#[test]
fn maille_kinds_report_accepted_and_live() {
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    let mut fixture = check_policy(
        json!({"targetRef": {"name": "web"}, "timeout": "3s"}),
        &good,
    );
    check_policy(
        json!({"targetRef": {"name": "nowhere"}}),
        &["Accepted False Unfitting", good[1]],
    );
    check_policy(
        json!({"targetRef": {"name": "web"}, "timeout": "soon"}),
        &["Accepted False UnsupportedValue"],
    );
    // The accepted version stays in effect until a valid one replaces it.
    fixture.put(
        Kind::TrafficPolicy,
        &json!({"timeout": "soon"}),
        &Value::Null,
    );
    let status = fixture.desired().unwrap();
    let message = status["conditions"][0]["message"].as_str().unwrap();
    assert!(
        message.ends_with("the last accepted version remains in effect"),
        "{message}"
    );
    assert_eq!(fixture.log.state.mesh().traffic_policies().len(), 1);
}

#[test]
fn live_condition_persists_while_other_objects_await_acks() {
    let fixture = check_policy(
        json!({"targetRef": {"name": "web"}, "timeout": "3s"}),
        &["Accepted True Accepted", "Live True Acknowledged"],
    );
    let starting = Proxy::default();
    assert_eq!(fixture.desired_with(Some(&[starting])), None);
}

#[test]
fn settings_with_too_few_addresses_are_rejected_until_enough_are_free() {
    let mut fixture = Fixture::new();
    let mut settings = object(&json!({"vipRange": {"v4": "10.9.0.0/24"}}), &Value::Null);
    settings.metadata.name = Some("default".to_owned());
    settings.metadata.namespace = None;
    let item = fixture.index.put(Kind::MeshSettings, settings).unwrap();
    let services = too_many_services()
        .objects
        .into_iter()
        .map(ObservedItem::Object);
    services.for_each(|item| fixture.pending.upsert(item));
    fixture.commit_all();
    fixture.pending.upsert(item);
    fixture.commit_all();
    let actual = |fixture: &Fixture| summarize(&fixture.desired().unwrap()["conditions"]);
    assert_eq!(actual(&fixture), ["Accepted False AddressesExhausted"]);
    assert_eq!(fixture.log.state.mesh().unaddressed_count(), 0);

    for name in ["s000", "s001"] {
        let key = ObjectKey::new(Kind::Service, Name::new("shop", name));
        fixture.pending.delete(ItemKey::Object(key));
    }
    fixture.commit_all();
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    assert_eq!(actual(&fixture), good);
}

#[test]
fn too_new_object_is_rejected_until_the_feature_level_rises() {
    let mut fixture = Fixture::new();
    let key = ObjectKey::new(Kind::Workload, Name::new("shop", "one"));
    let json = r#"{"apiVersion":"maille.dev/v1alpha1","kind":"Workload","metadata":{"name":"one","namespace":"shop","labels":{"maille-test-next-level":"yes"}},"spec":{}}"#;
    let DynamicObject {
        types,
        metadata,
        data,
    } = object(&Value::Null, &Value::Null);
    fixture.pending.upsert(ObservedItem::Object(ObservedObject {
        key: key.clone(),
        json: json.to_owned(),
        source: crate::translate::source(&metadata).unwrap(),
        manager: String::new(),
    }));
    let entry = ResourceEntry {
        api_version: types.map(|types| types.api_version),
        metadata: metadata.into(),
        data: CompactJson::new(&data),
        has_gateways: false,
        outcome: ParseOutcome::Accepted(json.into()),
    };
    let actual = |fixture: &Fixture| {
        let status = fixture.desired_for(&key, &entry, Some(&[])).unwrap();
        summarize(&status["conditions"])
    };
    fixture.commit_all();
    assert_eq!(actual(&fixture), ["Accepted False UnsupportedValue"]);
    fixture.log.raise_level();
    fixture.commit_all();
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    assert_eq!(actual(&fixture), good);
}

#[test]
fn partial_support_is_reported_while_such_clients_exist() {
    let actual = |kind: Kind, spec: Value| {
        let mut fixture = Fixture::new();
        fixture.put(kind, &spec, &Value::Null);
        let mut grpc_app = instance("web-1", 1);
        grpc_app.mesh = MeshMode::Grpc as i32;
        let registered = fixture.log.run(Command::Register(grpc_app));
        registered.into_result().unwrap();
        let status = fixture.desired().unwrap();
        let conditions = match &status["parents"] {
            Value::Null => status["conditions"].clone(),
            parents => parents[0]["conditions"].clone(),
        };
        let found = conditions.as_array().unwrap().iter();
        let found = found.filter(|condition| condition["type"] == "PartiallyKept");
        let texts = found.map(|condition| condition["message"].as_str().unwrap().to_owned());
        texts.collect::<Vec<_>>()
    };
    let policy = |field: &str| json!({"targetRef": {"name": "web"}, field: "3s"});
    assert_eq!(actual(Kind::TrafficPolicy, policy("timeout")), [""; 0]);
    let [text] = &actual(Kind::TrafficPolicy, policy("connectTimeout"))[..] else {
        panic!("expected one condition");
    };
    assert!(text.starts_with("spec.connectTimeout: "), "{text}");
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "other.test"}});
    let rule = json!({"filters": [rewrite], "backendRefs": [{"name": "next", "port": 80}]});
    let route = json!({"parentRefs": [web], "rules": [rule]});
    let [text] = &actual(Kind::HttpRoute, route)[..] else {
        panic!("expected one condition");
    };
    assert!(text.starts_with("spec.rules[0].filters[0]: "), "{text}");
}

#[test]
fn a_proxy_that_cannot_enforce_a_policy_is_named_in_its_status() {
    let mut fixture = Fixture::new();
    let issuer = json!({"issuer": "a", "audiences": ["web"], "jwksUrl": "https://a.test/keys"});
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "issuers": [issuer]});
    fixture.put(Kind::JwtPolicy, &spec, &Value::Null);
    let mut grpc_app = instance("web-1", 1);
    grpc_app.name = Name::new("shop", "web-1");
    let registered = fixture.log.run(Command::Register(grpc_app));
    registered.into_result().unwrap();
    let proxies = LimitedProxies::new(&[Proxy {
        node: "shop/web-1".to_owned(),
        kind: "gRPC Go".to_owned(),
        controller: "c1".to_owned(),
        ..Proxy::default()
    }]);
    let mesh = fixture.log.state.mesh();
    let context = StatusContext {
        excluded: ExcludedNamespaces::default(),
        state: &fixture.log.state,
        now: NOW,
        clients: None,
        audience: Audience::new(mesh).with_proxies(&proxies),
        gateways: GatewayContext::new(mesh, None),
    };
    let (key, entry) = fixture.index.entries().iter().next().unwrap();
    let conditions = &desired_status(key, entry, &context).unwrap()["conditions"];
    let expected = [
        "Accepted True Accepted",
        "Enforced False ProxiesDenyTraffic",
        "KeysReady False NoKeys",
    ];
    assert_eq!(summarize(conditions), expected);
    assert!(
        conditions[1]["message"]
            .as_str()
            .unwrap()
            .contains("(shop/web-1)")
    );
}

#[test]
fn objects_from_maille_apply_are_not_overwritten() {
    let mut fixture = Fixture::new();
    let theirs = "{apiVersion: maille.dev/v1alpha1, kind: TrafficPolicy, metadata: {name: theirs, namespace: shop}, spec: {targetRef: {name: next}}}";
    assert_eq!(fixture.log.put(theirs).rejection, None);
    fixture.put(
        Kind::TrafficPolicy,
        &json!({"targetRef": {"name": "web"}}),
        &Value::Null,
    );
    let status = fixture.desired().unwrap();
    assert_eq!(
        summarize(&status["conditions"]),
        ["Accepted False WrittenElsewhere"]
    );
    let deleted = fixture.log.delete(Kind::TrafficPolicy, "shop", "theirs");
    assert_eq!(deleted.rejection, None);
    fixture.commit_all();
    assert_eq!(fixture.log.state.mesh().traffic_policies().len(), 1);
    // Kubernetes manages the kind from here on, so `maille apply` is rejected.
    let rejection = fixture.log.put(theirs).rejection.unwrap();
    assert!(
        rejection.message.contains("with kubectl"),
        "{}",
        rejection.message
    );
}

#[test]
fn conflicting_routes_of_a_port_report_conflicted() {
    let mut fixture = Fixture::new();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let to = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
    let spec = json!({"parentRefs": [web], "rules": to});
    let mut put = |kind, name: &str, created: &str| {
        let metadata = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "5", "generation": 3, "creationTimestamp": created},
            "spec": spec,
        });
        let object: DynamicObject = serde_json::from_value(metadata).unwrap();
        let item = fixture.index.put(kind, object).unwrap();
        fixture.pending.upsert(item);
        fixture.commit_all();
        let entries = fixture.index.entries().iter();
        let actual = entries.map(|(key, entry)| {
            let context = StatusContext {
                excluded: ExcludedNamespaces::default(),
                state: &fixture.log.state,
                now: NOW,
                clients: None,
                audience: Audience::new(fixture.log.state.mesh()),
                gateways: GatewayContext::new(fixture.log.state.mesh(), None),
            };
            let status = desired_status(key, entry, &context).unwrap();
            let accepted = &status["parents"][0]["conditions"][0]["reason"];
            format!("{} {}", key.name.name, accepted.as_str().unwrap())
        });
        actual.collect::<Vec<_>>()
    };
    let (early, late) = ("2026-12-18T10:00:00Z", "2026-12-18T11:00:00Z");
    assert_eq!(put(Kind::TcpRoute, "a", late), ["a Accepted"]);
    let actual = put(Kind::TcpRoute, "b", early);
    assert_eq!(actual, ["a Conflicted", "b Accepted"]);
    let actual = put(Kind::HttpRoute, "c", late);
    assert_eq!(actual, ["c Accepted", "a Conflicted", "b Conflicted"]);
}

#[test]
fn a_gateways_rule_with_an_invalid_expression_blocks_its_requests() {
    let regex = |value: &str| json!({"type": "RegularExpression", "value": value});
    let header = json!({"type": "RegularExpression", "name": "a", "value": "b(?=c)"});
    let method = json!({"type": "RegularExpression", "service": "^shop(?!x)", "method": "Add"});
    for (kind, condition, widened) in [
        (
            Kind::HttpRoute,
            json!({"path": regex("/admin/(?!public).*")}),
            "(?i)/admin/.*.*.*.*",
        ),
        (Kind::HttpRoute, json!({"headers": [header]}), "(?i)b.*"),
        (Kind::GrpcRoute, json!({"method": method}), "(?i)shop.*"),
    ] {
        let backends = json!([{"name": "web", "port": 80}]);
        let rule = json!({"name": "admin", "matches": [condition], "backendRefs": backends});
        let route = json!({"parentRefs": [{"name": "one"}], "rules": [rule]});
        let mut fixture = Fixture::new();
        fixture.index.has_gateways = true;
        fixture.put(kind, &route, &Value::Null);
        let key = ObjectKey::new(kind, Name::new("shop", "one"));
        let stored = fixture.log.state.mesh().stored(&key);
        let json = stored.unwrap().json;
        let words = [
            &*format!("\"{widened}\""),
            "\"admin\"",
            "not a valid regular expression",
        ];
        assert!(
            words.iter().all(|it| json.contains(it)) && !json.contains("web"),
            "{json}"
        );
    }
}

#[test]
fn gateways_and_their_routes_get_a_stable_status() {
    let mut fixture = Fixture::new();
    fixture.index.has_gateways = true;
    let listener = json!({"name": "http", "port": 80, "protocol": "HTTP"});
    let gateway = json!({"gatewayClassName": "maille", "listeners": [listener]});
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    let route = json!({"parentRefs": [{"name": "absent"}, {"name": "one"}], "rules": rules});
    fixture.put(Kind::Gateway, &gateway, &Value::Null);
    fixture.put(Kind::HttpRoute, &route, &Value::Null);
    let desired = |fixture: &Fixture, kind: Kind| {
        let (state, name) = (&fixture.log.state, Name::new("shop", "one"));
        let unready = DeployedGateway {
            uid: "u".to_owned(),
            addresses: Vec::new(),
            problem: Some(("Pending", String::new())),
            has_cluster_policy: false,
        };
        let deployed = std::sync::Arc::new(BTreeMap::from([(name.clone(), unready)]));
        let context = StatusContext {
            excluded: ExcludedNamespaces::default(),
            state,
            now: NOW,
            clients: None,
            audience: Audience::new(state.mesh()),
            gateways: GatewayContext::new(state.mesh(), Some(deployed)),
        };
        let key = ObjectKey::new(kind, name);
        desired_status(&key, fixture.index.entries().get(&key).unwrap(), &context)
    };
    let status = desired(&fixture, Kind::HttpRoute).unwrap();
    assert_eq!(status["parents"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(status["parents"][0]["controllerName"], "maille.dev/gateway");
    let status = desired(&fixture, Kind::Gateway).unwrap();
    assert_eq!(status["listeners"][0]["attachedRoutes"], 1);
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    assert!(conditions.any(|item| item["type"] == "Programmed" && item["reason"] == "Pending"));
    fixture.put(Kind::Gateway, &gateway, &status);
    assert_eq!(desired(&fixture, Kind::Gateway), None);
}
