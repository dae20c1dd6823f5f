//! One connection to a known destination: what it speaks, then its requests or its bytes.

use super::Outbound;
use super::destination::Binding;
use super::opaque::{self, Connected};
use super::target::OpaqueError;
use crate::balance::hash;
use crate::detect::Detected;
use crate::detect_io::{HEAD_START, hello, open};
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

/// What one connection knows of its destination.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) outbound: Arc<Outbound>,
    name: Arc<str>,
    last: Arc<Mutex<Arc<Binding>>>,
    /// Its name is not let go while it is open.
    _used: InUse,
    /// The client's address, hashed: the same client goes to the same endpoint.
    pub(super) client: u64,
    /// The client's address, if it says more than the address from which this sidecar connects.
    pub(super) distinct_address: Option<IpAddr>,
}

impl Connection {
    /// The destination as it is now. None: it is gone.
    pub(super) fn binding(&self) -> Option<Arc<Binding>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.outbound.bindings.current(&self.name, Some(&last))?;
        if !Arc::ptr_eq(&now, &last) {
            // The application means whoever had the address when it connected.
            if now.bound.listener.namespace != last.bound.listener.namespace {
                return None;
            }
            *last = now.clone();
        }
        Some(now)
    }

    /// The same. What is gone may have been let go for others, with more of them in use than a proxy holds: it is asked for again.
    pub(super) async fn binding_or_ask(&self) -> Option<Arc<Binding>> {
        if let Some(binding) = self.binding() {
            return Some(binding);
        }
        self.outbound.resolve(&self.name).await;
        self.binding()
    }
}

impl Handler for Connection {
    /// An application gets an answer in any case.
    async fn handle(&self, request: Request<Body>) -> Result<Response<Body>, Reason> {
        Ok(super::request::answer(self, request).await)
    }

    fn count_rejection(&self, failure: Failure) {
        let binding = self.binding();
        let service = binding.as_ref().map_or("", |it| &it.bound.service);
        let metrics = &self.outbound.shared.metrics;
        metrics.error(Direction::Outbound, service, failure.name());
    }
}

/// Who calls, for balancers that hash it. What a host redirects comes from its loopback, as on every other host: there it is the workload.
fn client(outbound: &Outbound, peer: Option<IpAddr>) -> u64 {
    let own = outbound.settings.addresses.borrow().first().copied();
    let address = peer.filter(|peer| !peer.is_loopback()).or(own);
    address.map_or(0, |address| hash(address.to_string().as_bytes()))
}

/// Returns whether a client's address is neither the workload's own nor the default loopback one.
fn is_distinct(outbound: &Outbound, address: &IpAddr) -> bool {
    let is_default = *address == Ipv4Addr::LOCALHOST || *address == Ipv6Addr::LOCALHOST;
    !is_default && !outbound.settings.addresses.borrow().contains(address)
}

pub(super) async fn serve(outbound: Arc<Outbound>, stream: TcpStream, name: Arc<str>) {
    let Some(binding) = outbound.bindings.current(&name, None) else {
        return outbound.unknown(stream, &name);
    };
    let bound = binding.bound.clone();
    let peer = stream.peer_addr().map(|peer| peer.ip()).ok();
    let client = client(&outbound, peer);
    let mut stream = Stream::new(stream);
    let mut connected = None;
    let opened = match bound.listener.protocol {
        Protocol::Tls if !bound.listener.named.is_empty() => hello(&mut stream).await,
        Protocol::Tcp | Protocol::Tls => Ok(Detected::Opaque.into()),
        Protocol::Http | Protocol::Http1 | Protocol::Http2 | Protocol::Grpc => {
            open(&mut stream, None, never).await
        }
        Protocol::Detect => {
            let head_start = if bound.server_first.load(Ordering::Relaxed) {
                Duration::ZERO
            } else {
                HEAD_START
            };
            let connect = async || {
                let backends = bound.backends(&[]);
                let connecting = opaque::connect(&outbound, &bound, backends, client);
                let connecting = Box::pin(connecting);
                let Connected { upstream, held } = connecting.await?;
                connected = Some(held);
                Ok::<_, OpaqueError>(upstream)
            };
            open(&mut stream, Some(head_start), connect).await
        }
    };
    let opening = match opened {
        Ok(opening) => opening,
        Err(OpaqueError::Client(error)) => {
            return tracing::debug!(%error, "client disconnected before sending data");
        }
        Err(error) => return opaque::refuse(&outbound, &bound, stream, &error),
    };
    outbound
        .shared
        .metrics
        .detected(Direction::Outbound, opening.detected.name());
    let server_first = &bound.server_first;
    server_first.store(opening.server_first, Ordering::Relaxed);
    let shared = &outbound.shared;
    let last = Arc::new(Mutex::new(binding));
    let handler = Connection {
        _used: outbound.shared.directory.hold(&name),
        outbound: outbound.clone(),
        name,
        last,
        client,
        distinct_address: peer.filter(|peer| is_distinct(&outbound, peer)),
    };
    if opening.upstream.is_none() {
        // Nor is it counted any longer.
        connected = None;
    }
    let may_be_http = bound.routes.is_some();
    match opening.detected {
        Detected::Http1 if may_be_http => {
            return shared.serve_http1(stream, pending(), handler).await;
        }
        Detected::Http2 if may_be_http => {
            let client = transport::Client::Workload;
            return shared.serve_http2(stream, client, pending(), handler).await;
        }
        _ => {}
    }
    let ready = opening.upstream.zip(connected);
    let ready = ready.map(|(upstream, held)| Connected { upstream, held });
    // Boxed, so that the task of a silent client stays small.
    Box::pin(carry(&outbound, &bound, stream, ready, client)).await;
}

async fn carry(
    outbound: &Outbound,
    bound: &Arc<super::destination::Bound>,
    mut stream: Stream,
    ready: Option<Connected>,
    client: u64,
) {
    let backends = bound.backends(stream.buffered());
    if backends.is_empty() {
        let (reason, text) = match bound.listener.named.is_empty() {
            true => ("not_http", "non-HTTP data on an HTTP port"),
            false => ("no_route", "no route matches the TLS server name (SNI)"),
        };
        if outbound.is_news(&bound.service) {
            tracing::info!(
                service = &*bound.service,
                "rejected an outbound connection: {text}"
            );
        }
        let metrics = &outbound.shared.metrics;
        metrics.error(Direction::Outbound, &bound.service, reason);
        if bound.listener.protocol.is_http() && !stream.buffered().is_empty() {
            return reject_connection(stream, Failure::NotHttp).await;
        }
        return stream.reset();
    }
    let connected = match ready {
        Some(connected) => Ok(connected),
        None => opaque::connect(outbound, bound, backends, client).await,
    };
    match connected {
        Ok(connected) => opaque::carry(outbound, bound, stream, connected).await,
        Err(error) => opaque::refuse(outbound, bound, stream, &error),
    }
}

/// Where the client always speaks first the server is never connected before it has.
async fn never() -> Result<Stream, OpaqueError> {
    Err(OpaqueError::Unavailable(
        "the protocol requires the client to send first",
    ))
}
