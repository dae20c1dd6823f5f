//! Streams by hand: what a subscription brings, and what a change of the mesh does.
#![allow(clippy::unwrap_used)]

mod locality;
mod pods;

use std::collections::BTreeSet;

use prost::Message;
use xds_api::conversation::Form;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::google::rpc::Status;

use super::*;
use crate::model::command::{MoveRollout, RolloutStep, StageObjects};
use crate::model::rollout::place;
use crate::model::tests::observe::{own_settings, shop};
use crate::model::tests::{Log, puts};
use crate::model::{Command, Health, Kind, Name};
use crate::xds::translate::native::tests::sample;

struct Stage {
    log: Log,
    cache: Cache,
    session: Session,
}

impl Stage {
    fn new() -> Self {
        Self::of("web-1", "spiffe://test.mesh/ns/shop/sa/web")
    }

    fn of(workload: &str, identity: &str) -> Self {
        Self::speaking(Dialect::Native, sample(), workload, identity)
    }

    fn speaking(dialect: Dialect, log: Log, workload: &str, identity: &str) -> Self {
        let cache = Cache::new(&log.state);
        let own = Own {
            workload: Name::new("shop", workload),
            reads: None,
            logs: true,
            identity: identity.into(),
            certificate: [0; 32],
            dialect,
        };
        let session = Session::new(own, &cache, cache.published());
        Self {
            log,
            cache,
            session,
        }
    }

    fn request(&mut self, kind: TypeUrl, subscribe: &[&str]) {
        self.send(DeltaDiscoveryRequest {
            resource_names_subscribe: subscribe.iter().map(ToString::to_string).collect(),
            ..request(kind)
        });
    }

    fn send(&mut self, request: DeltaDiscoveryRequest) -> Option<Verdict> {
        self.session.request(&self.cache, request).unwrap()
    }

    /// All that goes out until nothing does, each acknowledged: `CDS +name -name`, sorted within a response.
    fn answers(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(response) = self.session.next(&self.cache) {
            let mut line = response.kind.short().to_owned();
            response
                .resources
                .iter()
                .for_each(|one| line += &format!(" +{}", one.name()));
            response
                .removed
                .iter()
                .for_each(|name| line += &format!(" -{name}"));
            lines.push(line);
            self.answer(&response, None);
        }
        lines
    }

    /// Accepts a response, or refuses it with these words.
    fn answer(&mut self, response: &Response, refusal: Option<&str>) {
        let status = |message: &str| Status {
            message: message.to_owned(),
            ..Default::default()
        };
        self.send(DeltaDiscoveryRequest {
            response_nonce: response.nonce.to_string(),
            error_detail: refusal.map(status),
            ..request(response.kind)
        });
    }

    /// Takes all that goes out until nothing does, but for responses with this resource in them.
    fn refuse(&mut self, name: &str) {
        while let Some(response) = self.session.next(&self.cache) {
            let mut resources = response.resources.iter();
            let is_bad = resources.any(|one| &**one.name() == name);
            self.answer(&response, is_bad.then_some("no"));
        }
    }

    fn set(&mut self, settings: &str) {
        let settings = own_settings(settings);
        self.log.run(settings).accepted().unwrap();
        self.publish();
    }

    fn set_ttl(&mut self, seconds: u32) {
        self.set(&format!("{{dns: {{ttl: {seconds}s}}}}"));
    }

    fn publish(&mut self) {
        let published = self.cache.publish(&self.log.state).unwrap();
        self.session.advance(&self.cache, published);
    }

    fn subscribe_like_a_proxy(&mut self, listeners: &[&str]) {
        self.request(TypeUrl::Listener, listeners);
        for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
            self.request(kind, &[]);
        }
    }

    fn set_health(&mut self, workload: &str, health: i32) {
        self.log.set_health(workload, health);
        self.publish();
    }

    fn vip(&self, service: &str) -> String {
        self.log
            .state
            .mesh()
            .vips()
            .get(&Name::new("shop", service))
            .unwrap()
            .v4
            .to_string()
    }
}

fn request(kind: TypeUrl) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        node: Some(Node::default()),
        type_url: kind.to_string(),
        ..Default::default()
    }
}

/// It would refuse the listener, and with it all that changes there later.
#[test]
fn an_envoy_that_can_write_no_log_is_asked_for_none() {
    let identity = "spiffe://test.mesh/ns/shop/sa/envoy";
    let mut stage = Stage::speaking(Dialect::Envoy, envoy::tests::mesh(), "web-4", identity);
    let mut inbound = |format: &str, logs| {
        stage.set(&format!("{{accessLog: {{format: {format}}}}}"));
        let own = Own {
            logs,
            ..stage.session.own().clone()
        };
        let published = stage.cache.published();
        let sight = Sight::new(&stage.cache, &published, &own);
        let found = sight.get(TypeUrl::Listener, &"in/shop/web-4".into());
        found.unwrap().resource.version()
    };
    assert_ne!(inbound("json", true), inbound("none", true));
    assert_eq!(inbound("apache", false), inbound("none", false));
}

#[test]
fn a_raised_level_is_told_to_those_who_read_it() {
    let check = |reads: Option<u32>, older: Option<u32>, expected: &[&str]| {
        // Level 2 omits a pod that is not ready from the endpoints.
        let mut seen = shop(1);
        seen.pods[0].other_ports = Some(Health::Unhealthy as i32);
        let mut log = Log::new();
        log.run(Command::Observe(seen)).accepted().unwrap();
        let identity = "spiffe://test.mesh/ns/shop/sa/desk";
        let mut stage = Stage::speaking(Dialect::Native, log, "desk-1", identity);
        let own = Own {
            reads,
            ..stage.session.own().clone()
        };
        stage.session = Session::new(own, &stage.cache, stage.cache.published());
        stage.subscribe_like_a_proxy(&["out/web.shop:80"]);
        stage.answers();
        assert_eq!(stage.session.older(), None);
        stage.log.set_level(2);
        stage.publish();
        assert_eq!(stage.answers(), expected, "it reads {reads:?}");
        assert_eq!(stage.session.older(), older);
    };
    check(None, None, &["EDS +shop/web:80"]);
    check(Some(2), None, &["EDS +shop/web:80"]);
    check(Some(1), Some(1), &[]);
}

#[test]
fn a_listener_brings_its_whole_closure() {
    let mut stage = Stage::new();
    stage.subscribe_like_a_proxy(&["out/web.shop:80"]);
    assert_eq!(
        stage.answers(),
        [
            "CDS +shop/api:80 +shop/web-v2:80 +shop/web:80",
            "EDS +shop/api:80 +shop/web-v2:80 +shop/web:80",
            "LDS +out/web.shop:80",
            "RDS +shop/web:80",
        ]
    );
    assert_eq!(
        stage.session.answers().clean_through(),
        stage.log.state.mesh().index()
    );
}

#[test]
fn a_host_brings_the_listeners_of_all_its_addresses() {
    let mut stage = Stage::new();
    stage.subscribe_like_a_proxy(&["host/db.shop"]);
    let vip = stage
        .log
        .state
        .mesh()
        .vips()
        .get(&Name::new("shop", "db"))
        .copied()
        .unwrap();
    assert_eq!(
        stage.answers(),
        [
            "CDS +shop/db:5432".to_owned(),
            "EDS +shop/db:5432".to_owned(),
            format!(
                "LDS +host/db.shop +out/{}:5432 +out/[{}]:5432",
                vip.v4, vip.v6
            ),
            "RDS".to_owned(),
        ]
    );
}

#[test]
fn nothing_is_answered_by_wildcard_before_the_listeners_are_known() {
    let mut stage = Stage::new();
    let mut cds = request(TypeUrl::Cluster);
    let known = stage.cache.get(
        Scope::settled(Dialect::Native),
        &stage.cache.published(),
        TypeUrl::Cluster,
        &"shop/db:5432".into(),
    );
    let version = known.unwrap().resource.version().to_string();
    cds.initial_resource_versions
        .insert("shop/db:5432".into(), version);
    stage.send(cds);
    assert!(stage.answers().is_empty());
    stage.request(TypeUrl::Listener, &["out/db.shop:5432"]);
    assert_eq!(stage.answers(), ["CDS", "LDS +out/db.shop:5432"]);
}

#[test]
fn only_what_changed_is_sent() {
    let mut stage = Stage::new();
    stage.subscribe_like_a_proxy(&["out/web.shop:80", "in/shop/web-1"]);
    stage.answers();
    stage.set_health("web-1", 2);
    assert_eq!(stage.answers(), ["EDS +shop/web:80"]);
    stage.set_health("web-1", 1);
    stage.set_health("web-1", 2);
    assert!(stage.answers().is_empty());
    assert_eq!(
        stage.session.answers().clean_through(),
        stage.log.state.mesh().index()
    );
}

#[test]
fn a_route_that_moves_brings_the_new_cluster_first_and_drops_the_old_one_last() {
    let mut stage = Stage::new();
    stage.log.put(
        &crate::model::tests::route("api", "api", "web-v2", 80)
            .replace("metadata: {", "metadata: {namespace: shop, "),
    );
    stage.publish();
    stage.subscribe_like_a_proxy(&["out/api.shop:80"]);
    stage.answers();
    stage.log.put(
        &crate::model::tests::route("api", "api", "web", 80)
            .replace("metadata: {", "metadata: {namespace: shop, "),
    );
    stage.publish();
    assert_eq!(
        stage.answers(),
        [
            "CDS +shop/web:80",
            "EDS +shop/web:80",
            "RDS +shop/api:80",
            "CDS -shop/web-v2:80",
            "EDS -shop/web-v2:80",
        ]
    );
}

/// Of a client of another namespace.
fn desk() -> Stage {
    let mut stage = Stage::new();
    let own = Own {
        workload: Name::new("desk", "desk-1"),
        reads: None,
        logs: true,
        identity: "spiffe://test.mesh/ns/desk/sa/desk".into(),
        certificate: [0; 32],
        dialect: Dialect::Native,
    };
    stage.session = Session::new(own, &stage.cache, stage.cache.published());
    stage
}

#[test]
fn a_route_of_the_clients_namespace_is_sent_to_its_clients_alone() {
    let (mut shop, mut desk) = (Stage::new(), desk());
    let consumer = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop}], rules: [{backendRefs: [{name: db, namespace: shop, port: 5432}]}]}\n";
    for stage in [&mut shop, &mut desk] {
        stage.subscribe_like_a_proxy(&["out/web.shop:80"]);
        stage.answers();
        stage.log.put(consumer).accepted().unwrap();
        stage.publish();
    }
    assert_eq!(shop.answers(), [""; 0]);
    let sent = desk.answers();
    assert!(sent.contains(&"RDS +shop/web:80".to_owned()), "{sent:?}");
    // It goes, and what holds for everybody holds again.
    desk.log
        .delete(Kind::HttpRoute, "desk", "web")
        .accepted()
        .unwrap();
    desk.publish();
    let sent = desk.answers();
    assert!(sent.contains(&"RDS +shop/web:80".to_owned()), "{sent:?}");
}

#[test]
fn connections_go_by_the_routes_of_the_clients_namespace() {
    let (mut shop, mut desk) = (Stage::new(), desk());
    let consumer = "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {name: db, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: db, namespace: shop}], rules: [{backendRefs: [{name: web, namespace: shop, port: 81}]}]}\n";
    for stage in [&mut shop, &mut desk] {
        stage.subscribe_like_a_proxy(&["out/db.shop:5432"]);
        stage.answers();
        stage.log.put(consumer).accepted().unwrap();
        stage.publish();
    }
    assert_eq!(shop.answers(), [""; 0]);
    let expected = [
        "CDS +shop/web:81",
        "EDS +shop/web:81",
        "LDS +out/db.shop:5432",
        "CDS -shop/db:5432",
        "EDS -shop/db:5432",
    ];
    assert_eq!(desk.answers(), expected);
}

#[test]
fn a_service_that_goes_and_comes_back_is_followed() {
    let mut stage = Stage::new();
    let address = format!("out/{}:5432", stage.vip("db"));
    stage.subscribe_like_a_proxy(&[&address, "out/db.shop:5432", "host/late.shop"]);
    assert_eq!(
        stage.answers(),
        [
            "CDS +shop/db:5432".to_owned(),
            "EDS +shop/db:5432".to_owned(),
            format!("LDS +{address} +out/db.shop:5432 -host/late.shop"),
            "RDS".to_owned(),
        ]
    );
    stage
        .log
        .delete(Kind::Service, "shop", "db")
        .accepted()
        .unwrap();
    stage.publish();
    assert_eq!(
        stage.answers(),
        [
            format!("LDS -{address} -out/db.shop:5432"),
            "CDS -shop/db:5432".to_owned(),
            "EDS -shop/db:5432".to_owned()
        ]
    );
    let late =
        crate::model::tests::service("late").replace("name: late}", "name: late, namespace: shop}");
    stage.log.put(&late).accepted().unwrap();
    stage.publish();
    let lines = stage.answers();
    assert_eq!(lines[..2], ["CDS +shop/late:80", "EDS +shop/late:80"]);
    assert!(
        lines[2].starts_with("LDS +host/late.shop +out/"),
        "{lines:?}"
    );
}

#[test]
fn an_inbound_policy_is_for_its_own_workload_alone() {
    let check = |workload, identity, name, expected: &str| {
        let mut stage = Stage::of(workload, identity);
        stage.request(TypeUrl::Listener, &[name]);
        assert_eq!(stage.answers(), [expected], "{workload} as {identity}");
    };
    let web = "spiffe://test.mesh/ns/shop/sa/web";
    check("web-1", web, "in/shop/web-1", "LDS +in/shop/web-1");
    check("web-1", web, "in/shop/web-2", "LDS -in/shop/web-2");
    check(
        "web-1",
        "spiffe://test.mesh/ns/shop/sa/api",
        "in/shop/web-1",
        "LDS -in/shop/web-1",
    );
    check("legacy", web, "in/shop/legacy", "LDS -in/shop/legacy");
    check(
        "legacy",
        "spiffe://test.mesh/ns/shop/sa/database",
        "in/shop/legacy",
        "LDS +in/shop/legacy",
    );
}

#[test]
fn what_is_a_workloads_own_concerns_no_other_client() {
    let mut stage = Stage::new();
    stage.set_health("web-1", 2);
    let published = stage.cache.published();
    let check = |workload: &str, is_own: bool| {
        let mut traces = published.since(published.sequence - 1).unwrap();
        let trace = traces.next().unwrap();
        let concern = trace.concern(Dialect::Native, &Name::new("shop", workload));
        let concern = concern.unwrap();
        let names: Vec<_> = concern.names().map(|one| format!("{one:?}")).collect();
        let names_it = |text: &str| names.iter().any(|one| one.contains(text));
        assert_eq!(concern.is_own(), is_own, "{workload}");
        assert_eq!(names_it("in/shop/web-1"), is_own, "{workload}: {names:?}");
        assert!(names_it("shop/web:"), "{workload}: {names:?}");
    };
    check("web-1", true);
    check("web-2", false);
}

/// Rule H5 of what an xDS server must keep: a key stays with the agent that made it, and who may call a workload is told to that workload alone.
#[test]
fn h5_secrets_hold_no_keys_and_are_for_their_own_workload_alone() {
    let (callers, peers) = ("callers/shop/web-4:8080", "peers/shop/web");
    let check = |workload: &str, account: &str, expected: &[&str]| {
        let identity = format!("spiffe://test.mesh/ns/shop/sa/{account}");
        let mesh = envoy::tests::mesh();
        let mut stage = Stage::speaking(Dialect::Envoy, mesh, workload, &identity);
        // An Envoy's own certificate is `own`, at its agent.
        stage.request(TypeUrl::Secret, &[callers, peers, "own"]);
        let response = stage.session.next(&stage.cache).unwrap();
        let mut served = BTreeSet::new();
        for resource in &response.resources {
            let found = Secret::decode(resource.body().clone()).unwrap();
            let is_trust = matches!(found.r#type, Some(secret::Type::ValidationContext(_)));
            assert!(is_trust, "{}", found.name);
            served.insert(found.name);
        }
        let expected: BTreeSet<_> = expected.iter().map(ToString::to_string).collect();
        assert_eq!(served, expected, "{workload} as {account}");
    };
    check("web-4", "envoy", &[callers, peers]);
    check("web-4", "web", &[peers]);
    check("web-1", "web", &[peers]);
}

#[test]
fn a_rejection_keeps_the_stream_unclean_until_something_newer_is_taken() {
    let mut stage = Stage::new();
    stage.request(TypeUrl::Listener, &["host/web.shop"]);
    stage.refuse("host/web.shop");
    assert_eq!(stage.session.answers().clean_through(), 0);
    let beat = stage.session.beat().unwrap();
    assert!(beat.resources.is_empty() && stage.session.beat().is_none());
    stage.answer(&beat, None);
    assert!(
        stage.session.nack().unwrap().contains("no"),
        "an empty response settles nothing"
    );
    stage.set_ttl(9);
    assert_eq!(stage.answers().len(), 1);
    assert_eq!(stage.session.nack(), None);
    assert_eq!(
        stage.session.answers().clean_through(),
        stage.log.state.mesh().index()
    );
}

#[test]
fn a_refusal_stands_whatever_else_is_taken_and_says_nothing_of_what_comes_later() {
    let mut stage = Stage::new();
    stage.request(TypeUrl::Listener, &["host/web.shop"]);
    stage.refuse("host/web.shop");
    let refused_at = stage.log.state.mesh().index();

    stage.request(TypeUrl::Listener, &["host/db.shop"]);
    assert!(stage.answers()[0].contains("+host/db.shop"));
    assert_eq!(stage.session.nack().unwrap(), "LDS host/web.shop: no");
    stage.set_health("web-1", 2);
    assert_eq!(stage.answers(), [""; 0]);
    let answers = stage.session.answers();
    let indexes = (answers.clean_through(), answers.refused_through());
    assert_eq!(indexes, (0, refused_at));
    assert_eq!(answers.through(), stage.log.state.mesh().index());
}

#[test]
fn a_change_that_is_taken_before_a_refusal_is_understood_is_not_refused() {
    let mut stage = Stage::new();
    stage.request(TypeUrl::Listener, &["host/db.shop", "host/web.shop"]);
    let response = stage.session.next(&stage.cache).unwrap();
    stage.answer(&response, Some("no"));
    let refused_at = stage.log.state.mesh().index();

    // This goes out before the parts of what was refused.
    stage.set_health("web-1", 2);
    stage.request(TypeUrl::Listener, &["out/web.shop:80"]);
    stage.refuse("host/web.shop");
    assert_eq!(stage.session.nack().unwrap(), "LDS host/web.shop: no");
    let answers = stage.session.answers();
    assert_eq!(answers.refused_through(), refused_at);
    assert_eq!(answers.through(), stage.log.state.mesh().index());
}

#[test]
fn a_client_that_is_never_left_alone_gets_on_all_the_same() {
    let mut stage = Stage::new();
    stage.request(TypeUrl::Listener, &["host/web.shop"]);
    stage.answers();
    let mut last = stage.session.answers().clean_through();
    let mut under_way = None;
    for ttl in 1..5 {
        stage.set_ttl(ttl);
        // What was sent before is answered only now that the next change is there.
        if let Some(response) = under_way.take() {
            stage.answer(&response, None);
        }
        under_way = stage.session.next(&stage.cache);
        assert!(under_way.is_some());
        assert!(stage.session.next(&stage.cache).is_none());
        let now = stage.session.answers().clean_through();
        assert!(ttl < 2 || now > last, "{last}, then {now}");
        last = now;
    }
}

#[test]
fn a_client_that_returns_is_sent_nothing_that_it_holds() {
    let mut stage = Stage::new();
    let listeners = ["out/web.shop:80", "host/db.shop", "in/shop/web-1"];
    stage.subscribe_like_a_proxy(&listeners);
    let mut held: Vec<(TypeUrl, String, String)> = Vec::new();
    while let Some(response) = stage.session.next(&stage.cache) {
        held.extend(response.resources.iter().map(|one| {
            (
                response.kind,
                one.name().to_string(),
                one.version().to_string(),
            )
        }));
        let nonce = response.nonce.to_string();
        stage.send(DeltaDiscoveryRequest {
            response_nonce: nonce,
            ..request(response.kind)
        });
    }
    // Another controller, made from the same log.
    let mut other = Stage::new();
    for kind in [
        TypeUrl::Listener,
        TypeUrl::Cluster,
        TypeUrl::Endpoints,
        TypeUrl::Route,
    ] {
        let mut first = request(kind);
        if kind == TypeUrl::Listener {
            first.resource_names_subscribe = listeners.iter().map(ToString::to_string).collect();
        }
        let own = held.iter().filter(|(one, ..)| *one == kind);
        first.initial_resource_versions = own
            .map(|(_, name, version)| (name.clone(), version.clone()))
            .collect();
        other.send(first);
    }
    assert_eq!(other.answers(), ["CDS", "EDS", "RDS"]);
}

#[test]
fn a_client_that_returns_keeps_its_clusters_until_its_routes_are_known() {
    let mut stage = Stage::new();
    stage.request(TypeUrl::Listener, &["out/web.shop:80"]);
    // Its routes led there when it went.
    let mut clusters = request(TypeUrl::Cluster);
    let held = ("shop/db:5432".to_owned(), "old".to_owned());
    clusters.initial_resource_versions.extend([held]);
    stage.send(clusters);
    let early = stage.answers().concat();
    assert!(!early.contains("shop/db:5432"), "{early}");
    stage.request(TypeUrl::Route, &[]);
    let late = ["RDS +shop/web:80", "CDS -shop/db:5432"];
    assert_eq!(stage.answers(), late);
}

/// What a preview says, as `CDS +name -name`, sorted.
fn previewed(stage: &Stage, command: &Command) -> Vec<String> {
    let mut next = Log {
        state: stage.log.state.clone(),
        ..stage.log
    };
    next.run(command.clone()).accepted().unwrap();
    let now = stage.cache.published();
    let next = Arc::new(now.followed_by(next.state.mesh()).unwrap());
    let next_cache = Cache::at(next.clone());
    let sent = stage.session.preview(
        Moment {
            cache: &stage.cache,
            published: &now,
        },
        Moment {
            cache: &next_cache,
            published: &next,
        },
        false,
    );
    let line = |one: Sent| {
        let sign = if one.after.is_some() { '+' } else { '-' };
        format!("{} {sign}{}", one.kind.short(), one.name)
    };
    let mut lines: Vec<String> = sent.into_iter().map(line).collect();
    lines.sort();
    lines
}

/// The same of what goes out.
fn really_sent(stage: &mut Stage) -> Vec<String> {
    let mut lines = Vec::new();
    for answer in stage.answers() {
        let mut words = answer.split(' ');
        let kind = words.next().unwrap().to_owned();
        lines.extend(words.map(|word| format!("{kind} {word}")));
    }
    lines.sort();
    lines
}

const MOVED: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: moved, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{backendRefs: [{name: db, port: 5432}]}]}\n";

#[test]
fn a_preview_is_what_is_sent_afterwards_and_changes_nothing() {
    let mut stage = Stage::new();
    stage.subscribe_like_a_proxy(&["out/web.shop:80"]);
    stage.answers();
    let command = puts(MOVED);
    let expected = previewed(&stage, &command);
    assert!(stage.answers().is_empty());
    stage.log.run(command).accepted().unwrap();
    stage.publish();
    let sent = really_sent(&mut stage);
    assert_eq!(sent, expected);
    assert!(sent.contains(&"CDS +shop/db:5432".to_owned()), "{sent:?}");
}

#[test]
fn what_a_grpc_program_loses_is_in_the_preview() {
    let service = |port: u16| {
        puts(&format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: cart, namespace: shop}}\nspec: {{ports: [{{port: {port}}}]}}\n"
        ))
    };
    let mut stage = Stage::new();
    stage.log.run(service(80)).accepted().unwrap();
    stage.publish();
    let own = Own {
        dialect: Dialect::Grpc,
        ..stage.session.own().clone()
    };
    let session = Session::new(own, &stage.cache, stage.cache.published());
    stage.session = session.speaking(Form::StateOfTheWorld, true);
    stage.request(TypeUrl::Listener, &["cart.shop.mesh:80"]);
    assert_eq!(stage.answers(), ["LDS +cart.shop.mesh:80"]);
    let lost = previewed(&stage, &service(8888));
    assert_eq!(lost, ["LDS -cart.shop.mesh:80"]);
}

#[test]
fn a_rollout_reaches_a_client_stays_and_goes_without_sending_anything_twice() {
    let Command::WriteObjects(write) = puts(MOVED) else {
        panic!("it puts an object");
    };
    let mut stage = Stage::new();
    stage.subscribe_like_a_proxy(&["out/web.shop:80"]);
    stage.answers();
    let own = place(0, &Name::new("shop", "web-1"));
    let begin = |through| {
        Command::StageObjects(StageObjects {
            write: write.clone(),
            salt: 0,
            through,
            share: 50,
        })
    };
    let mut id = 0;
    let mut run = |command: &dyn Fn(u64) -> Command| {
        let applied = stage.log.run(command(id)).accepted().unwrap();
        if id == 0 {
            id = applied.index;
        }
        stage.publish();
        really_sent(&mut stage)
    };
    assert!(run(&|_| begin(own - 1)).is_empty());
    let move_to = |step: RolloutStep, through| {
        move |id| {
            Command::MoveRollout(MoveRollout {
                id,
                step: step as i32,
                through,
                share: 60,
            })
        }
    };
    let reached = run(&move_to(RolloutStep::Widen, own));
    assert!(
        reached.contains(&"CDS +shop/db:5432".to_owned()),
        "{reached:?}"
    );
    assert!(run(&move_to(RolloutStep::Widen, u32::MAX)).is_empty());
    assert!(run(&move_to(RolloutStep::Finish, 0)).is_empty());
}
