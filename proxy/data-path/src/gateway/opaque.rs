//! Routes, authorizes and relays the connections of TLS and TCP listeners.

use super::access::{BoundPolicy, outside_client};
use super::client::{EdgeClient, client_info};
use super::gateway_in;
use crate::router::{BoundBackends, Destination, UpstreamConnection};
use proxy_core::telemetry::record::{EndReason, Record};
use proxy_core::telemetry::recorder::Recorder;
use proxy_rules::policy::authorize;
use proxy_rules::snapshot::{GatewayListener, GatewayPolicy, ListenerProtocol};
use proxy_wire::http::Failure;
use proxy_wire::tcp::{FirstLine, Stream, relay};
use std::io::ErrorKind;
use std::sync::Arc;

/// The route of an authorized connection.
#[derive(Debug)]
pub(super) struct OpaqueRoute {
    /// Empty if there is no SNI.
    server_name: String,
    destination: Destination,
    backends: BoundBackends,
    recorder: Box<Recorder>,
}

impl OpaqueRoute {
    /// Selects a listener's route. Returns `None` after recording why the connection is rejected.
    pub(super) fn select(
        client: &EdgeClient,
        listener: &GatewayListener,
        server_name: &str,
    ) -> Option<Box<Self>> {
        let mut recorder = client.record_connection();
        match bind(client, listener, server_name, &mut recorder.record) {
            Ok((destination, backends)) => Some(Box::new(Self {
                server_name: server_name.to_owned(),
                destination,
                backends,
                recorder,
            })),
            Err(failure) => {
                client.log(&mut recorder);
                recorder.fail(failure.name());
                None
            }
        }
    }

    /// Connects to a backend, and relays the connection until both sides have closed.
    pub(super) async fn relay(&mut self, client: &EdgeClient, mut stream: Stream) {
        let (server, info) = (&client.server, client_info(client.address));
        client.log(&mut self.recorder);
        let (destination, record) = (&self.destination, &mut self.recorder.record);
        let router = &server.router;
        // Boxed, so that the task of an open connection stays small.
        let connected = Box::pin(router.connect(destination, &self.backends, &info, record)).await;
        let UpstreamConnection {
            upstream,
            mut guard,
        } = match connected {
            Ok(connected) => connected,
            Err(error) => {
                tracing::debug!(%error, "cannot connect to the route's backend");
                self.recorder.record.reason = Some(EndReason::Failed(Failure::Connect.name()));
                return stream.reset();
            }
        };
        let open = self.recorder.open(&server.shared.metrics);
        let revoked = async {
            tokio::select! {
                () = wait_until_denied(client, &self.server_name) => {}
                () = guard.connection.evicted() => {}
            }
        };
        let relayed = relay(stream, upstream, FirstLine::DONE, &open.metrics, revoked).await;
        let was_closed = relayed.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        if was_closed && !guard.connection.is_evicted() {
            self.recorder.record.reason = Some(EndReason::Revoked);
        }
    }
}

fn bind(
    client: &EdgeClient,
    listener: &GatewayListener,
    server_name: &str,
    record: &mut Record,
) -> Result<(Destination, BoundBackends), Failure> {
    let (shared, router) = (&client.server.shared, &client.server.router);
    let route = listener.connection_route(server_name);
    let route = route.ok_or(Failure::NoRoute)?;
    record.route = Some(route.name.clone());
    for policy in listener.policy.iter().chain(&route.policy) {
        authorize_connection(client, policy, record)?;
    }
    let snapshot = shared.snapshot(Arc::clone);
    let backends = route.backends.as_ref().ok_or(Failure::NoBackend)?;
    let backends = router.bind_backends(&client.service, "", backends, &snapshot);
    if !backends.has_cluster() {
        return Err(Failure::NoBackend);
    }
    let mut destination = router.bind(client.service.clone(), None, &snapshot);
    destination.originates_tls = listener.protocol == ListenerProtocol::TlsTerminate;
    Ok((destination, backends))
}

/// Applies a listener's or a route's policies to a new connection.
pub(super) fn authorize_connection(
    client: &EdgeClient,
    policy: &Arc<GatewayPolicy>,
    record: &mut Record,
) -> Result<(), Failure> {
    let (shared, attributes) = (&client.server.shared, outside_client(client.address.ip()));
    let policy = BoundPolicy::new(policy, client.port, shared);
    let verdict = policy.authorize(attributes, None, record);
    verdict.is_allowed().then_some(()).ok_or(Failure::Denied)
}

/// Completes when a policy denies an open connection. The removal of its route does not close it.
pub(super) async fn wait_until_denied(client: &EdgeClient, server_name: &str) {
    let mut snapshots = client.server.shared.resolver.snapshots().clone();
    loop {
        let gateway = gateway_in(&snapshots.borrow_and_update());
        let port = gateway.as_ref().and_then(|it| it.port(client.port));
        let listener = port.and_then(|port| port.listener(server_name));
        if listener.is_some_and(|listener| is_denied(client, listener, server_name)) {
            return;
        }
        drop(gateway);
        if snapshots.changed().await.is_err() {
            // The policy can no longer change.
            return std::future::pending().await;
        }
    }
}

fn is_denied(client: &EdgeClient, listener: &GatewayListener, server_name: &str) -> bool {
    let route = listener.connection_route(server_name);
    let of_route = route.and_then(|route| route.policy.as_ref());
    let attributes = outside_client(client.address.ip());
    let mut policies = listener.policy.iter().chain(of_route);
    policies.any(|policy| !authorize(&policy.access, attributes, None).is_allowed())
}
