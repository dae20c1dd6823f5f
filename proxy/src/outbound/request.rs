//! Outbound HTTP requests: header sanitization, routing, load balancing, timeouts and retries.

use super::connection::OutboundConnection;
use super::destination::{BoundBackend, ClusterBalancer, Destination, TriedEndpoints};
use super::mirror::{self, BoundMirror};
use super::target::EndpointClient;
use crate::balance::{AttemptOutcome, CircuitPermit, EndpointLease, EndpointState};
use crate::http::{
    Body, ClientIp, ConnectionAuth, CorsRequest, ExchangeError, Failure, PendingRequest,
    ResponseGuard, ResponseStyle, RetryBody, Upgrade, apply_header_changes, backoff, grpc_status,
    is_gateway_error, is_grpc, is_retriable_grpc_status, preflight, redirect, rewrite,
    select_route, should_retry, strip_hop_by_hop, strip_response_hop_by_hop, strip_xfcc,
};
use crate::metrics::{Direction, InFlightGuard, RequestMetrics, is_grpc_server_error};
use crate::snapshot::{DirectResponse, Forward, RetryPolicy, Route, RouteAction};
use http::header::{CONNECTION, CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::{HeaderValue, Request, Response, Uri};
use http_body::Body as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The number of endpoints that one attempt may fail over to while the request is unprocessed.
const MAX_FAILOVER_ENDPOINTS: usize = 3;

/// A response, with the attempt that produced it.
type AttemptResponse = (Response<Body>, Attempt);
/// A response and its attempt, with the circuit breaker permit to release at its end.
type BackendResponse = (Response<Body>, Attempt, CircuitPermit);

/// A request in flight to one endpoint.
#[derive(Debug)]
pub(super) struct Attempt {
    lease: EndpointLease<EndpointClient>,
    in_flight: InFlightGuard,
}

pub(super) async fn handle_request(
    connection: &OutboundConnection,
    mut request: Request<Body>,
) -> Response<Body> {
    let started = Instant::now();
    let style = ResponseStyle::from_request(&request);
    let errors = &connection.outbound.shared.metrics;
    let Some(binding) = connection.binding_or_resolve().await else {
        errors.error(Direction::Outbound, "", Failure::NoDestination.name());
        let mut response = Failure::NoDestination.response(style);
        // A recreated service has a new address, which the client resolves only when it reconnects.
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        return response;
    };
    let destination = &*binding.destination;
    strip_hop_by_hop(request.headers_mut());
    // Only a proxy that has verified a peer may assert its identity.
    strip_xfcc(request.headers_mut());
    if let Some(address) = connection.distinct_address {
        request.extensions_mut().insert(ClientIp(address));
    }
    let (metrics, failure) =
        match route_request(connection, destination, request, style, started).await {
            Ok(response) => return response,
            Err(failed) => failed,
        };
    errors.error(Direction::Outbound, &destination.service, failure.name());
    let response = failure.response(style);
    let guard = ResponseGuard::new(metrics.clone(), &response, style.is_grpc, started);
    response.map(|body| body.with_guard(guard))
}

/// Routes a request. An error includes the metrics to count it in.
async fn route_request<'a>(
    connection: &OutboundConnection,
    destination: &'a Destination,
    request: Request<Body>,
    style: ResponseStyle,
    started: Instant,
) -> Result<Response<Body>, (&'a Arc<RequestMetrics>, Failure)> {
    let unrouted = &destination.unrouted;
    let routes = destination
        .routes
        .as_ref()
        .ok_or((unrouted, Failure::NoRoute))?;
    let (parts, body) = request.into_parts();
    let route_index =
        select_route(&routes.routes.routes, &parts).ok_or((unrouted, Failure::NoRoute))?;
    let route = &routes.routes.routes[route_index];
    let cors = CorsRequest::from_headers(route.cors.as_deref(), &parts.headers);
    let local_reply = |response| {
        style.apply(finish_local_reply(
            unrouted,
            route,
            cors.as_ref(),
            response,
            started,
        ))
    };
    if let Some(response) = preflight(route.cors.as_deref(), &parts) {
        return Ok(local_reply(response));
    }
    let forward = match &route.action {
        RouteAction::Forward(forward) => forward,
        RouteAction::Redirect(to) => {
            return Ok(local_reply(redirect(&parts, &route.matches.path, to)));
        }
        // This is how the controller configures a rule that cannot be used.
        RouteAction::Respond(direct) if direct.status.is_server_error() => {
            return Err((unrouted, Failure::InvalidRoute(direct.status)));
        }
        RouteAction::Respond(direct) => {
            return Ok(local_reply(direct_response(direct)));
        }
    };
    let (backend_index, backend) = routes
        .backend(route_index, parts.extensions.get::<ConnectionAuth>())
        .ok_or((unrouted, Failure::NoBackend))?;
    let routed = RoutedRequest {
        connection,
        destination,
        route,
        forward,
        backend_index,
        backend,
        mirrors: routes.mirrors(route_index),
        deadline: forward.timeout.map(|timeout| started + timeout),
    };
    let upgrade = parts.extensions.get::<Upgrade>().cloned();
    let pending = PendingRequest::new(&backend.requests, style.is_grpc, started);
    let result = routed.run(parts, body).await;
    pending.disarm();
    let (mut response, Attempt { lease, in_flight }, permit) =
        result.map_err(|failure| (&backend.requests, failure))?;
    // The timeout covers only the handshake of an upgrade such as WebSocket.
    let is_upgraded = upgrade.is_some_and(|upgrade| upgrade.is_accepted_by(response.status()));
    let deadline = routed.deadline.filter(|_| !is_upgraded);
    strip_response_hop_by_hop(&mut response);
    let headers = response.headers_mut();
    apply_header_changes(
        headers,
        &forward.backends.backends[backend_index].response_headers,
    );
    apply_header_changes(headers, &route.response_headers);
    if let Some(cors) = &cors {
        cors.add_headers(headers);
    }
    let guard = ResponseGuard::new(backend.requests.clone(), &response, style.is_grpc, started)
        .with_deadline(deadline)
        .with_in_flight(in_flight)
        .with_resources((lease, permit));
    Ok(response.map(|body| body.with_guard(guard)))
}

fn direct_response(direct: &DirectResponse) -> Response<Body> {
    let length = HeaderValue::from(direct.body.len());
    let mut response = Response::new(Body::full(direct.body.clone()));
    if !direct.body.is_empty() {
        response.headers_mut().insert(CONTENT_LENGTH, length);
    }
    *response.status_mut() = direct.status;
    response
}

/// Applies the route's filters and metrics to a response that the proxy generates.
fn finish_local_reply(
    metrics: &Arc<RequestMetrics>,
    route: &Route,
    cors: Option<&CorsRequest<'_>>,
    mut response: Response<Body>,
    started: Instant,
) -> Response<Body> {
    apply_header_changes(response.headers_mut(), &route.response_headers);
    if let Some(cors) = cors {
        cors.add_headers(response.headers_mut());
    }
    let guard = ResponseGuard::new(metrics.clone(), &response, false, started);
    response.map(|body| body.with_guard(guard))
}

/// A request whose route and backend have been selected.
struct RoutedRequest<'a> {
    connection: &'a OutboundConnection,
    destination: &'a Destination,
    route: &'a Route,
    forward: &'a Forward,
    backend_index: usize,
    backend: &'a BoundBackend,
    mirrors: &'a [BoundMirror],
    deadline: Option<Instant>,
}

impl RoutedRequest<'_> {
    async fn run(&self, mut parts: Parts, body: Body) -> Result<BackendResponse, Failure> {
        let cluster = self.backend.cluster.as_deref().ok_or(Failure::NoBackend)?;
        let permit = cluster.try_request().map_err(|_| {
            self.backend.load.record_drop();
            Failure::Overloaded
        })?;
        let key = cluster.hash_key(self.connection.client_hash, &parts);
        self.apply_filters(&mut parts)?;
        let (service, mirrors) = (&self.destination.service, self.mirrors);
        let body = mirror::mirror_request(self.connection, service, mirrors, &parts, body);
        let sending = async {
            let original = ReplayableRequest::new(parts, body);
            let attempted = self.send_with_retries(cluster, &original, key).await;
            if let Err(Failure::NoEndpoint) = attempted {
                // There is no endpoint to count the request for.
                self.backend.load.record_drop();
            }
            original.release();
            attempted
        };
        let (response, attempted) = match self.deadline {
            None => sending.await?,
            Some(deadline) => tokio::time::timeout_at(deadline, sending)
                .await
                .map_err(|_| Failure::Timeout)??,
        };
        Ok((response, attempted, permit))
    }

    /// Applies the route's rewrites and header modifiers.
    fn apply_filters(&self, parts: &mut Parts) -> Result<(), Failure> {
        if let Some(path_rewrite) = &self.forward.rewrite {
            parts.uri = rewrite(&parts.uri, &self.route.matches.path, path_rewrite)
                .ok_or(Failure::BadRequest)?;
        }
        if let Some(host) = &self.forward.host {
            if parts.uri.authority().is_some() {
                parts.uri = with_authority(&parts.uri, host).ok_or(Failure::BadRequest)?;
            }
            if parts.headers.contains_key(HOST) || parts.uri.authority().is_none() {
                parts.headers.insert(HOST, host.clone());
            }
        }
        apply_header_changes(&mut parts.headers, &self.route.request_headers);
        apply_header_changes(
            &mut parts.headers,
            &self.forward.backends.backends[self.backend_index].request_headers,
        );
        Ok(())
    }

    async fn send_with_retries(
        &self,
        cluster: &ClusterBalancer,
        original: &ReplayableRequest,
        key: u64,
    ) -> Result<AttemptResponse, Failure> {
        let policy = &self.forward.retry;
        // An upgrade that a server has processed is not retried, and has no per-try timeout.
        let upgrade = original.is_upgrade();
        // An authenticated client is known to only one endpoint, and a Kerberos ticket cannot be
        // replayed.
        let no_retry = upgrade || original.parts.extensions.get::<ConnectionAuth>().is_some();
        let max_retries = match no_retry || (policy.safe_only && !original.parts.method.is_safe()) {
            true => 0,
            false => policy.max_retries,
        };
        let per_try_timeout = policy.per_try_timeout.filter(|_| !upgrade);
        let mut tried = TriedEndpoints::new();
        let mut retries = 0;
        let mut permit = None;
        let mut request = original.request();
        loop {
            let limits = AttemptLimits {
                timeout: per_try_timeout,
                may_fail_over: retries < max_retries
                    && should_retry::<()>(policy, &Err(Failure::Reset)),
            };
            let sending =
                self.send_with_failover(cluster, request, original, key, &mut tried, limits);
            let (mut result, attempted) = sending.await?;
            let retriable = should_retry(policy, &result)
                || (max_retries > 0 && has_retriable_trailers(policy, &mut result));
            if retries > 0 && !retriable && result.as_ref().is_ok_and(is_success) {
                self.count_retry("succeeded");
            }
            // The previous retry has ended, so return its permit to the retry budget.
            drop(permit.take());
            let timed_out = self
                .deadline
                .is_some_and(|deadline| deadline <= Instant::now());
            if retries >= max_retries || timed_out || !retriable {
                return Ok((result?, attempted));
            }
            if !original.is_replayable() {
                self.count_retry("body_too_large");
                return Ok((result?, attempted));
            }
            permit = cluster.try_retry();
            if permit.is_none() {
                self.count_retry("refused_by_budget");
                return Ok((result?, attempted));
            }
            self.count_retry("sent");
            retries += 1;
            tried.push(attempted.lease.state.clone());
            drop((result, attempted));
            // Do this before the backoff, or the old attempt would keep reading the body and
            // overflow the buffer.
            request = original.request();
            tokio::time::sleep(backoff(policy, retries, rand::random())).await;
        }
    }

    /// Makes one attempt. An unsent or unprocessed request fails over to another endpoint, whatever
    /// the retry policy says. If there is none, a request whose connection closed before processing
    /// is resent once to the same endpoint. The outer error means that there is no endpoint.
    async fn send_with_failover(
        &self,
        cluster: &ClusterBalancer,
        mut request: Request<Body>,
        original: &ReplayableRequest,
        key: u64,
        tried: &mut TriedEndpoints,
        limits: AttemptLimits,
    ) -> Result<(Result<Response<Body>, Failure>, Attempt), Failure> {
        let outbound = &self.connection.outbound;
        // Apply the deadline per attempt, so that a timeout is attributed to the endpoint that had
        // the request.
        let time_until = |until: Instant| until.saturating_duration_since(Instant::now());
        let auth = original.parts.extensions.get::<ConnectionAuth>();
        let mut remaining = MAX_FAILOVER_ENDPOINTS;
        let (mut resent, mut refreshed) = (false, false);
        loop {
            let limits = AttemptLimits {
                timeout: limits
                    .timeout
                    .into_iter()
                    .chain(self.deadline.map(time_until))
                    .min(),
                ..limits
            };
            let lease = pick_endpoint(cluster, auth, key, tried).ok_or(Failure::NoEndpoint)?;
            let sending = send_attempt(cluster, lease, request, auth, limits, Some(original));
            let (result, attempted) = sending.await;
            let result = match result {
                Err(ExchangeError::Failed(failure))
                    if failure.is_safe_to_retry() && original.is_replayable() =>
                {
                    let unsent = Box::new(original.request());
                    Err(ExchangeError::Unsent(unsent, failure))
                }
                result => result,
            };
            match result {
                Err(ExchangeError::Unsent(unsent, failure)) if failure.is_endpoint_failure() => {
                    outbound
                        .shared
                        .resolver
                        .revalidate(&self.destination.listener.name);
                    tried.push(attempted.lease.state.clone());
                    remaining -= 1;
                    if remaining == 0 || !cluster.has_other(tried) {
                        let resend = failure == Failure::Unprocessed && !resent;
                        resent |= resend;
                        if !resend {
                            let already_refreshed = std::mem::replace(&mut refreshed, true);
                            if already_refreshed
                                || !outbound
                                    .refresh_endpoints(self.destination, cluster, tried)
                                    .await
                            {
                                return Ok((Err(failure), attempted));
                            }
                        }
                        remaining = MAX_FAILOVER_ENDPOINTS;
                    }
                    request = *unsent;
                }
                result => return Ok((result.map_err(|error| error.failure()), attempted)),
            }
        }
    }

    fn count_retry(&self, outcome: &'static str) {
        self.connection
            .outbound
            .shared
            .metrics
            .retries(&self.destination.service, outcome)
            .inc();
    }
}

/// A request that can be sent repeatedly while its body is small.
pub(super) struct ReplayableRequest {
    parts: Parts,
    /// `None` if the request has no body.
    body: Option<RetryBody>,
}

impl ReplayableRequest {
    fn new(parts: Parts, body: Body) -> Self {
        let body = (!body.is_end_stream()).then(|| RetryBody::new(body));
        Self { parts, body }
    }

    fn request(&self) -> Request<Body> {
        let body = self.body.as_ref().map_or_else(Body::empty, RetryBody::body);
        Request::from_parts(self.parts.clone(), body)
    }

    fn is_upgrade(&self) -> bool {
        self.parts.extensions.get::<Upgrade>().is_some()
    }

    /// Returns whether the client has sent the entire request. The bytes after an upgrade do not
    /// count.
    fn is_fully_received(&self) -> bool {
        self.is_upgrade() || self.body.as_ref().is_none_or(RetryBody::is_fully_received)
    }

    /// Returns whether the request can be sent again from the start.
    fn is_replayable(&self) -> bool {
        self.body.as_ref().is_none_or(RetryBody::is_replayable)
    }

    /// Stops buffering once there is a response. The body may continue, as in a gRPC stream.
    fn release(&self) {
        if let Some(body) = &self.body {
            body.release();
        }
    }
}

/// Picks an endpoint. Prefers the one that the client's authenticated connection is pinned to.
fn pick_endpoint(
    cluster: &ClusterBalancer,
    auth: Option<&ConnectionAuth>,
    key: u64,
    tried: &[Arc<EndpointState<EndpointClient>>],
) -> Option<EndpointLease<EndpointClient>> {
    let pinned = auth.and_then(|auth| cluster.find(|target| target.has_pinned_connection(auth)));
    match pinned {
        Some(endpoint) => Some(EndpointLease::new(endpoint, Instant::now())),
        None => cluster.pick(Instant::now(), key, tried),
    }
}

/// The conditions under which an attempt is abandoned.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AttemptLimits {
    timeout: Option<Duration>,
    /// Whether the retry policy would send the request elsewhere if its connection broke. If so,
    /// the attempt is also abandoned if the endpoint's sidecar stops responding.
    may_fail_over: bool,
}

/// Sends a request to one endpoint. `auth` is the request's extension, and `original` is `None` for
/// a mirrored request.
pub(super) async fn send_attempt(
    cluster: &ClusterBalancer,
    lease: EndpointLease<EndpointClient>,
    request: Request<Body>,
    auth: Option<&ConnectionAuth>,
    limits: AttemptLimits,
    original: Option<&ReplayableRequest>,
) -> (Result<Response<Body>, ExchangeError>, Attempt) {
    let mut in_flight = InFlightGuard::begin(&lease.state.data.load, Instant::now());
    let queue = || {
        let permit = cluster.try_pending().map_err(|_| Failure::Overloaded)?;
        Ok(ConnectingGuard {
            lease: &lease,
            _permit: permit,
        })
    };
    let may_fail_over = || {
        limits.may_fail_over
            && original.is_some_and(ReplayableRequest::is_replayable)
            && cluster.has_other(std::slice::from_ref(&lease.state))
    };
    let (target, connect_timeout) = (&lease.state.data, cluster.connect_timeout());
    let sending = target.exchange(request, auth, connect_timeout, queue, may_fail_over);
    let result = match limits.timeout {
        None => sending.await,
        Some(timeout) => match tokio::time::timeout(timeout, sending).await {
            Ok(result) => result,
            Err(_) => Err(Failure::Timeout.into()),
        },
    };
    let timed_out = matches!(&result, Err(ExchangeError::Failed(Failure::Timeout)));
    if timed_out && !original.is_none_or(ReplayableRequest::is_fully_received) {
        // The client was slow to send, which is not the endpoint's fault.
        lease.skip_recording();
    } else if let Some(outcome) = classify_outcome(&result) {
        let now = Instant::now();
        match &result {
            Ok(_) => lease.record_response(now),
            Err(_) => lease.record_failure(now),
        }
        cluster.report(&lease.state, outcome, now);
    }
    if let Ok(response) = &result {
        in_flight.on_response(Instant::now(), is_success(response));
    }
    (result, Attempt { lease, in_flight })
}

/// A guard for a request that waits for a connection.
struct ConnectingGuard<'a> {
    lease: &'a EndpointLease<EndpointClient>,
    _permit: CircuitPermit,
}

impl Drop for ConnectingGuard<'_> {
    fn drop(&mut self) {
        self.lease.record_connected(Instant::now());
    }
}

/// Returns whether a response head indicates no server error. An RPC that fails at once has its
/// gRPC status in the head of a 200.
fn is_success(response: &Response<Body>) -> bool {
    !response.status().is_server_error()
        && !grpc_status(response.headers()).is_some_and(is_grpc_server_error)
}

/// Returns whether a gRPC response without messages has a retriable status in its trailers. Servers
/// that send custom headers put the status there.
fn has_retriable_trailers(
    policy: &RetryPolicy,
    result: &mut Result<Response<Body>, Failure>,
) -> bool {
    let trailers = match result {
        Ok(response) if is_grpc(response.headers()) => response.body_mut().peek_trailers(),
        _ => None,
    };
    let status = trailers.and_then(grpc_status);
    status.is_some_and(|status| is_retriable_grpc_status(&policy.on, status))
}

/// Classifies an attempt for outlier detection. Returns `None` if the proxy's own limits ended it.
/// As in Envoy, a gRPC status in the headers counts as its HTTP equivalent.
fn classify_outcome(result: &Result<Response<Body>, ExchangeError>) -> Option<AttemptOutcome> {
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            let blamed = error.failure().is_endpoint_failure();
            return blamed.then_some(AttemptOutcome::GatewayFailure);
        }
    };
    // DEADLINE_EXCEEDED is 504, UNAVAILABLE 503.
    let gateway = matches!(grpc_status(response.headers()), Some(4 | 14));
    Some(if gateway || is_gateway_error(response.status()) {
        AttemptOutcome::GatewayFailure
    } else if is_success(response) {
        AttemptOutcome::Success
    } else {
        AttemptOutcome::ServerError
    })
}

fn with_authority(uri: &Uri, host: &HeaderValue) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    parts.authority = Some(http::uri::Authority::try_from(host.as_bytes()).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn grpc_error_in_a_200_counts_against_the_endpoint() {
        let check = |status: u16, grpc: &str, expected: AttemptOutcome| {
            let response = Response::builder().status(status);
            let response = response.header("grpc-status", grpc).body(Body::empty());
            let actual = classify_outcome(&Ok(response.unwrap()));
            assert_eq!(actual, Some(expected), "{status}, {grpc}");
        };
        check(200, "0", AttemptOutcome::Success);
        check(200, "5", AttemptOutcome::Success);
        check(200, "13", AttemptOutcome::ServerError);
        check(200, "14", AttemptOutcome::GatewayFailure);
        check(500, "0", AttemptOutcome::ServerError);
        check(502, "0", AttemptOutcome::GatewayFailure);
    }
}
