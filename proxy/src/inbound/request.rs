//! One request towards the application: judged, cleaned, sent, its answer cleaned.

use super::port::PortView;
use super::{Ends, Inbound};
use crate::access_log::{self, Entry};
use crate::config::ForwardedFor;
use crate::http::{
    Asked, Body, ClientIp, FORWARDED_CLIENT, FORWARDED_FOR, Failure, Handler, Login, Waiting,
    Watch, append_forwarded_for, clean_response, forget_caller, forget_hops, is_target, rewrite,
};
use crate::http1::Verbatim;
use crate::metrics::Direction;
use crate::policy::{Path, PeerIdentity, RequestFacts, allows_paths, before_host};
use crate::snapshot::{PathMatch, PathRewrite, Protocol};
use crate::transport;
use h2::Reason;
use http::{HeaderValue, Method, Request, Response, Version};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// What one connection knows of whoever called: the same for all its requests.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) inbound: Arc<Inbound>,
    pub(super) ends: Ends,
    pub(super) peer: Option<PeerIdentity>,
    /// When its certificate ends.
    certified_until: Option<Instant>,
    /// What the application is told of a verified peer.
    forwarded: Option<HeaderValue>,
    /// Its IP address, for `X-Forwarded-For`.
    address: HeaderValue,
    /// Views of the ports that it has called. A peer's few, so they are searched in order.
    views: Mutex<Vec<Arc<PortView>>>,
}

/// Ports that one connection remembers; a peer that calls more pays for it.
const VIEWS: usize = 16;

impl Caller {
    /// A peer comes with the time for which its certificate is still good.
    pub(super) fn new(
        inbound: Arc<Inbound>,
        ends: Ends,
        peer: Option<(PeerIdentity, Duration)>,
    ) -> Arc<Self> {
        let (peer, valid) = peer.unzip();
        let own = inbound
            .shared
            .mesh
            .borrow()
            .as_ref()
            .map(|mesh| mesh.identity().id.clone());
        let forwarded = peer.as_ref().and_then(|peer| {
            let by = own.map_or_else(String::new, |own| format!("By={own};"));
            HeaderValue::try_from(format!("{by}URI={}", peer.id)).ok()
        });
        Arc::new(Self {
            inbound,
            ends,
            peer,
            certified_until: valid.map(|valid| Instant::now() + valid),
            forwarded,
            address: header_value(ends.client.ip()),
            views: Mutex::default(),
        })
    }

    /// Waits for the end of its certificate: it takes no request after that.
    pub(super) async fn lapses(&self) {
        match self.certified_until {
            Some(until) => tokio::time::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }

    /// What holds for a port now.
    pub(super) fn view(&self, port: u16) -> Option<Arc<PortView>> {
        let mut views = self.views.lock().unwrap_or_else(PoisonError::into_inner);
        let place = views.iter().position(|view| view.port == port);
        if let Some(place) = place {
            if self.inbound.current(&views[place]) {
                return Some(views[place].clone());
            }
            views.swap_remove(place);
        }
        let view = self.inbound.view(port, self.ends, self.peer.as_ref())?;
        if views.len() >= VIEWS {
            views.clear();
        }
        views.push(view.clone());
        Some(view)
    }

    /// Answers one request to a port.
    pub(super) async fn answer(&self, port: u16, request: Request<Body>) -> Response<Body> {
        self.serve(port, request).await.0
    }

    /// The same for a peer: where the application broke off, its sidecar is told by a reset, as it is the one that retries.
    pub(super) async fn answer_peer(
        &self,
        port: u16,
        request: Request<Body>,
    ) -> Result<Response<Body>, Reason> {
        let (response, failure) = self.serve(port, request).await;
        match failure.and_then(Failure::reason) {
            None => Ok(response),
            // Dropped, the response is counted like any other.
            Some(reason) => Err(reason),
        }
    }

    /// The answer, and why it is the proxy's own where it is.
    async fn serve(
        &self,
        port: u16,
        mut request: Request<Body>,
    ) -> (Response<Body>, Option<Failure>) {
        let started = Instant::now();
        let asked = Asked::of(&request);
        let Some(view) = self.view(port) else {
            // Nobody has looked at it: a peer's sidecar asks another endpoint.
            return (Failure::Refused.response(asked), Some(Failure::Refused));
        };
        let mut entry = self.request_entry(&view, &mut request);
        let waiting = Waiting::new(&view.requests, asked.grpc, started);
        let forwarded = self.forward(&view, request, &mut entry).await;
        waiting.answered();
        let (response, failure) = match forwarded {
            Ok(response) => (response, None),
            Err(failure) => {
                let metrics = &self.inbound.shared.metrics;
                metrics.error(Direction::Inbound, &view.service, failure.name());
                (failure.response(asked), Some(failure))
            }
        };
        if let Some(entry) = &mut entry {
            entry.answered(&response, failure.map(Failure::name));
        }
        let watch = Watch::new(view.requests.clone(), &response, asked.grpc, started);
        let watch = watch.logging(entry);
        (response.map(|body| body.watched(watch)), failure)
    }

    /// What becomes the request's line in the access log, where there is one.
    fn request_entry(&self, view: &PortView, request: &mut Request<Body>) -> Option<Box<Entry>> {
        let log = &self.inbound.shared.access_log;
        let entry = log.request(view.access_log()?, self.logged(view), request);
        request.body_mut().count_in(&entry.received);
        Some(entry)
    }

    /// As the access log knows it.
    pub(super) fn logged(&self, view: &PortView) -> access_log::Caller {
        access_log::Caller {
            address: self.ends.client,
            peer: self.peer.as_ref().map(|peer| peer.id.clone()),
            service: view.service.clone(),
        }
    }

    async fn forward(
        &self,
        view: &PortView,
        mut request: Request<Body>,
        entry: &mut Option<Box<Entry>>,
    ) -> Result<Response<Body>, Failure> {
        let (method, path) = (request.method(), request.uri().path());
        // Lenient servers take `GET admin` for `/admin`, which no rule has seen, and the 200 of one that answers any method would begin a tunnel behind
        // the rules. `*` is for OPTIONS (RFC 9112 §3.2.4): what an application does with every path it may do with this one, too, and no rule for `/*`
        // has it.
        let is_misplaced = path == "*" && method != Method::OPTIONS;
        if !is_target(request.uri(), method) || is_misplaced {
            return Err(Failure::BadRequest);
        }
        let facts = RequestFacts {
            method: method.as_str(),
            path: Path::of(path),
        };
        let verdict = view.judged(Some(facts));
        if let Some(entry) = entry {
            entry.judged(verdict.policy());
            entry.audited(verdict.audit());
        }
        if !verdict.lets_in() {
            return Err(Failure::Denied);
        }
        // Of `//public/admin` some servers read `/admin` (Node's `new URL`), and `/public/admin` is allowed.
        if allows_paths(&view.policy)
            && let Some(slashes) = before_host(request.uri().path())
        {
            let all = PathMatch::Prefix(slashes.into());
            let one = rewrite(request.uri(), &all, &PathRewrite::Prefix("/".into()));
            *request.uri_mut() = one.ok_or(Failure::BadRequest)?;
        }
        if !view.policy.rules.is_empty() {
            let uri = request.uri().clone();
            if let Some(verbatim) = request.extensions_mut().get_mut::<Verbatim>() {
                verbatim.require_path(uri.path());
            }
        }
        let headers = request.headers_mut();
        forget_hops(headers);
        forget_caller(headers);
        if let Some(forwarded) = &self.forwarded {
            headers.insert(FORWARDED_CLIENT, forwarded.clone());
        }
        self.forward_address(&mut request);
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
        // How much waits for an application is bounded where it comes from.
        let answered = application.exchange(request, || Ok(())).await;
        let mut response = answered.map_err(|unserved| unserved.failure())?;
        clean_response(&mut response);
        Ok(response)
    }

    fn forward_address(&self, request: &mut Request<Body>) {
        let address = match self.inbound.settings.client_address.forwarded_for {
            ForwardedFor::Off => return,
            // Applications trust the last entry, so it is never an address that the peer claims.
            ForwardedFor::Append => self.address.clone(),
            ForwardedFor::Add if request.headers().contains_key(FORWARDED_FOR) => return,
            ForwardedFor::Add => match request.extensions().get() {
                // Another host's loopback address means nothing here.
                Some(&ClientIp(ip)) if !ip.is_loopback() || self.ends.client.ip().is_loopback() => {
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

/// A connection whose requests all go to one port.
#[derive(Debug, Clone)]
pub(super) struct ToPort {
    pub(super) caller: Arc<Caller>,
    pub(super) port: u16,
    /// Whether requests of several clients come on it.
    pub(super) pooled: bool,
}

impl Handler for ToPort {
    /// Who has no sidecar gets an answer in any case.
    async fn handle(&self, mut request: Request<Body>) -> Result<Response<Body>, Reason> {
        if self.pooled {
            // One of them may have logged in, and the others have not.
            request.extensions_mut().remove::<Login>();
        }
        match self.caller.peer {
            Some(_) => {
                let answered = self.caller.answer_peer(self.port, request).await;
                // Whoever speaks plain HTTP knows only this reason for the same.
                answered.map_err(|reason| match u32::from(reason) {
                    transport::UNSEEN => Reason::REFUSED_STREAM,
                    _ => reason,
                })
            }
            None => Ok(self.caller.answer(self.port, request).await),
        }
    }

    fn count_rejection(&self, failure: Failure) {
        self.caller.count_rejection(self.port, failure);
    }
}
