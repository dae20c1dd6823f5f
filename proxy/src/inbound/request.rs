//! Inbound HTTP requests: authorization, header sanitization and forwarding to the application.

use super::port::PortView;
use super::{ConnectionAddrs, Inbound};
use crate::access_log::{self, AccessLogEntry};
use crate::config::ForwardedFor;
use crate::http::{
    Body, ClientIp, ConnectionAuth, FORWARDED_CLIENT_CERT, FORWARDED_FOR, Failure, Handler,
    PendingRequest, ResponseGuard, ResponseStyle, append_forwarded_for, is_valid_target, rewrite,
    strip_hop_by_hop, strip_response_hop_by_hop, strip_xfcc,
};
use crate::http1::Verbatim;
use crate::metrics::Direction;
use crate::policy::{
    PeerIdentity, RequestAttributes, RequestPath, has_path_allow_rules, leading_slashes,
};
use crate::snapshot::{PathMatch, PathRewrite, Protocol};
use crate::transport;
use h2::Reason;
use http::{HeaderValue, Method, Request, Response, Version};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The client of one inbound connection, shared by all its requests.
#[derive(Debug)]
pub(super) struct InboundCaller {
    pub(super) inbound: Arc<Inbound>,
    pub(super) addrs: ConnectionAddrs,
    pub(super) peer: Option<PeerIdentity>,
    /// When the peer's certificate expires.
    cert_expiry: Option<Instant>,
    /// The XFCC header value for a verified peer.
    xfcc: Option<HeaderValue>,
    /// The client's IP address, for `X-Forwarded-For`.
    address: HeaderValue,
    /// Cached views of the requested ports. There are few, so the search is linear.
    views: Mutex<Vec<Arc<PortView>>>,
}

/// Port views cached per connection. A peer that uses more ports causes cache misses.
const MAX_VIEWS: usize = 16;

impl InboundCaller {
    /// Creates a caller. `peer` includes the remaining lifetime of its certificate.
    pub(super) fn new(
        inbound: Arc<Inbound>,
        addrs: ConnectionAddrs,
        peer: Option<(PeerIdentity, Duration)>,
    ) -> Arc<Self> {
        let (peer, valid_for) = peer.unzip();
        let local_id = inbound
            .shared
            .tls_context
            .borrow()
            .as_ref()
            .map(|mesh| mesh.identity().id.clone());
        let xfcc = peer.as_ref().and_then(|peer| {
            let by = local_id.map_or_else(String::new, |local_id| format!("By={local_id};"));
            HeaderValue::try_from(format!("{by}URI={}", peer.id)).ok()
        });
        Arc::new(Self {
            inbound,
            addrs,
            peer,
            cert_expiry: valid_for.map(|valid_for| Instant::now() + valid_for),
            xfcc,
            address: header_value(addrs.client.ip()),
            views: Mutex::default(),
        })
    }

    /// Completes when the peer's certificate expires. The connection accepts no requests after
    /// that.
    pub(super) async fn cert_expired(&self) {
        match self.cert_expiry {
            Some(until) => tokio::time::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the current view of a port.
    pub(super) fn view(&self, port: u16) -> Option<Arc<PortView>> {
        let mut views = self.views.lock().unwrap_or_else(PoisonError::into_inner);
        let index = views.iter().position(|view| view.port == port);
        if let Some(index) = index {
            if self.inbound.is_current(&views[index]) {
                return Some(views[index].clone());
            }
            views.swap_remove(index);
        }
        let view = self.inbound.view(port, self.addrs, self.peer.as_ref())?;
        if views.len() >= MAX_VIEWS {
            views.clear();
        }
        views.push(view.clone());
        Some(view)
    }

    /// Responds to a request from a client without a sidecar.
    pub(super) async fn respond(&self, port: u16, request: Request<Body>) -> Response<Body> {
        self.serve(port, request).await.0
    }

    /// Responds to a peer's request. If the application fails to respond, resets the stream, so
    /// that the peer's sidecar can retry.
    pub(super) async fn respond_to_peer(
        &self,
        port: u16,
        request: Request<Body>,
    ) -> Result<Response<Body>, Reason> {
        let (response, failure) = self.serve(port, request).await;
        match failure.and_then(Failure::reset_reason) {
            None => Ok(response),
            // The dropped response is still counted.
            Some(reason) => Err(reason),
        }
    }

    /// Returns the response, and the failure if the proxy generated the response itself.
    async fn serve(
        &self,
        port: u16,
        mut request: Request<Body>,
    ) -> (Response<Body>, Option<Failure>) {
        let started = Instant::now();
        let style = ResponseStyle::from_request(&request);
        let Some(view) = self.view(port) else {
            // The request was not processed, so the client's proxy can safely retry it on another
            // endpoint.
            return (Failure::Refused.response(style), Some(Failure::Refused));
        };
        let mut entry = self.request_entry(&view, &mut request);
        let pending = PendingRequest::new(&view.requests, style.is_grpc, started);
        let result = self.forward(&view, request, &mut entry).await;
        pending.disarm();
        let (response, failure) = match result {
            Ok(response) => (response, None),
            Err(failure) => {
                let metrics = &self.inbound.shared.metrics;
                metrics.error(Direction::Inbound, &view.service, failure.name());
                (failure.response(style), Some(failure))
            }
        };
        if let Some(entry) = &mut entry {
            entry.set_response(&response, failure.map(Failure::name));
        }
        let guard = ResponseGuard::new(view.requests.clone(), &response, style.is_grpc, started);
        let guard = guard.with_log_entry(entry);
        (response.map(|body| body.with_guard(guard)), failure)
    }

    /// Starts the request's access log entry, if access logging is enabled.
    fn request_entry(
        &self,
        view: &PortView,
        request: &mut Request<Body>,
    ) -> Option<Box<AccessLogEntry>> {
        let log = &self.inbound.shared.access_log;
        let entry = log.request(view.access_log()?, self.log_info(view), request);
        request.body_mut().set_counter(&entry.received);
        Some(entry)
    }

    /// Describes the caller for the access log.
    pub(super) fn log_info(&self, view: &PortView) -> access_log::ConnectionInfo {
        access_log::ConnectionInfo {
            address: self.addrs.client,
            peer: self.peer.as_ref().map(|peer| peer.id.clone()),
            service: view.service.clone(),
        }
    }

    async fn forward(
        &self,
        view: &PortView,
        mut request: Request<Body>,
        entry: &mut Option<Box<AccessLogEntry>>,
    ) -> Result<Response<Body>, Failure> {
        let (method, path) = (request.method(), request.uri().path());
        // Lenient servers read `GET admin` as `/admin`, which no rule has checked. A 200 from a
        // server that accepts any method would open a tunnel past the rules. `*` is only for
        // OPTIONS (RFC 9112 §3.2.4): an application's catch-all handler may serve it, but no rule
        // for `/*` matches it.
        let is_invalid_asterisk = path == "*" && method != Method::OPTIONS;
        if !is_valid_target(request.uri(), method) || is_invalid_asterisk {
            return Err(Failure::BadRequest);
        }
        let facts = RequestAttributes {
            method: method.as_str(),
            path: RequestPath::parse(path),
        };
        let verdict = view.authorize(Some(facts));
        if let Some(entry) = entry {
            entry.set_policy(verdict.policy());
            entry.set_audit_policy(verdict.audit());
        }
        if !verdict.is_allowed() {
            return Err(Failure::Denied);
        }
        // Some servers read `//public/admin` as `/admin` (Node's `new URL`), but policy allowed
        // `/public/admin`.
        if has_path_allow_rules(&view.policy)
            && let Some(slashes) = leading_slashes(request.uri().path())
        {
            let prefix = PathMatch::Prefix(slashes.into());
            let normalized = rewrite(request.uri(), &prefix, &PathRewrite::Prefix("/".into()));
            *request.uri_mut() = normalized.ok_or(Failure::BadRequest)?;
        }
        if !view.policy.rules.is_empty() {
            let uri = request.uri().clone();
            if let Some(verbatim) = request.extensions_mut().get_mut::<Verbatim>() {
                verbatim.require_path(uri.path());
            }
        }
        let headers = request.headers_mut();
        strip_hop_by_hop(headers);
        strip_xfcc(headers);
        if let Some(xfcc) = &self.xfcc {
            headers.insert(FORWARDED_CLIENT_CERT, xfcc.clone());
        }
        self.set_forwarded_for(&mut request);
        match view.policy.protocol {
            Protocol::Http1 if request.version() == Version::HTTP_2 => {
                *request.version_mut() = Version::HTTP_11
            }
            Protocol::Http2 | Protocol::Grpc => *request.version_mut() = Version::HTTP_2,
            _ => {}
        }
        let application = match request.version() {
            Version::HTTP_2 => &view.http2,
            _ => &view.application,
        };
        let application = application.as_ref().ok_or(Failure::Connect)?;
        // The number of waiting requests is limited at their source.
        let result = application.exchange(request, || Ok(())).await;
        let mut response = result.map_err(|error| error.failure())?;
        strip_response_hop_by_hop(&mut response);
        Ok(response)
    }

    fn set_forwarded_for(&self, request: &mut Request<Body>) {
        let address = match self.inbound.settings.client_address.forwarded_for {
            ForwardedFor::Off => return,
            // Applications trust the last entry, so it is never an address that the peer claims.
            ForwardedFor::Append => self.address.clone(),
            ForwardedFor::Add if request.headers().contains_key(FORWARDED_FOR) => return,
            ForwardedFor::Add => match request.extensions().get() {
                // Another host's loopback address means nothing here.
                Some(&ClientIp(ip))
                    if !ip.is_loopback() || self.addrs.client.ip().is_loopback() =>
                {
                    header_value(ip)
                }
                _ => self.address.clone(),
            },
        };
        append_forwarded_for(request.headers_mut(), address);
    }

    /// Counts a request to `port` that was rejected before it could be authorized.
    pub(super) fn count_rejection(&self, port: u16, failure: Failure) {
        let view = self.view(port);
        let service = view.as_ref().map_or("", |view| &view.service);
        let metrics = &self.inbound.shared.metrics;
        metrics.error(Direction::Inbound, service, failure.name());
    }
}

fn header_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an IP address is printed as visible ASCII")
}

/// The request handler of a connection whose requests all go to one port.
#[derive(Debug, Clone)]
pub(super) struct PortHandler {
    pub(super) caller: Arc<InboundCaller>,
    pub(super) port: u16,
    /// Whether the connection carries the requests of several clients.
    pub(super) pooled: bool,
}

impl Handler for PortHandler {
    /// Handles a request. A client without a sidecar always gets a response rather than a reset.
    async fn handle(&self, mut request: Request<Body>) -> Result<Response<Body>, Reason> {
        if self.pooled {
            // One client's connection-based authentication must not apply to the others.
            request.extensions_mut().remove::<ConnectionAuth>();
        }
        match self.caller.peer {
            Some(_) => {
                let result = self.caller.respond_to_peer(self.port, request).await;
                // Plain HTTP/2 clients know only this reason for an unprocessed request.
                result.map_err(|reason| match u32::from(reason) {
                    transport::UNPROCESSED => Reason::REFUSED_STREAM,
                    _ => reason,
                })
            }
            None => Ok(self.caller.respond(self.port, request).await),
        }
    }

    fn count_rejection(&self, failure: Failure) {
        self.caller.count_rejection(self.port, failure);
    }
}
