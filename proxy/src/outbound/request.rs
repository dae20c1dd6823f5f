//! One request out: cleaned, routed, balanced, sent, tried again where that may help, its answer cleaned.

use super::connection::Connection;
use super::destination::{Bound, BoundBackend, Cluster, Tried};
use super::mirror::{self, Mirror};
use super::target::Target;
use crate::balance::{EndpointState, Lease, Outcome, Permit};
use crate::http::{
    Asked, Body, ClientIp, CrossOrigin, Failure, Login, Replay, Unserved, Upgrade, Waiting, Watch,
    backoff, change, clean_response, forget_caller, forget_hops, grpc_status, is_gateway_error,
    is_grpc, preflight, redirect, retriable_status, rewrite, select, worth_retrying,
};
use crate::metrics::{Direction, Flight, RequestMetrics, is_failure};
use crate::snapshot::{DirectResponse, Forward, RetryPolicy, Route, RouteAction};
use http::header::{CONNECTION, CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::{HeaderValue, Request, Response, Uri};
use http_body::Body as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Endpoints that one try is taken to, as long as the request never left.
const ENDPOINTS: usize = 3;

/// A response, and the try that it answers.
type Served = (Response<Body>, Try);
/// The same, and what is given back once it has ended.
type Answer = (Response<Body>, Try, Permit);

/// A request at an endpoint.
#[derive(Debug)]
pub(super) struct Try {
    lease: Lease<Target>,
    flight: Flight,
}

/// Answers one request.
pub(super) async fn answer(connection: &Connection, mut request: Request<Body>) -> Response<Body> {
    let started = Instant::now();
    let asked = Asked::of(&request);
    let errors = &connection.outbound.shared.metrics;
    let Some(binding) = connection.binding_or_ask().await else {
        errors.error(Direction::Outbound, "", Failure::NoDestination.name());
        let mut response = Failure::NoDestination.response(asked);
        // A service that is made again has another address, and only who connects anew asks for it.
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        return response;
    };
    let bound = &*binding.bound;
    forget_hops(request.headers_mut());
    // Only a proxy that has verified a peer may say who it is.
    forget_caller(request.headers_mut());
    if let Some(address) = connection.distinct_address {
        request.extensions_mut().insert(ClientIp(address));
    }
    let (metrics, failure) = match lead(connection, bound, request, asked, started).await {
        Ok(response) => return response,
        Err(failed) => failed,
    };
    errors.error(Direction::Outbound, &bound.service, failure.name());
    let response = failure.response(asked);
    let watch = Watch::new(metrics.clone(), &response, asked.grpc, started);
    response.map(|body| body.watched(watch))
}

/// Follows the route that the request takes. A failure comes with the counters that it belongs to.
async fn lead<'a>(
    connection: &Connection,
    bound: &'a Bound,
    request: Request<Body>,
    asked: Asked,
    started: Instant,
) -> Result<Response<Body>, (&'a Arc<RequestMetrics>, Failure)> {
    let unrouted = &bound.unrouted;
    let routes = bound.routes.as_ref().ok_or((unrouted, Failure::NoRoute))?;
    let (parts, body) = request.into_parts();
    let place = select(&routes.routes.routes, &parts).ok_or((unrouted, Failure::NoRoute))?;
    let route = &routes.routes.routes[place];
    let crossing = CrossOrigin::of(route.cors.as_deref(), &parts.headers);
    let own = |response| asked.fit(local(unrouted, route, crossing.as_ref(), response, started));
    if let Some(response) = preflight(route.cors.as_deref(), &parts) {
        return Ok(own(response));
    }
    let forward = match &route.action {
        RouteAction::Forward(forward) => forward,
        RouteAction::Redirect(to) => {
            return Ok(own(redirect(&parts, &route.matches.path, to)));
        }
        // This is how the controller configures a rule that cannot be used.
        RouteAction::Respond(direct) if direct.status.is_server_error() => {
            return Err((unrouted, Failure::InvalidRoute(direct.status)));
        }
        RouteAction::Respond(direct) => {
            return Ok(own(respond(direct)));
        }
    };
    let (number, backend) = routes
        .backend(place, parts.extensions.get::<Login>())
        .ok_or((unrouted, Failure::NoBackend))?;
    let call = Call {
        connection,
        bound,
        route,
        forward,
        number,
        backend,
        mirrors: routes.mirrors(place),
        deadline: forward.timeout.map(|timeout| started + timeout),
    };
    let upgrade = parts.extensions.get::<Upgrade>().cloned();
    let waiting = Waiting::new(&backend.requests, asked.grpc, started);
    let answered = call.run(parts, body).await;
    waiting.answered();
    let (mut response, Try { lease, flight }, permit) =
        answered.map_err(|failure| (&backend.requests, failure))?;
    // A WebSocket has no end that could be in time, only a beginning.
    let begun = upgrade.is_some_and(|upgrade| upgrade.begins(response.status()));
    let deadline = call.deadline.filter(|_| !begun);
    clean_response(&mut response);
    let headers = response.headers_mut();
    change(headers, &forward.backends.backends[number].response_headers);
    change(headers, &route.response_headers);
    if let Some(crossing) = &crossing {
        crossing.tell(headers);
    }
    let watch = Watch::new(backend.requests.clone(), &response, asked.grpc, started)
        .until(deadline)
        .counting(flight)
        .holding((lease, permit));
    Ok(response.map(|body| body.watched(watch)))
}

fn respond(direct: &DirectResponse) -> Response<Body> {
    let length = HeaderValue::from(direct.body.len());
    let mut response = Response::new(Body::full(direct.body.clone()));
    if !direct.body.is_empty() {
        response.headers_mut().insert(CONTENT_LENGTH, length);
    }
    *response.status_mut() = direct.status;
    response
}

/// An answer that the route itself is.
fn local(
    metrics: &Arc<RequestMetrics>,
    route: &Route,
    crossing: Option<&CrossOrigin<'_>>,
    mut response: Response<Body>,
    started: Instant,
) -> Response<Body> {
    change(response.headers_mut(), &route.response_headers);
    if let Some(crossing) = crossing {
        crossing.tell(response.headers_mut());
    }
    let watch = Watch::new(metrics.clone(), &response, false, started);
    response.map(|body| body.watched(watch))
}

/// A request on its way to a backend.
struct Call<'a> {
    connection: &'a Connection,
    bound: &'a Bound,
    route: &'a Route,
    forward: &'a Forward,
    number: usize,
    backend: &'a BoundBackend,
    mirrors: &'a [Mirror],
    deadline: Option<Instant>,
}

impl Call<'_> {
    async fn run(&self, mut parts: Parts, body: Body) -> Result<Answer, Failure> {
        let cluster = self.backend.cluster.as_deref().ok_or(Failure::NoBackend)?;
        let permit = cluster.request().map_err(|_| {
            self.backend.load.dropped();
            Failure::Overloaded
        })?;
        let key = cluster.key(self.connection.client, &parts);
        self.alter(&mut parts)?;
        let (service, copied) = (&self.bound.service, self.mirrors);
        let body = mirror::copy(self.connection, service, copied, &parts, body);
        let trying = async {
            let origin = Origin::new(parts, body);
            let served = self.tries(cluster, &origin, key).await;
            if let Err(Failure::NoEndpoint) = served {
                // None that could count it.
                self.backend.load.dropped();
            }
            origin.forget();
            served
        };
        let (response, served) = match self.deadline {
            None => trying.await?,
            Some(deadline) => tokio::time::timeout_at(deadline, trying)
                .await
                .map_err(|_| Failure::Timeout)??,
        };
        Ok((response, served, permit))
    }

    /// What the route changes of the request.
    fn alter(&self, parts: &mut Parts) -> Result<(), Failure> {
        if let Some(how) = &self.forward.rewrite {
            parts.uri =
                rewrite(&parts.uri, &self.route.matches.path, how).ok_or(Failure::BadRequest)?;
        }
        if let Some(host) = &self.forward.host {
            if parts.uri.authority().is_some() {
                parts.uri = with_authority(&parts.uri, host).ok_or(Failure::BadRequest)?;
            }
            if parts.headers.contains_key(HOST) || parts.uri.authority().is_none() {
                parts.headers.insert(HOST, host.clone());
            }
        }
        change(&mut parts.headers, &self.route.request_headers);
        change(
            &mut parts.headers,
            &self.forward.backends.backends[self.number].request_headers,
        );
        Ok(())
    }

    async fn tries(&self, cluster: &Cluster, origin: &Origin, key: u64) -> Result<Served, Failure> {
        let policy = &self.forward.retry;
        // What follows an upgrade is a conversation: whoever has looked at it is not asked again, and has its time.
        let upgrade = origin.upgrades();
        // A client that has logged in is known to one endpoint alone, and no ticket of Kerberos' is taken twice.
        let once = upgrade || origin.parts.extensions.get::<Login>().is_some();
        let limit = match once || (policy.safe_only && !origin.parts.method.is_safe()) {
            true => 0,
            false => policy.limit,
        };
        let time = policy.per_try_timeout.filter(|_| !upgrade);
        let mut tried = Tried::new();
        let mut number = 0;
        let mut permit = None;
        let mut request = origin.request();
        loop {
            let limits = AttemptLimits {
                timeout: time,
                may_fail_over: number < limit && worth_retrying::<()>(policy, &Err(Failure::Reset)),
            };
            let reaching = self.reach(cluster, request, origin, key, &mut tried, limits);
            let (mut result, served) = reaching.await?;
            let again =
                worth_retrying(policy, &result) || (limit > 0 && fails_behind(policy, &mut result));
            if number > 0 && !again && result.as_ref().is_ok_and(succeeds) {
                self.count("succeeded");
            }
            // Also without the budget's last permit: an earlier retry of this request has ended.
            drop(permit.take());
            let is_late = self.deadline.is_some_and(|end| end <= Instant::now());
            if number >= limit || is_late || !again {
                return Ok((result?, served));
            }
            if !origin.is_whole() {
                self.count("body_too_large");
                return Ok((result?, served));
            }
            permit = cluster.retry();
            if permit.is_none() {
                self.count("refused_by_budget");
                return Ok((result?, served));
            }
            self.count("sent");
            number += 1;
            tried.push(served.lease.state.clone());
            drop((result, served));
            // Before the pause: this try's body would go on meanwhile, and outgrow what is kept.
            request = origin.request();
            tokio::time::sleep(backoff(policy, number, rand::random())).await;
        }
    }

    /// One try. A request that never left, or that was refused unseen, goes to another endpoint, whether it may be tried again or
    /// not. Where there is no other, one that was left unseen goes there once more: only its connection has come to its end. The outer
    /// error: there is no endpoint.
    async fn reach(
        &self,
        cluster: &Cluster,
        mut request: Request<Body>,
        origin: &Origin,
        key: u64,
        tried: &mut Tried,
        limits: AttemptLimits,
    ) -> Result<(Result<Response<Body>, Failure>, Try), Failure> {
        let outbound = &self.connection.outbound;
        // The endpoint that had the request when its time was over is told from the others.
        let rest = |until: Instant| until.saturating_duration_since(Instant::now());
        let login = origin.parts.extensions.get::<Login>();
        let mut left = ENDPOINTS;
        let (mut repeated, mut settled) = (false, false);
        loop {
            let limits = AttemptLimits {
                timeout: limits
                    .timeout
                    .into_iter()
                    .chain(self.deadline.map(rest))
                    .min(),
                ..limits
            };
            let lease = pick(cluster, login, key, tried).ok_or(Failure::NoEndpoint)?;
            let trying = attempt(cluster, lease, request, login, limits, Some(origin));
            let (result, served) = trying.await;
            let result = match result {
                Err(Unserved::Failed(failure))
                    if failure.may_be_sent_again() && origin.is_whole() =>
                {
                    let again = Box::new(origin.request());
                    Err(Unserved::Unsent(again, failure))
                }
                result => result,
            };
            match result {
                Err(Unserved::Unsent(again, failure)) if failure.of_endpoint() => {
                    outbound.shared.directory.doubt(&self.bound.listener.name);
                    tried.push(served.lease.state.clone());
                    left -= 1;
                    if left == 0 || !cluster.has_other(tried) {
                        let once_more = failure == Failure::Unseen && !repeated;
                        repeated |= once_more;
                        if !once_more {
                            let asked = std::mem::replace(&mut settled, true);
                            if asked || !outbound.has_news(self.bound, cluster, tried).await {
                                return Ok((Err(failure), served));
                            }
                        }
                        left = ENDPOINTS;
                    }
                    request = *again;
                }
                result => return Ok((result.map_err(|unserved| unserved.failure()), served)),
            }
        }
    }

    fn count(&self, outcome: &'static str) {
        self.connection
            .outbound
            .shared
            .metrics
            .retries(&self.bound.service, outcome)
            .inc();
    }
}

/// A request that can be sent as often as somebody has to be asked anew, while its body is small.
pub(super) struct Origin {
    parts: Parts,
    /// None: it has no body.
    body: Option<Replay>,
}

impl Origin {
    fn new(parts: Parts, body: Body) -> Self {
        let body = (!body.is_end_stream()).then(|| Replay::new(body));
        Self { parts, body }
    }

    fn request(&self) -> Request<Body> {
        let body = self.body.as_ref().map_or_else(Body::empty, Replay::body);
        Request::from_parts(self.parts.clone(), body)
    }

    /// Whether it is to become something else.
    fn upgrades(&self) -> bool {
        self.parts.extensions.get::<Upgrade>().is_some()
    }

    /// Whether its client has sent all of it. What follows an upgrade is no part of it.
    fn has_arrived(&self) -> bool {
        self.upgrades() || self.body.as_ref().is_none_or(Replay::arrived)
    }

    /// Whether it can be sent from its beginning once more.
    fn is_whole(&self) -> bool {
        self.body.as_ref().is_none_or(Replay::repeatable)
    }

    /// It has its answer: what still comes of a body that goes on, as gRPC's streams do, is not kept.
    fn forget(&self) {
        if let Some(body) = &self.body {
            body.forget();
        }
    }
}

/// The endpoint that gets a request: the one where its client has logged in, if there is one.
fn pick(
    cluster: &Cluster,
    login: Option<&Login>,
    key: u64,
    tried: &[Arc<EndpointState<Target>>],
) -> Option<Lease<Target>> {
    let known = login.and_then(|login| cluster.find(|target| target.holds(login)));
    match known {
        Some(endpoint) => Some(Lease::new(endpoint, Instant::now())),
        None => cluster.pick(Instant::now(), key, tried),
    }
}

/// When an attempt is given up.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AttemptLimits {
    timeout: Option<Duration>,
    /// Whether the retry policy would send the request elsewhere if its connection broke. It is
    /// then also given up if the endpoint's sidecar stops responding.
    may_fail_over: bool,
}

/// Sends a request to one endpoint. `login` is the one that it is marked with. `origin` is `None`
/// for a mirrored request.
pub(super) async fn attempt(
    cluster: &Cluster,
    lease: Lease<Target>,
    request: Request<Body>,
    login: Option<&Login>,
    limits: AttemptLimits,
    origin: Option<&Origin>,
) -> (Result<Response<Body>, Unserved>, Try) {
    let mut flight = Flight::begin(&lease.state.kept.load, Instant::now());
    let queue = || {
        let permit = cluster.pending().map_err(|_| Failure::Overloaded)?;
        Ok(Connecting {
            lease: &lease,
            _permit: permit,
        })
    };
    let may_fail_over = || {
        limits.may_fail_over
            && origin.is_some_and(Origin::is_whole)
            && cluster.has_other(std::slice::from_ref(&lease.state))
    };
    let (target, connect_limit) = (&lease.state.kept, cluster.connect_timeout());
    let sending = target.exchange(request, login, connect_limit, queue, may_fail_over);
    let result = match limits.timeout {
        None => sending.await,
        Some(limit) => match tokio::time::timeout(limit, sending).await {
            Ok(result) => result,
            Err(_) => Err(Failure::Timeout.into()),
        },
    };
    let is_late = matches!(&result, Err(Unserved::Failed(Failure::Timeout)));
    if is_late && !origin.is_none_or(Origin::has_arrived) {
        // Its client was slow, and not who waited for the rest of it.
        lease.excuse();
    } else if let Some(outcome) = outcome(&result) {
        let now = Instant::now();
        match &result {
            Ok(_) => lease.answered(now),
            Err(_) => lease.failed(now),
        }
        cluster.report(&lease.state, outcome, now);
    }
    if let Ok(response) = &result {
        flight.answered(Instant::now(), succeeds(response));
    }
    (result, Try { lease, flight })
}

/// A request that waits for a connection.
struct Connecting<'a> {
    lease: &'a Lease<Target>,
    _permit: Permit,
}

impl Drop for Connecting<'_> {
    fn drop(&mut self) {
        self.lease.connected(Instant::now());
    }
}

/// Whether the head of an answer tells of no failure of the server's. A gRPC call that fails at once has its status there, behind a 200.
fn succeeds(response: &Response<Body>) -> bool {
    !response.status().is_server_error() && !grpc_status(response.headers()).is_some_and(is_failure)
}

/// Whether a gRPC call is worth another try that has ended without a message. Servers with headers of their own put its status behind them.
fn fails_behind(policy: &RetryPolicy, result: &mut Result<Response<Body>, Failure>) -> bool {
    let trailers = match result {
        Ok(answer) if is_grpc(answer.headers()) => answer.body_mut().trailers_at_once(),
        _ => None,
    };
    let status = trailers.and_then(grpc_status);
    status.is_some_and(|status| retriable_status(&policy.on, status))
}

/// What a try says of its endpoint. None: nothing, as the proxy's own limits ended it. A gRPC status in the headers counts as the HTTP status that it
/// stands for, as in Envoy.
fn outcome(result: &Result<Response<Body>, Unserved>) -> Option<Outcome> {
    let response = match result {
        Ok(response) => response,
        Err(unserved) => {
            let blamed = unserved.failure().of_endpoint();
            return blamed.then_some(Outcome::GatewayFailure);
        }
    };
    // DEADLINE_EXCEEDED is 504, UNAVAILABLE 503.
    let gateway = matches!(grpc_status(response.headers()), Some(4 | 14));
    Some(if gateway || is_gateway_error(response.status()) {
        Outcome::GatewayFailure
    } else if succeeds(response) {
        Outcome::Success
    } else {
        Outcome::ServerError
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
    fn a_call_that_fails_speaks_against_its_endpoint_though_its_status_is_200() {
        let check = |status: u16, grpc: &str, expected: Outcome| {
            let response = Response::builder().status(status);
            let response = response.header("grpc-status", grpc).body(Body::empty());
            let found = outcome(&Ok(response.unwrap()));
            assert_eq!(found, Some(expected), "{status}, {grpc}");
        };
        check(200, "0", Outcome::Success);
        check(200, "5", Outcome::Success);
        check(200, "13", Outcome::ServerError);
        check(200, "14", Outcome::GatewayFailure);
        check(500, "0", Outcome::ServerError);
        check(502, "0", Outcome::GatewayFailure);
    }
}
