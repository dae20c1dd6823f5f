//! Serves one outbound connection to a known destination: detects the protocol, then proxies HTTP
//! or bytes.

use super::Outbound;
use super::destination::DestinationBinding;
use super::opaque::{self, UpstreamConnection};
use super::target::OpaqueError;
use crate::balance::hash;
use crate::detect::{DetectedProtocol, HEAD_START, detect_protocol, read_client_hello};
use crate::http::{Body, Failure, Handler, reject_connection};
use crate::metrics::Direction;
use crate::snapshot::{InUse, Protocol};
use crate::tcp::Stream;
use crate::transport;
use h2::Reason;
use http::{Request, Response};
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;

/// The state that the requests of one outbound connection share.
#[derive(Debug, Clone)]
pub(super) struct OutboundConnection {
    pub(super) outbound: Arc<Outbound>,
    name: Arc<str>,
    last: Arc<Mutex<Arc<DestinationBinding>>>,
    /// Keeps the destination subscribed while the connection is open.
    _subscription: InUse,
    /// The hash of the client's address, for session affinity.
    pub(super) client_hash: u64,
    /// The client's address, if it says more than the address from which this sidecar connects.
    pub(super) distinct_address: Option<IpAddr>,
}

impl OutboundConnection {
    /// Returns the current binding, or `None` if the destination was removed.
    pub(super) fn binding(&self) -> Option<Arc<DestinationBinding>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let current = self
            .outbound
            .destinations
            .current(&self.name, Some(&last))?;
        if !Arc::ptr_eq(&current, &last) {
            // The application intends the service that had the address when it connected.
            if current.destination.listener.namespace != last.destination.listener.namespace {
                return None;
            }
            *last = current.clone();
        }
        Some(current)
    }

    /// Like [`Self::binding`], but resolves a missing destination again. It may have been evicted
    /// because more destinations are in use than a proxy can subscribe to.
    pub(super) async fn binding_or_resolve(&self) -> Option<Arc<DestinationBinding>> {
        if let Some(binding) = self.binding() {
            return Some(binding);
        }
        self.outbound.resolve(&self.name).await;
        self.binding()
    }
}

impl Handler for OutboundConnection {
    /// Handles a request. An application always gets a response rather than a reset.
    async fn handle(&self, request: Request<Body>) -> Result<Response<Body>, Reason> {
        Ok(super::request::handle_request(self, request).await)
    }

    fn count_rejection(&self, failure: Failure) {
        let binding = self.binding();
        let service = binding.as_ref().map_or("", |it| &it.destination.service);
        let metrics = &self.outbound.shared.metrics;
        metrics.error(Direction::Outbound, service, failure.name());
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
    let Some(binding) = outbound.destinations.current(&name, None) else {
        return outbound.reject_unknown(stream, &name);
    };
    let destination = binding.destination.clone();
    let peer = stream.peer_addr().map(|peer| peer.ip()).ok();
    let client = hash_client(&outbound, peer);
    let mut stream = Stream::new(stream);
    let mut connected = None;
    let result = match destination.listener.protocol {
        Protocol::Tls if !destination.listener.sni_routes.is_empty() => {
            read_client_hello(&mut stream).await
        }
        Protocol::Tcp | Protocol::Tls => Ok(DetectedProtocol::Opaque.into()),
        Protocol::Http | Protocol::Http1 | Protocol::Http2 | Protocol::Grpc => {
            detect_protocol(&mut stream, None, never_connect).await
        }
        Protocol::Detect => {
            let head_start = if destination.server_first.load(Ordering::Relaxed) {
                Duration::ZERO
            } else {
                HEAD_START
            };
            let connect = async || {
                let backends = destination.backends(&[]);
                let connecting = opaque::connect(&outbound, &destination, backends, client);
                let connecting = Box::pin(connecting);
                let UpstreamConnection { upstream, guard } = connecting.await?;
                connected = Some(guard);
                Ok::<_, OpaqueError>(upstream)
            };
            detect_protocol(&mut stream, Some(head_start), connect).await
        }
    };
    let detection = match result {
        Ok(detection) => detection,
        Err(OpaqueError::Client(error)) => {
            return tracing::debug!(%error, "client disconnected before sending data");
        }
        Err(error) => return opaque::reject(&outbound, &destination, stream, &error),
    };
    outbound
        .shared
        .metrics
        .detected(Direction::Outbound, detection.detected.name());
    let server_first = &destination.server_first;
    server_first.store(detection.server_first, Ordering::Relaxed);
    let shared = &outbound.shared;
    let last = Arc::new(Mutex::new(binding));
    let handler = OutboundConnection {
        _subscription: outbound.shared.resolver.hold(&name),
        outbound: outbound.clone(),
        name,
        last,
        client_hash: client,
        distinct_address: peer.filter(|peer| is_distinct(&outbound, peer)),
    };
    if detection.upstream.is_none() {
        // Stop counting the tentative connection, which was dropped.
        connected = None;
    }
    let may_be_http = destination.routes.is_some();
    match detection.detected {
        DetectedProtocol::Http1 if may_be_http => {
            return shared.serve_http1(stream, pending(), handler).await;
        }
        DetectedProtocol::Http2 if may_be_http => {
            let client = transport::ClientKind::Workload;
            return shared.serve_http2(stream, client, pending(), handler).await;
        }
        _ => {}
    }
    let ready = detection.upstream.zip(connected);
    let ready = ready.map(|(upstream, guard)| UpstreamConnection { upstream, guard });
    // Boxed, so that the task of a silent client stays small.
    Box::pin(serve_opaque(&outbound, &destination, stream, ready, client)).await;
}

async fn serve_opaque(
    outbound: &Outbound,
    destination: &Arc<super::destination::Destination>,
    mut stream: Stream,
    ready: Option<UpstreamConnection>,
    client_hash: u64,
) {
    let backends = destination.backends(stream.buffered());
    if backends.is_empty() {
        let (reason, text) = match destination.listener.sni_routes.is_empty() {
            true => ("not_http", "non-HTTP data on an HTTP port"),
            false => ("no_route", "no route matches the TLS server name (SNI)"),
        };
        if outbound.should_log(&destination.service) {
            tracing::info!(
                service = &*destination.service,
                "rejected an outbound connection: {text}"
            );
        }
        let metrics = &outbound.shared.metrics;
        metrics.error(Direction::Outbound, &destination.service, reason);
        if destination.listener.protocol.is_http() && !stream.buffered().is_empty() {
            return reject_connection(stream, Failure::NotHttp).await;
        }
        return stream.reset();
    }
    let connected = match ready {
        Some(connected) => Ok(connected),
        None => opaque::connect(outbound, destination, backends, client_hash).await,
    };
    match connected {
        Ok(connected) => opaque::proxy_opaque(outbound, destination, stream, connected).await,
        Err(error) => opaque::reject(outbound, destination, stream, &error),
    }
}

/// The connector for client-first protocols, which never connect to the server tentatively.
async fn never_connect() -> Result<Stream, OpaqueError> {
    Err(OpaqueError::Unavailable(
        "the protocol requires the client to send first",
    ))
}
