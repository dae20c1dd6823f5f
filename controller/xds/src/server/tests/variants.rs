//! Tests of every discovery method in both protocol variants, and of state-of-the-world behaviour.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::pending;
use http_body::Frame;
use http_body_util::StreamBody;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower_service::Service as _;
use xds_api::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
};
use xds_api::google::rpc;
use xds_api::server::XdsVariant;
use xds_api::services::Service;
use xds_api::testing::{RawStream, ScriptedClient};
use xds_api::type_url::TypeUrl;

use super::harness::{TestServer, WEB, caller, claim};
use controller_core::security::tls::DrainHandle;

const VARIANTS: [XdsVariant; 2] = [XdsVariant::Delta, XdsVariant::StateOfTheWorld];

fn ads() -> Service {
    Service::ALL[0]
}

fn service(kind: TypeUrl) -> Service {
    let found = Service::ALL
        .into_iter()
        .find(|item| item.kind == Some(kind));
    found.unwrap()
}

/// Returns the name of a sample resource of this type, if there is one.
fn sample_name(kind: TypeUrl) -> Option<&'static str> {
    match kind {
        TypeUrl::Cluster | TypeUrl::Endpoints | TypeUrl::Route => Some("shop/web:80"),
        TypeUrl::Listener => Some("out/web.shop:80"),
        TypeUrl::Secret | TypeUrl::Extension => None,
    }
}

fn sotw_request(type_url: &str, names: &[&str]) -> DiscoveryRequest {
    DiscoveryRequest {
        node: Some(claim().to_node()),
        type_url: type_url.into(),
        resource_names: names.iter().map(ToString::to_string).collect(),
        ..Default::default()
    }
}

fn delta_request(type_url: &str, names: &[&str]) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        node: Some(claim().to_node()),
        type_url: type_url.into(),
        resource_names_subscribe: names.iter().map(ToString::to_string).collect(),
        ..Default::default()
    }
}

/// Opens a state-of-the-world stream.
async fn open_sotw(
    server: &TestServer,
    service: &Service,
    first: DiscoveryRequest,
) -> Result<RawStream<DiscoveryRequest, DiscoveryResponse>, Status> {
    let path = service.path(XdsVariant::StateOfTheWorld);
    RawStream::open(server.channel(), &path, first).await
}

/// Opens a delta stream.
async fn open_delta(
    server: &TestServer,
    service: &Service,
    first: DeltaDiscoveryRequest,
) -> Result<RawStream<DeltaDiscoveryRequest, DeltaDiscoveryResponse>, Status> {
    RawStream::open(server.channel(), &service.path(XdsVariant::Delta), first).await
}

/// Opens a client that subscribes to `names` of one type.
async fn open_client(
    server: &TestServer,
    service: &Service,
    variant: XdsVariant,
    kind: TypeUrl,
    names: &[&str],
) -> ScriptedClient {
    let node = claim().to_node();
    let client = ScriptedClient::open(server.channel(), node, service, variant, kind, names);
    client.await.unwrap()
}

#[tokio::test]
async fn every_method_responds() {
    let server = TestServer::start(Some(WEB)).await;
    for kind in TypeUrl::ALL {
        for variant in VARIANTS {
            let name = sample_name(kind).unwrap_or("nothing");
            let mut client = open_client(&server, &service(kind), variant, kind, &[name]).await;
            let response = client.receive_and_ack().await.unwrap();
            match sample_name(kind) {
                Some(name) => assert_eq!(response.names(), [name], "{kind} {variant:?}"),
                None => {
                    assert_eq!(response.missing, [name], "{kind} {variant:?}");
                    let is_also_removed = variant == XdsVariant::Delta;
                    assert_eq!(response.removed.len(), usize::from(is_also_removed));
                }
            }
        }
    }
}

#[tokio::test]
async fn type_url_is_implied_on_single_type_streams_and_required_on_ads() {
    let server = TestServer::start(Some(WEB)).await;
    let cds = service(TypeUrl::Cluster);
    let mut implied = open_sotw(&server, &cds, sotw_request("", &["shop/web:80"]))
        .await
        .unwrap();
    let response = implied.receive().await.unwrap();
    assert_eq!(response.type_url, TypeUrl::Cluster.as_str());
    let mut implied = open_delta(&server, &cds, delta_request("", &["shop/web:80"]))
        .await
        .unwrap();
    assert_eq!(implied.receive().await.unwrap().resources.len(), 1);

    for (service, url) in [(cds, TypeUrl::Listener.as_str()), (ads(), "")] {
        let mut stream = open_sotw(&server, &service, sotw_request(url, &[]))
            .await
            .unwrap();
        let status = stream.receive().await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
        let mut stream = open_delta(&server, &service, delta_request(url, &[]))
            .await
            .unwrap();
        let status = stream.receive().await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    }
}

#[tokio::test]
async fn later_node_is_ignored() {
    let server = TestServer::start(Some(WEB)).await;
    let first = sotw_request(TypeUrl::Listener.as_str(), &["host/web.shop"]);
    let mut stream = open_sotw(&server, &ads(), first).await.unwrap();
    stream.receive().await.unwrap();
    let mut other = sotw_request(TypeUrl::Cluster.as_str(), &["shop/web:80"]);
    other.node.as_mut().unwrap().id = "shop/other".into();
    stream.send(other).await.unwrap();
    let second = stream.receive().await.unwrap();
    assert_eq!(second.type_url, TypeUrl::Cluster.as_str());
    assert_eq!(server.xds.proxies()[0].node, "shop/web-1");
}

#[tokio::test]
async fn client_of_a_partitioned_controller_is_notified() {
    let server = TestServer::start(Some(WEB)).await;
    let first = delta_request(TypeUrl::Listener.as_str(), &["host/web.shop"]);
    let mut stream = open_delta(&server, &ads(), first).await.unwrap();
    assert_eq!(stream.receive().await.unwrap().control_plane, None);
    assert_eq!(server.xds.shed_partitioned(1), 0);
    let second = delta_request(TypeUrl::Secret.as_str(), &["roots/test.mesh"]);
    stream.send(second).await.unwrap();
    let notice = stream.receive().await.unwrap().control_plane.unwrap();
    assert!(
        notice.identifier.contains("c1 is partitioned"),
        "{notice:?}"
    );
}

#[tokio::test]
async fn unknown_type_does_not_close_the_stream() {
    let server = TestServer::start(Some(WEB)).await;
    let unknown = "type.googleapis.com/envoy.service.runtime.v3.Runtime";
    let mut stream = open_sotw(&server, &ads(), sotw_request(unknown, &["a"]))
        .await
        .unwrap();
    let known = sotw_request(TypeUrl::Secret.as_str(), &["roots/test.mesh"]);
    stream.send(known).await.unwrap();
    let response = stream.receive().await.unwrap();
    assert_eq!(response.type_url, TypeUrl::Secret.as_str());
}

#[tokio::test]
async fn client_without_a_certificate_is_rejected_before_reading() {
    let server = TestServer::start(None).await;
    let mut services = server.xds.service(Routes::new(server.loads.server()));
    let loads = "/envoy.service.load_stats.v3.LoadReportingService/StreamLoadStats";
    for path in [ads().path(XdsVariant::Delta), loads.to_owned()] {
        let empty_body = StreamBody::new(pending::<Result<Frame<Bytes>, Infallible>>());
        let mut request = http::Request::post(&*path)
            .body(Body::new(empty_body))
            .unwrap();
        request.extensions_mut().insert(caller(None, 0));
        let drain = DrainHandle::new(&CancellationToken::new());
        request.extensions_mut().insert(drain);
        let response = tokio::time::timeout(Duration::from_secs(5), services.call(request)).await;
        let response = response.expect("the server waited for a request").unwrap();
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), Code::Unauthenticated, "{path}");
    }
}

#[tokio::test]
async fn streams_of_one_node_are_independent() {
    let mut server = TestServer::start(Some(WEB)).await;
    let eds = service(TypeUrl::Endpoints);
    let mut clients = Vec::new();
    for variant in VARIANTS {
        clients
            .push(open_client(&server, &eds, variant, TypeUrl::Endpoints, &["shop/web:80"]).await);
    }
    for client in &mut clients {
        client.receive_and_ack().await.unwrap();
    }
    drop(clients.remove(0));
    server.set_health(2);
    let response = clients[0].receive_and_ack().await.unwrap();
    assert_eq!(response.names(), ["shop/web:80"]);
}

#[tokio::test]
async fn request_with_many_long_names_is_accepted() {
    let server = TestServer::start(Some(WEB)).await;
    let names: Vec<String> = (0..100_000).map(|item| format!("{item:060}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for variant in VARIANTS {
        let mut client = open_client(&server, &ads(), variant, TypeUrl::Secret, &names).await;
        let response = client.receive_and_ack().await.unwrap();
        assert!(response.resources.is_empty() && response.missing.len() > 1000);
    }
}

#[tokio::test]
async fn sotw_resends_all_clusters_and_endpoints_follow_their_cluster() {
    let mut server = TestServer::start(Some(WEB)).await;
    let variant = XdsVariant::StateOfTheWorld;
    let names = ["out/web.shop:80"];
    let mut client = open_client(&server, &ads(), variant, TypeUrl::Listener, &names).await;
    for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
        client.set_subscription(kind, &["*"]).await.unwrap();
    }
    let mut seen = std::collections::BTreeMap::new();
    while seen.len() < 4 {
        let response = client.receive_and_ack().await.unwrap();
        seen.insert(response.kind, response);
    }
    let clusters = ["shop/api:80", "shop/web-v2:80", "shop/web:80"];
    assert_eq!(seen[&TypeUrl::Cluster].names(), clusters);
    server.put("apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: api}\nspec: {targetRef: {kind: Service, name: api, port: 80}, limits: {maxConnections: 7}}\n");
    let changed = client.receive_and_ack().await.unwrap();
    assert_eq!(
        (changed.kind, changed.names()),
        (TypeUrl::Cluster, clusters.to_vec())
    );
    assert_ne!(changed.version, seen[&TypeUrl::Cluster].version);
    let endpoints = client.receive_and_ack().await.unwrap();
    assert_eq!(
        (endpoints.kind, endpoints.names()),
        (TypeUrl::Endpoints, vec!["shop/api:80"])
    );
    let index = server.version().index;
    server
        .wait_for_client(|proxy| proxy.clean_through == index)
        .await;
}

#[tokio::test]
async fn two_controllers_report_the_same_version() {
    let mut versions = Vec::new();
    for _ in 0..2 {
        let server = TestServer::start(Some(WEB)).await;
        let names = ["out/web.shop:80", "host/web.shop"];
        let variant = XdsVariant::StateOfTheWorld;
        let mut client = open_client(&server, &ads(), variant, TypeUrl::Listener, &names).await;
        versions.push(client.receive_and_ack().await.unwrap().version);
    }
    assert_eq!(versions[0], versions[1]);
}

#[tokio::test]
async fn sotw_nack_is_recorded_in_the_client_registry() {
    let server = TestServer::start(Some(WEB)).await;
    let first = sotw_request(TypeUrl::Listener.as_str(), &["host/web.shop"]);
    let mut stream = open_sotw(&server, &ads(), first).await.unwrap();
    let response = stream.receive().await.unwrap();
    let nack = DiscoveryRequest {
        response_nonce: response.nonce,
        error_detail: Some(rpc::Status {
            message: "no such thing".into(),
            ..Default::default()
        }),
        ..sotw_request(TypeUrl::Listener.as_str(), &["host/web.shop"])
    };
    stream.send(nack).await.unwrap();
    let proxy = server
        .wait_for_client(|proxy| !proxy.last_nack.is_empty())
        .await;
    assert!(proxy.last_nack.contains("LDS"), "{}", proxy.last_nack);
}

#[tokio::test]
async fn without_quorum_a_sotw_request_with_a_version_is_rejected() {
    let server = TestServer::start(Some(WEB)).await;
    server.consensus.quorum.store(false, Ordering::SeqCst);
    let fresh = sotw_request(TypeUrl::Secret.as_str(), &["roots/test.mesh"]);
    let mut returning = fresh.clone();
    returning.version_info = "1".into();
    let mut stream = open_sotw(&server, &ads(), fresh).await.unwrap();
    stream.receive().await.unwrap();
    let status = open_sotw(&server, &ads(), returning).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
}
