//! Relays outbound opaque (TCP) connections, and rejects those that have nowhere to go.

use super::Outbound;
use super::listeners::BoundListener;
use crate::router::{ClientInfo, OpaqueError, UpstreamConnection};
use maille_process::logging::error_chain;
use proxy_core::telemetry::recorder::Recorder;
use proxy_wire::http::{Failure, reject_connection};
use proxy_wire::tcp::{FirstLine, Stream, relay};

impl Outbound {
    /// Relays a connection to an endpoint of `listener`, over `ready` if that is connected already.
    pub(super) async fn serve_opaque(
        &self,
        listener: &BoundListener,
        client: &ClientInfo,
        mut stream: Stream,
        ready: Option<UpstreamConnection>,
        mut recorder: Box<Recorder>,
    ) {
        let destination = &listener.destination;
        let Some(backends) = listener.backends(stream.buffered()) else {
            let (failure, text) = if listener.config.sni_routes.is_empty() {
                (Failure::NotHttp, "non-HTTP data on an HTTP port")
            } else {
                (
                    Failure::NoRoute,
                    "no route matches the TLS server name (SNI)",
                )
            };
            // A client that sent nothing was only checking whether the port is open.
            if failure == Failure::NotHttp && stream.buffered().is_empty() {
                return stream.reset();
            }
            if self.should_log(&destination.name) {
                let service = &*destination.name;
                tracing::info!(service, "rejected an outbound connection: {text}");
            }
            recorder.fail(failure.name());
            if listener.config.protocol.is_http() && !stream.buffered().is_empty() {
                return reject_connection(stream, Failure::NotHttp).await;
            }
            return stream.reset();
        };
        let record = &mut recorder.record;
        let connected = match ready {
            Some(connected) => Ok(connected),
            None => {
                self.router
                    .connect(destination, backends, client, record)
                    .await
            }
        };
        match connected {
            // It may have been opened before the client's first byte.
            Ok(UpstreamConnection { guard, .. }) if guard.connection.is_evicted() => stream.reset(),
            Ok(UpstreamConnection {
                upstream,
                mut guard,
            }) => {
                let evicted = guard.connection.evicted();
                self.relay(stream, upstream, recorder, evicted).await;
            }
            Err(error) => self.reject_unreachable(stream, &error, recorder),
        }
    }

    /// Relays a connection until both sides have closed, or `evicted` completes.
    pub(super) async fn relay(
        &self,
        client: Stream,
        upstream: Stream,
        mut recorder: Box<Recorder>,
        evicted: impl Future<Output = ()>,
    ) {
        let open = recorder.open(&self.shared.metrics);
        if let Err(error) = relay(client, upstream, FirstLine::DONE, &open.metrics, evicted).await {
            let service = &*recorder.record.service;
            tracing::debug!(%error, service, "outbound connection failed");
        }
    }

    /// Resets the client when no endpoint is reachable, as would happen without a proxy.
    pub(super) fn reject_unreachable(
        &self,
        mut client: Stream,
        error: &OpaqueError,
        recorder: Box<Recorder>,
    ) {
        let service = &*recorder.record.service;
        if self.should_log(service) {
            let error = error_chain(error);
            tracing::info!(service, "cannot connect to the service: {error}");
        }
        recorder.fail(Failure::Connect.name());
        client.reset();
    }
}
