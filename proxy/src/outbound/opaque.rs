//! Outbound opaque (TCP) connections, with failover to another endpoint if one is unreachable.

use super::destination::{BoundBackend, ClusterBalancer, TriedEndpoints, choose_weighted};
use super::target::{EndpointClient, OpaqueError};
use super::{Outbound, destination::Destination};
use crate::balance::{AttemptOutcome, CircuitPermit, EndpointLease};
use crate::http::TunnelError;
use crate::metrics::{ConnectionGuard, ConnectionLabels, Direction};
use crate::shared::WorkerContext;
use crate::tcp::FirstLine;
use crate::tcp::{Stream, Transport, relay};
use crate::telemetry::describe;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Maximum number of endpoints to try for one connection.
const MAX_ATTEMPTS: usize = 3;

/// A connection to an endpoint, with its guard.
#[derive(Debug)]
pub(super) struct UpstreamConnection {
    pub(super) upstream: Stream,
    pub(super) guard: UpstreamGuard,
}

/// A guard that counts a connection as active for load balancing, circuit breaking and load
/// reports.
#[derive(Debug)]
pub(super) struct UpstreamGuard {
    lease: EndpointLease<EndpointClient>,
    _permit: CircuitPermit,
    _opened: ConnectionGuard,
}

/// Connects to one of the endpoints behind `backends`.
pub(super) async fn connect(
    outbound: &Outbound,
    destination: &Destination,
    backends: &[BoundBackend],
    key: u64,
) -> Result<UpstreamConnection, OpaqueError> {
    let backend = choose_weighted(backends).map(|(_, backend)| backend);
    let cluster = backend.and_then(|BoundBackend { cluster, .. }| cluster.as_ref());
    let cluster = cluster.ok_or(OpaqueError::Unavailable("the service does not exist"))?;
    let permit = cluster
        .try_connection()
        .map_err(|_| OpaqueError::Unavailable("the maxConnections limit is reached"))?;
    let timeout = cluster.connect_timeout();
    let mut tried = TriedEndpoints::new();
    let mut refreshed = false;
    loop {
        let lease = cluster
            .pick(Instant::now(), key, &tried)
            .ok_or(OpaqueError::Unavailable("the service has no endpoints"))?;
        let connected = lease
            .state
            .data
            .connect(timeout, || lease.record_connected(Instant::now()))
            .await;
        report_outcome(cluster, &lease, &connected);
        match connected {
            Ok(upstream) => {
                let guard = UpstreamGuard {
                    _opened: lease.state.data.load.track_connection(),
                    lease,
                    _permit: permit,
                };
                return Ok(UpstreamConnection { upstream, guard });
            }
            // Every endpoint would deny the connection by the same policy.
            Err(error @ OpaqueError::Tunnel(TunnelError::Denied(_))) => return Err(error),
            Err(error) => {
                outbound
                    .shared
                    .resolver
                    .revalidate(&destination.listener.name);
                tried.push(lease.state.clone());
                if tried.len() >= MAX_ATTEMPTS || !cluster.has_other(&tried) {
                    let already_refreshed = std::mem::replace(&mut refreshed, true);
                    if already_refreshed
                        || !outbound
                            .refresh_endpoints(destination, cluster, &tried)
                            .await
                    {
                        return Err(error);
                    }
                }
                tracing::debug!(%error, endpoint = %lease.state.endpoint.address, "cannot connect to the endpoint; trying another");
            }
        }
    }
}

fn report_outcome(
    cluster: &ClusterBalancer,
    lease: &EndpointLease<EndpointClient>,
    connected: &Result<Stream, OpaqueError>,
) {
    let now = Instant::now();
    if connected.is_err() {
        lease.state.data.load.connect_failed();
    }
    let outcome = match connected {
        Ok(_) => {
            lease.record_response(now);
            AttemptOutcome::Success
        }
        // A policy denial does not reflect the endpoint's health.
        Err(OpaqueError::Tunnel(TunnelError::Denied(_))) => return lease.skip_recording(),
        Err(_) => {
            lease.record_failure(now);
            AttemptOutcome::GatewayFailure
        }
    };
    cluster.report(&lease.state, outcome, now);
}

/// Relays a connection until both sides have closed.
pub(super) async fn proxy_opaque(
    outbound: &Outbound,
    destination: &Arc<Destination>,
    client: Stream,
    connected: UpstreamConnection,
) {
    let UpstreamConnection { upstream, guard } = connected;
    let tls = match upstream.transport() {
        Transport::Tunnel(_) | Transport::Tls(_) => "mesh",
        Transport::Tcp(_) => "none",
    };
    let open = outbound.shared.metrics.connection(&ConnectionLabels {
        direction: Direction::Outbound,
        service: destination.service.to_string(),
        protocol: "tcp",
        tls,
        peer: guard
            .lease
            .state
            .endpoint
            .mesh
            .as_ref()
            .map_or_else(String::new, |mesh| mesh.identity.to_string()),
    });
    if let Err(error) = relay(
        client,
        upstream,
        FirstLine::DONE,
        &open.metrics,
        std::future::pending(),
    )
    .await
    {
        tracing::debug!(%error, service = &*destination.service, "outbound connection failed");
    }
}

/// Resets the client when no endpoint is reachable, as would happen without a proxy.
pub(super) fn reject(
    outbound: &Outbound,
    destination: &Destination,
    mut client: Stream,
    error: &OpaqueError,
) {
    if outbound.should_log(&destination.service) {
        let error = describe(error);
        tracing::info!(
            service = &*destination.service,
            "cannot connect to the service: {error}"
        );
    }
    outbound
        .shared
        .metrics
        .error(Direction::Outbound, &destination.service, "connect");
    client.reset();
}

/// Relays a connection to a destination outside the mesh.
pub(super) async fn passthrough(shared: &WorkerContext, client: TcpStream, upstream: TcpStream) {
    let open = shared.metrics.connection(&ConnectionLabels {
        direction: Direction::Outbound,
        service: String::new(),
        protocol: "tcp",
        tls: "none",
        peer: String::new(),
    });
    let relayed = relay(
        Stream::new(client),
        Stream::new(upstream),
        FirstLine::DONE,
        &open.metrics,
        std::future::pending(),
    );
    if let Err(error) = relayed.await {
        tracing::debug!(%error, "connection to a destination outside the mesh failed");
    }
}
