#![allow(clippy::unwrap_used)]

use kube::api::DynamicObject;

use super::*;
use crate::k8s::pending::{Book, Key, Seen};
use crate::k8s::resource_index::Catalogue;
use crate::model::tests::observe::crowd;
use crate::model::tests::{Log, instance};
use crate::model::{Command, MeshMode, Name, ObservedObject};

const NOW: &str = "2026-12-18T12:00:00Z";

/// What Kubernetes has, what is agreed on, and what stands between.
struct Shop {
    catalogue: Catalogue,
    book: Book,
    log: Log,
}

impl Shop {
    fn open() -> Self {
        let mut shop = Self {
            catalogue: Catalogue::default(),
            book: Book::default(),
            log: Log::new(),
        };
        shop.book.saw(Seen::Namespace("shop".to_owned()));
        for name in ["web", "next"] {
            let service = serde_json::json!({
                "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "1"},
                "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
            });
            let service = serde_json::from_value(service).unwrap();
            let seen = crate::k8s::translate::service(&service).unwrap();
            shop.book.saw(Seen::Object(seen));
        }
        shop.catalogue.grant(|grants| grants.none());
        shop.agree();
        shop
    }

    fn agree(&mut self) {
        loop {
            let observe = self.book.observation(1, &self.log.state);
            if observe.is_empty() {
                return;
            }
            self.log.run(Command::Observe(observe.clone()));
            self.book.agreed(&observe);
        }
    }

    fn put(&mut self, kind: Kind, spec: &Value, status: &Value) {
        let seen = self.catalogue.put(kind, object(spec, status)).unwrap();
        self.book.saw(seen);
        self.agree();
    }

    /// The status that the one object shall have, if it shall change.
    fn wanted(&self) -> Option<Value> {
        self.wanted_by(Some(&[]))
    }

    fn wanted_by(&self, clients: Option<&[Proxy]>) -> Option<Value> {
        let (key, entry) = self.catalogue.entries().iter().next().unwrap();
        self.wanted_of(key, entry, clients)
    }

    fn wanted_of(
        &self,
        key: &ObjectKey,
        entry: &Entry,
        clients: Option<&[Proxy]>,
    ) -> Option<Value> {
        let moment = Moment {
            state: &self.log.state,
            now: NOW,
            clients,
            audience: Audience::of(self.log.state.mesh()),
        };
        wanted(key, entry, &moment)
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

/// Conditions in a line each.
fn lines(conditions: &Value) -> Vec<String> {
    let all = conditions.as_array().unwrap().iter();
    let line = |one: &Value| {
        let text = |field: &str| one[field].as_str().unwrap().to_owned();
        assert_eq!(one["observedGeneration"], 3);
        format!("{} {} {}", text("type"), text("status"), text("reason"))
    };
    all.map(line).collect()
}

fn check_route(rules: Value, expected: &[&str]) -> Value {
    let mut shop = Shop::open();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let spec = json!({"parentRefs": [web], "rules": rules});
    shop.put(Kind::HttpRoute, &spec, &Value::Null);
    let status = shop.wanted().unwrap();
    let parent = &status["parents"][0];
    assert_eq!(parent["parentRef"], web);
    assert_eq!(lines(&parent["conditions"]), expected, "{status}");
    // Once it stands there, there is nothing to write.
    shop.put(Kind::HttpRoute, &spec, &status);
    assert_eq!(shop.wanted(), None);
    status
}

#[test]
fn a_route_is_told_what_holds_of_it() {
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
fn a_parents_port_fits_by_its_name_and_by_its_number() {
    let service = json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "2"},
        "spec": {"selector": {"app": "web"}, "ports": [{"name": "main", "port": 80}, {"name": "other", "port": 81}]},
    });
    let service = serde_json::from_value(service).unwrap();
    let check = |parent: Value, expected: &str| {
        let mut shop = Shop::open();
        let seen = crate::k8s::translate::service(&service).unwrap();
        shop.book.saw(Seen::Object(seen));
        let to = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
        let spec = json!({"parentRefs": [parent], "rules": to});
        shop.put(Kind::HttpRoute, &spec, &Value::Null);
        let status = shop.wanted().unwrap();
        let told = lines(&status["parents"][0]["conditions"]);
        assert_eq!(told, [expected, "ResolvedRefs True ResolvedRefs"]);
    };
    let web = |port: Option<u16>, name: &str| json!({"group": "", "kind": "Service", "name": "web", "port": port, "sectionName": name});
    check(web(None, "main"), "Accepted True Accepted");
    check(web(Some(80), "main"), "Accepted True Accepted");
    check(web(Some(81), "main"), "Accepted False NoMatchingParent");
    check(web(None, "third"), "Accepted False NoMatchingParent");
}

#[test]
fn what_may_be_meant_is_said_of_the_first_missing_service_alone() {
    let to = |name: &str, port: u16| json!({"name": name, "port": port});
    let told = check_route(
        json!([{"backendRefs": [to("web", 81), to("nexd", 80), to("nexx", 80)]}]),
        &[
            "Accepted True Accepted",
            "ResolvedRefs False BackendNotFound",
        ],
    );
    let message = told["parents"][0]["conditions"][1]["message"].as_str();
    assert_eq!(message.unwrap().matches("(did you mean ").count(), 1);
}

#[test]
fn a_route_that_is_too_long_with_its_faults_is_told_so_and_not_proposed() {
    let mut shop = Shop::open();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    // Of each a sentence is kept.
    let names = vec!["("; 4_000];
    let filter =
        json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": names}});
    let spec = json!({"parentRefs": [web], "rules": [{"filters": [filter]}]});
    shop.put(Kind::HttpRoute, &spec, &Value::Null);
    let status = shop.wanted().unwrap();
    let told = lines(&status["parents"][0]["conditions"]);
    assert_eq!(told, ["Accepted False UnsupportedValue"]);
}

#[test]
fn what_others_say_of_their_parents_stays_and_times_are_kept() {
    let mut shop = Shop::open();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let gateway = json!({"name": "front"});
    let spec = json!({"parentRefs": [gateway, web], "rules": [{"backendRefs": [{"name": "next", "port": 80}]}]});
    let others =
        json!({"parentRef": gateway, "controllerName": "example.com/gateway", "conditions": []});
    let then = "2026-01-01T00:00:00Z";
    let before = json!({"type": "Accepted", "status": "True", "lastTransitionTime": then});
    let noted =
        json!({"type": "example.com/Reviewed", "status": "True", "lastTransitionTime": then});
    let gone = json!({"type": "PartiallyKept", "status": "True", "lastTransitionTime": then});
    let own = json!({"parentRef": web, "controllerName": CONTROLLER, "conditions": [before, gone, noted]});
    shop.put(Kind::HttpRoute, &spec, &json!({"parents": [others, own]}));
    let parents = &shop.wanted().unwrap()["parents"];
    assert_eq!(parents[0], others);
    let times = parents[1]["conditions"].as_array().unwrap().iter();
    let times: Vec<_> = times
        .map(|one| one["lastTransitionTime"].as_str().unwrap())
        .collect();
    assert_eq!(times, [then, NOW, then]);
    assert_eq!(parents[1]["conditions"][2], noted);
}

#[test]
fn a_route_that_leaves_the_mesh_is_not_spoken_of_any_longer() {
    let mut shop = Shop::open();
    let rules = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
    let (web, gateway) = (
        json!({"kind": "Service", "name": "web"}),
        json!({"name": "front"}),
    );
    let spec = json!({"parentRefs": [gateway, web], "rules": rules});
    let others =
        json!({"parentRef": gateway, "controllerName": "example.com/gateway", "conditions": []});
    shop.put(Kind::HttpRoute, &spec, &json!({"parents": [others]}));
    let told = shop.wanted().unwrap();
    assert_eq!(told["parents"].as_array().unwrap().len(), 2);
    let mut leave = |status: &Value| {
        let spec = json!({"parentRefs": [gateway], "rules": rules});
        let gone = shop.catalogue.put(Kind::HttpRoute, object(&spec, status));
        shop.book.lost(gone.unwrap_err());
        shop.agree();
        let wanted = (!shop.catalogue.entries().is_empty()).then(|| shop.wanted());
        (wanted, shop.log.state.mesh().routes().count())
    };
    let without = json!({"parents": [others]});
    assert_eq!(leave(&told), (Some(Some(without.clone())), 0));
    assert_eq!(leave(&without), (None, 0));
}

fn check_own(spec: Value, expected: &[&str]) -> Shop {
    let mut shop = Shop::open();
    shop.put(Kind::TrafficPolicy, &spec, &Value::Null);
    let status = shop.wanted().unwrap();
    assert_eq!(lines(&status["conditions"]), expected, "{status}");
    shop.put(Kind::TrafficPolicy, &spec, &status);
    assert_eq!((shop.wanted(), shop.wanted_by(None)), (None, None));
    shop
}

#[test]
fn our_own_kinds_are_told_whether_they_are_accepted_and_live() {
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    let mut shop = check_own(
        json!({"targetRef": {"name": "web"}, "timeout": "3s"}),
        &good,
    );
    check_own(
        json!({"targetRef": {"name": "nowhere"}}),
        &["Accepted False Unfitting", good[1]],
    );
    check_own(
        json!({"targetRef": {"name": "web"}, "timeout": "soon"}),
        &["Accepted False UnsupportedValue"],
    );
    // What was accepted holds until there is something better.
    shop.put(
        Kind::TrafficPolicy,
        &json!({"timeout": "soon"}),
        &Value::Null,
    );
    let status = shop.wanted().unwrap();
    let message = status["conditions"][0]["message"].as_str().unwrap();
    assert!(
        message.ends_with("the last accepted version remains in effect"),
        "{message}"
    );
    assert_eq!(shop.log.state.mesh().traffic_policies().len(), 1);
}

#[test]
fn what_has_been_live_stays_so_while_another_object_is_awaited() {
    let shop = check_own(
        json!({"targetRef": {"name": "web"}, "timeout": "3s"}),
        &["Accepted True Accepted", "Live True Acknowledged"],
    );
    let starting = Proxy::default();
    assert_eq!(shop.wanted_by(Some(&[starting])), None);
}

#[test]
fn settings_with_too_few_addresses_are_told_so_and_taken_once_there_are_enough() {
    let mut shop = Shop::open();
    let mut settings = object(&json!({"vipRange": {"v4": "10.9.0.0/24"}}), &Value::Null);
    settings.metadata.name = Some("default".to_owned());
    settings.metadata.namespace = None;
    let seen = shop.catalogue.put(Kind::MeshSettings, settings).unwrap();
    // All at once, as a new leader sees them.
    let services = crowd().objects.into_iter().map(Seen::Object);
    services.chain([seen]).for_each(|seen| shop.book.saw(seen));
    shop.agree();
    let told = |shop: &Shop| lines(&shop.wanted().unwrap()["conditions"]);
    assert_eq!(told(&shop), ["Accepted False AddressesExhausted"]);
    assert_eq!(shop.log.state.mesh().unaddressed(), 0);

    for name in ["s000", "s001"] {
        let key = ObjectKey::new(Kind::Service, Name::new("shop", name));
        shop.book.lost(Key::Object(key));
    }
    shop.agree();
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    assert_eq!(told(&shop), good);
}

#[test]
fn what_not_every_controller_reads_is_told_so_and_taken_once_they_all_do() {
    let mut shop = Shop::open();
    let key = ObjectKey::new(Kind::Workload, Name::new("shop", "one"));
    let json = r#"{"apiVersion":"maille.dev/v1alpha1","kind":"Workload","metadata":{"name":"one","namespace":"shop","labels":{"next-level":"yes"}},"spec":{}}"#;
    let DynamicObject {
        types,
        metadata,
        data,
    } = object(&Value::Null, &Value::Null);
    shop.book.saw(Seen::Object(ObservedObject {
        key: key.clone(),
        json: json.to_owned(),
        source: crate::k8s::translate::source(&metadata).unwrap(),
    }));
    let entry = Entry {
        types,
        metadata,
        data,
        verdict: Verdict::Taken(json.into()),
    };
    let told = |shop: &Shop| {
        let status = shop.wanted_of(&key, &entry, Some(&[])).unwrap();
        lines(&status["conditions"])
    };
    shop.agree();
    assert_eq!(told(&shop), ["Accepted False UnsupportedValue"]);
    shop.log.raise();
    shop.agree();
    let good = ["Accepted True Accepted", "Live True Acknowledged"];
    assert_eq!(told(&shop), good);
}

#[test]
fn what_some_clients_do_otherwise_is_a_condition_while_they_are_there() {
    let told = |kind: Kind, spec: Value| {
        let mut shop = Shop::open();
        shop.put(kind, &spec, &Value::Null);
        let mut program = instance("web-1", 1);
        program.mesh = MeshMode::Grpc as i32;
        let registered = shop.log.run(Command::Register(program));
        registered.accepted().unwrap();
        let status = shop.wanted().unwrap();
        let conditions = match &status["parents"] {
            Value::Null => status["conditions"].clone(),
            parents => parents[0]["conditions"].clone(),
        };
        let found = conditions.as_array().unwrap().iter();
        let found = found.filter(|one| one["type"] == "PartiallyKept");
        let texts = found.map(|one| one["message"].as_str().unwrap().to_owned());
        texts.collect::<Vec<_>>()
    };
    let policy = |field: &str| json!({"targetRef": {"name": "web"}, field: "3s"});
    assert_eq!(told(Kind::TrafficPolicy, policy("timeout")), [""; 0]);
    let [text] = &told(Kind::TrafficPolicy, policy("connectTimeout"))[..] else {
        panic!("it is one condition");
    };
    assert!(text.starts_with("spec.connectTimeout: "), "{text}");
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "other.test"}});
    let rule = json!({"filters": [rewrite], "backendRefs": [{"name": "next", "port": 80}]});
    let route = json!({"parentRefs": [web], "rules": [rule]});
    let [text] = &told(Kind::HttpRoute, route)[..] else {
        panic!("it is one condition");
    };
    assert!(text.starts_with("spec.rules[0].filters[0]: "), "{text}");
}

#[test]
fn what_people_write_is_not_written_over() {
    let mut shop = Shop::open();
    let theirs = "{apiVersion: maille.dev/v1alpha1, kind: TrafficPolicy, metadata: {name: theirs, namespace: shop}, spec: {targetRef: {name: next}}}";
    assert_eq!(shop.log.put(theirs).refusal, None);
    shop.put(
        Kind::TrafficPolicy,
        &json!({"targetRef": {"name": "web"}}),
        &Value::Null,
    );
    let status = shop.wanted().unwrap();
    assert_eq!(
        lines(&status["conditions"]),
        ["Accepted False WrittenElsewhere"]
    );
    let deleted = shop.log.delete(Kind::TrafficPolicy, "shop", "theirs");
    assert_eq!(deleted.refusal, None);
    shop.agree();
    assert_eq!(shop.log.state.mesh().traffic_policies().len(), 1);
    // And now it is the other way round.
    let refused = shop.log.put(theirs).refusal.unwrap();
    assert!(
        refused.message.contains("with kubectl"),
        "{}",
        refused.message
    );
}

#[test]
fn of_several_routes_of_a_port_those_that_do_not_hold_are_told_so() {
    let mut shop = Shop::open();
    let web = json!({"group": "", "kind": "Service", "name": "web"});
    let to = json!([{"backendRefs": [{"name": "next", "port": 80}]}]);
    let spec = json!({"parentRefs": [web], "rules": to});
    let mut put = |kind, name: &str, created: &str| {
        let metadata = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "5", "generation": 3, "creationTimestamp": created},
            "spec": spec,
        });
        let object: DynamicObject = serde_json::from_value(metadata).unwrap();
        let seen = shop.catalogue.put(kind, object).unwrap();
        shop.book.saw(seen);
        shop.agree();
        let entries = shop.catalogue.entries().iter();
        let told = entries.map(|(key, entry)| {
            let moment = Moment {
                state: &shop.log.state,
                now: NOW,
                clients: None,
                audience: Audience::of(shop.log.state.mesh()),
            };
            let status = wanted(key, entry, &moment).unwrap();
            let accepted = &status["parents"][0]["conditions"][0]["reason"];
            format!("{} {}", key.name.name, accepted.as_str().unwrap())
        });
        told.collect::<Vec<_>>()
    };
    let (early, late) = ("2026-12-18T10:00:00Z", "2026-12-18T11:00:00Z");
    assert_eq!(put(Kind::TcpRoute, "a", late), ["a Accepted"]);
    let told = put(Kind::TcpRoute, "b", early);
    assert_eq!(told, ["a Conflicted", "b Accepted"]);
    let told = put(Kind::HttpRoute, "c", late);
    assert_eq!(told, ["c Accepted", "a Conflicted", "b Conflicted"]);
}
