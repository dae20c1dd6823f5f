//! How a port of a service is called: its `TrafficPolicy`, and the mesh's defaults for what that leaves out.

use crate::model::kinds::traffic_policy::{Algorithm, Balancer, Ejection, Limits, Retries};
use crate::model::kinds::{Duration, SessionAffinity, TrafficPolicySpec};
use crate::model::{Mesh, Name};
use crate::xds::names::ServicePortRef;

/// For a connect and the handshake, where nothing else is said: far above any sane round trip, well below a client's own patience.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What holds for one port.
#[derive(Debug, Default)]
pub(in crate::xds) struct PortPolicy {
    pub(in crate::xds) balancer: Balancer,
    pub(in crate::xds) retries: Option<Retries>,
    pub(in crate::xds) timeout: Option<Duration>,
    pub(in crate::xds) connect_timeout: Duration,
    pub(in crate::xds) ejection: Option<Ejection>,
    pub(in crate::xds) limits: Limits,
}

/// The policy in force. A policy for the port wins over one for all ports; among equals the first by name.
pub(in crate::xds) fn policy(mesh: &Mesh, port: &ServicePortRef) -> PortPolicy {
    let configured = matching_spec(mesh, port).cloned().unwrap_or_default();
    let defaults = mesh
        .settings()
        .map(|entry| entry.object.spec.defaults.clone())
        .unwrap_or_default();
    let ejection = configured.ejection.or(defaults.ejection);
    PortPolicy {
        balancer: configured
            .balancer
            .or_else(|| affinity(mesh, port))
            .or(defaults.balancer)
            .unwrap_or_default(),
        // Without attempts, too: a sidecar that is told of no policy repeats some requests by itself.
        retries: configured.retries.or(defaults.retries),
        timeout: configured.timeout.or(defaults.timeout),
        connect_timeout: configured
            .connect_timeout
            .or(defaults.connect_timeout)
            .unwrap_or(CONNECT_TIMEOUT),
        ejection: ejection.filter(|ejection| ejection.consecutive_errors > 0),
        limits: configured.limits.or(defaults.limits).unwrap_or_default(),
    }
}

/// What a service says of itself: whoever calls from one address stays with an endpoint.
fn affinity(mesh: &Mesh, port: &ServicePortRef) -> Option<Balancer> {
    let spec = &mesh.services().get(&port.service)?.object.spec;
    (spec.session_affinity == SessionAffinity::ClientIP).then(|| Balancer {
        algorithm: Algorithm::RingHash,
        ..Balancer::default()
    })
}

fn matching_spec<'a>(mesh: &'a Mesh, port: &ServicePortRef) -> Option<&'a TrafficPolicySpec> {
    let namespace = &port.service.namespace;
    let policies = mesh
        .traffic_policies()
        .range(Name::new(namespace.as_str(), "")..);
    let in_namespace = policies.take_while(|(name, _)| name.namespace == *namespace);
    let specs = in_namespace.map(|(_, entry)| &entry.object.spec);
    let targeting = specs.filter(|spec| spec.target_ref.name == port.service.name);
    let mut service_wide = None;
    for spec in targeting {
        match spec.target_ref.port {
            Some(number) if number == port.port => return Some(spec),
            None if service_wide.is_none() => service_wide = Some(spec),
            _ => {}
        }
    }
    service_wide
}
