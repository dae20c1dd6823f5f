//! Tests of the token buckets, their table and their shares.
#![allow(clippy::unwrap_used)]

use super::table::GENERATION_SIZE;
use super::*;
use http::HeaderName;
use proxy_rules::matcher::RouteMatch;
use proxy_rules::snapshot::{RateLimitKey, RateLimitMatch};
use xds_api::maille::v1::ShareResponse;

fn per_second(key: RateLimitKey, requests: u32) -> RateLimit {
    RateLimit {
        key,
        requests,
        period_seconds: 1,
        burst: requests,
    }
}

fn user() -> RateLimitKey {
    RateLimitKey::Header(HeaderName::from_static("x-user"))
}

fn policy(limits: Vec<RateLimit>) -> RateLimitPolicy {
    RateLimitPolicy {
        name: "shop/web".into(),
        ports: vec![80],
        all_ports: false,
        audit: false,
        matches: Vec::new(),
        limits,
        replicas: None,
        encoded: Vec::new(),
    }
}

fn limiter(policy: RateLimitPolicy) -> PolicyLimiter {
    RateLimiter::default().policy(&Arc::new(policy), &Metrics::new())
}

/// Sends a request written as `<path> [<user>]`, and returns whether it is admitted.
fn send(limiter: &PolicyLimiter, line: &str, now: Instant) -> bool {
    let mut words = line.split(' ');
    let mut request = http::Request::get(words.next().unwrap());
    if let Some(user) = words.next() {
        request = request.header("x-user", user);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    let request = LimitedRequest {
        head: &head,
        identity: None,
        address: [10, 0, 0, 1].into(),
    };
    matches!(limiter.acquire(&request, now), Acquired::Yes)
}

/// Sends the requests at one instant, and compares whether each is admitted.
#[track_caller]
fn check(policy: RateLimitPolicy, expected: &[(&str, bool)]) {
    let (limiter, now) = (limiter(policy), Instant::now());
    for (index, (line, is_admitted)) in expected.iter().enumerate() {
        assert_eq!(send(&limiter, line, now), *is_admitted, "{index}: {line}");
    }
}

/// Sends 2,000 requests in the given second, and returns how many are admitted.
fn overload(limiter: &PolicyLimiter, start: Instant, second: u64) -> usize {
    let at = |step: u64| start + Duration::from_micros(second * 1_000_000 + step * 500);
    (0..2_000)
        .filter(|step| send(limiter, "/ ann", at(*step)))
        .count()
}

#[test]
fn a_rejected_request_takes_no_token_from_another_limit() {
    let limits = vec![per_second(user(), 1), per_second(RateLimitKey::Total, 3)];
    let expected = [
        ("/ ann", true),
        ("/ ann", false),
        ("/", true),
        ("/", false),
        ("/ bob", true),
        ("/ eve", false),
    ];
    check(policy(limits), &expected);
}

#[test]
fn the_first_match_decides_for_each_spelling_of_the_path() {
    let mut policy = policy(vec![per_second(RateLimitKey::Total, 1)]);
    for (prefix, is_limited) in [("/api/health", false), ("/api", true)] {
        let condition = RouteMatch::prefix(prefix);
        policy.matches.push(RateLimitMatch {
            condition,
            is_limited,
            is_broad: false,
        });
    }
    let expected = [
        ("/api", true),
        ("/api", false),
        ("/api/health", true),
        ("/other", true),
        ("/%61pi", false),
        ("/API/", false),
        ("/api.json", false),
        ("/api/health/../users", false),
    ];
    check(policy, &expected);
}

#[test]
fn a_mesh_wide_bucket_fills_at_its_share_of_the_limit() {
    for key in [RateLimitKey::Total, user()] {
        let mut policy = policy(vec![per_second(key, 1_000)]);
        policy.replicas = Some(RateLimitReplicas {
            native: 4,
            envoy: 1,
        });
        let (limiter, start) = (limiter(policy), Instant::now());
        overload(&limiter, start, 0);
        assert!(overload(&limiter, start, 1).abs_diff(200) <= 1);
        let (kind, now) = (ReportKind::Periodic, start + Duration::from_secs(2));
        let demands = limiter.report(kind, now).unwrap().demands;
        assert!((demands[0].demand - 2.5).abs() < 0.1, "{demands:?}");
        let response = ShareResponse {
            shares: vec![0.75],
            ..ShareResponse::default()
        };
        limiter.apply(kind, &demands, &response, now);
        assert!(overload(&limiter, start, 2).abs_diff(600) <= 1);
    }
}

#[test]
fn a_million_keys_are_bounded_and_do_not_reset_an_active_client() {
    let (limiter, now) = (limiter(policy(vec![per_second(user(), 1)])), Instant::now());
    let mut limits = limiter.state.lock();
    assert!(acquire_all(&mut limits, &[u64::MAX], None, WithoutCredit::Wait, now).is_ok());
    for key in 0..1_000_000_u64 {
        assert!(acquire_all(&mut limits, &[key], None, WithoutCredit::Wait, now).is_ok());
        if key.is_multiple_of(5_000) {
            assert!(acquire_all(&mut limits, &[u64::MAX], None, WithoutCredit::Wait, now).is_err());
        }
    }
    assert!(limits[0].buckets.iter().count() <= 2 * GENERATION_SIZE);
}

#[test]
fn buckets_outlive_a_config_update_but_not_their_policy() {
    let (all, metrics, now) = (RateLimiter::default(), Metrics::new(), Instant::now());
    let config = || Arc::new(policy(vec![per_second(RateLimitKey::Total, 1)]));
    let is_admitted = || send(&all.policy(&config(), &metrics), "/", now);
    assert!(is_admitted());
    all.retain(&[config()]);
    assert!(!is_admitted());
    all.retain(&[]);
    assert!(is_admitted());
}
