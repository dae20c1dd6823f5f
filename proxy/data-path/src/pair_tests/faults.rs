//! Tests of fault injection, with retries and timeouts.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, forward, route};
use http::StatusCode;
use proxy_core::testing::apps::{echo_server, get};
use proxy_rules::snapshot::{
    Faults, Forward, InjectedFailure, Protocol, RetryOn, RetryPolicy, RouteAction,
};
use std::sync::Arc;
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(3_600);

fn failing(failure: InjectedFailure) -> Faults {
    Faults {
        failure_percent: 100,
        failure: Some(failure),
        ..Faults::default()
    }
}

fn delaying(delay: Duration) -> Faults {
    Faults {
        delay_percent: 100,
        delay: Some(delay),
        ..Faults::default()
    }
}

/// Returns an action that makes up to three attempts on gateway errors.
fn retrying() -> Forward {
    let retry = RetryPolicy {
        safe_only: false,
        on: RetryOn {
            gateway_error: true,
            ..RetryOn::default()
        },
        max_retries: 2,
        ..RetryPolicy::default()
    };
    Forward { retry, ..forward() }
}

/// Sends one request, and checks its status and the number of faults of the type `fault`.
async fn check(mut action: Forward, faults: Faults, status: u16, (fault, count): (&str, f64)) {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    action.faults = Some(Arc::new(faults));
    pair.route(vec![route(RouteAction::Forward(action))]);
    let (actual, body) = get(pair.listen, "/").await;
    assert_eq!(actual, status, "{body}");
    assert_eq!(body.contains("FaultPolicy"), status != 200, "{body}");
    let label = format!("fault=\"{fault}\"");
    let injected = pair.client.count("maille_faults_injected", &[&label]);
    assert_eq!(injected, count);
}

#[tokio::test]
async fn a_fault_is_retried_like_the_failure_that_it_imitates() {
    let abort = |code| {
        failing(InjectedFailure::HttpStatus(
            StatusCode::from_u16(code).unwrap(),
        ))
    };
    check(retrying(), abort(503), 503, ("abort", 3.0)).await;
    check(retrying(), abort(500), 500, ("abort", 1.0)).await;
    // A reset imitates a crash, which only a retry policy retries.
    let reset = || failing(InjectedFailure::Reset);
    check(retrying(), reset(), 503, ("reset", 3.0)).await;
    check(forward(), reset(), 503, ("reset", 1.0)).await;
}

#[tokio::test]
async fn timeouts_include_an_injected_delay() {
    let start = Instant::now();
    check(forward(), delaying(SHORT * 5), 200, ("delay", 1.0)).await;
    assert!(start.elapsed() >= SHORT * 5);

    let mut per_try = retrying();
    per_try.retry.per_try_timeout = Some(SHORT);
    check(per_try, delaying(LONG), 504, ("delay", 3.0)).await;

    let mut overall = retrying();
    overall.timeout = Some(SHORT);
    check(overall, delaying(LONG), 504, ("delay", 1.0)).await;
}

#[tokio::test]
async fn an_expired_fault_is_not_injected() {
    let expired = Faults {
        expires_at: Some(1),
        ..failing(InjectedFailure::Reset)
    };
    check(forward(), expired, 200, ("reset", 0.0)).await;
}
