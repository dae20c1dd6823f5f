//! Opaque bytes out: to an endpoint of the service, tried on others where one cannot be reached.

use super::destination::{BoundBackend, Cluster, Tried, choose};
use super::target::{OpaqueError, Target};
use super::{Outbound, destination::Bound};
use crate::balance::{Lease, Outcome, Permit};
use crate::detect::FirstLine;
use crate::http::TunnelError;
use crate::metrics::{ConnectionLabels, Direction, Opened};
use crate::shared::Shared;
use crate::tcp::{Stream, Transport, relay};
use crate::telemetry::describe;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Endpoints that are tried for one connection.
const TRIES: usize = 3;

/// A connection to an endpoint, and the count of it.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) upstream: Stream,
    pub(super) held: Held,
}

/// Counted as under way until it is dropped.
#[derive(Debug)]
pub(super) struct Held {
    lease: Lease<Target>,
    _permit: Permit,
    _opened: Opened,
}

/// Connects to one of the endpoints behind `backends`.
pub(super) async fn connect(
    outbound: &Outbound,
    bound: &Bound,
    backends: &[BoundBackend],
    key: u64,
) -> Result<Connected, OpaqueError> {
    let backend = choose(backends).map(|(_, backend)| backend);
    let cluster = backend.and_then(|BoundBackend { cluster, .. }| cluster.as_ref());
    let cluster = cluster.ok_or(OpaqueError::Unavailable("the service does not exist"))?;
    let permit = cluster
        .connection()
        .map_err(|_| OpaqueError::Unavailable("the maxConnections limit is reached"))?;
    let limit = cluster.connect_timeout();
    let mut tried = Tried::new();
    let mut settled = false;
    loop {
        let lease = cluster
            .pick(Instant::now(), key, &tried)
            .ok_or(OpaqueError::Unavailable("the service has no endpoints"))?;
        let connected = lease
            .state
            .kept
            .connect(limit, || lease.connected(Instant::now()))
            .await;
        report(cluster, &lease, &connected);
        match connected {
            Ok(upstream) => {
                let held = Held {
                    _opened: lease.state.kept.load.opened(),
                    lease,
                    _permit: permit,
                };
                return Ok(Connected { upstream, held });
            }
            // A refusal by policy is the same everywhere.
            Err(error @ OpaqueError::Tunnel(TunnelError::Refused(_))) => return Err(error),
            Err(error) => {
                outbound.shared.directory.doubt(&bound.listener.name);
                tried.push(lease.state.clone());
                if tried.len() >= TRIES || !cluster.has_other(&tried) {
                    let asked = std::mem::replace(&mut settled, true);
                    if asked || !outbound.has_news(bound, cluster, &tried).await {
                        return Err(error);
                    }
                }
                tracing::debug!(%error, endpoint = %lease.state.endpoint.address, "cannot connect to the endpoint; trying another");
            }
        }
    }
}

fn report(cluster: &Cluster, lease: &Lease<Target>, connected: &Result<Stream, OpaqueError>) {
    let now = Instant::now();
    if connected.is_err() {
        lease.state.kept.load.unopened();
    }
    let outcome = match connected {
        Ok(_) => {
            lease.answered(now);
            Outcome::Success
        }
        // Its rules are not its health.
        Err(OpaqueError::Tunnel(TunnelError::Refused(_))) => return lease.excuse(),
        Err(_) => {
            lease.failed(now);
            Outcome::GatewayFailure
        }
    };
    cluster.report(&lease.state, outcome, now);
}

/// Carries a connection until both sides have ended.
pub(super) async fn carry(
    outbound: &Outbound,
    bound: &Arc<Bound>,
    client: Stream,
    connected: Connected,
) {
    let Connected { upstream, held } = connected;
    let tls = match upstream.transport() {
        Transport::Tunnel(_) | Transport::Tls(_) => "mesh",
        Transport::Tcp(_) => "none",
    };
    let open = outbound.shared.metrics.connection(&ConnectionLabels {
        direction: Direction::Outbound,
        service: bound.service.to_string(),
        protocol: "tcp",
        tls,
        peer: held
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
        FirstLine::OVER,
        &open.metrics,
        std::future::pending(),
    )
    .await
    {
        tracing::debug!(%error, service = &*bound.service, "outbound connection failed");
    }
}

/// No endpoint could be reached: the client sees what it would have seen without a proxy.
pub(super) fn refuse(outbound: &Outbound, bound: &Bound, mut client: Stream, error: &OpaqueError) {
    if outbound.is_news(&bound.service) {
        let error = describe(error);
        tracing::info!(
            service = &*bound.service,
            "cannot connect to the service: {error}"
        );
    }
    outbound
        .shared
        .metrics
        .error(Direction::Outbound, &bound.service, "connect");
    client.reset();
}

/// Carries a connection to a destination outside the mesh.
pub(super) async fn pass(shared: &Shared, client: TcpStream, upstream: TcpStream) {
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
        FirstLine::OVER,
        &open.metrics,
        std::future::pending(),
    );
    if let Err(error) = relayed.await {
        tracing::debug!(%error, "connection to a destination outside the mesh failed");
    }
}
