//! Tests of LRS streams over loopback.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::config::endpoint::v3::{ClusterStats, UpstreamLocalityStats};
use xds_api::envoy::service::load_stats::v3::load_reporting_service_client::LoadReportingServiceClient;
use xds_api::envoy::service::load_stats::v3::{LoadStatsRequest, LoadStatsResponse};
use xds_api::load_metrics::SEND_ALL_CLUSTERS;
use xds_api::maille::v1 as api;
use xds_api::node::NATIVE_AGENT;

use super::harness::{TestServer, WEB, claim};
use super::*;

/// An LRS test client, with the initial response that it received.
struct LrsClient {
    reports: mpsc::Sender<LoadStatsRequest>,
    responses: Streaming<LoadStatsResponse>,
    config: LoadStatsResponse,
}

fn node(claim: &NodeInfo) -> Node {
    let mut node = claim.to_node();
    node.client_features.push(SEND_ALL_CLUSTERS.to_owned());
    node
}

fn request(node: Option<Node>, stats: Vec<ClusterStats>) -> LoadStatsRequest {
    LoadStatsRequest {
        node,
        cluster_stats: stats,
    }
}

/// Builds stats with `issued` requests to the sample service.
fn cluster_stats(issued: u64) -> ClusterStats {
    ClusterStats {
        cluster_name: "shop/web:80".to_owned(),
        upstream_locality_stats: vec![UpstreamLocalityStats {
            total_issued_requests: issued,
            total_successful_requests: issued,
            ..UpstreamLocalityStats::default()
        }],
        ..ClusterStats::default()
    }
}

impl LrsClient {
    async fn open(server: &TestServer, first: LoadStatsRequest) -> Result<Self, Status> {
        let (reports, outgoing) = mpsc::channel(64);
        reports.try_send(first).unwrap();
        let mut client = LoadReportingServiceClient::new(server.channel());
        let responses = client.stream_load_stats(ReceiverStream::new(outgoing));
        let mut responses = responses.await?.into_inner();
        let config = responses.message().await?.unwrap();
        Ok(Self {
            reports,
            responses,
            config,
        })
    }

    async fn report(&self, request: LoadStatsRequest) {
        self.reports.send(request).await.unwrap();
    }

    /// Waits for the server to close the stream, and returns its status.
    async fn wait_closed(mut self) -> Status {
        let closed = async {
            loop {
                match self.responses.message().await {
                    Ok(Some(_)) => {}
                    Ok(None) => panic!("the stream closed without a status"),
                    Err(status) => return status,
                }
            }
        };
        let closed = tokio::time::timeout(Duration::from_secs(10), closed).await;
        closed.expect("the server should close the stream")
    }
}

/// Waits until the stored loads satisfy `predicate`.
async fn wait_for_loads(
    server: &TestServer,
    predicate: impl Fn(&api::LoadsResponse) -> bool,
) -> api::LoadsResponse {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        let loads = server.loads.query(&api::LoadsRequest::default()).unwrap();
        if predicate(&loads) {
            return loads;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "last seen: {loads:?}"
        );
        tokio::task::yield_now().await;
    }
}

fn issued(loads: &api::LoadsResponse) -> u64 {
    loads.loads.iter().map(|load| load.issued).sum()
}

#[tokio::test]
async fn client_is_asked_for_all_clusters_and_its_reports_are_stored() {
    let server = TestServer::start(Some(WEB)).await;
    let client = LrsClient::open(&server, request(Some(node(&claim())), Vec::new()));
    let client = client.await.unwrap();
    assert!(client.config.send_all_clusters && client.config.clusters.is_empty());
    assert!(!client.config.report_endpoint_granularity);
    let interval = client.config.load_reporting_interval.unwrap();
    assert_eq!((interval.seconds, interval.nanos), (10, 0));
    client.report(request(None, vec![cluster_stats(5)])).await;
    // Envoy repeats its node.
    let repeated = request(Some(node(&claim())), vec![cluster_stats(6)]);
    client.report(repeated).await;
    let response = wait_for_loads(&server, |loads| issued(loads) == 11).await;
    let load = &response.loads[0];
    assert_eq!(
        (&*load.client, &*load.kind, &*load.service, load.port),
        ("shop/web-1", NATIVE_AGENT, "shop/web", 80)
    );
    assert!(response.reporters[0].reports && response.full_controllers.is_empty());
}

#[tokio::test]
async fn stats_in_the_first_request_are_counted() {
    let server = TestServer::start(Some(WEB)).await;
    let first = request(Some(node(&claim())), vec![cluster_stats(7)]);
    let client = LrsClient::open(&server, first).await.unwrap();
    wait_for_loads(&server, |loads| issued(loads) == 7).await;
    drop(client);
}

async fn check_rejected(identity: Option<&str>, first: LoadStatsRequest, code: Code, text: &str) {
    let server = TestServer::start(identity).await;
    let result = LrsClient::open(&server, first).await;
    let status = result.err().unwrap();
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(text), "{status}");
    let loads = server.loads.query(&api::LoadsRequest::default()).unwrap();
    assert!(loads.reporters.is_empty(), "{loads:?}");
}

#[tokio::test]
async fn node_must_match_the_certificate_as_for_xds() {
    let valid = || request(Some(node(&claim())), vec![cluster_stats(1)]);
    check_rejected(None, valid(), Code::Unauthenticated, "certificate").await;
    let other = "spiffe://test.mesh/ns/shop/sa/other";
    check_rejected(
        Some(other),
        valid(),
        Code::PermissionDenied,
        "does not match the identity",
    )
    .await;
    let no_node = request(None, vec![cluster_stats(1)]);
    check_rejected(Some(WEB), no_node, Code::InvalidArgument, "no node").await;
    let unknown_agent = NodeInfo {
        agent: "curl".into(),
        ..claim()
    };
    let first = request(Some(node(&unknown_agent)), Vec::new());
    check_rejected(Some(WEB), first, Code::Unimplemented, "curl").await;
    let first = request(Some(claim().to_node()), Vec::new());
    check_rejected(
        Some(WEB),
        first,
        Code::FailedPrecondition,
        SEND_ALL_CLUSTERS,
    )
    .await;
}

/// Sends `bad` on a valid stream. Expects the stream to close and the report to be discarded.
async fn check_closed(bad: LoadStatsRequest, code: Code, text: &str) {
    let server = TestServer::start(Some(WEB)).await;
    let client = LrsClient::open(
        &server,
        request(Some(node(&claim())), vec![cluster_stats(3)]),
    );
    let client = client.await.unwrap();
    client.report(bad).await;
    let status = client.wait_closed().await;
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(text), "{status}");
    let loads = server.loads.query(&api::LoadsRequest::default()).unwrap();
    assert_eq!(issued(&loads), 3, "{loads:?}");
}

#[tokio::test]
async fn invalid_report_closes_the_stream_and_is_discarded() {
    let other = NodeInfo {
        workload: "web-2".into(),
        ..claim()
    };
    let bad = request(Some(node(&other)), vec![cluster_stats(1)]);
    let text = "node shop/web-1 sent a load report for another node, \"shop/web-2\"";
    check_closed(bad, Code::PermissionDenied, text).await;
    let mut invalid = cluster_stats(1);
    invalid.upstream_locality_stats = vec![UpstreamLocalityStats::default(); 257];
    let bad = request(None, vec![cluster_stats(1), invalid]);
    let text = "invalid load report from shop/web-1: cluster \"shop/web:80\": the report has 257 localities";
    check_closed(bad, Code::InvalidArgument, text).await;
    let large = ClusterStats {
        cluster_name: "x".repeat(5 << 20),
        ..ClusterStats::default()
    };
    let bad = request(None, vec![cluster_stats(1), large]);
    check_closed(bad, Code::OutOfRange, "too large").await;
}

#[tokio::test]
async fn too_frequent_reports_close_the_stream() {
    let server = TestServer::start(Some(WEB)).await;
    let client = LrsClient::open(&server, request(Some(node(&claim())), Vec::new()));
    let client = client.await.unwrap();
    for _ in 0..8 {
        client.report(request(None, vec![cluster_stats(1)])).await;
    }
    let status = client.wait_closed().await;
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let loads = server.loads.query(&api::LoadsRequest::default()).unwrap();
    assert_eq!(issued(&loads), 7);
}

#[tokio::test]
async fn shutdown_closes_streams_as_unavailable() {
    let server = TestServer::start(Some(WEB)).await;
    let client = LrsClient::open(&server, request(Some(node(&claim())), Vec::new()));
    let client = client.await.unwrap();
    let (status, ()) = tokio::join!(client.wait_closed(), server.supervisor.stop());
    assert_eq!(status.code(), Code::Unavailable, "{status}");
}

#[tokio::test]
async fn streams_per_workload_and_query_windows_are_limited() {
    let server = TestServer::start(Some(WEB)).await;
    let first = || request(Some(node(&claim())), Vec::new());
    let mut open = Vec::new();
    for _ in 0..64 {
        open.push(LrsClient::open(&server, first()).await.unwrap());
    }
    let status = LrsClient::open(&server, first()).await.err().unwrap();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    for invalid in [9, 301] {
        let request = api::LoadsRequest {
            window_seconds: invalid,
            ..api::LoadsRequest::default()
        };
        let status = server.loads.query(&request).unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
        assert!(status.message().contains("10s to 300s"), "{status}");
    }
}
