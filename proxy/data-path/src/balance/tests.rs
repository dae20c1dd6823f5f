//! Load balancer tests without IO: endpoints and outcomes in, picks out.
#![allow(clippy::unwrap_used)]

mod incidents;
mod meshes;

use super::*;
use proxy_rules::snapshot::{ClusterLimits, HashKey, OutlierConfig, RetryBudget};
use std::collections::HashSet;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn endpoint(number: u16) -> Endpoint {
    Endpoint {
        rank: 0,
        address: ([10, 0, 0, 1], number).into(),
        namespace: "demo".into(),
        workload: format!("w{number}").into(),
        locality: Locality::default(),
        priority: 0,
        health: EndpointHealth::Healthy,
        weight: 1,
        mesh: None,
    }
}

fn endpoints(endpoints: Vec<Endpoint>) -> Arc<Endpoints> {
    Arc::new(Endpoints {
        name: "demo/api:80".into(),
        endpoints,
    })
}

fn n_endpoints(count: u16) -> Arc<Endpoints> {
    endpoints((1..=count).map(endpoint).collect())
}

fn cluster(balancing: Balancing) -> Cluster {
    Cluster {
        external: None,
        gateway_tls: None,
        is_http2: false,
        slow_start: None,
        affinity_timeout: None,
        name: "demo/api:80".into(),
        namespace: "demo".into(),
        service: "api".into(),
        port: 80,
        connect_timeout: SECOND,
        last_connect_timeout: SECOND,
        balancing,
        outlier: Some(OutlierConfig {
            consecutive_5xx: 3,
            consecutive_gateway_failure: 2,
            interval: SECOND,
            base_ejection_time: 10 * SECOND,
            max_ejection_time: 25 * SECOND,
            max_ejection_percent: 50,
        }),
        limits: ClusterLimits::default(),
    }
}

fn balancer(balancing: Balancing, source: Arc<Endpoints>) -> Balancer<()> {
    let locality = Locality::default();
    Balancer::new(
        Arc::new(cluster(balancing)),
        source,
        locality,
        Arc::default(),
        |_| (),
    )
}

/// Counts the picks of each port in `count` requests that finish immediately.
fn pick_counts<T>(balancer: &Balancer<T>, count: u64, now: Instant) -> HashMap<u16, u64> {
    let mut picked = HashMap::new();
    for key in 0..count {
        let lease = balancer.pick(now, hash(&key.to_le_bytes()), &[]).unwrap();
        lease.skip_recording();
        *picked
            .entry(lease.state.endpoint.address.port())
            .or_default() += 1;
    }
    picked
}

#[test]
fn a_new_endpoint_gets_a_rising_share_during_its_slow_start() {
    for balancing in [
        Balancing::PeakEwma,
        Balancing::LeastRequest,
        Balancing::RoundRobin,
    ] {
        let cluster = Arc::new(Cluster {
            slow_start: Some(1_000 * SECOND),
            ..cluster(balancing.clone())
        });
        let balancer = balancer(balancing, n_endpoints(3));
        balancer.refresh(&cluster, &n_endpoints(4), |_| ());
        let now = Instant::now();
        let check = |age: u32, expected: std::ops::Range<u64>| {
            let counts = pick_counts(&balancer, 20_000, now + age * SECOND);
            let old = [1, 2, 3].map(|port| counts[&port]);
            let is_even = old.iter().all(|count| count.abs_diff(old[0]) < 700);
            assert!(
                expected.contains(&counts[&4]) && is_even,
                "{age}: {counts:?}"
            );
        };
        check(50, 300..700);
        check(500, 2_100..2_900);
        check(1_000, 4_500..5_500);
        // Without a warm endpoint, the new ones share all traffic.
        balancer.refresh(&cluster, &endpoints(vec![endpoint(4), endpoint(5)]), |_| ());
        let counts = pick_counts(&balancer, 2_000, now + 50 * SECOND);
        assert!(counts[&4].abs_diff(counts[&5]) < 300, "{counts:?}");
    }
}

#[test]
fn a_session_lasts_until_its_endpoint_goes_or_it_expires() {
    let balancing = Balancing::RingHash(HashKey::Client);
    let cluster = Arc::new(Cluster {
        affinity_timeout: Some(10 * SECOND),
        ..cluster(balancing.clone())
    });
    let (affinities, now) = (Affinities::default(), Instant::now());
    // Each pick is that of another worker.
    let pick = |source, seconds: u32| {
        let worker = balancer(balancing.clone(), n_endpoints(1));
        let worker = worker.with_affinities(affinities.clone());
        worker.refresh(&cluster, &source, |_| ());
        pick_counts(&worker, 200, now + seconds * SECOND)
    };
    let first = pick(n_endpoints(2), 0);
    assert_eq!(pick(n_endpoints(6), 9), first);
    assert_eq!(pick(n_endpoints(6), 18), first);
    let moved = pick(endpoints((2..=6).map(endpoint).collect()), 18);
    assert!(moved[&2] >= first[&2] && moved.len() == 5, "{moved:?}");
    assert_eq!(pick(n_endpoints(6), 18), moved);
    assert_eq!(pick(n_endpoints(6), 28).len(), 6);
}

fn fail(balancer: &Balancer<()>, port: u16, outcome: AttemptOutcome, times: usize, now: Instant) {
    let state = balancer.state.load();
    let endpoint = state
        .endpoints
        .iter()
        .find(|state| state.endpoint.address.port() == port)
        .unwrap();
    for _ in 0..times {
        balancer.report(endpoint, outcome, now);
    }
}

#[test]
fn every_algorithm_spreads_load_about_evenly() {
    let hashed = || HashKey::Client;
    for balancing in [
        Balancing::PeakEwma,
        Balancing::LeastRequest,
        Balancing::RoundRobin,
        Balancing::RingHash(hashed()),
        Balancing::Maglev(hashed()),
    ] {
        let picked = pick_counts(
            &balancer(balancing.clone(), n_endpoints(4)),
            8_000,
            Instant::now(),
        );
        let even = picked.len() == 4 && picked.values().all(|count| (1_300..2_700).contains(count));
        assert!(even, "{balancing:?}: {picked:?}");
    }
}

#[test]
fn host_is_hashed_from_the_authority_or_the_header() {
    let by_host = HashKey::Header(HOST);
    let balancer = balancer(Balancing::RingHash(by_host), n_endpoints(1));
    let check = |request: http::request::Builder, expected: u64| {
        let (parts, ()) = request.body(()).unwrap().into_parts();
        assert_eq!(balancer.hash_key(7, &parts), expected, "{parts:?}");
    };
    let (get, shop) = (http::Request::get, hash(b"shop.example"));
    check(get("/").header(HOST, "shop.example"), shop);
    check(get("http://shop.example/").header(HOST, "other"), shop);
    check(get("/"), 7);
}

#[test]
fn slow_endpoint_gets_fewer_requests() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(2));
    let now = Instant::now();
    for _ in 0..50 {
        let lease = balancer.pick(now, 0, &[]).unwrap();
        let slow = lease.state.endpoint.address.port() == 1;
        lease.record(
            Verdict::Success,
            now + if slow { SECOND } else { SECOND / 1_000 },
        );
    }
    let picked = pick_counts(&balancer, 1_000, now + SECOND / 2);
    assert!(picked.get(&1).copied().unwrap_or(0) < 10, "{picked:?}");
}

/// Counts the picks of each port in `count` sequential requests, with latencies from `latency`.
fn sequential_picks(
    balancer: &Balancer<()>,
    count: u32,
    mut now: Instant,
    latency: impl Fn(u16) -> Duration,
) -> HashMap<u16, u32> {
    let mut picked = HashMap::new();
    for _ in 0..count {
        let lease = balancer.pick(now, 0, &[]).unwrap();
        let port = lease.state.endpoint.address.port();
        now += latency(port);
        lease.record(Verdict::Success, now);
        *picked.entry(port).or_default() += 1;
    }
    picked
}

#[test]
fn hung_endpoint_does_not_look_fast() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(2));
    let start = Instant::now() - SECOND;
    sequential_picks(&balancer, 40, start, |_| SECOND / 200);
    let others = &balancer.state.load().endpoints[1..];
    let hanging = [(); 5].map(|()| balancer.pick(start, 0, others).unwrap());
    // The callers cancel after one second.
    drop(hanging);
    let picked = pick_counts(&balancer, 1_000, Instant::now());
    assert!(picked.get(&1).copied().unwrap_or(0) < 10, "{picked:?}");
}

#[test]
fn similar_endpoints_share_sequential_requests_evenly() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(3));
    let latency = |port: u16| Duration::from_millis(u64::from(9 + port));
    let picked = sequential_picks(&balancer, 900, Instant::now(), latency);
    assert!(
        picked.len() == 3 && picked.values().all(|count| *count > 200),
        "{picked:?}"
    );
}

#[test]
fn slow_first_response_is_soon_forgotten() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(3));
    let now = Instant::now();
    let slow = |port: u16| Duration::from_millis(if port == 1 { 300 } else { 10 });
    // Random picks could skip an endpoint for a long time, so exclude those already tried.
    let mut tried = Vec::new();
    for _ in 0..3 {
        let lease = balancer.pick(now, 0, &tried).unwrap();
        tried.push(lease.state.clone());
        lease.record(
            Verdict::Success,
            now + slow(lease.state.endpoint.address.port()),
        );
    }
    let ports: HashSet<u16> = tried
        .iter()
        .map(|state| state.endpoint.address.port())
        .collect();
    assert_eq!(ports.len(), 3, "each is tried once");
    let latency = |_| Duration::from_millis(10);
    let picked = sequential_picks(&balancer, 1_000, now + SECOND / 2, latency);
    assert!(
        picked.get(&1).is_some_and(|count| *count > 100),
        "{picked:?}"
    );
}

#[test]
fn connect_time_does_not_count_as_latency() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(1));
    let now = Instant::now();
    let lease = balancer.pick(now, 0, &[]).unwrap();
    lease.record_connected(now + SECOND);
    lease.record(Verdict::Success, now + SECOND + SECOND / 100);
    let state = lease.state.clone();
    drop(lease);
    assert!((0.009..0.011).contains(&state.history().latency.recent().unwrap()));
}

#[test]
fn slow_uploads_and_pinned_requests_do_not_count_against_an_endpoint() {
    let (balancer, now) = (
        balancer(Balancing::PeakEwma, n_endpoints(1)),
        Instant::now(),
    );
    let upload = balancer.pick(now, 0, &[]).unwrap();
    let assess = || upload.state.history().assess(now + SECOND);
    assert_eq!(assess().waited, 1.0);
    upload.set_awaits_client(true);
    assert_eq!(assess().waited, 0.0);
    upload.record_cancelled(now + SECOND);
    EndpointLease::pinned(upload.state.clone()).record(Verdict::Failure, now);
    assert!(!assess().failures.is_failing());
}

#[test]
fn busy_endpoint_gets_fewer_requests() {
    let balancer = balancer(Balancing::LeastRequest, n_endpoints(2));
    let now = Instant::now();
    let leases: Vec<_> = (0..10)
        .map(|_| balancer.pick(now, 0, &[]).unwrap())
        .collect();
    let first = leases
        .iter()
        .filter(|lease| lease.state.endpoint.address.port() == 1)
        .count();
    assert_eq!(first, 5);
}

#[test]
fn endpoint_statistics_survive_a_snapshot_update() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(2));
    let now = Instant::now();
    fail(&balancer, 1, AttemptOutcome::ServerError, 3, now);
    let mut changed = vec![endpoint(1), endpoint(2), endpoint(3)];
    changed[0].weight = 7;
    balancer.refresh(
        &Arc::new(cluster(Balancing::PeakEwma)),
        &endpoints(changed),
        |_| (),
    );
    let picked = pick_counts(&balancer, 300, now);
    assert!(
        !picked.contains_key(&1) && picked.contains_key(&3),
        "{picked:?}"
    );
}

#[test]
fn connect_timeout_change_rebuilds_endpoint_data() {
    let (mut cluster, source) = (cluster(Balancing::PeakEwma), n_endpoints(1));
    let (first, locality) = (Arc::new(cluster.clone()), Locality::default());
    let balancer = Balancer::new(first, source.clone(), locality, Arc::default(), |_| "first");
    let data = || *balancer.pick(Instant::now(), 0, &[]).unwrap().state.data;
    cluster.outlier = None;
    balancer.refresh(&Arc::new(cluster.clone()), &source, |_| "second");
    assert_eq!(data(), "first");
    cluster.connect_timeout = 2 * SECOND;
    balancer.refresh(&Arc::new(cluster), &source, |_| "third");
    assert_eq!(data(), "third");
}

#[test]
fn consecutive_failures_eject_for_longer_each_time() {
    let balancer = balancer(Balancing::RoundRobin, n_endpoints(2));
    let mut now = Instant::now();
    fail(&balancer, 1, AttemptOutcome::ServerError, 2, now);
    fail(&balancer, 1, AttemptOutcome::Success, 1, now);
    fail(&balancer, 1, AttemptOutcome::ServerError, 2, now);
    assert_eq!(
        pick_counts(&balancer, 10, now).len(),
        2,
        "a success resets the failure count"
    );
    for time in [10, 20, 25] {
        fail(&balancer, 1, AttemptOutcome::GatewayFailure, 2, now);
        assert_eq!(pick_counts(&balancer, 10, now).len(), 1);
        now += time * SECOND - SECOND / 10;
        assert_eq!(
            pick_counts(&balancer, 10, now).len(),
            1,
            "still ejected before {time} s"
        );
        now += SECOND / 5;
        assert_eq!(
            pick_counts(&balancer, 10, now).len(),
            2,
            "back after {time} s"
        );
    }
    assert_eq!(balancer.ejections.get(), 3);
}

#[test]
fn ejection_is_capped_at_the_max_percentage() {
    let balancer = balancer(Balancing::RoundRobin, n_endpoints(4));
    let now = Instant::now();
    for port in 1..=4 {
        fail(&balancer, port, AttemptOutcome::ServerError, 3, now);
    }
    assert_eq!(pick_counts(&balancer, 100, now).len(), 2);
}

#[test]
fn unhealthy_endpoints_are_used_only_if_all_are_unhealthy() {
    let mut unhealthy = endpoint(1);
    unhealthy.health = EndpointHealth::Unhealthy;
    let one = balancer(
        Balancing::PeakEwma,
        endpoints(vec![unhealthy.clone(), endpoint(2)]),
    );
    assert_eq!(pick_counts(&one, 50, Instant::now()).len(), 1);
    let all = balancer(Balancing::PeakEwma, endpoints(vec![unhealthy]));
    assert_eq!(pick_counts(&all, 5, Instant::now()).len(), 1);
    let none = balancer(Balancing::PeakEwma, endpoints(vec![]));
    assert!(none.pick(Instant::now(), 0, &[]).is_none());
}

#[test]
fn keys_are_sticky_and_few_move_when_an_endpoint_is_removed() {
    for balancing in [
        Balancing::RingHash(HashKey::Client),
        Balancing::Maglev(HashKey::Client),
    ] {
        let (five, four) = (
            balancer(balancing.clone(), n_endpoints(5)),
            balancer(balancing.clone(), n_endpoints(4)),
        );
        let port = |balancer: &Balancer<()>, key: u64| {
            let lease = balancer
                .pick(Instant::now(), hash(&key.to_le_bytes()), &[])
                .unwrap();
            lease.state.endpoint.address.port()
        };
        let before: Vec<_> = (0..1_000).map(|key| port(&five, key)).collect();
        assert!((0..1_000).all(|key| port(&five, key) == before[key as usize]));
        let moved = (0..1_000)
            .filter(|key| before[*key as usize] != 5 && port(&four, *key) != before[*key as usize]);
        let moved = moved.count();
        assert!(
            moved < 60,
            "{balancing:?}: {moved} of 1,000 moved although their endpoint stayed"
        );
    }
}

#[test]
fn workloads_at_one_address_hash_separately() {
    let at_one_address = |number: u16| Endpoint {
        address: ([10, 0, 0, 1], 80).into(),
        mesh: Some(proxy_rules::snapshot::MeshAddress {
            dials_application_port: false,
            remote: None,
            port: number,
            protocol: proxy_rules::snapshot::MeshProtocol::Native,
            identity: "spiffe://mesh.test/ns/demo/sa/api".into(),
        }),
        ..endpoint(number)
    };
    for balancing in [
        Balancing::RingHash(HashKey::Client),
        Balancing::Maglev(HashKey::Client),
    ] {
        let source = endpoints((1..=3).map(at_one_address).collect());
        let balancer = balancer(balancing, source);
        let workload = |key: u64| {
            let lease = balancer.pick(Instant::now(), hash(&key.to_le_bytes()), &[]);
            lease.unwrap().state.endpoint.workload.clone()
        };
        let workloads: std::collections::HashSet<_> = (0..100).map(workload).collect();
        assert_eq!(workloads.len(), 3);
    }
}

#[test]
fn local_zone_is_preferred_and_spills_over_as_it_shrinks() {
    let zone_locality = |zone: &str| Locality {
        region: "r".into(),
        zone: zone.into(),
    };
    let endpoint_at = |number: u16, zone: &str| Endpoint {
        locality: zone_locality(zone),
        ..endpoint(number)
    };
    let source = endpoints(vec![
        endpoint_at(1, "a"),
        endpoint_at(2, "a"),
        endpoint_at(3, "b"),
        endpoint_at(4, "b"),
    ]);
    let cluster = Arc::new(cluster(Balancing::RoundRobin));
    let balancer = Balancer::new(cluster, source, zone_locality("a"), Arc::default(), |_| ());
    let now = Instant::now();
    let picked = pick_counts(&balancer, 1_000, now);
    assert!(picked.keys().all(|port| *port <= 2), "{picked:?}");
    fail(&balancer, 1, AttemptOutcome::ServerError, 3, now);
    let picked = pick_counts(&balancer, 1_000, now);
    let near = picked[&2];
    assert!(
        (600..800).contains(&near),
        "a half-healthy zone should take 70 %: {picked:?}"
    );
    fail(&balancer, 2, AttemptOutcome::ServerError, 3, now);
    let picked = pick_counts(&balancer, 1_000, now);
    assert!(picked.keys().all(|port| *port >= 3), "{picked:?}");
}

#[test]
fn control_plane_priorities_override_locality() {
    let endpoint_at = |number: u16, priority: u32| Endpoint {
        priority,
        ..endpoint(number)
    };
    let source = endpoints(vec![
        endpoint_at(1, 2),
        endpoint_at(2, 0),
        endpoint_at(3, 1),
    ]);
    let cluster = Arc::new(cluster(Balancing::RoundRobin));
    let locality = Locality::default();
    let balancer = Balancer::new(cluster, source, locality, Arc::default(), |_| ());
    let now = Instant::now();
    let picked = pick_counts(&balancer, 100, now);
    assert!(picked.keys().eq([&2]), "{picked:?}");
    fail(&balancer, 2, AttemptOutcome::ServerError, 3, now);
    let picked = pick_counts(&balancer, 100, now);
    assert!(picked.keys().eq([&3]), "{picked:?}");
}

#[test]
fn retry_picks_another_endpoint() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(2));
    let now = Instant::now();
    for _ in 0..20 {
        let first = balancer.pick(now, 0, &[]).unwrap();
        let second = balancer
            .pick(now, 0, std::slice::from_ref(&first.state))
            .unwrap();
        assert!(!Arc::ptr_eq(&first.state, &second.state));
    }
}

#[test]
fn retry_goes_to_a_farther_tier_once_the_nearest_is_tried() {
    let endpoint_at = |number: u16, priority: u32| Endpoint {
        priority,
        ..endpoint(number)
    };
    let balancer = balancer(
        Balancing::PeakEwma,
        endpoints(vec![endpoint_at(1, 0), endpoint_at(2, 1)]),
    );
    let now = Instant::now();
    let near = balancer.pick(now, 0, &[]).unwrap();
    let tried = std::slice::from_ref(&near.state);
    let far = balancer.pick(now, 0, tried).unwrap();
    assert_eq!(far.state.endpoint.address.port(), 2);
}

#[test]
fn retry_prefers_an_ejected_endpoint_to_the_one_that_failed() {
    let endpoint_at = |number: u16, priority: u32| Endpoint {
        priority,
        ..endpoint(number)
    };
    for (balancing, far) in [
        (Balancing::PeakEwma, 0),
        (Balancing::RoundRobin, 1),
        (Balancing::Maglev(HashKey::Client), 1),
    ] {
        let source = endpoints(vec![endpoint_at(1, 0), endpoint_at(2, far)]);
        let balancer = balancer(balancing.clone(), source);
        let now = Instant::now();
        fail(&balancer, 2, AttemptOutcome::ServerError, 3, now);
        for key in 0..20 {
            let key = hash(&[key]);
            let first = balancer.pick(now, key, &[]).unwrap();
            let tried = std::slice::from_ref(&first.state);
            let second = balancer.pick(now, key, tried).unwrap();
            let ports = [first, second].map(|lease| lease.state.endpoint.address.port());
            assert_eq!(ports, [1, 2], "{balancing:?}");
        }
    }
}

#[test]
fn limits_and_retry_budget_are_enforced_and_released() {
    let mut limited = cluster(Balancing::PeakEwma);
    limited.limits = ClusterLimits {
        max_connections: Some(1),
        max_pending_requests: None,
        max_requests: Some(20),
        retry_budget: RetryBudget {
            percent: 20.0,
            min_concurrency: 2,
        },
    };
    let locality = Locality::default();
    let balancer = Balancer::new(
        Arc::new(limited),
        n_endpoints(1),
        locality,
        Arc::default(),
        |_| (),
    );
    let connection = balancer.try_connection().unwrap();
    assert_eq!(
        balancer.try_connection().unwrap_err().to_string(),
        "the maxConnections limit of 1 is reached"
    );
    drop(connection);
    assert!(balancer.try_connection().is_ok());
    let idle: Vec<_> = (0..5).map_while(|_| balancer.try_retry()).collect();
    assert_eq!(idle.len(), 2, "the minimum");
    drop(idle);
    let requests: Vec<_> = (0..30).map_while(|_| balancer.try_request().ok()).collect();
    assert_eq!(requests.len(), 20);
    let busy: Vec<_> = (0..30).map_while(|_| balancer.try_retry()).collect();
    assert_eq!(busy.len(), 4, "a fifth of twenty");
}

#[test]
fn endpoints_of_a_higher_rank_get_only_what_the_others_cannot_take() {
    let remote = |number: u16| Endpoint {
        rank: 1,
        ..endpoint(number)
    };
    for balancing in [Balancing::PeakEwma, Balancing::Maglev(HashKey::Client)] {
        let listed = endpoints(vec![remote(2), endpoint(1), remote(3)]);
        let (balancer, now) = (balancer(balancing, listed), Instant::now());
        assert_eq!(pick_counts(&balancer, 100, now), HashMap::from([(1, 100)]));
        let local = balancer.pick(now, 0, &[]).unwrap();
        let retried = balancer.pick(now, 0, std::slice::from_ref(&local.state));
        assert_eq!(retried.unwrap().state.endpoint.rank, 1);
    }
}
