//! Inbound HTTP requests: authorization, filters and forwarding to the application.

use super::port::{PortAdmission, PortView};
use super::{ConnectionAddrs, Inbound};
use crate::auth::CheckedRequest;
use crate::policy::{ReceivedHead, admit, wait_for_tokens};
use h2::Reason;
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::{Party, Record, RecordKind};
use proxy_core::telemetry::recorder::Recorder;
use proxy_core::telemetry::trace::SpanRole;
use proxy_rules::filter::{
    Filter, FilterContext, Filters, ForwardedForFilter, HeaderChange, HeaderChanges,
};
use proxy_rules::policy::PeerIdentity;
use proxy_wire::http::{
    Body, BoxedRequest, ConnectionAuth, FORWARDED_CLIENT_CERT, Failure, Handler, HttpClient,
    LINKERD_CLIENT_ID, ResponseGuard, ResponseStyle, failure_response, filter_response,
    request_host, reset_reason, strip_hop_by_hop, strip_identity_headers,
    strip_response_hop_by_hop,
};
use proxy_wire::transport;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The client of one inbound connection, shared by all its requests.
#[derive(Debug)]
pub(super) struct InboundCaller {
    pub(super) inbound: Arc<Inbound>,
    pub(super) addrs: ConnectionAddrs,
    pub(super) peer: Option<PeerIdentity>,
    /// Whether the client is on this host, once that was needed.
    pub(super) is_local: OnceLock<bool>,
    /// When the peer's certificate expires.
    cert_expiry: Option<Instant>,
    /// This workload's identity.
    local_id: Option<Arc<str>>,
    /// The filters that tell the application who the client is.
    filters: Filters,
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
        if let Some(peer) = &peer {
            tracing::debug!(peer = &*peer.id, "authenticated the client");
        }
        let local_id = inbound.shared.identity();
        let mode = inbound.settings.client_address.forwarded_for;
        let filters = [
            peer.as_ref()
                .and_then(|peer| xfcc_filter(local_id.as_deref(), peer)),
            ForwardedForFilter::new(mode, addrs.client.ip()).map(Filter::ForwardedFor),
        ];
        Arc::new(Self {
            inbound,
            addrs,
            peer,
            is_local: OnceLock::new(),
            cert_expiry: valid_for.map(|valid_for| Instant::now() + valid_for),
            local_id,
            filters: filters.into_iter().flatten().collect(),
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
        self.cached_view(
            |view| view.port == port && view.egress.is_none(),
            || self.inbound.view(port, self.addrs, self.peer.as_ref()),
        )
    }

    /// Returns the current view of an external service, if this proxy is its gateway.
    pub(super) fn egress_view(&self, cluster: &str) -> Option<Arc<PortView>> {
        self.cached_view(
            |view| view.egress.is_some() && *view.service == *cluster,
            || {
                self.inbound
                    .egress_view(cluster, self.addrs, self.peer.as_ref())
            },
        )
    }

    fn cached_view(
        &self,
        is_wanted: impl Fn(&PortView) -> bool,
        build: impl FnOnce() -> Option<Arc<PortView>>,
    ) -> Option<Arc<PortView>> {
        let mut views = self.views.lock();
        if let Some(index) = views.iter().position(|view| is_wanted(view)) {
            if self.inbound.is_current(&views[index]) {
                return Some(views[index].clone());
            }
            views.swap_remove(index);
        }
        let view = build()?;
        if views.len() >= MAX_VIEWS {
            views.clear();
        }
        views.push(view.clone());
        Some(view)
    }

    /// Responds to a request from a client without a sidecar.
    pub(super) async fn respond(&self, port: u16, request: BoxedRequest) -> Response<Body> {
        if let Some(probes) = self.kubelet(port).filter(|it| it.is_probe(port, &request)) {
            // Boxed, because few requests are probes.
            return Box::pin(probes.respond(port, request)).await;
        }
        self.serve(self.view(port), request).await.0
    }

    /// Returns the pod's probes, if this client may be the kubelet.
    pub(super) fn kubelet(&self, port: u16) -> Option<&Arc<super::KubeletProbes>> {
        let probes = self.inbound.settings.kubelet.as_ref();
        probes.filter(|probes| probes.may_probe(self.addrs.client.ip(), port))
    }

    /// Responds to a peer's request. If the application fails to respond, resets the stream, so
    /// that the peer's sidecar can retry.
    pub(super) async fn respond_to_peer(
        &self,
        view: Option<Arc<PortView>>,
        request: BoxedRequest,
    ) -> Result<Response<Body>, Reason> {
        let (response, failure) = self.serve(view, request).await;
        match failure.and_then(reset_reason) {
            None => Ok(response),
            // The dropped response is still counted.
            Some(reason) => Err(reason),
        }
    }

    /// Returns the response, and the failure if the proxy generated the response itself.
    async fn serve(
        &self,
        view: Option<Arc<PortView>>,
        mut request: BoxedRequest,
    ) -> (Response<Body>, Option<Failure>) {
        let style = ResponseStyle::from_request(&request);
        let Some(view) = view else {
            // The request was not processed, so the client's proxy can safely retry it on another
            // endpoint.
            return (
                failure_response(Failure::Refused, style),
                Some(Failure::Refused),
            );
        };
        let (shared, record) = (
            &self.inbound.shared,
            self.record(&view, style.record_kind()),
        );
        let mut recorder = Recorder::request(record, &view.requests, &view.traffic);
        if let Some(config) = view.access_log() {
            recorder.log_to(&shared.access_log, config);
        }
        if let Some(details) = recorder.inspect(&request) {
            request.body_mut().set_counter(&details.received);
        }
        let result = self.forward(&view, request, &mut recorder.record).await;
        let guard = ResponseGuard::new(recorder);
        match result {
            Ok(response) => (guard.attach(response), None),
            Err(failure) => (guard.fail(failure, style), Some(failure)),
        }
    }

    /// Starts the record of a request or connection from this client.
    pub(super) fn record(&self, view: &PortView, kind: RecordKind) -> Record {
        Record {
            client: Party {
                address: Some(self.addrs.client),
                identity: self.peer.as_ref().map(|peer| peer.id.clone()),
            },
            server: Party {
                address: Some((self.addrs.local, view.port).into()),
                identity: self.local_id.clone(),
            },
            ..Record::new(Direction::Inbound, kind, view.service.clone())
        }
    }

    /// Authorizes and filters a request, and sends it to the application.
    async fn forward(
        &self,
        view: &Arc<PortView>,
        request: BoxedRequest,
        record: &mut Record,
    ) -> Result<Response<Body>, Failure> {
        if let Some(egress) = &view.egress {
            record.host = Some(egress.listed_host(request_host(&request))?);
        }
        let (mut head, mut body) = request.into_parts();
        body.charge_stalls(&mut head.extensions, &view.stalls);
        if let Some(config) = view.tracing() {
            let queue = &self.inbound.shared.spans;
            record.start_trace(SpanRole::Server, config, queue, &mut head);
        }
        // Rules and rate limits must not see a forged identity either.
        strip_identity_headers(&mut head.headers);
        set_linkerd_client_id(view, &mut head.headers);
        let received = ReceivedHead::new(&head);
        let (client, refresh) = (view.client(), &self.inbound.settings.key_refresh);
        let pending = admit(&[&**view], client, refresh, (&mut head, &mut body), record)?;
        let open = received.admitted(&head, PortAdmission(self.inbound.clone(), view.clone()));
        body.fail_when_revoked(&open);
        if !pending.is_empty() {
            // Boxed, because few requests wait.
            Box::pin(wait_for_tokens(pending, record)).await?;
        }
        strip_hop_by_hop(&mut head.headers);
        // Again, because `Connection` may have named the header.
        set_linkerd_client_id(view, &mut head.headers);
        let mut context = FilterContext::default();
        let mut granted = None;
        // An external server is not told who the client is.
        let filtered = match view.egress {
            Some(_) => Ok(()),
            None => self.filters.on_request(&mut head, &mut context),
        };
        let mut response = match filtered {
            Ok(()) => {
                if !view.policy.auth_checks.is_empty() {
                    let request = CheckedRequest {
                        head: &mut head,
                        body: &mut body,
                        client: view.client(),
                        client_port: self.addrs.client.port(),
                        destination: (self.addrs.local, view.port).into(),
                        routes: None,
                    };
                    let (authenticator, checks) =
                        (&self.inbound.authenticator, &view.policy.auth_checks);
                    // Boxed, because few requests are checked.
                    match Box::pin(authenticator.enforce(checks, request, record)).await {
                        ControlFlow::Continue(headers) => granted = Some(headers),
                        ControlFlow::Break(response) => return Ok(response),
                    }
                }
                record.attempts = 1;
                body.track(record, &view.traffic);
                let mut request = Box::new(Request::from_parts(head, body));
                // The number of waiting requests is limited at their source.
                let sent = match &view.egress {
                    // Boxed, so that it takes no space in the tasks of other requests.
                    Some(egress) => Box::pin(egress.client.exchange(request, || Ok(()))).await,
                    None => {
                        let application = application(view, request.version_mut());
                        let application = application.ok_or(Failure::Connect)?;
                        application.exchange(request, || Ok(())).await
                    }
                };
                let response = sent.map_err(|error| error.failure())?;
                if view.limits_detected_requests() {
                    self.inbound.shared.limiter.add_http_port(view.port);
                }
                response
            }
            Err(stop) => filter_response(stop)?,
        };
        strip_response_hop_by_hop(&mut response);
        self.filters.on_response(response.headers_mut(), &context);
        if let Some(headers) = granted {
            headers.add_to(&mut response);
        }
        let (mut head, mut body) = response.into_parts();
        body.fail_when_revoked(&open);
        body.charge_stalls(&mut head.extensions, &view.stalls);
        Ok(Response::from_parts(head, body))
    }

    /// Counts a request that was rejected before it could be authorized.
    pub(super) fn count_rejection(&self, view: Option<&PortView>, failure: Failure) {
        let service = view.map_or("", |view| &view.service);
        let shared = &self.inbound.shared;
        shared.record_rejection(Direction::Inbound, service, failure.name());
    }
}

fn set_linkerd_client_id(view: &PortView, headers: &mut HeaderMap) {
    if let Some(id) = &view.linkerd_client_id {
        headers.insert(LINKERD_CLIENT_ID, id.clone());
    }
}

/// Creates the filter that reports a verified peer's identity in Envoy's XFCC format.
fn xfcc_filter(local_id: Option<&str>, peer: &PeerIdentity) -> Option<Filter> {
    let by = local_id.map_or_else(String::new, |local_id| format!("By={local_id};"));
    let xfcc = HeaderChange {
        name: FORWARDED_CLIENT_CERT,
        value: HeaderValue::try_from(format!("{by}URI={}", peer.id)).ok()?,
        append: false,
    };
    Some(Filter::RequestHeaders(HeaderChanges {
        set: vec![xfcc],
        remove: Vec::new(),
    }))
}

/// Returns the client for the port's application, and sets the HTTP version that the port requires.
fn application<'a>(view: &'a PortView, version: &mut Version) -> Option<&'a Arc<HttpClient>> {
    view.policy.protocol.convert(version);
    match *version {
        Version::HTTP_2 => view.http2.as_ref(),
        _ => view.application.as_ref(),
    }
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
    fn shutdown_grace(&self) -> Option<std::time::Duration> {
        self.caller.inbound.shared.drain.idle_grace()
    }

    /// Handles a request. A client without a sidecar always gets a response rather than a reset.
    async fn handle(&self, mut request: BoxedRequest) -> Result<Response<Body>, Reason> {
        if self.pooled {
            // The connection may predate the closing of the mesh port.
            if !self.caller.reaches(self.port) {
                return Err(Reason::REFUSED_STREAM);
            }
            // One client's connection-based authentication must not apply to the others.
            request.extensions_mut().remove::<ConnectionAuth>();
        }
        match self.caller.peer {
            Some(_) => {
                let view = self.caller.view(self.port);
                let result = self.caller.respond_to_peer(view, request).await;
                // Plain HTTP/2 clients know only the standard reasons.
                result.map_err(|reason| match u32::from(reason) {
                    transport::UNPROCESSED => Reason::REFUSED_STREAM,
                    transport::INTERRUPTED => Reason::INTERNAL_ERROR,
                    _ => reason,
                })
            }
            None => Ok(self.caller.respond(self.port, request).await),
        }
    }

    fn count_rejection(&self, failure: Failure) {
        let view = self.caller.view(self.port);
        self.caller.count_rejection(view.as_deref(), failure);
    }
}
