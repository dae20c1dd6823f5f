//! Tests of when a Gateway and its shards are published and ACKed, and of key requests.
#![allow(clippy::unwrap_used)]

use super::fetch::KeyFetcher;
use super::keys::load_key;
use super::{GatewayState, GatewayStream};
use crate::xds::state::XdsState;
use crate::xds::tests::{
    GATEWAY, any, cluster, endpoints, gateway_listener, gateway_resource, gateway_shard,
};
use bytes::Bytes;
use futures_util::FutureExt;
use proxy_control::controllers::connect;
use proxy_control::testing::{TestCa, serve};
use proxy_rules::snapshot::GatewayPorts;
use proxy_rules::testing::spiffe;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::service::Routes;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::envoy::config::route::v3::RouteConfiguration;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryResponse, Resource};
use xds_api::gateway::{POLICY_KEY, SHARDS, shard_name};
use xds_api::maille::v1;
use xds_api::maille::v1::gateway_keys_server::{GatewayKeys, GatewayKeysServer};
use xds_api::node::NodeInfo;
use xds_api::type_url::Served;

const OLD: &str = "shop/old:80";
const NEW: &str = "shop/new:80";
const VERSION: &str = "7";

fn response<M: Served>(name: &str, message: &M) -> DeltaDiscoveryResponse {
    DeltaDiscoveryResponse {
        system_version_info: "1.1".into(),
        type_url: M::TYPE.to_string(),
        nonce: "1".into(),
        resources: vec![Resource {
            name: name.into(),
            version: VERSION.into(),
            resource: Some(any(message)),
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn push<M: Served>(state: &mut XdsState, name: &str, message: &M) {
    let outcome = state.receive(response(name, message)).unwrap();
    assert_eq!(outcome.rejection, None);
}

fn push_route(state: &mut XdsState, listener: &str, cluster: &str) {
    let shard = gateway_shard(listener, "a.test", cluster);
    push(state, &shard.name, &shard);
}

/// Returns a state in which the listener `http` routes `a.test` to `OLD`.
fn serving() -> XdsState {
    let identity = spiffe("shop", "edge-maille");
    let mut state = XdsState::new(identity.into(), "in/shop/edge".into(), "roots/x".into());
    state.serve_gateway("shop", "edge");
    push(&mut state, OLD, &cluster(OLD));
    push(&mut state, OLD, &endpoints(OLD, &["10.0.0.1:80"]));
    let gateway = gateway_resource(vec![gateway_listener("http", "")]);
    push(&mut state, GATEWAY, &gateway);
    for number in 0..SHARDS {
        assert!(state.snapshot().gateway.is_none());
        let empty = RouteConfiguration {
            name: shard_name("shop", "edge", number),
            virtual_hosts: Vec::new(),
        };
        push(&mut state, &empty.name, &empty);
    }
    push_route(&mut state, "http", OLD);
    state
}

/// Checks the listener and the cluster that serve `a.test`.
#[track_caller]
fn check(state: &XdsState, expected_listener: &str, expected_cluster: &str) {
    let published = state.snapshot().gateway.clone().unwrap();
    let port = published.gateway.port(80).unwrap();
    let listener = port.listener("a.test").unwrap();
    let host = published.find_virtual_host(listener, "a.test", Some);
    let found = (&*listener.id, &*host.unwrap().routes.routes[0].name);
    assert_eq!(found, (expected_listener, expected_cluster));
}

fn with_certificate(key_id: &str, leaf: &[u8]) -> Listener {
    gateway_resource(vec![v1::GatewayListener {
        protocol: v1::gateway_listener::Protocol::Https.into(),
        certificates: vec![v1::GatewayCertificate {
            secret: "shop/tls".into(),
            chain: vec![Bytes::copy_from_slice(leaf)],
            key_id: key_id.into(),
        }],
        ..gateway_listener("http", "")
    }])
}

fn presented_leaf(state: &XdsState) -> Option<Vec<u8>> {
    let published = state.snapshot().gateway.clone()?;
    let certificate = published.gateway.certificates().next()?;
    Some(certificate.certified_key()?.cert[0].to_vec())
}

#[test]
fn a_shard_waits_for_its_cluster_and_endpoints() {
    let mut state = serving();
    push_route(&mut state, "http", NEW);
    check(&state, "http", OLD);
    push(&mut state, NEW, &cluster(NEW));
    state.update_gateway(GatewayState::end_grace);
    check(&state, "http", OLD);
    push(&mut state, NEW, &endpoints(NEW, &["10.0.0.2:80"]));
    check(&state, "http", NEW);
    push_route(&mut state, "http", "nowhere");
    state.update_gateway(GatewayState::end_grace);
    check(&state, "http", "nowhere");
}

#[test]
fn shards_wait_for_one_that_has_policies() {
    let mut state = serving();
    let mut protected = gateway_shard("http", "*", NEW);
    let policy = v1::GatewayPolicy {
        default_deny: true,
        ..Default::default()
    };
    let configs = &mut protected.virtual_hosts[0].routes[0].typed_per_filter_config;
    configs.insert(POLICY_KEY.to_owned(), any(&policy));
    push(&mut state, NEW, &cluster(NEW));
    push(&mut state, &protected.name, &protected);
    push_route(&mut state, "http", "nowhere");
    state.update_gateway(GatewayState::end_grace);
    check(&state, "http", OLD);
    push(&mut state, NEW, &endpoints(NEW, &["10.0.0.2:80"]));
    check(&state, "http", "nowhere");
}

#[test]
fn a_renamed_listener_is_published_together_with_its_routes() {
    let mut state = serving();
    let renamed = gateway_resource(vec![gateway_listener("web", "")]);
    push(&mut state, GATEWAY, &renamed);
    check(&state, "http", OLD);
    push_route(&mut state, "web", OLD);
    check(&state, "web", OLD);
}

#[test]
fn the_old_certificate_is_presented_until_the_new_key_is_usable() {
    let (mut state, authority) = (serving(), TestCa::new());
    let id = spiffe("shop", "site");
    let ((first, key), (second, _)) = (authority.issue(&id), authority.issue(&id));
    push(&mut state, GATEWAY, &with_certificate("1", &first));
    assert_eq!(presented_leaf(&state), None);
    state.update_gateway(|it| it.add_keys(vec![load_key("1", key.secret_der())]));
    assert_eq!(presented_leaf(&state), Some(first.to_vec()));
    let dump = serde_json::to_string(&state.snapshot()).unwrap();
    assert!(
        dump.contains("shop/tls") && !dump.contains("\"key\""),
        "{dump}"
    );

    push(&mut state, GATEWAY, &with_certificate("2", &second));
    let missing = state.gateway().unwrap().missing_keys();
    assert_eq!(missing, BTreeSet::from(["2"]));
    assert_eq!(presented_leaf(&state), Some(first.to_vec()));
    state.update_gateway(|it| it.add_keys(vec![load_key("2", key.secret_der())]));
    let error = state.gateway().unwrap().key_error().unwrap();
    assert!(error.contains("does not match"), "{error}");
    assert_eq!(presented_leaf(&state), Some(first.to_vec()));
}

#[test]
fn a_start_from_the_cache_omits_the_ports_that_need_keys_until_they_arrive() {
    let (mut state, authority) = (serving(), TestCa::new());
    let (leaf, key) = authority.issue(&spiffe("shop", "site"));
    push(&mut state, GATEWAY, &with_certificate("1", &leaf));
    let published = |state: &XdsState| {
        let gateway = state.snapshot().gateway.clone().unwrap().gateway.clone();
        (gateway.is_partial, gateway.ports.len())
    };
    state.update_gateway(GatewayState::start_from_cache);
    assert_eq!(published(&state), (true, 0));
    state.update_gateway(|it| it.add_keys(vec![load_key("1", key.secret_der())]));
    assert_eq!(published(&state), (false, 1));
    assert_eq!(presented_leaf(&state), Some(leaf.to_vec()));
}

#[tokio::test]
async fn acks_wait_for_open_ports_and_for_endpoints() {
    let (mut state, ports) = (serving(), GatewayPorts::default());
    let worker = ports.register_worker();
    // There are no keys to fetch, so this never connects.
    let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
    let mut stream = GatewayStream::new(
        channel,
        Default::default(),
        "edge".into(),
        Default::default(),
    );
    let gateway = gateway_resource(vec![gateway_listener("http", "*.test")]);
    let shard = gateway_shard("http", "a.test", NEW);
    push(&mut state, NEW, &cluster(NEW));
    for update in [response(GATEWAY, &gateway), response(&shard.name, &shard)] {
        stream.observe(&update, &state);
        let ack = state.receive(update).unwrap().request;
        assert_eq!(stream.defer(ack), None);
    }
    let mut next_ack = |state: &mut XdsState| {
        let event = stream.next(state.gateway()?, &ports).now_or_never()?;
        let ack = stream.handle(event, state).unwrap()?;
        assert_eq!(ack.error_detail, None);
        Some(ack.type_url)
    };
    assert_eq!(next_ack(&mut state), None);
    worker.report(state.gateway().unwrap().latest(), &[]);
    assert_eq!(next_ack(&mut state), Some(Listener::TYPE.to_string()));
    push(&mut state, NEW, &endpoints(NEW, &["10.0.0.2:80"]));
    let routes = RouteConfiguration::TYPE.to_string();
    assert_eq!(next_ack(&mut state), Some(routes));
}

#[tokio::test]
async fn a_new_stream_requests_the_gateway_again_only_if_it_is_not_acked() {
    let (mut state, ports) = (serving(), GatewayPorts::default());
    let worker = ports.register_worker();
    let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
    let initial_version = |state: &mut XdsState| {
        let requests = state.connect(NodeInfo::default());
        requests[0].initial_resource_versions[GATEWAY].clone()
    };
    for hostname in ["*.test", "a.test"] {
        let gateway = gateway_resource(vec![gateway_listener("http", hostname)]);
        push(&mut state, GATEWAY, &gateway);
        assert_eq!(initial_version(&mut state), "");

        let mut stream = GatewayStream::new(
            channel.clone(),
            Default::default(),
            "edge".into(),
            Default::default(),
        );
        let update = response(GATEWAY, &gateway);
        stream.observe(&update, &state);
        let ack = state.receive(update).unwrap().request;
        assert_eq!(stream.defer(ack), None);
        worker.report(state.gateway().unwrap().latest(), &[]);
        let event = stream.next(state.gateway().unwrap(), &ports).await;
        assert!(stream.handle(event, &mut state).unwrap().is_some());
        assert_eq!(initial_version(&mut state), VERSION);
    }
}

/// A controller whose first request fails.
struct FlakyKeys {
    key: Bytes,
    has_failed: AtomicBool,
}

#[tonic::async_trait]
impl GatewayKeys for FlakyKeys {
    async fn fetch_keys(
        &self,
        _: Request<v1::FetchKeysRequest>,
    ) -> Result<Response<v1::FetchKeysResponse>, Status> {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            return Err(Status::unavailable("starting"));
        }
        let keys = BTreeMap::from([("1".to_owned(), self.key.clone())]);
        Ok(Response::new(v1::FetchKeysResponse { keys }))
    }
}

#[tokio::test]
async fn a_failed_key_request_is_retried() {
    let (authority, id) = (TestCa::new(), spiffe("shop", "edge-maille"));
    let service = GatewayKeysServer::new(FlakyKeys {
        key: Bytes::copy_from_slice(authority.issue(&id).1.secret_der()),
        has_failed: AtomicBool::new(false),
    });
    let controller = serve(authority.controller(), Routes::new(service)).await;
    let tls = authority.credentials(&id).controller_tls();
    let channel = connect(&controller.host_port(), tls).await.unwrap();
    let mut fetcher = KeyFetcher::new(
        channel,
        Default::default(),
        "edge".into(),
        Default::default(),
    );
    for expected in [0, 1] {
        fetcher.request(&BTreeSet::from(["1"]));
        let keys = fetcher.response().await.unwrap();
        let usable = keys.iter().filter(|(_, key)| key.is_some());
        assert_eq!(usable.count(), expected);
    }
}
