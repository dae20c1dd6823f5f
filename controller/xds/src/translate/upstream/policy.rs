//! The effective traffic policy of a service port: its `TrafficPolicy` over the mesh defaults.

use crate::names::ServicePortRef;
use controller_model::Mesh;
use controller_model::kinds::DEFAULT_AFFINITY_SECONDS;
use controller_model::kinds::fields::retry_methods::RetryMethods;
use controller_model::kinds::traffic_policy::{
    Algorithm, Balancer, Ejection, Limits, Retries, UNHEALTHY_FALLBACK_LABEL,
};
use controller_model::kinds::{Duration, Metadata, SessionAffinity, TrafficPolicySpec};
use controller_model::upgrade::{BALANCING_LEVEL, HOSTS_LEVEL};

/// Default timeout for connect plus handshake: far above any normal round trip, and well below
/// typical client timeouts.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The default when no other endpoint is left to try, so that giving up would fail the request. It
/// covers the retransmissions of a SYN after 1, 3 and 7 s.
const LAST_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A [`Balancer`] with its default filled in.
#[derive(Clone, Debug, Default)]
pub(crate) struct PortBalancer {
    pub(crate) algorithm: Algorithm,
    pub(crate) hash_header: Option<String>,
    pub(crate) slow_start: Option<Duration>,
}

/// The effective traffic settings of one port.
#[derive(Debug, Default)]
pub(crate) struct PortPolicy {
    pub(crate) balancer: PortBalancer,
    /// Set if the balancer implements the Service's session affinity.
    pub(crate) affinity_timeout: Option<Duration>,
    pub(crate) retries: Option<Retries>,
    /// The choice of the object that has `retries`.
    pub(crate) retry_methods: RetryMethods,
    pub(crate) timeout: Option<Duration>,
    pub(crate) connect_timeout: Duration,
    /// Set if the native proxy's last attempt may outlast `connect_timeout`.
    pub(crate) last_connect_timeout: Option<Duration>,
    pub(crate) ejection: Option<Ejection>,
    pub(crate) limits: Limits,
    /// Whether an opaque connection fails rather than use an unhealthy endpoint.
    pub(crate) opaque_needs_healthy: bool,
    pub(crate) closes_connections: bool,
}

/// Returns a port's effective policy. A port-specific policy overrides a service-wide one. Ties go
/// to the oldest, and then to the first by name.
pub(crate) fn policy(mesh: &Mesh, port: &ServicePortRef) -> PortPolicy {
    let configured = matching_spec(mesh, port).cloned().unwrap_or_default();
    let defaults = mesh
        .settings()
        .map(|entry| entry.object.spec.defaults.clone())
        .unwrap_or_default();
    let ejection = configured.ejection.or(defaults.ejection);
    let affinity_timeout = affinity_timeout(mesh, port).filter(|_| configured.balancer.is_none());
    let by_client = affinity_timeout.map(|_| Balancer {
        algorithm: Some(Algorithm::RingHash),
        ..Balancer::default()
    });
    let balancer = configured.balancer.or(by_client).or(defaults.balancer);
    let balancer = balancer.unwrap_or_default();
    let connect_timeout = configured.connect_timeout.or(defaults.connect_timeout);

    let has_hosts_level = mesh.level() >= HOSTS_LEVEL;
    PortPolicy {
        balancer: PortBalancer {
            algorithm: balancer.algorithm.unwrap_or(default_algorithm(mesh)),
            hash_header: balancer.hash_header,
            slow_start: balancer.slow_start,
        },
        affinity_timeout,
        // Keep a policy with zero attempts: without any policy, a sidecar retries some requests by
        // default.
        retries: configured.retries.or(defaults.retries),
        retry_methods: retry_methods(mesh, port).unwrap_or_default(),
        timeout: configured.timeout.or(defaults.timeout),
        connect_timeout: connect_timeout.unwrap_or(CONNECT_TIMEOUT),
        last_connect_timeout: connect_timeout.is_none().then_some(LAST_CONNECT_TIMEOUT),
        ejection: ejection.filter(|ejection| ejection.consecutive_errors > 0),
        limits: configured.limits.or(defaults.limits).unwrap_or_default(),
        opaque_needs_healthy: has_hosts_level && unhealthy_fallback(mesh, port) != Some(true),
        closes_connections: has_hosts_level && configured.close_connections,
    }
}

/// Reads the label that allows opaque connections to unhealthy endpoints, from the port's policy
/// or else from the settings.
pub(crate) fn unhealthy_fallback(mesh: &Mesh, port: &ServicePortRef) -> Option<bool> {
    let read = |metadata: &Metadata| metadata.labels.get(UNHEALTHY_FALLBACK_LABEL)?.parse().ok();
    let of_policy = || {
        let (name, _) = mesh.traffic_policy(&port.service, port.port)?;
        read(&mesh.traffic_policies().get(name)?.object.metadata)
    };
    of_policy().or_else(|| read(&mesh.settings()?.object.metadata))
}

/// Returns the algorithm of a balancer that names none.
pub fn default_algorithm(mesh: &Mesh) -> Algorithm {
    if mesh.level() < BALANCING_LEVEL {
        Algorithm::PeakEwma
    } else {
        Algorithm::default()
    }
}

/// Reads the label of the object that supplies a port's retries.
fn retry_methods(mesh: &Mesh, port: &ServicePortRef) -> Option<RetryMethods> {
    let metadata = match mesh.traffic_policy(&port.service, port.port) {
        Some((name, spec)) if spec.retries.is_some() => {
            &mesh.traffic_policies().get(name)?.object.metadata
        }
        _ => &mesh.settings()?.object.metadata,
    };
    RetryMethods::of(metadata)
}

/// Returns the timeout of `sessionAffinity: ClientIP`, which pins a client address to an endpoint.
fn affinity_timeout(mesh: &Mesh, port: &ServicePortRef) -> Option<Duration> {
    let spec = mesh.service(&port.service)?;
    let seconds = match spec.kubernetes_only.affinity_seconds {
        0 => DEFAULT_AFFINITY_SECONDS,
        seconds => seconds,
    };
    let is_set = spec.session_affinity == SessionAffinity::ClientIP;
    is_set.then(|| Duration::from_secs(seconds.into()))
}

fn matching_spec<'a>(mesh: &'a Mesh, port: &ServicePortRef) -> Option<&'a TrafficPolicySpec> {
    let found = mesh.traffic_policy(&port.service, port.port);
    found.map(|(_, spec)| spec)
}
