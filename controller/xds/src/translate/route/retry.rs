//! The retry policy of a route.

use xds_api::envoy::config::route::v3::RetryPolicy;
use xds_api::envoy::config::route::v3::retry_policy::{
    RetryBackOff, RetryHostPredicate, RetryPriority, retry_host_predicate, retry_priority,
};
use xds_api::envoy::extensions::retry::host::previous_hosts::v3::PreviousHostsPredicate;
use xds_api::envoy::extensions::retry::priority::previous_priorities::v3::PreviousPrioritiesConfig;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1;

use crate::scope::Dialect;
use crate::translate::messages::{duration, pack, uint32};
use controller_model::kinds::Duration;
use controller_model::kinds::fields::retry_methods::RetryMethods;
use controller_model::kinds::route::http::{RouteRetry, Rule};
use controller_model::kinds::traffic_policy::{Backoff, Retries, RetryOn};

/// Default retry conditions: failures where the request was certainly or very likely not processed.
const DEFAULT_RETRY_ON: [RetryOn; 3] = [
    RetryOn::ConnectFailure,
    RetryOn::RefusedStream,
    RetryOn::GatewayError,
];
/// Default maximum retry backoff, as a multiple of the base interval.
const BACKOFF_FACTOR: u64 = 10;
/// Envoy's maximum backoff if none is configured.
const DEFAULT_MAX_BACKOFF: Duration = Duration::from_millis(250);
/// Other endpoints that Envoy tries after a connect failure. The request was never sent, so this
/// applies regardless of the retry policy.
const CONNECT_RETRIES: u32 = 2;
const CONNECT_FAILURE: &str = "connect-failure";
/// Attempts to pick an endpoint that has not been tried. `leastRequest` favours a dead endpoint,
/// because it has no requests in flight.
const HOST_SELECTION_ATTEMPTS: i64 = 20;
/// The connection errors that a rule's `retry` covers. In Envoy, `reset` includes per-try timeouts.
const CONNECTION_ERRORS: [RetryOn; 3] = [
    RetryOn::ConnectFailure,
    RetryOn::RefusedStream,
    RetryOn::Reset,
];
/// The key of `maille.v1.RouteRetry` in a native route.
const NATIVE_EXTENSION: &str = "maille.retry";

/// Converts a rule's `retry`. The traffic policy, `inherited`, still provides the per-try timeout.
pub(super) fn rule_retries(
    dialect: Dialect,
    retry: &RouteRetry,
    inherited: Option<&Retries>,
) -> Retries {
    let mut on = CONNECTION_ERRORS.to_vec();
    on.extend(retry.codes.iter().copied().map(RetryOn::Status));
    if dialect == Dialect::Grpc {
        // gRPC reports connection errors with this status, and cannot retry on HTTP statuses.
        on.push(RetryOn::Unavailable);
    }
    // Envoy and gRPC reject a base interval of zero.
    let base = retry.backoff.filter(|backoff| !backoff.is_zero());
    Retries {
        attempts: retry.attempts.unwrap_or(1),
        on,
        per_try_timeout: inherited.and_then(|retries| retries.per_try_timeout),
        backoff: base.map(|base| Backoff { base, max: None }),
        // The budget belongs to the cluster.
        budget: None,
    }
}

/// Builds the entry of `typed_per_filter_config` that completes a rule's `retry` and `timeouts` for
/// the native proxy.
pub(super) fn native_extension(
    dialect: Dialect,
    rule: &Rule,
    methods: RetryMethods,
) -> Option<(String, Any)> {
    let backoff = rule.retry.as_ref().and_then(|retry| retry.backoff);
    let extension = v1::RouteRetry {
        min_backoff_millis: backoff.map_or(0, Duration::as_millis),
        on_timeout: rule.retry.is_some(),
        timeout_covers_body: rule.backend_timeout().is_some(),
        idempotent_only: methods == RetryMethods::Idempotent,
    };
    let is_needed = dialect == Dialect::Native && extension != v1::RouteRetry::default();
    is_needed.then(|| (NATIVE_EXTENSION.to_owned(), pack(&extension)))
}

/// Keeps Envoy from sending a request again after a per-try timeout, which its `reset` includes. A
/// reset is then retried only if the request was not sent.
pub(super) fn exclude_timeouts(policy: &mut RetryPolicy) {
    let tokens = Vec::from_iter(policy.retry_on.split(','));
    let retries_timeouts = tokens
        .iter()
        .any(|it| matches!(*it, "5xx" | "gateway-error"));
    if policy.per_try_timeout.is_some() && !retries_timeouts {
        let narrow = |token| {
            if token == "reset" {
                "reset-before-request"
            } else {
                token
            }
        };
        policy.retry_on = Vec::from_iter(tokens.into_iter().map(narrow)).join(",");
    }
}

/// Returns the time that all attempts of a request may take, with the pauses between them.
pub(super) fn time_of_all_attempts(attempt: Duration, retries: Option<&Retries>) -> Duration {
    let count = retries.map_or(0, |it| u64::from(it.attempts));
    let backoff = retries.and_then(|it| it.backoff);
    let pause = backoff.map_or(DEFAULT_MAX_BACKOFF, max_backoff).as_millis();
    Duration::from_millis(attempt.as_millis() * (count + 1) + pause * count)
}

fn max_backoff(backoff: Backoff) -> Duration {
    let default = Duration::from_millis(backoff.base.as_millis() * BACKOFF_FACTOR);
    backoff.max.unwrap_or(default)
}

/// Builds a route's retry policy. `attempt_timeout` is the route's per-try timeout, which overrides
/// the traffic policy's. Zero disables it.
pub(super) fn retry_policy(
    dialect: Dialect,
    retries: Option<&Retries>,
    attempt_timeout: Option<Duration>,
) -> Option<RetryPolicy> {
    let policy = match retries {
        Some(retries) => Some(configured_policy(retries, attempt_timeout)),
        // Without a retry policy, set only the per-try timeout.
        None => attempt_timeout
            .filter(|timeout| !timeout.is_zero())
            .map(|timeout| RetryPolicy {
                num_retries: uint32(0),
                per_try_timeout: Some(duration(timeout)),
                ..Default::default()
            }),
    };
    match dialect {
        Dialect::Native | Dialect::Grpc => policy,
        Dialect::Envoy => Some(with_failover(policy.unwrap_or_default())),
    }
}

fn configured_policy(retries: &Retries, attempt_timeout: Option<Duration>) -> RetryPolicy {
    let (retry_on, retriable_status_codes) = match retries.on.as_slice() {
        [] => retry_on_tokens(&DEFAULT_RETRY_ON),
        on => retry_on_tokens(on),
    };
    let timeout = attempt_timeout.or(retries.per_try_timeout);
    let timeout = timeout.filter(|timeout| !timeout.is_zero());
    let back_off = retries.backoff.map(|backoff| RetryBackOff {
        base_interval: Some(duration(backoff.base)),
        max_interval: Some(duration(max_backoff(backoff))),
    });
    RetryPolicy {
        retry_on,
        num_retries: uint32(retries.attempts),
        per_try_timeout: timeout.map(duration),
        retriable_status_codes,
        retry_back_off: back_off,
        ..Default::default()
    }
}

/// Returns Envoy's comma-separated `retry_on` value and the retriable status codes.
fn retry_on_tokens(on: &[RetryOn]) -> (String, Vec<u32>) {
    let (mut names, mut codes) = (Vec::new(), Vec::new());
    for condition in on {
        match condition {
            RetryOn::ServerError => names.push("5xx"),
            RetryOn::GatewayError => names.push("gateway-error"),
            RetryOn::ConnectFailure => names.push("connect-failure"),
            RetryOn::Reset => names.push("reset"),
            RetryOn::RefusedStream => names.push("refused-stream"),
            RetryOn::Cancelled => names.push("cancelled"),
            RetryOn::DeadlineExceeded => names.push("deadline-exceeded"),
            RetryOn::ResourceExhausted => names.push("resource-exhausted"),
            RetryOn::Unavailable => names.push("unavailable"),
            RetryOn::Internal => names.push("internal"),
            RetryOn::Status(code) => codes.push(u32::from(*code)),
        }
    }
    if !codes.is_empty() {
        names.push("retriable-status-codes");
    }
    (names.join(","), codes)
}

/// Makes Envoy retry connect failures, and pick another endpoint for each retry, falling back to
/// farther localities. The native proxy has this built in.
fn with_failover(mut policy: RetryPolicy) -> RetryPolicy {
    if policy.num_retries.is_none_or(|number| number.value == 0) {
        policy.retry_on.clear();
        policy.num_retries = uint32(CONNECT_RETRIES);
    }
    let mut conditions = policy.retry_on.split(',');
    if !conditions.any(|token| token == CONNECT_FAILURE) {
        let comma = if policy.retry_on.is_empty() { "" } else { "," };
        policy.retry_on = format!("{}{comma}{CONNECT_FAILURE}", policy.retry_on);
    }
    policy.retry_host_predicate = vec![RetryHostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts".to_owned(),
        config_type: Some(retry_host_predicate::ConfigType::TypedConfig(pack(
            &PreviousHostsPredicate {},
        ))),
    }];
    policy.host_selection_retry_max_attempts = HOST_SELECTION_ATTEMPTS;
    let next = PreviousPrioritiesConfig {
        update_frequency: 1,
    };
    policy.retry_priority = Some(RetryPriority {
        name: "envoy.retry_priorities.previous_priorities".to_owned(),
        config_type: Some(retry_priority::ConfigType::TypedConfig(pack(&next))),
    });
    policy
}
