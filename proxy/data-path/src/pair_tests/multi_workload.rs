//! Tests of the mesh port of a host with two workloads. Each serves only its own ports.
#![allow(clippy::unwrap_used)]

use crate::inbound::{Inbound, InboundDemux, InboundSettings};
use crate::pair::{TestProxy, server_snapshot};
use crate::shared::{ProcessContext, WorkerContext};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode};
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::testing::apps::{TEST_TIMEOUT, echo_server};
use proxy_core::testing::listener;
use proxy_core::util::drain::Drain;
use proxy_core::util::net;
use proxy_core::util::supervise;
use proxy_rules::snapshot::Protocol;
use proxy_wire::testing::Authority;
use proxy_wire::tls;
use proxy_wire::tls::{AbortableSocket, Alpn, TlsContext, TlsError};
use proxy_wire::transport;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_rustls::client::TlsStream;

const WEB: &str = "spiffe://mesh.test/ns/demo/sa/web";
const API: &str = "spiffe://mesh.test/ns/demo/sa/api";

/// A host with the workloads `web` and `api`, one application each, and an outside client.
struct Host {
    proxies: Vec<TestProxy>,
    process: Metrics,
    ports: [u16; 2],
    mesh: SocketAddr,
    demux: Arc<InboundDemux>,
    client_tls: TlsContext,
}

impl Host {
    fn new() -> Self {
        let authority = Authority::new();
        let listener = listener();
        let mesh = listener.local_addr().unwrap();
        let (tasks, _) = supervise::tasks();
        let process = ProcessContext {
            acceptors: Default::default(),
            metrics: Metrics::new(),
            tasks: tasks.clone(),
            drain: Drain::default(),
        };
        let applications = [echo_server(), echo_server()];
        let mut proxies = Vec::new();
        let mut inbounds = Vec::new();
        for (account, application) in ["web", "api"].into_iter().zip(applications) {
            let proxy = TestProxy::new(&authority, account, server_snapshot(Protocol::Http1));
            let settings = InboundSettings {
                client_address: Default::default(),
                applications: HashMap::from([(application.port(), None)]),
                addresses: Vec::new(),
                listen_addresses: vec![mesh],
                key_refresh: Default::default(),
                multi_workload: true,
                ..Default::default()
            };
            let shared: WorkerContext = proxy.shared.clone();
            inbounds.push(Inbound::new(shared, settings));
            proxies.push(proxy);
        }
        let metrics = process.metrics.clone();
        let demux = InboundDemux::new(process, vec![mesh], &inbounds);
        tasks.spawn(demux.clone().run(listener));
        Self {
            proxies,
            process: metrics,
            ports: applications.map(|application| application.port()),
            mesh,
            demux,
            client_tls: authority.tls_context("demo", "stranger"),
        }
    }

    /// Connects for `port`, and requires the server identity `expected`.
    async fn connect(
        &self,
        port: u16,
        expected: &str,
        alpn: Alpn,
    ) -> Result<TlsStream<AbortableSocket>, TlsError> {
        let client = self
            .client_tls
            .client_config(&expected.into(), alpn)
            .unwrap();
        let stream = net::connect(self.mesh, TEST_TIMEOUT).await.unwrap();
        tls::connect(
            self.client_tls.deny_list(),
            client,
            ("", port),
            stream,
            TEST_TIMEOUT,
        )
        .await
    }
}

/// Sends a `maille/1` request for `port`, and returns its status.
async fn request_status(tls: TlsStream<AbortableSocket>, method: Method, port: u16) -> StatusCode {
    let (mut send, connection) = h2::client::handshake(tls).await.unwrap();
    let task = tokio::spawn(connection);
    let mut request = Request::new(());
    if method == Method::CONNECT {
        *request.uri_mut() = "maille".parse().unwrap();
        let tcp = HeaderValue::from_static("tcp");
        request.headers_mut().insert(transport::FORM, tcp);
    } else {
        *request.uri_mut() = "http://any/".parse().unwrap();
    }
    *request.method_mut() = method;
    request.headers_mut().insert(transport::PORT, port.into());
    std::future::poll_fn(|context| send.poll_ready(context))
        .await
        .unwrap();
    let (response, mut body) = send.send_request(request, false).unwrap();
    body.send_data(Bytes::new(), true).ok();
    let status = tokio::time::timeout(TEST_TIMEOUT, response).await.unwrap();
    task.abort();
    status.unwrap().status()
}

#[tokio::test]
async fn each_port_is_served_by_its_workload() {
    let host = Host::new();
    let [web, api] = host.ports;
    for (port, identity, other) in [(web, WEB, API), (api, API, WEB)] {
        let tls = host.connect(port, identity, Alpn::Native).await.unwrap();
        assert_eq!(request_status(tls, Method::GET, port).await, 200);
        let refused = host.connect(port, other, Alpn::Native).await.unwrap_err();
        assert!(refused.to_string().contains(identity), "{refused}");
    }
    let counted = host.proxies[1].count("maille_requests_total", &["stranger", "2xx"]);
    assert_eq!(counted, 1.0, "each workload counts its own requests");
}

#[tokio::test]
async fn a_connection_to_one_workload_never_reaches_anothers_port() {
    let host = Host::new();
    let [web, api] = host.ports;
    for method in [Method::GET, Method::CONNECT] {
        let tls = host.connect(web, WEB, Alpn::Native).await.unwrap();
        assert_eq!(request_status(tls, method, api).await, 403);
    }
    // An undeclared port is unreachable through either workload.
    let tls = host.connect(web, WEB, Alpn::Native).await.unwrap();
    assert_eq!(
        request_status(tls, Method::GET, echo_server().port()).await,
        403
    );
    let refused = |proxy: &TestProxy| proxy.count("maille_errors_total", &["another_workload"]);
    assert_eq!(refused(&host.proxies[0]), 3.0);
    let reached = host.proxies[1].count("maille_requests_total", &["inbound"]);
    assert_eq!(reached, 0.0, "the other workload received no request");
}

#[tokio::test]
async fn undeclared_port_is_rejected_and_counted() {
    let host = Host::new();
    let undeclared = echo_server();
    let result = host.connect(undeclared.port(), WEB, Alpn::Native).await;
    assert!(result.is_err(), "{result:?}");
    let accepting = listener();
    let (client, accepted) = tokio::join!(
        net::connect(accepting.local_addr().unwrap(), TEST_TIMEOUT),
        net::accept(&accepting)
    );
    // The connection was not redirected, so its original destination is its local address.
    host.demux.clone().serve(accepted.0, accepted.1).await;
    drop(client);
    let refused = [r#"direction="inbound""#, r#"reason="no_workload""#];
    let text = host.process.encode().unwrap();
    let line = text
        .lines()
        .find(|line| refused.iter().all(|part| line.contains(part)))
        .unwrap_or_else(|| panic!("{text}"));
    assert!(line.ends_with(" 1"), "{line}");
}
