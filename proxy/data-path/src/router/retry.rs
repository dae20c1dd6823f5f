//! Retries by the route's policy and within the cluster's retry budget, and failover of requests
//! that an endpoint has not processed.

use super::Router;
use super::attempt::{Attempt, AttemptLimits, ReplayableRequest, is_success, send_attempt};
use super::clusters::{ClusterBalancer, TriedEndpoints};
use super::connect_timeout::SlowEndpoint;
use super::destination::{BoundBackend, Destination};
use super::endpoint::EndpointClient;
use super::retry_policy::{is_retriable_grpc_status, should_retry};
use super::session::SessionEndpoint;
use super::spans::{end_attempt_span, start_attempt_span};
use super::verdict;
use crate::balance::EndpointLease;
use http::Response;
use proxy_core::telemetry::record::Record;
use proxy_rules::snapshot::Forward;
use proxy_wire::http::{
    Body, BoxedRequest, ConnectionAuth, ExchangeError, Failure, grpc_status, is_grpc,
};
use std::pin::pin;
use tokio::time::{Instant, timeout_at};
use xds_api::backoff::Backoff;

/// The number of endpoints that one attempt may fail over to while the request is unprocessed.
const MAX_FAILOVER_ENDPOINTS: usize = 3;

/// A response, with the attempt that produced it.
type AttemptResponse = (Response<Body>, Attempt);

/// Sends one request to the endpoints of its backend.
pub(super) struct RequestSender<'a> {
    pub(super) router: &'a Router,
    pub(super) destination: &'a Destination,
    pub(super) forward: &'a Forward,
    pub(super) backend: &'a BoundBackend,
    pub(super) cluster: &'a ClusterBalancer,
    /// The key for consistent hashing.
    pub(super) key: u64,
    /// The endpoint of the request's session, which gets the first attempt.
    pub(super) session: Option<SessionEndpoint>,
    pub(super) deadline: Option<Instant>,
}

impl RequestSender<'_> {
    /// Makes attempts until there is a response to return or the deadline passes.
    pub(super) async fn send(
        &self,
        request: &ReplayableRequest,
        record: &mut Record,
    ) -> Result<AttemptResponse, Failure> {
        let sending = pin!(self.send_with_retries(request, record));
        let result = match self.deadline {
            None => sending.await,
            Some(deadline) => timeout_at(deadline, sending)
                .await
                .map_err(|_| Failure::Timeout)?,
        };
        if let Err(Failure::NoEndpoint | Failure::Injected(_)) = result {
            // There is no endpoint to count the request for.
            self.backend.load.record_drop();
        }
        request.release();
        result
    }

    async fn send_with_retries(
        &self,
        original: &ReplayableRequest,
        record: &mut Record,
    ) -> Result<AttemptResponse, Failure> {
        let policy = &self.forward.retry;
        // An upgrade that a server has processed is not retried, and has no per-try timeout.
        let upgrade = original.is_upgrade();
        // An authenticated client is known to only one endpoint, and a Kerberos ticket cannot be
        // replayed.
        let no_retry = upgrade || original.parts.extensions.get::<ConnectionAuth>().is_some();
        let no_retry = no_retry || (policy.safe_only && !original.parts.method.is_safe());
        let max_retries = if no_retry { 0 } else { policy.max_retries };
        let per_try_timeout = policy.per_try_timeout.filter(|_| !upgrade);
        let mut tried = TriedEndpoints::new();
        let mut preferred = self.session.clone();
        let mut retries = 0;
        let mut permit = None;
        let mut backoff = Backoff::jittered(policy.backoff_base, policy.backoff_max);
        let mut request = original.request();
        loop {
            let mut limits = AttemptLimits {
                timeout: per_try_timeout,
                deadline: self.deadline,
                may_fail_over: retries < max_retries
                    && should_retry::<()>(policy, &original.parts, &Err(Failure::Silent)),
            };
            let injected = match &self.forward.faults {
                // Boxed, so that it takes no space in the tasks of other routes.
                Some(faults) => Box::pin(self.inject_faults(faults, &mut limits, record)).await,
                None => None,
            };
            let (mut result, attempt) = if let Some(failure) = injected {
                (Err(failure), None)
            } else {
                let sending = self.send_with_failover(
                    request,
                    original,
                    preferred.take(),
                    &mut tried,
                    limits,
                    record,
                );
                let (result, attempt) = sending.await?;
                (result, Some(attempt))
            };
            let mut retriable = should_retry(policy, &original.parts, &result);
            if !retriable
                && max_retries > 0
                && let Some(status) = status_in_trailers(&mut result)
            {
                retriable = is_retriable_grpc_status(&policy.on, status);
                if let Some(attempt) = &attempt {
                    attempt
                        .lease
                        .record(verdict::of_grpc_status(Some(status)), Instant::now());
                }
            }
            if retries > 0 && !retriable && result.as_ref().is_ok_and(is_success) {
                self.count_retry("succeeded");
            }
            // The previous retry has ended, so return its permit to the retry budget.
            drop(permit.take());
            let has_passed = |deadline| deadline <= Instant::now();
            if retries >= max_retries || !retriable || self.deadline.is_some_and(has_passed) {
                return final_result(result, attempt);
            }
            if !original.is_replayable() {
                tracing::debug!("cannot retry the request, because its body is too large");
                self.count_retry("body_too_large");
                return final_result(result, attempt);
            }
            permit = self.cluster.try_retry();
            // A server closes all its idle connections at once, and has done no work for these.
            let is_free = policy.safe_only && matches!(result, Err(Failure::Unread));
            if permit.is_none()
                && !is_free
                && !attempt
                    .as_ref()
                    .is_some_and(|it| self.is_stranded(it, original))
            {
                tracing::debug!("cannot retry the request, because the retry budget is spent");
                self.count_retry("refused_by_budget");
                return final_result(result, attempt);
            }
            self.count_retry("sent");
            retries += 1;
            log_retry(retries, &result);
            if let Some(attempt) = &attempt {
                let state = attempt.lease.state.clone();
                // This endpoint reconnects through another gateway. The connections of the others
                // may not have noticed the loss yet.
                if attempt.is_abandoned && state.endpoint.is_behind_gateway() {
                    preferred = Some(state);
                } else {
                    tried.push(state);
                }
            }
            drop((result, attempt));
            // Do this before the backoff, or the old attempt would keep reading the body and
            // overflow the buffer.
            request = original.request();
            tokio::time::sleep(backoff.next_delay().max(policy.backoff_min)).await;
        }
    }

    /// Makes one attempt. An unsent or unprocessed request fails over to another endpoint, whatever
    /// the retry policy says. If there is none, a request whose connection closed before processing
    /// is resent once to the same endpoint. The outer error means that there is no endpoint.
    async fn send_with_failover(
        &self,
        mut request: BoxedRequest,
        original: &ReplayableRequest,
        mut preferred: Option<SessionEndpoint>,
        tried: &mut TriedEndpoints,
        limits: AttemptLimits,
        record: &mut Record,
    ) -> Result<(Result<Response<Body>, Failure>, Attempt), Failure> {
        let Self {
            router,
            destination,
            backend,
            cluster,
            ..
        } = *self;
        let auth = original.parts.extensions.get::<ConnectionAuth>();
        let mut remaining = MAX_FAILOVER_ENDPOINTS;
        let (mut resent, mut refreshed) = (false, false);
        let mut slow = SlowEndpoint::None;
        loop {
            let lease = self
                .pick(auth, preferred.take(), tried)
                .ok_or(Failure::NoEndpoint)?;
            record.attempt(&lease.state.endpoint);
            // The first attempt at an endpoint has yet to learn which release it runs.
            record.is_reported_by_server = lease.state.data.is_native_sidecar();
            request.body_mut().track(record, &router.shared.traffic);
            start_attempt_span(record, &mut request);
            let is_last = refreshed && remaining == 1;
            let sending =
                send_attempt(cluster, lease, request, limits, Some(original), |current| {
                    !is_last
                        && original.is_replayable()
                        && router.has_alternative(destination, backend, tried, current)
                });
            let (mut result, attempt) = sending.await;
            record.is_reported_by_server = attempt.lease.state.data.reports_traffic();
            if let Some(until) = attempt.ejected_until.clone() {
                router.shared.traffic.eject(record, until);
            }
            end_attempt_span(record, &mut result);
            // Every other failure to connect returns the request as unsent.
            if matches!(result, Err(ExchangeError::Failed(Failure::Connect))) {
                slow.remember(&attempt.lease.state);
            }
            let result = match result {
                Err(ExchangeError::Failed(failure))
                    if failure.is_safe_to_retry() && original.is_replayable() =>
                {
                    Err(ExchangeError::Unsent(original.request(), failure))
                }
                result => result,
            };
            match result {
                Err(ExchangeError::Unsent(unsent, failure)) if failure.is_endpoint_failure() => {
                    router.revalidate(destination);
                    tried.push(attempt.lease.state.clone());
                    remaining -= 1;
                    if remaining == 0 || !cluster.has_other(tried) {
                        let resend = failure == Failure::Unprocessed && !resent;
                        resent |= resend;
                        if !resend {
                            let already_refreshed = std::mem::replace(&mut refreshed, true);
                            if already_refreshed
                                || !router.refresh_endpoints(destination, backend, tried).await
                            {
                                preferred = slow.resume();
                                if preferred.is_none() {
                                    return Ok((Err(failure), attempt));
                                }
                            }
                        }
                        remaining = if preferred.is_some() {
                            1
                        } else {
                            MAX_FAILOVER_ENDPOINTS
                        };
                    }
                    log_failover(failure);
                    request = unsent;
                }
                result => return Ok((result.map_err(|error| error.failure()), attempt)),
            }
        }
    }

    /// Returns whether an attempt was on a path that gets no more traffic. All its requests fail
    /// at once and only once, so their retries may exceed the budget.
    fn is_stranded(&self, attempt: &Attempt, request: &ReplayableRequest) -> bool {
        (attempt.is_abandoned && request.parts.method.is_idempotent())
            || self
                .cluster
                .has_failed_over(&attempt.lease.state, Instant::now())
    }

    fn count_retry(&self, outcome: &'static str) {
        let metrics = &self.router.shared.metrics;
        metrics.retries(&self.destination.name, outcome).inc();
    }

    /// Picks an endpoint. Prefers the one that the client's authenticated connection is pinned to,
    /// and then `preferred`.
    fn pick(
        &self,
        auth: Option<&ConnectionAuth>,
        preferred: Option<SessionEndpoint>,
        tried: &TriedEndpoints,
    ) -> Option<EndpointLease<EndpointClient>> {
        let cluster = self.cluster;
        let pinned =
            auth.and_then(|auth| cluster.find(|client| client.has_pinned_connection(auth)));
        match pinned.or(preferred) {
            Some(endpoint) => Some(EndpointLease::pinned(endpoint)),
            None => cluster.pick(Instant::now(), self.key, tried, &mut rand::rng()),
        }
    }
}

/// Logs a retry, with the result of the attempt before it.
fn log_retry(retry: u32, previous: &Result<Response<Body>, Failure>) {
    let response = previous.as_ref().ok();
    tracing::debug!(
        retry,
        status = response.map(|response| response.status().as_u16()),
        grpc_status = response.and_then(|response| grpc_status(response.headers())),
        reason = previous.as_ref().err().map(|failure| failure.name()),
        "retrying the request"
    );
}

fn log_failover(failure: Failure) {
    let reason = failure.name();
    tracing::debug!(reason, "resending a request that was not processed");
}

/// Pairs the last response with its attempt. Only an injected failure has no attempt.
fn final_result(
    result: Result<Response<Body>, Failure>,
    attempt: Option<Attempt>,
) -> Result<AttemptResponse, Failure> {
    Ok((result?, attempt.ok_or(Failure::NoEndpoint)?))
}

/// Returns the status in the trailers of a gRPC response without messages. Servers that send custom
/// headers put the status there.
fn status_in_trailers(result: &mut Result<Response<Body>, Failure>) -> Option<u32> {
    let trailers = match result {
        Ok(response) if is_grpc(response.headers()) => response.body_mut().peek_trailers(),
        _ => None,
    };
    trailers.and_then(grpc_status)
}
