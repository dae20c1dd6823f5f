//! Serves one outbound connection to a known destination: detects the protocol, then proxies HTTP
//! or bytes.

use super::Outbound;
use super::listeners::{Binding, BoundListener};
use crate::balance::hash;
use crate::router::{ClientInfo, OpaqueError, UpstreamConnection};
use h2::Reason;
use http::header::CONNECTION;
use http::{HeaderValue, Response};
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::Party;
use proxy_rules::filter::ClientIp;
use proxy_rules::snapshot::{InUse, Protocol};
use proxy_wire::detect::{DetectedProtocol, HEAD_START, detect_protocol, read_client_hello};
use proxy_wire::http::{
    Body, BoxedRequest, Failure, Handler, strip_hop_by_hop, strip_identity_headers,
};
use proxy_wire::tcp::Stream;
use proxy_wire::transport;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The state that the requests of one outbound connection share.
#[derive(Debug)]
struct OutboundConnection {
    outbound: Arc<Outbound>,
    name: Arc<str>,
    last: Mutex<Arc<Binding>>,
    /// Keeps the destination subscribed while the connection is open.
    _subscription: InUse,
    client: ClientInfo,
    /// The client's address, if it says more than the address from which this sidecar connects.
    distinct_address: Option<IpAddr>,
}

impl OutboundConnection {
    /// Returns the current binding, or `None` if the destination was removed.
    fn binding(&self) -> Option<Arc<Binding>> {
        let mut last = self.last.lock();
        let current = self.outbound.binding(&self.name, Some(&last))?;
        if !Arc::ptr_eq(&current, &last) {
            // The application intends the service that had the address when it connected.
            if current.listener.config.namespace != last.listener.config.namespace {
                return None;
            }
            *last = current.clone();
        }
        Some(current)
    }

    /// Returns the binding of the last request, even if the destination was removed since.
    fn last_binding(&self) -> Arc<Binding> {
        self.last.lock().clone()
    }

    /// Like [`Self::binding`], but resolves a missing destination again. It may have been evicted
    /// because more destinations are in use than a proxy can subscribe to.
    async fn binding_or_resolve(&self) -> Option<Arc<Binding>> {
        if let Some(binding) = self.binding() {
            return Some(binding);
        }
        self.outbound.resolve(&self.name).await;
        self.binding()
    }
}

impl Handler for OutboundConnection {
    fn shutdown_grace(&self) -> Option<std::time::Duration> {
        self.outbound.shared.drain.idle_grace()
    }

    /// Handles a request. An application always gets a response rather than a reset.
    async fn handle(&self, mut request: BoxedRequest) -> Result<Response<Body>, Reason> {
        let started = Instant::now();
        let Some(binding) = self.binding_or_resolve().await else {
            let (router, last) = (&self.outbound.router, self.last_binding());
            let mut response =
                router.fail(&last.listener.destination, &request, Failure::NoDestination);
            // A recreated service has a new address, which the client resolves when it reconnects.
            let headers = response.headers_mut();
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
            return Ok(response);
        };
        strip_hop_by_hop(request.headers_mut());
        // Only a proxy that has verified a peer may assert its identity.
        strip_identity_headers(request.headers_mut());
        if let Some(address) = self.distinct_address {
            request.extensions_mut().insert(ClientIp(address));
        }
        let (router, destination) = (&self.outbound.router, &binding.listener.destination);
        Ok(router
            .route(destination, &self.client, *request, started)
            .await)
    }

    fn count_rejection(&self, failure: Failure) {
        let binding = self.last_binding();
        let service = &binding.listener.destination.name;
        let shared = &self.outbound.shared;
        shared.record_rejection(Direction::Outbound, service, failure.name());
    }
}

/// Hashes the client's address for load balancing. Redirected connections come from loopback on
/// every host, so the workload's address is used for them.
fn hash_client(outbound: &Outbound, peer: Option<IpAddr>) -> u64 {
    let local = outbound.settings.addresses.borrow().first().copied();
    let address = peer.filter(|peer| !peer.is_loopback()).or(local);
    address.map_or(0, |address| hash(address.to_string().as_bytes()))
}

/// Returns whether a client's address is neither the workload's own nor the default loopback one.
fn is_distinct(outbound: &Outbound, address: &IpAddr) -> bool {
    let is_default = *address == Ipv4Addr::LOCALHOST || *address == Ipv6Addr::LOCALHOST;
    !is_default && !outbound.settings.addresses.borrow().contains(address)
}

pub(super) async fn serve(outbound: Arc<Outbound>, stream: TcpStream, name: Arc<str>) {
    let Some(binding) = outbound.binding(&name, None) else {
        return outbound.reject_unknown(stream, &name);
    };
    let (shared, listener) = (&outbound.shared, binding.listener.clone());
    let address = stream.peer_addr().ok();
    let ip = address.map(|address| address.ip());
    let identity = shared.identity();
    let client = ClientInfo {
        party: Party { address, identity },
        hash: hash_client(&outbound, ip),
        dialled: None,
    };
    let start_record = || {
        let mut recorder =
            shared.record_connection(Direction::Outbound, &listener.destination.name);
        recorder.record.client = client.party.clone();
        recorder
    };
    // Started late, because a silent client must stay cheap and each HTTP request has its own.
    let mut recorder = None;
    let mut stream = Stream::new(stream);
    let mut tentative = None;
    let connect = async || {
        let none = OpaqueError::Unavailable("the service does not exist");
        let backends = listener.backends(&[]).ok_or(none)?;
        let record = &mut recorder.insert(start_record()).record;
        let connecting = outbound
            .router
            .connect(&listener.destination, backends, &client, record);
        let UpstreamConnection { upstream, guard } = Box::pin(connecting).await?;
        tentative = Some(guard);
        Ok::<_, OpaqueError>(upstream)
    };
    let result = match listener.config.protocol {
        Protocol::Tls if !listener.config.sni_routes.is_empty() => {
            read_client_hello(&mut stream).await
        }
        Protocol::Tcp | Protocol::Tls => Ok(DetectedProtocol::Opaque.into()),
        _ => detect_protocol(&mut stream, head_start(&listener), connect).await,
    };
    let detection = match result {
        Ok(detection) => detection,
        Err(OpaqueError::Client(error)) => {
            return tracing::debug!(%error, "client disconnected before sending data");
        }
        Err(error) => {
            let recorder = recorder.unwrap_or_else(start_record);
            return outbound.reject_unreachable(stream, &error, recorder);
        }
    };
    let protocol = detection.detected;
    shared
        .metrics
        .detected(Direction::Outbound, protocol.name());
    let server_first = &listener.server_first;
    server_first.store(detection.server_first, Ordering::Relaxed);
    let subscription = shared.resolver.hold(&name);
    // This also stops counting a tentative connection that was dropped.
    let ready = detection.upstream.zip(tentative);
    let is_http = matches!(protocol, DetectedProtocol::Http1 | DetectedProtocol::Http2);
    if !is_http || listener.destination.routes.is_none() {
        let ready = ready.map(|(upstream, guard)| UpstreamConnection { upstream, guard });
        let recorder = recorder.unwrap_or_else(start_record);
        // Boxed, so that the task of a silent client stays small.
        return Box::pin(outbound.serve_opaque(&listener, &client, stream, ready, recorder)).await;
    }
    drop(recorder);
    let handler = OutboundConnection {
        outbound: outbound.clone(),
        name,
        last: Mutex::new(binding),
        _subscription: subscription,
        client,
        distinct_address: ip.filter(|ip| is_distinct(&outbound, ip)),
    };
    if protocol == DetectedProtocol::Http1 {
        shared.serve_http1(stream, pending(), handler).await;
    } else {
        let kind = transport::ClientKind::Workload;
        shared.serve_http2(stream, kind, pending(), handler).await;
    }
}

/// Returns how long to wait for the client before checking whether the server sends first. `None`
/// means indefinitely, because an HTTP client always sends first.
fn head_start(listener: &BoundListener) -> Option<Duration> {
    let server_first = listener.server_first.load(Ordering::Relaxed);
    let wait = if server_first {
        Duration::ZERO
    } else {
        HEAD_START
    };
    (listener.config.protocol == Protocol::Detect).then_some(wait)
}
