//! Session tests: which resources a subscription or a mesh change sends.
#![allow(clippy::unwrap_used)]

mod gateway;
mod instances;
mod locality;
mod pods;
mod trace;
mod warming;

use std::collections::BTreeSet;

use prost::Message;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::google::rpc::Status;
use xds_api::node::LEVEL;
use xds_api::server::XdsVariant;

use super::*;
use crate::scope::InstanceClaim;
use crate::translate::native::tests::sample;
use controller_model::command::{MoveRollout, RolloutStep, StageObjects};
use controller_model::rollout::bucket;
use controller_model::testing::observe::{shop, user_settings};
use controller_model::testing::{TestLog, puts, service};
use controller_model::{Command, Kind, Name};

struct Fixture {
    log: TestLog,
    cache: ResourceCache,
    session: Session,
}

impl Fixture {
    fn new() -> Self {
        Self::for_workload("web-1", "spiffe://test.mesh/ns/shop/sa/web")
    }

    fn for_workload(workload: &str, identity: &str) -> Self {
        Self::with_dialect(Dialect::Native, sample(), workload, identity)
    }

    fn with_dialect(dialect: Dialect, log: TestLog, workload: &str, identity: &str) -> Self {
        let cache = ResourceCache::new(&log.state);
        let client = ClientIdentity {
            workload: Name::new("shop", workload),
            max_level: None,
            supports_access_log: true,
            identity: identity.into(),
            certificate: [0; 32],
            instance: InstanceClaim::Any,
            dialect,
        };
        let session = Session::new(client, &cache, cache.published());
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

    fn send(&mut self, request: DeltaDiscoveryRequest) -> Option<AckResult> {
        self.session.request(&self.cache, request).unwrap()
    }

    /// ACKs all pending responses and returns each as `CDS +name -name`, with names sorted.
    fn drain(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(response) = self.session.next(&self.cache) {
            let mut line = response.kind.short().to_owned();
            response
                .resources
                .iter()
                .for_each(|item| line += &format!(" +{}", item.name()));
            response
                .removed
                .iter()
                .for_each(|name| line += &format!(" -{name}"));
            lines.push(line);
            self.reply(&response, None);
        }
        lines
    }

    /// ACKs a response, or NACKs it with the given message.
    fn reply(&mut self, response: &Response, nack_message: Option<&str>) {
        let status = |message: &str| Status {
            message: message.to_owned(),
            ..Default::default()
        };
        self.send(DeltaDiscoveryRequest {
            response_nonce: response.nonce.to_string(),
            error_detail: nack_message.map(status),
            ..request(response.kind)
        });
    }

    /// Drains pending responses: NACKs those that contain this resource and ACKs the rest.
    fn drain_rejecting(&mut self, name: &str) {
        while let Some(response) = self.session.next(&self.cache) {
            let mut resources = response.resources.iter();
            let should_reject = resources.any(|item| &**item.name() == name);
            self.reply(&response, should_reject.then_some("no"));
        }
    }

    fn set_settings(&mut self, settings: &str) {
        let settings = user_settings(settings);
        self.log.run(settings).into_result().unwrap();
        self.publish();
    }

    fn set_ttl(&mut self, seconds: u32) {
        self.set_settings(&format!("{{dns: {{ttl: {seconds}s}}}}"));
    }

    fn publish(&mut self) {
        let published = self.cache.publish(&self.log.state).unwrap();
        self.session.advance(&self.cache, published);
    }

    fn subscribe_as_proxy(&mut self, listeners: &[&str]) {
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

/// Such an Envoy would NACK the listener, and every later update to it.
#[test]
fn envoy_without_access_log_support_gets_no_access_log() {
    let identity = "spiffe://test.mesh/ns/shop/sa/envoy";
    let mut fixture =
        Fixture::with_dialect(Dialect::Envoy, envoy::tests::mesh(), "web-4", identity);
    let mut inbound = |format: &str, logs| {
        fixture.set_settings(&format!("{{accessLog: {{format: {format}}}}}"));
        let client = ClientIdentity {
            supports_access_log: logs,
            ..fixture.session.client().clone()
        };
        let published = fixture.cache.published();
        let view = ClientView::new(&fixture.cache, &published, &client);
        let found = view.get(TypeUrl::Listener, &"in/shop/web-4".into());
        found.unwrap().resource.version()
    };
    assert_ne!(inbound("json", true), inbound("none", true));
    assert_eq!(inbound("apache", false), inbound("none", false));
}

#[test]
fn raised_feature_level_applies_only_to_clients_that_support_it() {
    let check = |max_level: Option<u32>, older: Option<u32>| {
        let mut fixture = Fixture::new();
        let client = ClientIdentity {
            max_level,
            ..fixture.session.client().clone()
        };
        fixture.session = Session::new(client.clone(), &fixture.cache, fixture.cache.published());
        fixture.subscribe_as_proxy(&["out/web.shop:80"]);
        fixture.drain();
        assert_eq!(fixture.session.older_level(), None);
        fixture.log.raise_level();
        // Only a log entry advances the mesh index.
        fixture.log.put(&service("new")).into_result().unwrap();
        fixture.publish();
        assert!(fixture.drain().is_empty(), "supported level: {max_level:?}");
        assert_eq!(fixture.session.older_level(), older);
        let mesh = fixture.log.state.mesh();
        let served = client.scope(mesh).mesh_at_level(mesh).level();
        assert_eq!(served, older.unwrap_or(LEVEL + 1));
    };
    check(None, None);
    check(Some(LEVEL + 1), None);
    check(Some(LEVEL), Some(LEVEL));
}

#[test]
fn listener_subscription_sends_all_dependencies() {
    let mut fixture = Fixture::new();
    fixture.subscribe_as_proxy(&["out/web.shop:80"]);
    assert_eq!(
        fixture.drain(),
        [
            "CDS +shop/api:80 +shop/web-v2:80 +shop/web:80",
            "EDS +shop/api:80 +shop/web-v2:80 +shop/web:80",
            "LDS +out/web.shop:80",
            "RDS +shop/web:80",
        ]
    );
    assert_eq!(
        fixture.session.acks().acked_through(),
        fixture.log.state.mesh().index()
    );
}

#[test]
fn host_subscription_sends_listeners_for_all_addresses() {
    let mut fixture = Fixture::new();
    fixture.subscribe_as_proxy(&["host/db.shop"]);
    let vip = fixture
        .log
        .state
        .mesh()
        .vips()
        .get(&Name::new("shop", "db"))
        .copied()
        .unwrap();
    assert_eq!(
        fixture.drain(),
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
fn wildcard_responses_wait_for_the_listener_subscription() {
    let mut fixture = Fixture::new();
    let mut cds = request(TypeUrl::Cluster);
    let existing = fixture.cache.get(
        Scope::stable(Dialect::Native),
        &fixture.cache.published(),
        TypeUrl::Cluster,
        &"shop/db:5432".into(),
    );
    let version = existing.unwrap().resource.version().to_string();
    cds.initial_resource_versions
        .insert("shop/db:5432".into(), version);
    fixture.send(cds);
    assert!(fixture.drain().is_empty());
    fixture.request(TypeUrl::Listener, &["out/db.shop:5432"]);
    assert_eq!(fixture.drain(), ["CDS", "LDS +out/db.shop:5432"]);
}

#[test]
fn only_changed_resources_are_sent() {
    let mut fixture = Fixture::new();
    fixture.subscribe_as_proxy(&["out/web.shop:80", "in/shop/web-1"]);
    fixture.drain();
    fixture.set_health("web-1", 2);
    assert_eq!(fixture.drain(), ["EDS +shop/web:80"]);
    fixture.set_health("web-1", 1);
    fixture.set_health("web-1", 2);
    assert!(fixture.drain().is_empty());
    assert_eq!(
        fixture.session.acks().acked_through(),
        fixture.log.state.mesh().index()
    );
}

#[test]
fn route_change_adds_new_cluster_first_and_removes_old_one_last() {
    let mut fixture = Fixture::new();
    fixture.log.put(
        &controller_model::testing::route("api", "api", "web-v2", 80)
            .replace("metadata: {", "metadata: {namespace: shop, "),
    );
    fixture.publish();
    fixture.subscribe_as_proxy(&["out/api.shop:80"]);
    fixture.drain();
    fixture.log.put(
        &controller_model::testing::route("api", "api", "web", 80)
            .replace("metadata: {", "metadata: {namespace: shop, "),
    );
    fixture.publish();
    assert_eq!(
        fixture.drain(),
        [
            "CDS +shop/web:80",
            "EDS +shop/web:80",
            "RDS +shop/api:80",
            "CDS -shop/web-v2:80",
            "EDS -shop/web-v2:80",
        ]
    );
}

/// Creates a fixture for a client in another namespace.
fn desk_client() -> Fixture {
    let mut fixture = Fixture::new();
    let client = ClientIdentity {
        workload: Name::new("desk", "desk-1"),
        max_level: None,
        supports_access_log: true,
        identity: "spiffe://test.mesh/ns/desk/sa/desk".into(),
        certificate: [0; 32],
        instance: InstanceClaim::Any,
        dialect: Dialect::Native,
    };
    fixture.session = Session::new(client, &fixture.cache, fixture.cache.published());
    fixture
}

#[test]
fn consumer_route_is_sent_only_to_its_namespace() {
    let (mut shop, mut desk) = (Fixture::new(), desk_client());
    let consumer = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop}], rules: [{backendRefs: [{name: db, namespace: shop, port: 5432}]}]}\n";
    for fixture in [&mut shop, &mut desk] {
        fixture.subscribe_as_proxy(&["out/web.shop:80"]);
        fixture.drain();
        fixture.log.put(consumer).into_result().unwrap();
        fixture.publish();
    }
    assert_eq!(shop.drain(), [""; 0]);
    let sent = desk.drain();
    assert!(sent.contains(&"RDS +shop/web:80".to_owned()), "{sent:?}");
    // Deleting the consumer route restores the producer's routes.
    desk.log
        .delete(Kind::HttpRoute, "desk", "web")
        .into_result()
        .unwrap();
    desk.publish();
    let sent = desk.drain();
    assert!(sent.contains(&"RDS +shop/web:80".to_owned()), "{sent:?}");
}

#[test]
fn consumer_tcp_route_applies_only_to_its_namespace() {
    let (mut shop, mut desk) = (Fixture::new(), desk_client());
    let consumer = "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {name: db, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: db, namespace: shop}], rules: [{backendRefs: [{name: web, namespace: shop, port: 81}]}]}\n";
    for fixture in [&mut shop, &mut desk] {
        fixture.subscribe_as_proxy(&["out/db.shop:5432"]);
        fixture.drain();
        fixture.log.put(consumer).into_result().unwrap();
        fixture.publish();
    }
    assert_eq!(shop.drain(), [""; 0]);
    let expected = [
        "CDS +shop/web:81",
        "EDS +shop/web:81",
        "LDS +out/db.shop:5432",
        "CDS -shop/db:5432",
        "EDS -shop/db:5432",
    ];
    assert_eq!(desk.drain(), expected);
}

#[test]
fn subscriptions_follow_service_deletion_and_creation() {
    let mut fixture = Fixture::new();
    let address = format!("out/{}:5432", fixture.vip("db"));
    fixture.subscribe_as_proxy(&[&address, "out/db.shop:5432", "host/late.shop"]);
    assert_eq!(
        fixture.drain(),
        [
            "CDS +shop/db:5432".to_owned(),
            "EDS +shop/db:5432".to_owned(),
            format!("LDS +{address} +out/db.shop:5432 -host/late.shop"),
            "RDS".to_owned(),
        ]
    );
    fixture
        .log
        .delete(Kind::Service, "shop", "db")
        .into_result()
        .unwrap();
    fixture.publish();
    assert_eq!(
        fixture.drain(),
        [
            format!("LDS -{address} -out/db.shop:5432"),
            "CDS -shop/db:5432".to_owned(),
            "EDS -shop/db:5432".to_owned()
        ]
    );
    let late = controller_model::testing::service("late")
        .replace("name: late}", "name: late, namespace: shop}");
    fixture.log.put(&late).into_result().unwrap();
    fixture.publish();
    let lines = fixture.drain();
    assert_eq!(lines[..2], ["CDS +shop/late:80", "EDS +shop/late:80"]);
    assert!(
        lines[2].starts_with("LDS +host/late.shop +out/"),
        "{lines:?}"
    );
}

#[test]
fn inbound_policy_is_sent_only_to_its_workload() {
    let check = |workload, identity, name, expected: &str| {
        let mut fixture = Fixture::for_workload(workload, identity);
        fixture.request(TypeUrl::Listener, &[name]);
        assert_eq!(fixture.drain(), [expected], "{workload} as {identity}");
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
    // The identity is right, but no instance has registered.
    check(
        "legacy",
        "spiffe://test.mesh/ns/shop/sa/database",
        "in/shop/legacy",
        "LDS -in/shop/legacy",
    );
}

#[test]
fn workload_resources_do_not_invalidate_other_clients() {
    let mut fixture = Fixture::new();
    fixture.set_health("web-1", 2);
    let published = fixture.cache.published();
    let check = |workload: &str, is_own: bool| {
        let mut traces = published.changes_since(published.sequence - 1).unwrap();
        let trace = traces.next().unwrap();
        let concern = trace.affected_names(Dialect::Native, &Name::new("shop", workload));
        let concern = concern.unwrap();
        let names: Vec<_> = concern.names().map(|item| format!("{item:?}")).collect();
        let mentions = |text: &str| names.iter().any(|item| item.contains(text));
        assert_eq!(concern.includes_workload(), is_own, "{workload}");
        assert_eq!(mentions("in/shop/web-1"), is_own, "{workload}: {names:?}");
        assert!(mentions("shop/web:"), "{workload}: {names:?}");
    };
    check("web-1", true);
    check("web-2", false);
}

/// A private key never leaves the agent that generated it, and only a workload itself receives the
/// list of its allowed callers.
#[test]
fn secrets_contain_no_keys_and_are_sent_only_to_their_workload() {
    let (callers, peers) = ("callers/shop/web-4:8080", "peers/shop/web");
    let check = |workload: &str, account: &str, expected: &[&str]| {
        let identity = format!("spiffe://test.mesh/ns/shop/sa/{account}");
        let mesh = envoy::tests::mesh();
        let mut fixture = Fixture::with_dialect(Dialect::Envoy, mesh, workload, &identity);
        // `own` is the Envoy's certificate, which its agent serves.
        fixture.request(TypeUrl::Secret, &[callers, peers, "own"]);
        let response = fixture.session.next(&fixture.cache).unwrap();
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
fn nack_persists_until_a_newer_version_is_acked() {
    let mut fixture = Fixture::new();
    fixture.request(TypeUrl::Listener, &["host/web.shop"]);
    fixture.drain_rejecting("host/web.shop");
    assert_eq!(fixture.session.acks().acked_through(), 0);
    let heartbeat = fixture.session.heartbeat().unwrap();
    assert!(heartbeat.resources.is_empty() && fixture.session.heartbeat().is_none());
    fixture.reply(&heartbeat, None);
    assert!(
        fixture.session.nack().unwrap().contains("no"),
        "an empty response must not clear the NACK"
    );
    fixture.set_ttl(9);
    assert_eq!(fixture.drain().len(), 1);
    assert_eq!(fixture.session.nack(), None);
    assert_eq!(
        fixture.session.acks().acked_through(),
        fixture.log.state.mesh().index()
    );
}

#[test]
fn nack_survives_unrelated_acks_and_does_not_cover_later_changes() {
    let mut fixture = Fixture::new();
    fixture.request(TypeUrl::Listener, &["host/web.shop"]);
    fixture.drain_rejecting("host/web.shop");
    let rejected_at = fixture.log.state.mesh().index();

    fixture.request(TypeUrl::Listener, &["host/db.shop"]);
    assert!(fixture.drain()[0].contains("+host/db.shop"));
    assert_eq!(fixture.session.nack().unwrap(), "LDS host/web.shop: no");
    fixture.set_health("web-1", 2);
    assert_eq!(fixture.drain(), [""; 0]);
    let answers = fixture.session.acks();
    let indexes = (answers.acked_through(), answers.nacked_through());
    assert_eq!(indexes, (0, rejected_at));
    assert_eq!(answers.answered_through(), fixture.log.state.mesh().index());
}

#[test]
fn change_acked_while_isolating_a_nack_is_not_counted_as_rejected() {
    let mut fixture = Fixture::new();
    fixture.request(TypeUrl::Listener, &["host/db.shop", "host/web.shop"]);
    let response = fixture.session.next(&fixture.cache).unwrap();
    fixture.reply(&response, Some("no"));
    let rejected_at = fixture.log.state.mesh().index();

    // This change is sent before the rejected resources are resent separately.
    fixture.set_health("web-1", 2);
    fixture.request(TypeUrl::Listener, &["out/web.shop:80"]);
    fixture.drain_rejecting("host/web.shop");
    assert_eq!(fixture.session.nack().unwrap(), "LDS host/web.shop: no");
    let answers = fixture.session.acks();
    assert_eq!(answers.nacked_through(), rejected_at);
    assert_eq!(answers.answered_through(), fixture.log.state.mesh().index());
}

#[test]
fn acked_index_advances_under_continuous_changes() {
    let mut fixture = Fixture::new();
    fixture.request(TypeUrl::Listener, &["host/web.shop"]);
    fixture.drain();
    let mut last = fixture.session.acks().acked_through();
    let mut in_flight = None;
    for ttl in 1..5 {
        fixture.set_ttl(ttl);
        // ACK the previous response only after the next change has been published.
        if let Some(response) = in_flight.take() {
            fixture.reply(&response, None);
        }
        in_flight = fixture.session.next(&fixture.cache);
        assert!(in_flight.is_some());
        assert!(fixture.session.next(&fixture.cache).is_none());
        let now = fixture.session.acks().acked_through();
        assert!(ttl < 2 || now > last, "{last}, then {now}");
        last = now;
    }
}

#[test]
fn reconnecting_client_is_not_resent_cached_resources() {
    let mut fixture = Fixture::new();
    let listeners = ["out/web.shop:80", "host/db.shop", "in/shop/web-1"];
    fixture.subscribe_as_proxy(&listeners);
    let mut cached: Vec<(TypeUrl, String, String)> = Vec::new();
    while let Some(response) = fixture.session.next(&fixture.cache) {
        cached.extend(response.resources.iter().map(|item| {
            (
                response.kind,
                item.name().to_string(),
                item.version().to_string(),
            )
        }));
        let nonce = response.nonce.to_string();
        fixture.send(DeltaDiscoveryRequest {
            response_nonce: nonce,
            ..request(response.kind)
        });
    }
    // A second controller, built from the same log.
    let mut other = Fixture::new();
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
        let of_kind = cached.iter().filter(|(item, ..)| *item == kind);
        first.initial_resource_versions = of_kind
            .map(|(_, name, version)| (name.clone(), version.clone()))
            .collect();
        other.send(first);
    }
    assert_eq!(other.drain(), ["CDS", "EDS", "RDS"]);
}

#[test]
fn reconnecting_client_keeps_clusters_until_routes_are_sent() {
    let mut fixture = Fixture::new();
    fixture.request(TypeUrl::Listener, &["out/web.shop:80"]);
    // The client's routes pointed to this cluster when it disconnected.
    let mut clusters = request(TypeUrl::Cluster);
    let cached = ("shop/db:5432".to_owned(), "old".to_owned());
    clusters.initial_resource_versions.extend([cached]);
    fixture.send(clusters);
    let early = fixture.drain().concat();
    assert!(!early.contains("shop/db:5432"), "{early}");
    fixture.request(TypeUrl::Route, &[]);
    let late = ["RDS +shop/web:80", "CDS -shop/db:5432"];
    assert_eq!(fixture.drain(), late);
}

/// Returns the preview of a command as sorted `CDS +name` and `CDS -name` lines.
fn preview(fixture: &Fixture, command: &Command) -> Vec<String> {
    let mut next = TestLog {
        state: fixture.log.state.clone(),
        ..fixture.log
    };
    next.run(command.clone()).into_result().unwrap();
    let now = fixture.cache.published();
    let next = Arc::new(now.successor(next.state.mesh()).unwrap());
    let next_cache = ResourceCache::with_snapshot(next.clone());
    let sent = fixture.session.preview(
        CachedSnapshot {
            cache: &fixture.cache,
            published: &now,
        },
        CachedSnapshot {
            cache: &next_cache,
            published: &next,
        },
        false,
    );
    let line = |item: ResourceUpdate| {
        let sign = if item.after.is_some() { '+' } else { '-' };
        format!("{} {sign}{}", item.kind.short(), item.name)
    };
    let mut lines: Vec<String> = sent.into_iter().map(line).collect();
    lines.sort();
    lines
}

/// Drains the pending responses and returns them in the format of [`preview`].
fn sent_changes(fixture: &mut Fixture) -> Vec<String> {
    let mut lines = Vec::new();
    for response in fixture.drain() {
        let mut words = response.split(' ');
        let kind = words.next().unwrap().to_owned();
        lines.extend(words.map(|word| format!("{kind} {word}")));
    }
    lines.sort();
    lines
}

const MOVED_ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: moved, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{backendRefs: [{name: db, port: 5432}]}]}\n";

#[test]
fn preview_matches_later_responses_and_has_no_side_effects() {
    let mut fixture = Fixture::new();
    fixture.subscribe_as_proxy(&["out/web.shop:80"]);
    fixture.drain();
    let command = puts(MOVED_ROUTE);
    let expected = preview(&fixture, &command);
    assert!(fixture.drain().is_empty());
    fixture.log.run(command).into_result().unwrap();
    fixture.publish();
    let sent = sent_changes(&mut fixture);
    assert_eq!(sent, expected);
    assert!(sent.contains(&"CDS +shop/db:5432".to_owned()), "{sent:?}");
}

#[test]
fn preview_shows_resources_removed_from_a_grpc_client() {
    let service = |port: u16| {
        puts(&format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: cart, namespace: shop}}\nspec: {{ports: [{{port: {port}}}]}}\n"
        ))
    };
    let mut fixture = Fixture::new();
    fixture.log.run(service(80)).into_result().unwrap();
    fixture.publish();
    let client = ClientIdentity {
        dialect: Dialect::Grpc,
        ..fixture.session.client().clone()
    };
    let session = Session::new(client, &fixture.cache, fixture.cache.published());
    fixture.session = session.with_variant(XdsVariant::StateOfTheWorld, true);
    fixture.request(TypeUrl::Listener, &["cart.shop.mesh:80"]);
    assert_eq!(fixture.drain(), ["LDS +cart.shop.mesh:80"]);
    let lost = preview(&fixture, &service(8888));
    assert_eq!(lost, ["LDS -cart.shop.mesh:80"]);
}

#[test]
fn rollout_sends_each_change_to_a_client_once() {
    let Command::WriteObjects(write) = puts(MOVED_ROUTE) else {
        panic!("expected a WriteObjects command");
    };
    let mut fixture = Fixture::new();
    fixture.subscribe_as_proxy(&["out/web.shop:80"]);
    fixture.drain();
    let client_bucket = bucket(0, &Name::new("shop", "web-1"));
    let begin = |through| {
        Command::StageObjects(StageObjects {
            write: write.clone(),
            salt: 0,
            max_bucket: through,
            percent: 50,
        })
    };
    let mut id = 0;
    let mut run = |command: &dyn Fn(u64) -> Command| {
        let applied = fixture.log.run(command(id)).into_result().unwrap();
        if id == 0 {
            id = applied.index;
        }
        fixture.publish();
        sent_changes(&mut fixture)
    };
    assert!(run(&|_| begin(client_bucket - 1)).is_empty());
    let move_to = |step: RolloutStep, through| {
        move |id| {
            Command::MoveRollout(MoveRollout {
                id,
                step: step as i32,
                max_bucket: through,
                percent: 60,
            })
        }
    };
    let reached = run(&move_to(RolloutStep::Widen, client_bucket));
    assert!(
        reached.contains(&"CDS +shop/db:5432".to_owned()),
        "{reached:?}"
    );
    assert!(run(&move_to(RolloutStep::Widen, u32::MAX)).is_empty());
    assert!(run(&move_to(RolloutStep::Finish, 0)).is_empty());
}
