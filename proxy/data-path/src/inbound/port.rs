//! A connection's cached view of one port: its policy, application and counters. The view is
//! rebuilt when the config changes.

use super::egress::EgressUpstream;
use super::{ConnectionAddrs, Inbound};
use crate::policy::Admission;
use crate::rate_limit::PolicyLimiter;
use crate::shared::WorkerContext;
use http::HeaderValue;
use http::request::Parts;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use proxy_core::config::HttpLimits;
use proxy_core::telemetry::metrics::{
    AuthorizationLabels, Direction, Metrics, RequestLabels, RequestMetrics,
};
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::memory::StallAccount;
use proxy_core::util::net::Dialer;
use proxy_core::util::supervise::Tasks;
use proxy_rules::policy::{
    ClientAttributes, PeerIdentity, RequestAttributes, Verdict, authorize, may_allow_requests,
    may_drain,
};
use proxy_rules::snapshot;
use proxy_rules::snapshot::{AccessLogConfig, InboundPort, Protocol, TracingConfig};
use proxy_wire::http::HttpClient;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of cached clients, shared and per peer. A host has few applications, though some
/// have hundreds of peers, and a port scan must not stay in memory.
const MAX_CACHED_CLIENTS: usize = 1_024;

/// The application's addresses, and the peer identity that the connections are dedicated to.
type PoolKey = (Vec<SocketAddr>, Option<Arc<str>>);

/// A cache of the clients, with their connection pools, of the local applications.
#[derive(Debug)]
pub(super) struct ClientCache {
    connect_timeout: Duration,
    limits: HttpLimits,
    tasks: Tasks,
    clients: Mutex<HashMap<PoolKey, Arc<HttpClient>>>,
}

impl ClientCache {
    pub(super) fn new(connect_timeout: Duration, limits: HttpLimits, tasks: Tasks) -> Self {
        Self {
            connect_timeout,
            limits,
            tasks,
            clients: Mutex::default(),
        }
    }

    pub(super) fn get(&self, key: PoolKey) -> Arc<HttpClient> {
        let mut clients = self.clients.lock();
        if let Some(application) = clients.get(&key) {
            return application.clone();
        }
        if clients.len() >= MAX_CACHED_CLIENTS {
            clients.clear();
        }
        let application = self.create(Dialer::new(key.0.clone()));
        clients.insert(key, application.clone());
        application
    }

    /// Creates an uncached client with its own connections.
    pub(super) fn create(&self, dialer: Dialer) -> Arc<HttpClient> {
        let (timeout, tasks) = (self.connect_timeout, self.tasks.clone());
        Arc::new(HttpClient::new(dialer, timeout, self.limits, tasks))
    }
}

/// The state of one port for one peer, under one version of the inbound config.
#[derive(Debug)]
pub(super) struct PortView {
    inbound: Arc<snapshot::InboundResource>,
    pub(super) port: u16,
    pub(super) policy: Arc<InboundPort>,
    pub(super) application: Option<Arc<HttpClient>>,
    /// A client whose connections carry only this peer's requests. One HTTP/2 request can make a
    /// server close the whole connection: many do so after a few hundred resets, or an oversized
    /// head.
    pub(super) http2: Option<Arc<HttpClient>>,
    /// Takes the place of the application at an egress gateway.
    pub(super) egress: Option<EgressUpstream>,
    pub(super) requests: Arc<RequestMetrics>,
    pub(super) traffic: TrafficMonitor,
    pub(super) service: Arc<str>,
    pub(super) stalls: StallAccount,
    /// The rate limit policies of the port, in the order of evaluation.
    pub(super) rate_limits: Vec<PolicyLimiter>,
    /// The value of `l5d-client-id`, if the application gets that header.
    pub(super) linkerd_client_id: Option<HeaderValue>,
    peer: Option<PeerIdentity>,
    /// The source address of the connection.
    source: IpAddr,
    metrics: Metrics,
    allowed: Arc<Counter>,
}

impl Inbound {
    /// Builds the view of a port. Returns `None` before the first config, when nothing is accepted.
    pub(super) fn view(
        &self,
        port: u16,
        addrs: ConnectionAddrs,
        peer: Option<&PeerIdentity>,
    ) -> Option<Arc<PortView>> {
        let inbound = self
            .shared
            .snapshot(|snapshot| snapshot.inbound_policies().cloned())?;
        let reach = self.reach(&inbound, port, peer);
        let application = |dedicated_to: Option<&PeerIdentity>| {
            self.application(port, addrs, reach, dedicated_to)
        };
        let service = format!("{}/{}:{port}", inbound.namespace, inbound.workload);
        let domain = inbound.linkerd_identity_domain.as_deref();
        let linkerd_name = peer.and_then(|peer| peer.linkerd_name(domain?));
        Some(Arc::new(PortView {
            application: application(None),
            http2: application(peer),
            rate_limits: limiters(&self.shared, &inbound, port),
            linkerd_client_id: linkerd_name.and_then(|name| name.try_into().ok()),
            ..PortView::new(
                &self.shared,
                inbound.clone(),
                service.into(),
                port,
                peer,
                addrs,
            )
        }))
    }

    /// Builds the view of an external service. Returns `None` unless this proxy is its gateway.
    pub(super) fn egress_view(
        &self,
        cluster: &str,
        addrs: ConnectionAddrs,
        peer: Option<&PeerIdentity>,
    ) -> Option<Arc<PortView>> {
        let shared = &self.shared;
        let inbound = shared.snapshot(|snapshot| snapshot.inbound_policies().cloned())?;
        let upstream = self.egress_upstream(cluster)?;
        let service = upstream.service.clone();
        let limits = service.policy.rate_limits.iter();
        let limiters = limits.map(|policy| shared.limiter.policy(policy, &shared.metrics));
        Some(Arc::new(PortView {
            policy: service.policy.access.clone(),
            rate_limits: limiters.collect(),
            egress: Some(upstream),
            traffic: self.egress.unreported.clone(),
            ..PortView::new(
                shared,
                inbound,
                service.name.clone(),
                service.port,
                peer,
                addrs,
            )
        }))
    }

    /// Returns whether the view matches the current config.
    pub(super) fn is_current(&self, view: &PortView) -> bool {
        let same = |inbound: &Arc<snapshot::InboundResource>| Arc::ptr_eq(inbound, &view.inbound);
        self.shared.snapshot(|snapshot| {
            snapshot.inbound.as_ref().is_some_and(same)
                && view.egress.as_ref().is_none_or(|it| it.is_in(snapshot))
        })
    }
}

/// The view under which a request was admitted.
pub(super) struct PortAdmission(pub(super) Arc<Inbound>, pub(super) Arc<PortView>);

impl Admission for PortAdmission {
    fn shared(&self) -> &WorkerContext {
        &self.0.shared
    }

    fn client(&self) -> ClientAttributes<'_> {
        self.1.client()
    }

    fn is_current(&self) -> bool {
        self.0.is_current(&self.1)
    }

    fn policies(&self, _: &Parts) -> Vec<Arc<InboundPort>> {
        if self.1.egress.is_some() {
            let service = self.0.egress_service(&self.1.service);
            return Vec::from_iter(service.map(|service| service.policy.access.clone()));
        }
        let inbound = self.0.shared.snapshot(|snapshot| snapshot.inbound.clone());
        Vec::from_iter(inbound.map(|inbound| inbound.port(self.1.port).clone()))
    }
}

impl PortView {
    /// Creates a view with the port's policy, which leads nowhere and limits no rate.
    fn new(
        shared: &WorkerContext,
        inbound: Arc<snapshot::InboundResource>,
        service: Arc<str>,
        port: u16,
        peer: Option<&PeerIdentity>,
        addrs: ConnectionAddrs,
    ) -> Self {
        let metrics = shared.metrics.clone();
        let peer_name = peer.map_or_else(String::new, |peer| peer.id.to_string());
        let allowed = metrics.authorization(&AuthorizationLabels {
            decision: "allow",
            port,
            policy: String::new(),
            peer: peer_name.clone(),
        });
        let requests = metrics.requests(RequestLabels {
            direction: Direction::Inbound,
            service: service.to_string(),
            route: String::new(),
            backend: String::new(),
            peer: peer_name,
        });
        Self {
            // A Service may have the same name as the workload.
            stalls: StallAccount::named(&format!("inbound {service}")),
            linkerd_client_id: None,
            policy: inbound.port(port).clone(),
            rate_limits: Vec::new(),
            inbound,
            port,
            application: None,
            http2: None,
            egress: None,
            requests,
            traffic: shared.traffic.clone(),
            service,
            peer: peer.cloned(),
            source: addrs.client.ip(),
            metrics,
            allowed,
        }
    }

    pub(super) fn client(&self) -> ClientAttributes<'_> {
        ClientAttributes {
            peer: self.peer.as_ref(),
            address: self.source,
            certificate: None,
        }
    }

    /// Returns the key for log throttling. Unconfigured ports share one key, because a client may
    /// scan them all.
    pub(super) fn log_key(&self) -> String {
        if self.inbound.ports.contains_key(&self.port) {
            self.service.to_string()
        } else {
            format!("{}/{}", self.inbound.namespace, self.inbound.workload)
        }
    }

    /// Returns whether a connection that was redirected from the port may be a peer's.
    pub(super) fn accepts_mesh_tls(&self) -> bool {
        self.inbound.listening.on_application_ports
    }

    /// Returns whether the port looks for request lines without a version.
    pub(super) fn rejects_versionless_requests(&self) -> bool {
        self.inbound.rejects_versionless_requests
    }

    /// Returns whether the port has an enforced rate limit, but no declared protocol.
    pub(super) fn limits_detected_requests(&self) -> bool {
        let mut policies = self.inbound.rate_limits.iter();
        self.policy.protocol == Protocol::Detect
            && policies.any(|policy| !policy.audit && policy.covers(self.port))
    }

    /// Returns the access log format, if access logging is enabled.
    pub(super) fn access_log(&self) -> Option<&Arc<AccessLogConfig>> {
        self.inbound.access_log.as_ref()
    }

    /// Returns the tracing config, if tracing is enabled.
    pub(super) fn tracing(&self) -> Option<&TracingConfig> {
        self.inbound.tracing.as_deref()
    }

    /// Authorizes a request, or the whole connection, and counts the decision.
    pub(super) fn allows(&self, request: Option<RequestAttributes<'_>>) -> bool {
        self.authorize(request).is_allowed()
    }

    /// Like [`Self::allows`], but returns the verdict with the deciding policy.
    pub(super) fn authorize(&self, request: Option<RequestAttributes<'_>>) -> Verdict<'_> {
        self.count(authorize(&self.policy, self.client(), request))
    }

    /// Counts a decision.
    pub(super) fn count<'a>(&self, verdict: Verdict<'a>) -> Verdict<'a> {
        match verdict {
            Verdict::Allow(_) => {
                self.allowed.inc();
            }
            Verdict::Audit(policy) => {
                self.allowed.inc();
                self.record_decision("audit", policy);
            }
            Verdict::Deny(denial) => self.record_decision("deny", denial.policy()),
        }
        verdict
    }

    /// Records the policies that decide on the whole connection.
    pub(super) fn record_connection_verdict(&self, record: &mut Record) {
        let verdict = authorize(&self.policy, self.client(), None);
        record.policy = verdict.policy().map(Into::into);
        record.audit = verdict.audit().map(Into::into);
    }

    /// Returns whether an opaque connection that was admitted earlier may continue.
    pub(super) fn may_stay_open(&self) -> bool {
        let verdict = authorize(&self.policy, self.client(), None);
        verdict.is_allowed() || may_drain(&self.policy, &verdict, self.client(), None)
    }

    /// Authorizes a new opaque connection, without counting the decision.
    pub(super) fn still_allows(&self) -> bool {
        authorize(&self.policy, self.client(), None).is_allowed()
    }

    /// Returns how long to wait for the client before checking whether the server sends first.
    /// `None` means indefinitely. That also applies if policy may allow the client's requests but
    /// denies opaque bytes, because its first bytes then decide.
    pub(super) fn head_start(&self, delay: Duration) -> Option<Duration> {
        let speaks_first = self.policy.protocol == Protocol::Detect
            && (self.still_allows() || !may_allow_requests(&self.policy, self.client()));
        speaks_first.then_some(delay)
    }

    /// Logs and counts a deny or audit decision.
    fn record_decision(&self, decision: &'static str, policy: &str) {
        let peer = self.peer.as_ref().map_or("", |peer| &peer.id);
        tracing::debug!(
            peer,
            port = self.port,
            policy,
            decision,
            "authorization decision"
        );
        let labels = AuthorizationLabels {
            decision,
            port: self.port,
            policy: policy.to_owned(),
            peer: peer.to_owned(),
        };
        self.metrics.authorization(&labels).inc();
    }
}

/// Returns the limiters of a port's policies.
fn limiters(
    shared: &WorkerContext,
    inbound: &snapshot::InboundResource,
    port: u16,
) -> Vec<PolicyLimiter> {
    let policies = inbound.rate_limits.iter();
    policies
        .filter(|policy| policy.covers(port))
        .map(|policy| shared.limiter.policy(policy, &shared.metrics))
        .collect()
}
