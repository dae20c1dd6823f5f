//! Tests of the relay: forwarding to a controller, failover, and errors when none is available.

use super::TestAgent;
use crate::servers::agent::failover::FAILOVER_TIMEOUT;
use crate::servers::agent::relay::MAX_CALLS;
use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use proxy_control::registration::RegistrationState;
use proxy_control::testing::{
    CallerIdentity, FakeController, TestCa, serve, tls_front, tls_front_on,
};
use proxy_core::testing::eventually;
use proxy_rules::testing::spiffe;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower_service::Service;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::testing::{FakeClient, FakeServer};
use xds_api::type_url::TypeUrl;

const ADS_PATH: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";
const LRS_PATH: &str = "/envoy.service.load_stats.v3.LoadReportingService/StreamLoadStats";

/// A service that echoes request bytes and then sends trailers. It records each caller and its
/// headers, and signals when the first RPC ends.
#[derive(Clone, Default)]
struct Echo(Arc<Mutex<Vec<RecordedCall>>>, CancellationToken);

/// The caller's identity and the headers of one RPC.
type RecordedCall = (Option<String>, HeaderMap);

impl NamedService for Echo {
    const NAME: &'static str = "envoy.service.load_stats.v3.LoadReportingService";
}

impl Service<Request<Body>> for Echo {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let caller = request
            .extensions()
            .get::<CallerIdentity>()
            .unwrap()
            .0
            .clone();
        let headers = request.headers().clone();
        self.0.lock().push((caller, headers));
        let finished = self.1.clone().drop_guard();
        let trailers = async move {
            let _finished = finished;
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", 7.into());
            trailers.insert("grpc-message", "not%20today".parse().unwrap());
            trailers.insert("x-more", "kept".parse().unwrap());
            Some(Ok(trailers))
        };
        let body = request.into_body().with_trailers(trailers);
        ready(Ok(Response::new(Body::new(body))))
    }
}

/// An ADS service that rejects every stream as UNAVAILABLE.
#[derive(Clone)]
struct UnavailableAds;

impl NamedService for UnavailableAds {
    const NAME: &'static str = "envoy.service.discovery.v3.AggregatedDiscoveryService";
}

impl Service<Request<Body>> for UnavailableAds {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        ready(Ok(Status::unavailable("not here").into_http()))
    }
}

type Frames = StreamBody<ReceiverStream<Result<Frame<Bytes>, Infallible>>>;

/// One RPC over raw HTTP/2, so that the test controls the exact bytes.
struct Call {
    frames: mpsc::Sender<Result<Frame<Bytes>, Infallible>>,
    response: Response<Incoming>,
    _sender: http2::SendRequest<Frames>,
}

impl Call {
    async fn open(agent: &TestAgent, path: &str) -> Self {
        let stream = UnixStream::connect(&agent.path).await.unwrap();
        let opened = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (mut sender, connection) = opened.unwrap();
        tokio::spawn(connection);
        let (frames, outgoing) = mpsc::channel(4);
        let request = Request::post(format!("http://agent{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("x-from", "envoy")
            .body(StreamBody::new(ReceiverStream::new(outgoing)));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        Self {
            frames,
            response,
            _sender: sender,
        }
    }

    async fn send(&self, bytes: &'static [u8]) {
        let frame = Frame::data(Bytes::from_static(bytes));
        self.frames.send(Ok(frame)).await.unwrap();
    }

    async fn next(&mut self) -> Option<Frame<Bytes>> {
        let frame = tokio::time::timeout(Duration::from_secs(10), self.response.frame());
        frame
            .await
            .expect("timed out waiting for a frame")
            .map(Result::unwrap)
    }

    /// Returns the RPC's final status, from the headers or the trailers.
    async fn status(&mut self) -> Status {
        if let Some(status) = Status::from_header_map(self.response.headers()) {
            return status;
        }
        let frame = self.next().await.unwrap();
        Status::from_header_map(&frame.into_trailers().unwrap()).unwrap()
    }
}

async fn with_echo_controller() -> (TestAgent, Echo, FakeController) {
    let authority = TestCa::new();
    let echo = Echo::default();
    let routes = Routes::new(echo.clone()).add_service(UnavailableAds);
    let controller = serve(authority.controller(), routes).await;
    let agent = TestAgent::new(authority, vec![controller.host_port()]);
    agent.issue_certificate();
    (agent, echo, controller)
}

#[tokio::test]
async fn bytes_and_trailers_are_relayed_unmodified() {
    let (agent, echo, _controller) = with_echo_controller().await;
    let mut call = Call::open(&agent, LRS_PATH).await;
    // Neither is a valid gRPC message: the relay must not parse them.
    for bytes in [&b"\x07not a message"[..], b"\0\0\0"] {
        call.send(bytes).await;
        let frame = call.next().await.unwrap();
        assert_eq!(frame.into_data().unwrap(), bytes);
    }
    let (other, _) = mpsc::channel(1);
    drop(std::mem::replace(&mut call.frames, other));
    let trailers = call.next().await.unwrap().into_trailers().unwrap();
    assert_eq!(trailers["grpc-status"], "7");
    assert_eq!(trailers["grpc-message"], "not%20today");
    assert_eq!(trailers["x-more"], "kept");
    assert!(call.next().await.is_none());
    let seen = echo.0.lock();
    let (caller, headers) = &seen[0];
    assert_eq!(caller.as_deref(), Some(spiffe("shop", "web").as_str()));
    assert_eq!(headers["x-from"], "envoy");
    assert_eq!(headers["te"], "trailers");
}

#[tokio::test]
async fn call_ends_with_unavailable_when_its_controller_stops() {
    let authority = TestCa::new();
    let server = FakeServer::start().await.unwrap();
    let controller = tls_front(authority.controller(), server.address()).await;
    let agent = TestAgent::new(authority, vec![controller.host_port()]);
    agent.issue_certificate();
    let mut call = Call::open(&agent, ADS_PATH).await;
    assert!(!call.response.headers().contains_key("grpc-status"));
    controller.stop().await;
    let status = call.status().await;
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("was closed"), "{status}");
    // No other controller exists.
    let status = Call::open(&agent, ADS_PATH).await.status().await;
    assert_eq!(status.code(), Code::Unavailable);
    let expected = "no controller is reachable";
    assert!(status.message().contains(expected), "{status}");
}

/// Starts an xDS server with one listener.
async fn server_with_listener() -> FakeServer {
    let server = FakeServer::start().await.unwrap();
    let listener = Listener {
        name: "out/a:80".into(),
        ..Listener::default()
    };
    server.set("out/a:80", &listener);
    server
}

#[tokio::test]
async fn stream_fails_over_if_controller_dies_before_responding() {
    let authority = TestCa::new();
    let server = server_with_listener().await;
    // The first controller accepts requests but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first = tls_front(authority.controller(), silent.local_addr().unwrap()).await;
    let second = tls_front(authority.controller(), server.address()).await;
    let addresses = vec![first.host_port(), second.host_port()];
    let second = second.stop().await;
    let agent = TestAgent::new(authority, addresses);
    agent.issue_certificate();
    let mut client = client();
    client
        .subscribe(TypeUrl::Listener, &["out/a:80"])
        .await
        .unwrap();
    let channel = agent.channel().await;
    let kill_first = async {
        let (mut stream, _) = silent.accept().await.unwrap();
        let mut received = Vec::new();
        while !received.windows(8).any(|bytes| bytes == b"out/a:80") {
            assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
        }
        let second = tls_front_on(second, agent.authority.controller(), server.address()).await;
        first.stop().await;
        second
    };
    let (opened, _second) = tokio::join!(client.reconnect(channel), kill_first);
    opened.unwrap();
    assert_eq!(client.receive_and_ack().await.unwrap().resources.len(), 1);
}

#[tokio::test]
async fn partial_request_is_replayed_in_full_on_failover() {
    let authority = TestCa::new();
    let server = server_with_listener().await;
    let first = tls_front(authority.controller(), server.address()).await;
    let second = tls_front(authority.controller(), server.address()).await;
    let addresses = vec![first.host_port(), second.host_port()];
    let second = second.stop().await;
    let agent = TestAgent::new(authority, addresses);
    agent.issue_certificate();
    let request = DeltaDiscoveryRequest {
        node: Some(Node::default()),
        type_url: TypeUrl::Listener.to_string(),
        resource_names_subscribe: vec!["out/a:80".to_owned()],
        ..DeltaDiscoveryRequest::default()
    };
    let message = request.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let mut bytes = Bytes::from([&[0_u8][..], &length, &message].concat());
    let rest = bytes.split_off(9);
    let mut call = Call::open(&agent, ADS_PATH).await;
    call.frames.send(Ok(Frame::data(bytes))).await.unwrap();
    let _second = tls_front_on(second, agent.authority.controller(), server.address()).await;
    first.stop().await;
    call.frames.send(Ok(Frame::data(rest))).await.unwrap();
    let response = call.next().await.unwrap().into_data().unwrap();
    assert!(response.windows(8).any(|bytes| bytes == b"out/a:80"));
}

#[tokio::test]
async fn nothing_is_relayed_without_a_certificate() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    let status = Call::open(&agent, LRS_PATH).await.status().await;
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("no certificate yet"), "{status}");
}

#[tokio::test]
async fn other_services_are_not_relayed() {
    let (agent, echo, _controller) = with_echo_controller().await;
    for path in ["/maille.v1.Identity/Certify", "/x", "/"] {
        let status = Call::open(&agent, path).await.status().await;
        assert_eq!(status.code(), Code::Unimplemented, "{path}");
        // The message comes from the agent, not from the controller.
        assert!(status.message().contains("the agent serves"), "{status}");
    }
    assert!(echo.0.lock().is_empty());
}

#[tokio::test]
async fn renewal_closes_calls_opened_with_the_old_certificate() {
    let (agent, echo, _controller) = with_echo_controller().await;
    let mut call = Call::open(&agent, LRS_PATH).await;
    call.send(b"x").await;
    assert!(call.next().await.unwrap().is_data());
    agent.issue_certificate();
    assert_eq!(call.status().await.code(), Code::Unavailable);
    let again = Call::open(&agent, LRS_PATH).await;
    again.send(b"x").await;
    assert_eq!(echo.0.lock().len(), 2);
}

#[tokio::test]
async fn renewal_replays_calls_that_have_no_response_yet() {
    let (agent, echo, _controller) = with_echo_controller().await;
    let mut call = Call::open(&agent, LRS_PATH).await;
    agent.issue_certificate();
    let again = || (echo.0.lock().len() == 2).then_some(());
    eventually("a second call", again).await;
    call.send(b"x").await;
    assert!(call.next().await.unwrap().is_data());
    let finished = tokio::time::timeout(Duration::from_secs(10), echo.1.cancelled());
    finished.await.expect("the first call did not end");
}

#[tokio::test]
async fn rejected_call_does_not_affect_other_calls() {
    let (agent, _echo, _controller) = with_echo_controller().await;
    let mut call = Call::open(&agent, LRS_PATH).await;
    call.send(b"x").await;
    assert!(call.next().await.unwrap().is_data());
    let status = Call::open(&agent, ADS_PATH).await.status().await;
    assert_eq!(status.message(), "not here");
    call.send(b"y").await;
    assert!(call.next().await.unwrap().is_data());
}

#[tokio::test]
async fn relaying_stops_once_the_workload_is_withdrawn() {
    let (agent, _echo, _controller) = with_echo_controller().await;
    let mut call = Call::open(&agent, LRS_PATH).await;
    call.send(b"x").await;
    assert!(call.next().await.unwrap().is_data());
    agent
        .registration
        .send_replace(RegistrationState::Withdrawn);
    assert_eq!(call.status().await.code(), Code::Unavailable);
    let status = Call::open(&agent, LRS_PATH).await.status().await;
    assert!(status.message().contains("is withdrawn"), "{status}");
}

#[tokio::test]
async fn relaying_waits_for_the_workload_to_register() {
    let (agent, _echo, _controller) = with_echo_controller().await;
    agent.registration.send_replace(RegistrationState::Unknown);
    let limit = Duration::from_millis(300);
    let early = tokio::time::timeout(limit, Call::open(&agent, LRS_PATH)).await;
    assert!(early.is_err(), "the call was relayed before registration");
    agent
        .registration
        .send_replace(RegistrationState::Registered);
    let call = Call::open(&agent, LRS_PATH).await;
    assert!(!call.response.headers().contains_key("grpc-status"));
}

#[tokio::test]
async fn concurrent_calls_are_limited() {
    let (agent, _echo, _controller) = with_echo_controller().await;
    let mut calls = Vec::new();
    let rejection = loop {
        let mut call = Call::open(&agent, LRS_PATH).await;
        if call.response.headers().contains_key("grpc-status") {
            break call.status().await;
        }
        calls.push(call);
    };
    assert_eq!(
        (rejection.code(), calls.len()),
        (Code::ResourceExhausted, MAX_CALLS)
    );
    let metrics = agent.metrics.encode().unwrap();
    assert!(metrics.contains("agent_calls_total{outcome=\"Refused\"} 1"));
    let relayed = format!("agent_calls_total{{outcome=\"Relayed\"}} {MAX_CALLS}");
    assert!(metrics.contains(&relayed));
}

fn client() -> FakeClient {
    let claim = NodeInfo {
        namespace: "shop".into(),
        workload: "web-1".into(),
        agent: NATIVE_AGENT.into(),
        ..NodeInfo::default()
    };
    FakeClient::new(claim.to_node())
}

#[tokio::test]
async fn ads_client_reconnects_to_another_controller() {
    let authority = TestCa::new();
    let server = FakeServer::start().await.unwrap();
    let first = tls_front(authority.controller(), server.address()).await;
    let second = tls_front(authority.controller(), server.address()).await;
    let second_address = second.address;
    let addresses = vec![first.host_port(), second.host_port()];
    let agent = TestAgent::new(authority, addresses);
    agent.issue_certificate();
    // Leave only the first controller running.
    second.stop().await;
    let listener = Listener {
        name: "out/a:80".into(),
        ..Listener::default()
    };
    server.set("out/a:80", &listener);
    let mut client = client();
    client
        .subscribe(TypeUrl::Listener, &["out/a:80"])
        .await
        .unwrap();
    client.reconnect(agent.channel().await).await.unwrap();
    assert_eq!(client.receive_and_ack().await.unwrap().resources.len(), 1);

    let _second = tls_front_on(
        second_address,
        agent.authority.controller(),
        server.address(),
    )
    .await;
    first.stop().await;
    let end = client.receive_and_ack().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable);
    client.reconnect(agent.channel().await).await.unwrap();
    let renamed = Listener {
        name: "changed".into(),
        ..Listener::default()
    };
    server.set("out/a:80", &renamed);
    let received = client.receive_and_ack().await.unwrap();
    assert_eq!(received.resources.len(), 1);
}

#[tokio::test]
async fn established_client_waits_out_a_control_plane_outage() {
    let authority = TestCa::new();
    let server = server_with_listener().await;
    let controller = tls_front(authority.controller(), server.address()).await;
    let agent = TestAgent::new(authority, vec![controller.host_port()]);
    agent.issue_certificate();
    let channel = agent.channel().await;
    let mut client = client();
    client
        .subscribe(TypeUrl::Listener, &["out/a:80"])
        .await
        .unwrap();
    client.reconnect(channel.clone()).await.unwrap();
    assert_eq!(client.receive_and_ack().await.unwrap().resources.len(), 1);
    let address = controller.stop().await;
    let end = client.receive_and_ack().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable);

    let mut again = pin!(client.reconnect(channel));
    // A new client's call would have failed by then.
    let longer = FAILOVER_TIMEOUT + Duration::from_secs(2);
    let early = tokio::time::timeout(longer, again.as_mut()).await;
    assert!(early.is_err(), "the call failed early: {early:?}");
    let _controller = tls_front_on(address, agent.authority.controller(), server.address()).await;
    let opened = tokio::time::timeout(Duration::from_secs(10), again).await;
    opened
        .expect("the call was not relayed after the outage")
        .unwrap();
}
