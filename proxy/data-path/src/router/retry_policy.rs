//! Retry conditions. No IO.

use http::request::Parts;
use http::{Response, StatusCode};
use proxy_rules::snapshot::{InjectedFailure, RetryOn, RetryPolicy};
use proxy_wire::http::{Failure, grpc_status, is_grpc};

/// Returns whether the policy retries a request after this response or failure.
pub(super) fn should_retry<B>(
    policy: &RetryPolicy,
    request: &Parts,
    result: &Result<Response<B>, Failure>,
) -> bool {
    meets_condition(policy, result) && may_repeat(policy, request, result)
}

/// Returns whether repeating a request is harmless, or the user has asked for it.
fn may_repeat<B>(
    policy: &RetryPolicy,
    request: &Parts,
    result: &Result<Response<B>, Failure>,
) -> bool {
    if !policy.idempotent_only || request.method.is_idempotent() {
        return true;
    }
    let status = match result {
        Err(failure) if failure.is_safe_to_retry() => return true,
        // The status that the client would get.
        Err(failure) if is_grpc(&request.headers) => Some(failure.codes().1),
        Err(_) => None,
        Ok(response) => grpc_status(response.headers()),
    };
    status.is_some_and(|status| is_retriable_grpc_status(&policy.on, status))
}

fn meets_condition<B>(policy: &RetryPolicy, result: &Result<Response<B>, Failure>) -> bool {
    match result {
        Ok(response) => is_retriable_response(policy, response),
        Err(failure) => is_retriable_failure(policy, *failure),
    }
}

fn is_retriable_response<B>(policy: &RetryPolicy, response: &Response<B>) -> bool {
    let (on, status) = (&policy.on, response.status());
    let gateway = is_gateway_error(status);
    let listed = on.retriable_status_codes && policy.statuses.contains(&status);
    let by_status =
        listed || (on.server_error && status.is_server_error()) || (on.gateway_error && gateway);
    by_status
        || grpc_status(response.headers())
            .is_some_and(|status| is_retriable_grpc_status(on, status))
}

/// Returns whether the conditions retry this gRPC status.
pub(super) fn is_retriable_grpc_status(on: &RetryOn, status: u32) -> bool {
    match status {
        1 => on.cancelled,
        4 => on.deadline_exceeded,
        8 => on.resource_exhausted,
        13 => on.internal,
        14 => on.unavailable,
        _ => false,
    }
}

fn is_retriable_failure(policy: &RetryPolicy, failure: Failure) -> bool {
    let on = &policy.on;
    match failure {
        Failure::Connect | Failure::Tls => {
            on.connect_failure || on.server_error || on.gateway_error
        }
        Failure::Refused | Failure::Unprocessed => {
            on.refused_stream || on.server_error || on.gateway_error
        }
        // The request may have crashed its server.
        Failure::Reset if policy.safe_only => false,
        // A missing response counts as a 5xx, as in Envoy.
        Failure::Reset | Failure::Unread | Failure::Silent => {
            on.reset || on.server_error || on.gateway_error
        }
        Failure::BadResponse => on.server_error || on.gateway_error,
        Failure::Timeout => {
            policy.on_timeout || on.server_error || on.gateway_error || on.deadline_exceeded
        }
        Failure::Injected(failure) => is_retriable_fault(policy, failure),
        _ => false,
    }
}

/// Returns whether the policy retries the real result that an injected failure imitates.
fn is_retriable_fault(policy: &RetryPolicy, failure: InjectedFailure) -> bool {
    match failure {
        InjectedFailure::HttpStatus(status) => {
            let mut response = Response::new(());
            *response.status_mut() = status;
            is_retriable_response(policy, &response)
        }
        InjectedFailure::GrpcStatus(code) => is_retriable_grpc_status(&policy.on, code.into()),
        InjectedFailure::Reset => is_retriable_failure(policy, Failure::Reset),
        InjectedFailure::Timeout => is_retriable_failure(policy, Failure::Timeout),
    }
}

/// Returns whether the status is 502, 503 or 504.
pub(super) fn is_gateway_error(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    fn policy(on: RetryOn) -> RetryPolicy {
        RetryPolicy {
            on,
            statuses: vec![StatusCode::CONFLICT],
            max_retries: 2,
            safe_only: false,
            idempotent_only: false,
            per_try_timeout: None,
            backoff_base: Duration::from_millis(25),
            backoff_max: Duration::from_millis(250),
            backoff_min: Duration::ZERO,
            on_timeout: false,
            timeout_covers_body: false,
        }
    }

    fn response(status: u16, grpc: Option<&str>) -> Result<Response<()>, Failure> {
        let mut response = Response::builder().status(status);
        if let Some(grpc) = grpc {
            response = response.header("grpc-status", grpc);
        }
        Ok(response.body(()).unwrap())
    }

    #[test]
    fn each_condition_retries_only_its_own_cases() {
        let cases = [
            response(500, None),
            response(503, None),
            response(409, None),
            response(200, None),
            response(200, Some("1")),
            response(200, Some("4")),
            response(200, Some("8")),
            response(200, Some("13")),
            response(200, Some("14")),
            Err(Failure::Connect),
            Err(Failure::Reset),
            Err(Failure::Refused),
            Err(Failure::Timeout),
            Err(Failure::NoEndpoint),
            Err(Failure::Unread),
            Err(Failure::Silent),
        ];
        let check = |set: fn(&mut RetryOn) -> &mut bool, expected: &[usize]| {
            let mut on = RetryOn::default();
            *set(&mut on) = true;
            let policy = policy(on);
            let retried: Vec<_> = (0..cases.len())
                .filter(|case| meets_condition(&policy, &cases[*case]))
                .collect();
            assert_eq!(retried, expected, "{on:?}");
        };
        check(|on| &mut on.server_error, &[0, 1, 9, 10, 11, 12, 14, 15]);
        check(|on| &mut on.gateway_error, &[1, 9, 10, 11, 12, 14, 15]);
        check(|on| &mut on.retriable_status_codes, &[2]);
        check(|on| &mut on.cancelled, &[4]);
        check(|on| &mut on.deadline_exceeded, &[5, 12]);
        check(|on| &mut on.resource_exhausted, &[6]);
        check(|on| &mut on.internal, &[7]);
        check(|on| &mut on.unavailable, &[8]);
        check(|on| &mut on.connect_failure, &[9]);
        check(|on| &mut on.reset, &[10, 14, 15]);
        check(|on| &mut on.refused_stream, &[11]);
    }

    #[test]
    fn a_post_is_repeated_only_if_it_was_unprocessed_or_its_grpc_status_is_listed() {
        let cases = [
            response(503, None),
            response(200, Some("14")),
            Err(Failure::Connect),
            Err(Failure::Refused),
            Err(Failure::Reset),
            Err(Failure::Unread),
            Err(Failure::Silent),
            Err(Failure::Timeout),
        ];
        let policy = RetryPolicy {
            idempotent_only: true,
            ..policy(RetryOn {
                gateway_error: true,
                unavailable: true,
                ..RetryOn::default()
            })
        };
        let check = |method: &str, content_type: &str, expected: &[usize]| {
            let request = http::Request::builder().method(method);
            let request = request.header("content-type", content_type).body(());
            let (request, ()) = request.unwrap().into_parts();
            let retried: Vec<_> = (0..cases.len())
                .filter(|case| should_retry(&policy, &request, &cases[*case]))
                .collect();
            assert_eq!(retried, expected, "{method} {content_type}");
        };
        check("PUT", "text/plain", &[0, 1, 2, 3, 4, 5, 6, 7]);
        check("POST", "text/plain", &[1, 2, 3]);
        check("PATCH", "text/plain", &[1, 2, 3]);
        check("POST", "application/grpc", &[1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn the_default_does_not_retry_a_request_that_may_have_crashed_its_server() {
        for (failure, expected) in [
            (Failure::Unread, true),
            (Failure::Silent, true),
            (Failure::Reset, false),
            (Failure::Injected(InjectedFailure::Reset), false),
        ] {
            let is_retried = meets_condition::<()>(&RetryPolicy::default(), &Err(failure));
            assert_eq!(is_retried, expected, "{failure:?}");
        }
    }
}
