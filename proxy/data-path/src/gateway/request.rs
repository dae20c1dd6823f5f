//! Handles one request of a gateway's client: normalizes it, applies the listener's policies,
//! selects a route, applies the route's policies, and passes the request to the router.

use super::acme::answer_challenge;
use super::admission::{AdmittedRequest, EdgeAdmission};
use super::auth::RoutedRequest;
use super::bindings::HostView;
use super::client::{EdgeClient, client_info};
use super::client_certificate::redirect_to_error_page;
use super::headers::sanitize_response;
use super::http_policy::PolicyExchange;
use super::opening::TlsSession;
use super::proxy_protocol::HTTPS_PORT;
use super::route_selection::SelectedRoute;
use super::termination::ClientValidator;
use crate::auth::ResponseHeaders;
use crate::policy::wait_for_tokens;
use crate::router::{ClientInfo, RecordedRequest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use h2::Reason;
use http::header::{CONNECTION, HOST, SEC_WEBSOCKET_KEY, TRAILER};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, Version};
use http_body::Body as _;
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::recorder::Recorder;
use proxy_core::telemetry::trace::SpanRole;
use proxy_rules::edge::forwarded::{ForwardedHeaders, TrustedProxies};
use proxy_rules::edge::host::{DEFAULT_HOST, may_omit_host, requested_authority};
use proxy_rules::edge::path::{normalize_target, preserved_target};
use proxy_rules::redirect::{ListenerOrigin, PreservedTarget};
use proxy_rules::snapshot::ListenerProtocol;
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{
    Body, BodyRole, BodyWatch, BoxedRequest, ClientWatch, Failure, Handler, ResponseGuard,
    ResponseStyle, Upgrade, failure_response, strip_hop_by_hop,
};
use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long an idle HTTP/1 connection stays open once it should close. A busy client then learns of
/// the close from a response, instead of losing the request that it is sending.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The request handler of one connection.
#[derive(Debug)]
pub(super) struct EdgeHandler {
    pub(super) client: EdgeClient,
    /// `None` for plaintext.
    pub(super) tls: Option<Box<TlsSession>>,
    pub(super) watch: Arc<ClientWatch>,
    pub(super) header_timeout: Duration,
    /// The host of the last request, which is nearly always that of the next.
    pub(super) last: Mutex<Option<Arc<ConnectionHost>>>,
}

/// A host as one connection sees it.
#[derive(Debug)]
pub(super) struct ConnectionHost {
    view: Weak<HostView>,
    /// `None` if the host is invalid.
    forwarded: Option<ForwardedHeaders>,
    /// Whether the host belongs to another listener than the one that the SNI selects.
    is_misdirected: bool,
    client: ClientInfo,
}

/// A request that may be routed.
type Admitted<'a> = (AdmittedRequest<'a>, ClientInfo, RecordedRequest);
/// A request or the response that rejects it, and its HTTP policies.
type Admission<'a> = (
    ControlFlow<Response<Body>, Admitted<'a>>,
    Option<Box<PolicyExchange<'a>>>,
);

/// The reason why an admitted request is not routed.
enum Rejection {
    Failed(Failure),
    /// The response of an authorizer or of an `HTTPPolicy`, or a challenge for a password.
    Responded(Box<Response<Body>>),
}

impl Rejection {
    fn respond(self, request: RecordedRequest) -> Response<Body> {
        let guard = ResponseGuard::new(request.recorder);
        match self {
            Self::Failed(failure) => guard.fail(failure, request.style),
            Self::Responded(response) => guard.attach(*response),
        }
    }
}

impl Handler for EdgeHandler {
    async fn handle(&self, request: BoxedRequest) -> Result<Response<Body>, Reason> {
        let watch = BodyWatch::new(&self.watch, BodyRole::Response);
        let Some((view, host)) = self.resolve(self.authority(&request)) else {
            self.count_rejection(Failure::Misdirected);
            let style = ResponseStyle::from_request(&request);
            let mut response = self.rejection_response(Failure::Misdirected, style);
            let headers = response.headers_mut();
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
            return Ok(response);
        };
        let (admission, exchange) = self.admit(&view, &host, request);
        let mut response = match admission {
            ControlFlow::Continue((mut admitted, client, mut request)) => {
                match self
                    .check(&view, &mut admitted, exchange.as_deref(), &mut request)
                    .await
                {
                    Ok(granted) => {
                        let (router, destination) =
                            (&self.client.server.router, admitted.route.destination());
                        let mut response =
                            router.route_recorded(destination, &client, request).await;
                        response.body_mut().fail_when_revoked(&admitted.open);
                        if let Some(headers) = granted {
                            headers.add_to(&mut response);
                        }
                        response
                    }
                    Err(rejection) => rejection.respond(request),
                }
            }
            ControlFlow::Break(response) => response,
        };
        if let Some(exchange) = exchange {
            // Boxed, so that it takes no space in the tasks of other requests.
            Box::pin(exchange.finish(&self.client.server, &mut response)).await;
        }
        sanitize_response(&mut response);
        watch.on_head();
        response.body_mut().set_watch(watch);
        Ok(response)
    }

    fn count_rejection(&self, failure: Failure) {
        self.client.record_rejection(failure.name());
    }

    fn rejection_response(&self, failure: Failure, style: ResponseStyle) -> Response<Body> {
        let mut response = failure_response(failure, style);
        sanitize_response(&mut response);
        response
    }

    fn head_timeout(&self) -> Option<Duration> {
        Some(self.header_timeout)
    }

    fn shutdown_grace(&self) -> Option<Duration> {
        Some(SHUTDOWN_GRACE)
    }
}

impl EdgeHandler {
    /// Returns the authority of a request. For HTTP/1.0 without `Host`, that is the SNI, if any.
    fn authority<'a>(&'a self, request: &'a Request<Body>) -> &'a [u8] {
        if !may_omit_host(request) {
            return requested_authority(request);
        }
        let name = self.tls.as_ref().map(|tls| tls.server_name.as_bytes());
        name.filter(|it| !it.is_empty()).unwrap_or(DEFAULT_HOST)
    }

    /// Returns whether a load balancer with the PROXY protocol has terminated TLS.
    const fn is_offloaded(&self) -> bool {
        self.client.has_dialled_https && self.tls.is_none()
    }

    /// Returns the current state of a host, or `None` if the config no longer admits the
    /// connection.
    fn resolve(&self, requested: &[u8]) -> Option<(Arc<HostView>, Arc<ConnectionHost>)> {
        let (server, address) = (&self.client.server, self.client.address);
        let mut last = self.last.lock();
        if let Some(host) = &*last
            && let Some(view) = host.view.upgrade()
            && server.shared.snapshot(|it| view.is_for(requested, it))
        {
            return Some((view, host.clone()));
        }
        let view = server.host_view(self.client.port, requested)?;
        let is_misdirected = self.check_listener(&view)?;
        let origin = if self.is_offloaded() {
            ListenerOrigin::new(HTTPS_PORT, true)
        } else {
            ListenerOrigin::new(self.client.port, self.tls.is_some())
        };
        let header = view.host.as_ref().map(|host| &host.header);
        let host = Arc::new(ConnectionHost {
            view: Arc::downgrade(&view),
            forwarded: header.map(|header| ForwardedHeaders::new(address.ip(), origin, header)),
            is_misdirected,
            client: client_info(address),
        });
        *last = Some(host.clone());
        Some((view, host))
    }

    /// Returns whether the view's host is misdirected, or `None` if the connection could not be
    /// opened under the view's config.
    fn check_listener(&self, view: &HostView) -> Option<bool> {
        let port = &view.port;
        let Some(tls) = &self.tls else {
            return (port.listeners.first()?.protocol == ListenerProtocol::Http).then_some(false);
        };
        let listener = port.listener(&tls.server_name)?;
        let validation = port.validation(listener).map(Arc::as_ref);
        let changed = validation.filter(|it| tls.validation.as_deref() != Some(*it));
        let is_valid = changed.is_none_or(|it| ClientValidator::new(it).accepts(&tls.client_chain));
        let is_other = view
            .listener
            .as_ref()
            .is_some_and(|it| it.id != listener.id);
        (is_valid && listener.protocol == ListenerProtocol::Https).then_some(is_other)
    }

    /// Starts the request's record, and either selects its route or responds with a failure. Sets
    /// `exchange` if an `HTTPPolicy` applies.
    fn admit<'a>(
        &self,
        view: &'a HostView,
        host: &ConnectionHost,
        mut request: BoxedRequest,
    ) -> Admission<'a> {
        let (shared, mut client) = (&self.client.server.shared, host.client.clone());
        let style = ResponseStyle::from_request(&request);
        let kind = style.record_kind();
        let record = Record::new(Direction::Outbound, kind, view.service.clone());
        let mut recorder = Recorder::request(record, &view.unrouted, &shared.traffic);
        if let Some(config) = &view.access_log {
            recorder.log_to(&shared.access_log, config);
        }
        if let Some(details) = recorder.inspect(&request) {
            request.body_mut().set_counter(&details.received);
        }
        let (mut head, mut body) = request.into_parts();
        // First, so that `Connection` cannot name a header that the gateway sets.
        strip_hop_by_hop(&mut head.headers);
        let mut is_tls = self.tls.is_some();
        let trusted = TrustedProxies {
            hops: view.gateway.edge.trusted_hops,
            networks: &view.gateway.trusted_networks,
        };
        let forwarded = host.forwarded.as_ref();
        if let Some(reported) = forwarded.and_then(|it| it.apply(&mut head.headers, trusted)) {
            client = client_info(SocketAddr::new(reported.address, 0));
            is_tls = reported.origin.listener.is_https();
            head.extensions.insert(reported.origin);
        } else if let Some(forwarded) = forwarded.filter(|_| self.is_offloaded()) {
            is_tls = true;
            head.extensions.insert(forwarded.origin());
        }
        let record = &mut recorder.record;
        (record.client, record.is_ingress) = (client.party.clone(), true);
        if let Some(config) = &view.tracing {
            let role = SpanRole::Gateway { is_tls };
            record.start_trace(role, config, &shared.spans, &mut head);
        }
        self.watch_body(&mut head, &mut body, style);
        // The certificate and the validation of the SNI's listener mean nothing for another one.
        let tls = self.tls.as_ref().filter(|_| !host.is_misdirected);
        let certificate = tls.and_then(|it| it.client_certificate(&view.port));
        let validation = tls.and_then(|it| it.validation(&view.port));
        let early = answer_challenge(view.acme_challenge.as_deref(), &head, style)
            .or_else(|| redirect_to_error_page(validation?, certificate.as_deref()));
        if let Some(response) = early {
            return (
                ControlFlow::Break(ResponseGuard::new(recorder).attach(response)),
                None,
            );
        }
        let address = record.client.address.unwrap_or(self.client.address).ip();
        let (mut sent, normalized) = match normalize(view, &mut head) {
            Ok(sent) => (sent, Ok(())),
            Err(failure) => (None, Err(failure)),
        };
        if let Some(sent) = sent.take_if(|_| view.gateway.edge.preserve_paths) {
            head.extensions.insert(sent);
        }
        let mut selected = match normalized {
            Ok(()) if host.is_misdirected && !serves_any_name(view, &head) => {
                Err(Failure::Misdirected)
            }
            Ok(()) => {
                let admission = EdgeAdmission {
                    server: self.client.server.clone(),
                    port: self.client.port,
                    address,
                    certificate: certificate.clone(),
                    view: host.view.clone(),
                };
                admission.admit(view, (&mut head, &mut body), record)
            }
            Err(failure) => Err(failure),
        };
        let route = selected.as_ref().ok().map(|it| &it.route);
        let mut exchange = PolicyExchange::select(view, route, &head, style);
        if let Some(exchange) = &mut exchange {
            let started = exchange.start(&mut head, sent, address, certificate.as_deref());
            selected = selected.and_then(|admitted| {
                started?;
                exchange.count_request(&self.client.server, address)?;
                Ok(admitted)
            });
        }
        let admission = match selected {
            Ok(admitted) => {
                let request = RecordedRequest {
                    head,
                    body,
                    style,
                    recorder,
                    route: Some(admitted.route.index),
                };
                ControlFlow::Continue((admitted, client, request))
            }
            Err(failure) => ControlFlow::Break(ResponseGuard::new(recorder).fail(failure, style)),
        };
        (admission, exchange)
    }

    /// Runs the steps that may wait. Returns the headers that the checks add to the response.
    async fn check(
        &self,
        view: &HostView,
        admitted: &mut AdmittedRequest<'_>,
        exchange: Option<&PolicyExchange<'_>>,
        request: &mut RecordedRequest,
    ) -> Result<Option<ResponseHeaders>, Rejection> {
        if !admitted.pending.is_empty() {
            let pending = std::mem::take(&mut admitted.pending);
            // Boxed, because few requests wait.
            let waiting = Box::pin(wait_for_tokens(pending, &mut request.recorder.record));
            waiting.await.map_err(Rejection::Failed)?;
        }
        if let Some(response) = exchange.and_then(|it| it.preflight(&request.head)) {
            return Err(Rejection::Responded(Box::new(response)));
        }
        let mut granted = None;
        if !admitted.checks.is_empty() {
            let routed = RoutedRequest {
                server: &self.client.server,
                destination: (self.client.local, self.client.port).into(),
                view,
                route: &admitted.route,
            };
            match Box::pin(routed.enforce(&admitted.checks, request)).await {
                ControlFlow::Continue(headers) => granted = Some(headers),
                ControlFlow::Break(response) => {
                    return Err(Rejection::Responded(Box::new(response)));
                }
            }
        }
        if let Some(exchange) = exchange {
            let origin = admitted.route.destination().origin;
            let fixed = exchange.fixed_response(&request.head, origin);
            if let Some(response) = fixed.map_err(Rejection::Failed)? {
                return Err(Rejection::Responded(Box::new(response)));
            }
            exchange
                .prepare_request(request)
                .map_err(Rejection::Failed)?;
        }
        Ok(granted)
    }

    /// Applies the body timeout. Drops the trailers, which some servers merge into the headers.
    fn watch_body(&self, head: &mut Parts, body: &mut Body, style: ResponseStyle) {
        if body.is_end_stream() {
            return;
        }
        let is_rpc = style.is_grpc && head.version == Version::HTTP_2;
        let role = if is_rpc || head.extensions.get::<Upgrade>().is_some() {
            BodyRole::Stream
        } else {
            BodyRole::Upload
        };
        body.set_watch(BodyWatch::new(&self.watch, role));
        body.clear_trailers();
        head.headers.remove(TRAILER);
    }
}

/// Returns whether a request is served under the SNI of another listener, as ingress-nginx serves
/// it. Load balancers send none, or their own. The host's listener must not restrict the handshake.
fn serves_any_name(view: &HostView, head: &Parts) -> bool {
    let is_unrestricted = view.listener.as_ref().is_some_and(|it| {
        it.protocol == ListenerProtocol::Https
            && !it.requires_tls13
            && view.port.validation(it).is_none()
    });
    let route = SelectedRoute::select(&view.virtual_hosts, head);
    is_unrestricted && route.is_ok_and(|it| it.http_policy().is_some_and(|it| it.is_ingress_nginx))
}

/// Gives a request of any HTTP version one form: a normalized target in origin form, and `Host`.
/// Returns the client's spelling of the target, if that differs and a backend may get it.
fn normalize(view: &HostView, head: &mut Parts) -> Result<Option<PreservedTarget>, Failure> {
    let host = view.host.as_ref().ok_or(Failure::BadRequest)?;
    // The backend gets the head as the gateway has parsed it, and not as the client spelled it.
    let verbatim = head.extensions.remove::<Verbatim>();
    if head.method == Method::CONNECT || verbatim.is_some_and(|it| it.has_transfer_coding()) {
        return Err(Failure::BadRequest);
    }
    let mut sent = None;
    if let Cow::Owned(uri) = normalize_target(&head.uri).ok_or(Failure::BadRequest)? {
        // Every HTTP/2 target changes, because it loses its authority.
        let is_respelled = uri.path() != head.uri.path();
        sent = is_respelled
            .then(|| preserved_target(&head.uri, &uri))
            .flatten();
        head.uri = uri;
    }
    head.headers.insert(HOST, host.header.clone());
    // HTTP/2 has no use for this key, but an HTTP/1 server requires it (RFC 8441 §5).
    if head.version == Version::HTTP_2 && head.extensions.get::<Upgrade>().is_some() {
        let key = HeaderValue::try_from(STANDARD.encode(rand::random::<[u8; 16]>()));
        let key = key.map_err(|_| Failure::BadRequest)?;
        head.headers.entry(SEC_WEBSOCKET_KEY).or_insert(key);
    }
    Ok(sent)
}
