//! Test fixture: a client proxy, a server proxy and its application, on loopback with hand-written
//! snapshots.
#![allow(clippy::unwrap_used)]

use crate::shared::WorkerContext;
use crate::{inbound, outbound};
use parking_lot::Mutex;
use proxy_core::config::{ClientAddress, HttpLimits};
use proxy_core::telemetry::access_log::AccessLog;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::telemetry::trace::SpanQueue;
use proxy_core::testing::spans::tracing_config;
use proxy_core::testing::{CLIENT, OUT, SERVER, SERVICE, free_address, listener};
use proxy_core::util::drain::Drain;
use proxy_core::util::supervise;
use proxy_core::util::supervise::Tasks;
use proxy_rules::filter::Filters;
use proxy_rules::matcher::RouteMatch;
use proxy_rules::snapshot::{
    AccessLogConfig, AccessLogFormat, Backends, Balancing, Cluster, ClusterLimits,
    DestinationResolver, Endpoint, EndpointHealth, Endpoints, ExplicitListener, Forward, InUse,
    InboundPort, InboundResource, Listener, Locality, MeshAddress, MeshProtocol, MtlsMode,
    OpenConnections, Protocol, Resolution, ResolveFuture, ResourceMap, RetryPolicy,
    RevalidateFuture, Route, RouteAction, Routes, Snapshot, Upstreams,
};
use proxy_wire::http::SharedSlots;
use proxy_wire::testing::Authority;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use xds_api::opentelemetry::proto::trace::v1::Span;

/// A `DestinationResolver` whose snapshots the test publishes.
#[derive(Debug)]
pub(crate) struct FakeResolver {
    receiver: watch::Receiver<Arc<Snapshot>>,
    snapshots: watch::Sender<Arc<Snapshot>>,
    withheld: Arc<Mutex<Option<Snapshot>>>,
    upstreams: Upstreams,
    connections: OpenConnections,
}

impl DestinationResolver for FakeResolver {
    fn snapshots(&self) -> &watch::Receiver<Arc<Snapshot>> {
        &self.receiver
    }

    fn resolve<'a>(&'a self, name: &'a str, _: Instant) -> ResolveFuture<'a> {
        let found = self.current().listeners.get(name).cloned();
        Box::pin(async move { found.map_or(Resolution::Missing, Resolution::Found) })
    }

    fn hold(&self, _: &str) -> InUse {
        InUse::default()
    }

    fn is_disconnected(&self) -> bool {
        false
    }

    fn revalidate(&self, _: &str) {}

    fn revalidated<'a>(&'a self, _: &'a str, _: Instant) -> RevalidateFuture<'a> {
        if let Some(snapshot) = self.withheld.lock().take() {
            self.snapshots.send_replace(Arc::new(snapshot));
        }
        Box::pin(std::future::ready(()))
    }

    fn upstreams(&self) -> &Upstreams {
        &self.upstreams
    }

    fn connections(&self) -> &OpenConnections {
        &self.connections
    }
}

/// The shared state of one proxy.
pub(crate) struct TestProxy {
    pub(crate) snapshots: watch::Sender<Arc<Snapshot>>,
    /// A config update that the proxy receives only when it revalidates.
    pub(crate) withheld: Arc<Mutex<Option<Snapshot>>>,
    pub(crate) metrics: Metrics,
    pub(crate) tasks: Tasks,
    pub(crate) drain: Drain,
    pub(crate) shared: WorkerContext,
    lines: LogBuffer,
    spans: Mutex<mpsc::Receiver<Span>>,
}

/// An in-memory access log.
#[derive(Debug, Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl TestProxy {
    pub(crate) fn new(authority: &Authority, account: &str, snapshot: Snapshot) -> Self {
        let (snapshots, receiver) = watch::channel(Arc::new(snapshot));
        let (_, mesh) = watch::channel(Some(Arc::new(authority.tls_context("demo", account))));
        let (tasks, _) = supervise::tasks();
        let drain = Drain::default();
        let metrics = Metrics::new();
        let lines = LogBuffer::default();
        let (span_queue, spans) = SpanQueue::new(&metrics);
        let withheld: Arc<Mutex<Option<Snapshot>>> = Arc::default();
        let resolver = FakeResolver {
            receiver,
            snapshots: snapshots.clone(),
            withheld: withheld.clone(),
            upstreams: Upstreams::default(),
            connections: OpenConnections::default(),
        };
        let shared = WorkerContext {
            acceptors: Default::default(),
            resolver: Arc::new(resolver),
            tls_context: mesh,
            metrics: metrics.clone(),
            traffic: proxy_core::telemetry::traffic::TrafficMonitor::default(),
            limiter: crate::rate_limit::RateLimiter::default(),
            affinities: crate::balance::Affinities::default(),
            client_keys: proxy_wire::tls::ClientKeys::default(),
            access_log: AccessLog::with_output(&metrics, lines.clone()),
            tasks: tasks.clone(),
            drain: drain.clone(),
            spans: span_queue,
            limits: HttpLimits::default(),
            slots: SharedSlots::new(&HttpLimits::default()),
        };
        Self {
            snapshots,
            withheld,
            metrics,
            tasks,
            drain,
            shared,
            lines,
            spans: Mutex::new(spans),
        }
    }

    fn with_limits(mut self, limits: HttpLimits) -> Self {
        (self.shared.limits, self.shared.slots) = (limits, SharedSlots::new(&limits));
        self
    }

    /// Publishes a changed snapshot.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = Snapshot::clone(&self.snapshots.borrow());
        change(&mut snapshot);
        self.snapshots.send_replace(Arc::new(snapshot));
    }

    /// Traces every request.
    pub(crate) fn enable_tracing(&self) {
        self.change(|snapshot| {
            let inbound = Arc::make_mut(snapshot.inbound.as_mut().unwrap());
            inbound.tracing = Some(Arc::new(tracing_config()));
        });
    }

    /// Removes the finished spans from the queue, and returns them.
    pub(crate) fn take_spans(&self) -> Vec<Span> {
        let mut spans = self.spans.lock();
        std::iter::from_fn(|| spans.try_recv().ok()).collect()
    }

    /// Returns the lines of the access log.
    pub(crate) async fn access_log(&self) -> Vec<String> {
        self.shared.access_log.flush().await;
        let text = String::from_utf8(self.lines.0.lock().clone()).unwrap();
        text.lines().map(ToOwned::to_owned).collect()
    }

    /// Changes the snapshot, but withholds the update until the proxy revalidates.
    pub(crate) fn change_withheld(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = Snapshot::clone(&self.snapshots.borrow());
        change(&mut snapshot);
        *self.withheld.lock() = Some(snapshot);
    }

    /// Sums the series of a metric whose lines contain all of `parts`.
    pub(crate) fn count(&self, metric: &str, parts: &[&str]) -> f64 {
        let text = self.metrics.encode().unwrap();
        let is_match =
            |line: &&str| line.starts_with(metric) && parts.iter().all(|part| line.contains(part));
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        text.lines().filter(is_match).map(value).sum()
    }
}

/// A client proxy and a server proxy, with their addresses.
pub(crate) struct ProxyPair {
    pub(crate) authority: Authority,
    pub(crate) client: TestProxy,
    pub(crate) server: TestProxy,
    /// The client's explicit listener.
    pub(crate) listen: SocketAddr,
    /// The server's mesh port.
    pub(crate) mesh: SocketAddr,
    pub(crate) inbound: Arc<inbound::Inbound>,
}

fn set_endpoints(endpoints: Vec<Endpoint>) -> impl FnOnce(&mut Snapshot) {
    let endpoints = Endpoints {
        name: SERVICE.into(),
        endpoints,
    };
    |snapshot| {
        drop(
            snapshot
                .endpoints
                .insert(SERVICE.into(), Arc::new(endpoints)),
        )
    }
}

impl ProxyPair {
    /// Starts a pair in front of `application`. Both proxies treat its port as `protocol`.
    pub(crate) async fn new(application: SocketAddr, protocol: Protocol) -> Self {
        Self::configured(
            application,
            protocol,
            Default::default(),
            Default::default(),
        )
        .await
    }

    /// Like `new`, with these settings in both proxies.
    pub(crate) async fn configured(
        application: SocketAddr,
        protocol: Protocol,
        limits: HttpLimits,
        client_address: ClientAddress,
    ) -> Self {
        let authority = Authority::new();
        let mesh = listener();
        let address = mesh.local_addr().unwrap();
        let listen = free_address();
        let server =
            TestProxy::new(&authority, "api", server_snapshot(protocol)).with_limits(limits);
        let settings = inbound::InboundSettings {
            applications: HashMap::from([(application.port(), None)]),
            listen_addresses: vec![address],
            client_address,
            ..Default::default()
        };
        let inbound = inbound::Inbound::new(server.shared.clone(), settings);
        server.tasks.spawn(inbound.clone().run(mesh));
        let endpoint = endpoint(application, Some(address.port()));
        let client = TestProxy::new(
            &authority,
            "web",
            client_snapshot(listen, protocol, vec![endpoint]),
        );
        let client = client.with_limits(limits);
        let outbound =
            outbound::Outbound::new(client.shared.clone(), outbound::OutboundSettings::default());
        let (sender, ready) = oneshot::channel();
        client
            .tasks
            .spawn(outbound.reconcile_listeners(Default::default(), 1, sender));
        ready.await.unwrap();
        Self {
            authority,
            client,
            server,
            listen,
            mesh: address,
            inbound,
        }
    }

    /// Replaces the client's routes.
    pub(crate) fn route(&self, routes: Vec<Route>) {
        self.client.change(|snapshot| {
            let routes = Routes { routes };
            snapshot.routes.insert(SERVICE.into(), Arc::new(routes));
        });
    }

    /// Changes the client's cluster.
    pub(crate) fn cluster(&self, change: impl FnOnce(&mut Cluster)) {
        self.client.change(|snapshot| {
            let mut cluster = Cluster::clone(&snapshot.clusters[SERVICE]);
            change(&mut cluster);
            snapshot.clusters.insert(SERVICE.into(), Arc::new(cluster));
        });
    }

    /// Replaces the client's endpoints.
    pub(crate) fn endpoints(&self, endpoints: Vec<Endpoint>) {
        self.client.change(set_endpoints(endpoints));
    }

    /// Replaces the client's endpoints, but withholds the update until it revalidates.
    pub(crate) fn withhold_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.client.change_withheld(set_endpoints(endpoints));
    }

    /// Enables the server proxy's inbound access log.
    pub(crate) fn enable_access_log(&self, format: AccessLogFormat) {
        self.server.change(|snapshot| {
            let mut inbound = InboundResource::clone(snapshot.inbound.as_ref().unwrap());
            inbound.access_log = Some(Arc::new(AccessLogConfig {
                fields: Vec::new(),
                headers: Vec::new(),
                logs_outbound: false,
                format,
                logged_parameters: Some(vec!["b".to_owned()]),
            }));
            snapshot.inbound = Some(Arc::new(inbound));
        });
    }

    /// Changes the server's default inbound policy.
    pub(crate) fn policy(&self, change: impl FnOnce(&mut InboundPort)) {
        self.server.change(|snapshot| {
            let mut inbound = InboundResource::clone(snapshot.inbound.as_ref().unwrap());
            let mut port = InboundPort::clone(&inbound.default);
            change(&mut port);
            inbound.default = Arc::new(port);
            snapshot.inbound = Some(Arc::new(inbound));
        });
    }
}

pub(crate) fn endpoint(address: SocketAddr, mesh_port: Option<u16>) -> Endpoint {
    Endpoint {
        rank: 0,
        address,
        namespace: "demo".into(),
        workload: "api".into(),
        locality: Locality::default(),
        priority: 0,
        health: EndpointHealth::Healthy,
        weight: 1,
        mesh: mesh_port.map(|port| MeshAddress {
            dials_application_port: false,
            remote: None,
            port,
            protocol: MeshProtocol::Native,
            identity: SERVER.into(),
        }),
        protocol: Protocol::Detect,
    }
}

/// Returns a catch-all route.
pub(crate) fn route(action: RouteAction) -> Route {
    Route {
        name: "".into(),
        matches: RouteMatch::prefix("/"),
        action,
        filters: Filters::default(),
    }
}

pub(crate) fn forward() -> Forward {
    Forward {
        backends: Arc::new(Backends::single(SERVICE)),
        timeout: None,
        retry: RetryPolicy::default(),
        faults: None,
        session: None,
        filters: Filters::default(),
    }
}

/// Returns the server proxy's snapshot.
pub(crate) fn server_snapshot(protocol: Protocol) -> Snapshot {
    let port = InboundPort {
        exported_to: Vec::new(),
        draining_rules: Vec::new(),
        protocol,
        mtls: MtlsMode::Strict,
        rules: Vec::new(),
        default_deny: false,
        audited_by: None,
        jwt: None,
        auth_checks: Vec::new(),
    };
    let inbound = InboundResource {
        namespace: "demo".into(),
        workload: "api".into(),
        identity: SERVER.into(),
        egress: None,
        linkerd_identity_domain: None,
        rejects_versionless_requests: true,
        listening: Default::default(),
        loopback_requires_mtls: true,
        preload: Vec::new(),
        metrics: None,
        ports: HashMap::new(),
        default: Arc::new(port),
        upstreams: Vec::new(),
        access_log: None,
        tracing: None,
        rate_limits: Vec::new(),
    };
    Snapshot {
        inbound: Some(Arc::new(inbound)),
        ..Snapshot::default()
    }
}

/// Returns the client proxy's snapshot.
pub(crate) fn client_snapshot(
    listen: SocketAddr,
    protocol: Protocol,
    endpoints: Vec<Endpoint>,
) -> Snapshot {
    let inbound = InboundResource {
        namespace: "demo".into(),
        workload: "web".into(),
        identity: CLIENT.into(),
        egress: None,
        linkerd_identity_domain: None,
        rejects_versionless_requests: true,
        listening: Default::default(),
        loopback_requires_mtls: true,
        preload: Vec::new(),
        metrics: None,
        ports: HashMap::new(),
        default: server_snapshot(Protocol::Detect)
            .inbound
            .unwrap()
            .default
            .clone(),
        upstreams: vec![ExplicitListener {
            listen,
            target: OUT.into(),
        }],
        access_log: None,
        tracing: None,
        rate_limits: Vec::new(),
    };
    let http = !matches!(protocol, Protocol::Tcp | Protocol::Tls);
    let listener = Listener {
        name: OUT.into(),
        namespace: "demo".into(),
        service: "api".into(),
        port: 80,
        protocol,
        routes: http.then(|| SERVICE.into()),
        opaque: (!protocol.is_http()).then(|| Arc::new(Backends::single(SERVICE))),
        sni_routes: Vec::new(),
    };
    let cluster = Cluster {
        external: None,
        backend_tls: None,
        sidecars_originate_tls: false,
        is_http2: false,
        slow_start: None,
        affinity_timeout: None,
        name: SERVICE.into(),
        namespace: "demo".into(),
        service: "api".into(),
        port: 80,
        connect_timeout: Duration::from_secs(5),
        last_connect_timeout: Duration::from_secs(5),
        balancing: Balancing::default(),
        outlier: None,
        limits: ClusterLimits::default(),
        closes_connections: false,
        egress_gateway: None,
        opaque_needs_healthy: false,
    };
    let routes = Routes {
        routes: vec![route(RouteAction::Forward(forward()))],
    };
    let endpoints = Endpoints {
        name: SERVICE.into(),
        endpoints,
    };
    Snapshot {
        inbound: Some(Arc::new(inbound)),
        listeners: ResourceMap::from_iter([(OUT.into(), Arc::new(listener))]),
        routes: ResourceMap::from_iter([(SERVICE.into(), Arc::new(routes))]),
        clusters: ResourceMap::from_iter([(SERVICE.into(), Arc::new(cluster))]),
        endpoints: ResourceMap::from_iter([(SERVICE.into(), Arc::new(endpoints))]),
        ..Snapshot::default()
    }
}
