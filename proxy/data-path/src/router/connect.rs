//! Opens an opaque (TCP) connection, with failover to another endpoint if one is unreachable.

use super::clusters::{ClusterBalancer, TriedEndpoints};
use super::connect_timeout::SlowEndpoint;
use super::destination::{BoundBackend, BoundBackends, Destination};
use super::endpoint::{EndpointClient, OpaqueError};
use super::{ClientInfo, Router};
use crate::balance::{AttemptOutcome, CircuitPermit, EndpointLease, Verdict};
use proxy_core::telemetry::metrics::ConnectionGuard;
use proxy_core::telemetry::record::{DENIED, Record};
use proxy_rules::snapshot::{Endpoint, OpenConnection};
use proxy_wire::http::TunnelError;
use proxy_wire::tcp::Stream;
use std::sync::Weak;
use tokio::time::Instant;

/// Maximum number of endpoints to try for one connection.
const MAX_ATTEMPTS: usize = 3;

/// A connection to an endpoint, with its guard.
#[derive(Debug)]
pub(crate) struct UpstreamConnection {
    /// The connection.
    pub upstream: Stream,
    /// To be held until the connection closes.
    pub guard: UpstreamGuard,
}

/// A guard that counts a connection as active for load balancing, circuit breaking and load
/// reports.
#[derive(Debug)]
pub(crate) struct UpstreamGuard {
    _lease: EndpointLease<EndpointClient>,
    _permit: CircuitPermit,
    _opened: ConnectionGuard,
    /// Tells when a policy closes the connection, because its endpoint has left.
    pub connection: OpenConnection,
}

impl Router {
    /// Connects to one of the endpoints behind `backends`.
    pub(crate) async fn connect(
        &self,
        destination: &Destination,
        backends: &BoundBackends,
        client: &ClientInfo,
        record: &mut Record,
    ) -> Result<UpstreamConnection, OpaqueError> {
        let missing = || OpaqueError::Unavailable("the service does not exist");
        let backend = backends.choose(None).ok_or_else(missing)?;
        record.backend = Some(backend.name.clone());
        let cluster = backend.cluster.as_deref().ok_or_else(missing)?;
        let permit = cluster
            .try_connection()
            .map_err(|_| OpaqueError::Unavailable("the maxConnections limit is reached"))?;
        if !backend.stalls.has_room() {
            return Err(OpaqueError::Unavailable(
                "stalled streams of this service fill the proxy's memory",
            ));
        }
        let mut tried = TriedEndpoints::new();
        let (mut refreshed, mut slow, mut resumed) = (false, SlowEndpoint::None, None);
        loop {
            if cluster.lacks_healthy_endpoint() {
                return Err(OpaqueError::Unavailable(
                    "the service has no healthy endpoints",
                ));
            }
            let lease = resumed
                .take()
                .map(EndpointLease::pinned)
                .or_else(|| cluster.pick(Instant::now(), client.hash, &tried, &mut rand::rng()))
                .ok_or(OpaqueError::Unavailable("the service has no endpoints"))?;
            record.attempt(&lease.state.endpoint);
            let on_connected = || lease.record_connected(Instant::now());
            let host = (record.host.clone(), client.dialled.as_deref());
            let (endpoint, timeout) = (&lease.state.data, lease.state.data.timeout);
            let connecting = async {
                match &endpoint.tls {
                    Some(tls) if destination.originates_tls => tls.connect(timeout.limit).await,
                    _ => endpoint.connect(timeout.limit, host, on_connected).await,
                }
            };
            let is_last = refreshed && tried.len() + 1 >= MAX_ATTEMPTS;
            let has_alternative =
                || !is_last && self.has_alternative(destination, backend, &tried, &lease.state);
            let connected = tokio::select! {
                biased;
                connected = connecting => connected,
                () = timeout.failover(has_alternative) => {
                    slow.remember(&lease.state);
                    Err(OpaqueError::Unavailable("the endpoint is slow to connect"))
                }
            };
            record.is_reported_by_server = lease.state.data.reports_traffic();
            if let Some(until) = report_outcome(cluster, &lease, &connected) {
                self.shared.traffic.eject(record, until);
            }
            let counted = connected.and_then(|upstream| {
                Ok((
                    upstream,
                    self.count_connection(backend, &lease.state.endpoint)?,
                ))
            });
            let error = match counted {
                Ok((mut upstream, connection)) => {
                    upstream.charge_stalls(&backend.stalls);
                    let guard = UpstreamGuard {
                        _opened: lease.state.data.load.track_connection(),
                        _lease: lease,
                        _permit: permit,
                        connection,
                    };
                    return Ok(UpstreamConnection { upstream, guard });
                }
                // Every endpoint would deny the connection by the same policy.
                Err(error @ OpaqueError::Tunnel(TunnelError::Denied(_))) => {
                    record.server_reason = Some(DENIED);
                    return Err(error);
                }
                Err(error) => error,
            };
            self.revalidate(destination);
            tried.push(lease.state.clone());
            if tried.len() >= MAX_ATTEMPTS || !cluster.has_other(&tried) {
                if refreshed || !self.refresh_endpoints(destination, backend, &tried).await {
                    resumed = slow.resume();
                    if resumed.is_none() {
                        return Err(error);
                    }
                }
                refreshed = true;
            }
            let endpoint = lease.state.endpoint.address;
            tracing::debug!(%error, %endpoint, "cannot connect to the endpoint; trying another");
        }
    }

    /// Fails if the endpoint has left its service while the connection was being opened.
    fn count_connection(
        &self,
        backend: &BoundBackend,
        endpoint: &Endpoint,
    ) -> Result<OpenConnection, OpaqueError> {
        let resolver = &self.shared.resolver;
        let connections = resolver.connections();
        let counted = connections.open(&backend.name, endpoint, resolver.snapshots());
        counted.ok_or(OpaqueError::Unavailable(
            "the endpoint has left the service",
        ))
    }
}

/// Returns the end of the ejection that the outcome causes.
fn report_outcome(
    cluster: &ClusterBalancer,
    lease: &EndpointLease<EndpointClient>,
    connected: &Result<Stream, OpaqueError>,
) -> Option<Weak<Instant>> {
    let now = Instant::now();
    if connected.is_err() {
        lease.state.data.load.connect_failed();
    }
    let outcome = match connected {
        Ok(_) => {
            lease.record(Verdict::Success, now);
            AttemptOutcome::Success
        }
        // A policy denial does not reflect the endpoint's health.
        Err(OpaqueError::Tunnel(TunnelError::Denied(_))) => {
            lease.record(Verdict::NoEvidence, now);
            return None;
        }
        Err(_) => {
            lease.record(Verdict::Failure, now);
            AttemptOutcome::GatewayFailure
        }
    };
    cluster.report(&lease.state, outcome, now)
}
