//! Serves one connection to a gateway's port, within the connection limits and the timeouts.

use super::client::EdgeClient;
use super::flood::FloodDetector;
use super::limits::request_limits;
use super::opening::{OpenError, Opened, TlsSession, open};
use super::request::EdgeHandler;
use super::{GatewayServer, service_label};
use crate::connection_span::log_accepted;
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::{ConnectionLabels, Direction};
use proxy_core::util::net;
use proxy_rules::snapshot::GatewayEdge;
use proxy_wire::http;
use proxy_wire::http::{ClientTimeout, ClientWatch};
use proxy_wire::tcp::Stream;
use proxy_wire::transport::ClientKind;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::io::InspectReader;

pub(super) async fn serve(
    server: Arc<GatewayServer>,
    socket: TcpStream,
    address: SocketAddr,
    port: u16,
) {
    let (Some(gateway), Ok(local)) = (server.gateway(), socket.local_addr()) else {
        return net::reset(socket);
    };
    log_accepted(local);
    let (edge, connections) = (gateway.edge, &server.settings.shared.connections);
    let permit = connections.acquire(edge.max_connections);
    let mut client = EdgeClient {
        server,
        port,
        address,
        has_dialled_https: false,
        local: local.ip(),
        service: service_label(&gateway, port),
    };
    let Some(mut permit) = permit else {
        client.record_rejection("connection_limit");
        return net::reset(socket);
    };
    // Each phase is boxed, so that an idle connection holds only the state of its own.
    let opened = Box::pin(timeout(
        edge.header_timeout,
        open(&mut client, &mut permit, gateway, Stream::new(socket)),
    ))
    .await;
    match opened {
        Ok(Ok(Opened::Http1(stream, tls))) => {
            Box::pin(serve_http(&client, edge, stream, tls, false)).await;
        }
        Ok(Ok(Opened::Http2(stream, tls))) => {
            Box::pin(serve_http(&client, edge, stream, tls, true)).await;
        }
        Ok(Ok(Opened::Opaque(stream, mut route))) => Box::pin(route.relay(&client, stream)).await,
        Ok(Ok(Opened::Passthrough(stream, server_name))) => {
            Box::pin(super::passthrough::serve(&client, stream, &server_name)).await;
        }
        Ok(Err(OpenError::Closed)) => {}
        Ok(Err(OpenError::Rejected(reason))) => client.record_rejection(reason),
        Err(_) => client.record_rejection("header_timeout"),
    }
}

async fn serve_http(
    client: &EdgeClient,
    edge: GatewayEdge,
    stream: Stream,
    tls: Option<Box<TlsSession>>,
    is_http2: bool,
) {
    let shared = &client.server.shared;
    let _open = shared.metrics.connection(&ConnectionLabels {
        direction: Direction::Outbound,
        service: client.service.to_string(),
        protocol: "http",
        tls: if tls.is_some() { "terminated" } else { "none" },
        peer: String::new(),
    });
    let watch = Arc::new(ClientWatch::default());
    let handler = EdgeHandler {
        client: client.clone(),
        tls,
        watch: watch.clone(),
        header_timeout: edge.header_timeout,
        last: Mutex::default(),
    };
    let serving = async {
        if is_http2 {
            return Box::pin(serve_http2(client, stream, &watch, handler)).await;
        }
        let (limits, work) = (request_limits(shared.limits), shared.drain.guard());
        http::serve_http1(stream, limits, work, watch.idle(), handler).await;
    };
    let expiring = async {
        loop {
            let reason = watch.expired(edge.body_timeout, edge.idle_timeout).await;
            if reason == ClientTimeout::Stalled {
                client.record_rejection("body_timeout");
            }
            if reason == ClientTimeout::Idle || !is_http2 || !watch.reset_unread_streams() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = expiring => {}
        () = serving => {}
    }
    watch.close();
}

/// Serves HTTP/2 until the connection closes, or the client floods it.
async fn serve_http2(
    client: &EdgeClient,
    stream: Stream,
    watch: &Arc<ClientWatch>,
    handler: EdgeHandler,
) {
    let shared = &client.server.shared;
    let is_flooded = Arc::new(AtomicBool::new(false));
    let path = stream.path();
    let io = InspectReader::new(stream.into_io(), {
        let (watch, is_flooded) = (watch.clone(), is_flooded.clone());
        let mut detector = FloodDetector::new();
        move |bytes: &[u8]| {
            if detector.is_flood(bytes, watch.served()) {
                is_flooded.store(true, Relaxed);
            }
        }
    });
    let capacity = (request_limits(shared.limits), shared.slots.clone());
    let (work, idle) = (shared.drain.guard(), watch.idle());
    let serving = http::serve_http2(io, path, ClientKind::Edge, capacity, work, idle, handler);
    // This needs no waker, because it is polled after the future that sets the flag.
    let flooded = poll_fn(|_| {
        if is_flooded.load(Relaxed) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    tokio::select! {
        biased;
        () = serving => {}
        () = flooded => client.record_rejection("http2_flood"),
    }
}
