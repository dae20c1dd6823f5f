//! One attempt to send a request to one endpoint, and its outcome for the load balancer.

use super::clusters::ClusterBalancer;
use super::endpoint::EndpointClient;
use super::retry_policy::is_gateway_error;
use super::verdict;
use crate::balance::{AttemptOutcome, CircuitPermit, EndpointLease, EndpointState, Verdict};
use futures_util::future::Either;
use http::request::Parts;
use http::{Request, Response};
use http_body::Body as _;
use proxy_core::telemetry::metrics::{InFlightGuard, is_grpc_server_error};
use proxy_wire::http::{
    Body, BoxedRequest, ExchangeError, Failure, RequestLimits, RetryBody, Upgrade, grpc_status,
};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// A request in flight to one endpoint.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) lease: EndpointLease<EndpointClient>,
    pub(super) load: InFlightGuard,
    /// When the per-try timeout expires.
    pub(super) deadline: Option<Instant>,
    /// Whether the request was abandoned because its connection went silent.
    pub(super) is_abandoned: bool,
    /// Set if this attempt has ejected its endpoint.
    pub(super) ejected_until: Option<Weak<Instant>>,
}

/// A request that can be sent repeatedly while its body is small.
pub(super) struct ReplayableRequest {
    pub(super) parts: Parts,
    /// `None` if the request has no body.
    body: Option<RetryBody>,
}

impl ReplayableRequest {
    pub(super) fn new(parts: Parts, body: Body) -> Self {
        let body = (!body.is_end_stream()).then(|| RetryBody::new(body));
        Self { parts, body }
    }

    pub(super) fn request(&self) -> BoxedRequest {
        let body = self.body.as_ref().map_or_else(Body::empty, RetryBody::body);
        Box::new(Request::from_parts(self.parts.clone(), body))
    }

    pub(super) fn is_upgrade(&self) -> bool {
        self.parts.extensions.get::<Upgrade>().is_some()
    }

    /// Returns whether the client has sent the entire request. The bytes after an upgrade do not
    /// count.
    fn is_fully_received(&self) -> bool {
        self.is_upgrade() || self.body.as_ref().is_none_or(RetryBody::is_fully_received)
    }

    /// Returns whether the request can be sent again from the start.
    pub(super) fn is_replayable(&self) -> bool {
        self.body.as_ref().is_none_or(RetryBody::is_replayable)
    }

    /// Stops buffering once there is a response. The body may continue, as in a gRPC stream.
    pub(super) fn release(&self) {
        if let Some(body) = &self.body {
            body.release();
        }
    }
}

/// The conditions under which an attempt is abandoned.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AttemptLimits {
    pub(super) timeout: Option<Duration>,
    /// The request's deadline. The attempt must not expire after the request's own timer, or the
    /// timeout would not be attributed to its endpoint.
    pub(super) deadline: Option<Instant>,
    /// Whether the retry policy would send the request elsewhere if its connection broke. If so,
    /// the attempt is also abandoned if the endpoint's sidecar stops responding.
    pub(super) may_fail_over: bool,
}

/// Sends a request to one endpoint. `original` is `None` for a mirrored request.
/// `has_alternative` returns whether another endpoint could replace one that is slow to connect.
pub(super) async fn send_attempt(
    cluster: &ClusterBalancer,
    lease: EndpointLease<EndpointClient>,
    request: BoxedRequest,
    limits: AttemptLimits,
    original: Option<&ReplayableRequest>,
    has_alternative: impl Fn(&Arc<EndpointState<EndpointClient>>) -> bool,
) -> (Result<Response<Body>, ExchangeError>, Attempt) {
    let mut load = InFlightGuard::begin(&lease.state.data.load, Instant::now());
    let is_connecting = AtomicBool::new(false);
    let queue = || {
        let permit = cluster.try_pending().map_err(|_| Failure::Overloaded)?;
        is_connecting.store(true, Relaxed);
        Ok(ConnectingGuard {
            is_connecting: &is_connecting,
            _permit: permit,
        })
    };
    let may_fail_over = || {
        limits.may_fail_over
            && original.is_some_and(ReplayableRequest::is_replayable)
            && ((lease.state.endpoint.is_behind_gateway()
                && original.is_some_and(|it| it.parts.method.is_idempotent()))
                || cluster.has_other(std::slice::from_ref(&lease.state)))
    };
    let deadline = limits.timeout.and_then(|it| Instant::now().checked_add(it));
    let result = {
        // Pinned, so that the large future is not copied.
        let sending = pin!(lease.state.data.exchange(request, queue, may_fail_over));
        let has_alternative = || has_alternative(&lease.state);
        let sending = supervise(sending, &lease, original, &is_connecting, &has_alternative);
        let sending = match original.and_then(|it| it.parts.extensions.get::<RequestLimits>()) {
            None => Either::Left(sending),
            // Boxed, so that it takes no space in the tasks of other requests.
            Some(limits) => Either::Right(Box::pin(limits.enforce(sending))),
        };
        match deadline.into_iter().chain(limits.deadline).min() {
            None => sending.await,
            Some(deadline) => match tokio::time::timeout_at(deadline, sending).await {
                Ok(result) => result,
                Err(_) => Err(Failure::Timeout.into()),
            },
        }
    };
    let now = Instant::now();
    let timed_out = matches!(&result, Err(ExchangeError::Failed(Failure::Timeout)));
    let is_abandoned = matches!(&result, Err(ExchangeError::Abandoned));
    let mut ejected_until = None;
    // A slow client or a lost gateway is not the endpoint's fault.
    if (is_abandoned && lease.state.endpoint.is_behind_gateway())
        || (timed_out && !original.is_none_or(ReplayableRequest::is_fully_received))
    {
        lease.record(Verdict::NoEvidence, now);
    } else if let Some(outcome) = classify_outcome(&result) {
        lease.record(
            result.as_ref().map_or(Verdict::Failure, verdict::of_head),
            now,
        );
        ejected_until = cluster.report(&lease.state, outcome, now);
    } else {
        lease.record(Verdict::NoEvidence, now);
    }
    if let Ok(response) = &result {
        load.on_response(now, is_success(response));
    }
    (
        result,
        Attempt {
            lease,
            load,
            deadline,
            is_abandoned,
            ejected_until,
        },
    )
}

/// Follows what an exchange waits for. Keeps the waits for a connection and for the client out of
/// the endpoint's latency, and ends the former if another endpoint should be tried.
fn supervise<R>(
    mut exchange: Pin<&mut impl Future<Output = Result<R, ExchangeError>>>,
    lease: &EndpointLease<EndpointClient>,
    original: Option<&ReplayableRequest>,
    is_connecting: &AtomicBool,
    has_alternative: &impl Fn() -> bool,
) -> impl Future<Output = Result<R, ExchangeError>> {
    let upload =
        original.and_then(|request| request.body.as_ref().filter(|_| !request.is_upgrade()));
    let mut failover = None;
    poll_fn(move |context| {
        if let Poll::Ready(result) = exchange.as_mut().poll(context) {
            return Poll::Ready(result);
        }
        if is_connecting.load(Relaxed) {
            let start = || Box::pin(lease.state.data.timeout.failover(has_alternative));
            let expired = failover.get_or_insert_with(start).as_mut().poll(context);
            return expired.map(|()| Err(Failure::Connect.into()));
        }
        if failover.take().is_some() {
            lease.record_connected(Instant::now());
        }
        if let Some(upload) = upload {
            lease.set_awaits_client(upload.awaits_client(), Instant::now());
        }
        Poll::Pending
    })
}

/// A guard for a request that waits for a connection.
struct ConnectingGuard<'a> {
    is_connecting: &'a AtomicBool,
    _permit: CircuitPermit,
}

impl Drop for ConnectingGuard<'_> {
    fn drop(&mut self) {
        self.is_connecting.store(false, Relaxed);
    }
}

/// Returns whether a response head indicates no server error. An RPC that fails at once has its
/// gRPC status in the head of a 200.
pub(super) fn is_success(response: &Response<Body>) -> bool {
    !response.status().is_server_error()
        && !grpc_status(response.headers()).is_some_and(is_grpc_server_error)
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
