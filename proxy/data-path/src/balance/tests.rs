//! Load balancer tests without IO: endpoints and outcomes in, picks out.
#![allow(clippy::unwrap_used)]

mod meshes;
mod simulation;

use super::*;
use proxy_rules::snapshot::{ClusterLimits, HashKey, OutlierConfig, Protocol, RetryBudget};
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
        protocol: Protocol::Detect,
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
        backend_tls: None,
        sidecars_originate_tls: false,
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
        closes_connections: false,
        egress_gateway: None,
        opaque_needs_healthy: false,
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

fn pick<T>(
    balancer: &Balancer<T>,
    now: Instant,
    key: u64,
    tried: &[Arc<EndpointState<T>>],
) -> EndpointLease<T> {
    balancer.pick(now, key, tried, &mut rand::rng()).unwrap()
}

/// Counts the picks of each port in `count` requests that finish immediately.
fn pick_counts<T>(balancer: &Balancer<T>, count: u64, now: Instant) -> HashMap<u16, u64> {
    let mut picked = HashMap::new();
    for key in 0..count {
        let lease = pick(balancer, now, hash(&key.to_le_bytes()), &[]);
        lease.record(Verdict::NoEvidence, now);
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
        balancer.refresh(&cluster, &n_endpoints(4), Instant::now(), |_| ());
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
        balancer.refresh(
            &cluster,
            &endpoints(vec![endpoint(4), endpoint(5)]),
            Instant::now(),
            |_| (),
        );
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
    let count = |source, seconds: u32| {
        let worker = balancer(balancing.clone(), n_endpoints(1));
        let worker = worker.with_affinities(affinities.clone());
        worker.refresh(&cluster, &source, Instant::now(), |_| ());
        pick_counts(&worker, 200, now + seconds * SECOND)
    };
    let first = count(n_endpoints(2), 0);
    assert_eq!(count(n_endpoints(6), 9), first);
    assert_eq!(count(n_endpoints(6), 18), first);
    let moved = count(endpoints((2..=6).map(endpoint).collect()), 18);
    assert!(moved[&2] >= first[&2] && moved.len() == 5, "{moved:?}");
    assert_eq!(count(n_endpoints(6), 18), moved);
    assert_eq!(count(n_endpoints(6), 28).len(), 6);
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
fn turns_follow_the_weights_in_a_changing_order() {
    let weighted = |number: u16| Endpoint {
        weight: number.into(),
        ..endpoint(number)
    };
    let now = Instant::now();
    let uneven = balancer(
        Balancing::RoundRobin,
        endpoints([1, 2, 7].map(weighted).into()),
    );
    let counts = pick_counts(&uneven, 1_000, now);
    for (port, count) in &counts {
        assert!(count.abs_diff(100 * u64::from(*port)) <= 2, "{counts:?}");
    }

    // Every second request could be a heavy one.
    let even = balancer(Balancing::RoundRobin, n_endpoints(2));
    let mut firsts = HashSet::new();
    for _ in 0..500 {
        let round = [(); 2].map(|()| pick_port(&even, now, Verdict::Success));
        assert_ne!(round[0], round[1]);
        firsts.insert(round[0]);
    }
    assert_eq!(firsts.len(), 2);
}

fn pick_port(balancer: &Balancer<()>, now: Instant, verdict: Verdict) -> u16 {
    let lease = pick(balancer, now, 0, &[]);
    lease.record(verdict, now);
    lease.state.endpoint.address.port()
}

/// Fails the requests of one endpoint until it is avoided.
fn make_avoided(balancer: &Balancer<()>, port: u16, now: Instant) {
    let state = balancer.state.load();
    let mut endpoints = state.endpoints.iter();
    let endpoint = endpoints
        .find(|it| it.endpoint.address.port() == port)
        .unwrap();
    for _ in 0..2 {
        EndpointLease::new(endpoint.clone(), now).record(Verdict::Failure, now);
    }
}

#[test]
fn skipped_turns_are_spread_over_all_other_endpoints() {
    let balancer = balancer(Balancing::RoundRobin, n_endpoints(5));
    let now = Instant::now();
    make_avoided(&balancer, 1, now);
    let counts = pick_counts(&balancer, 400, now);
    assert!(
        (2..=5).all(|port| (99..=101).contains(&counts[&port])),
        "{counts:?}"
    );
}

#[test]
fn traffic_leaves_a_tier_without_a_working_endpoint_but_not_its_mesh() {
    let placed = |number, priority, rank| Endpoint {
        priority,
        rank,
        ..endpoint(number)
    };
    let source = endpoints(vec![placed(1, 0, 0), placed(2, 1, 0), placed(3, 0, 1)]);
    let balancer = balancer(Balancing::RoundRobin, source);
    let now = Instant::now();
    make_avoided(&balancer, 1, now);
    let counts = pick_counts(&balancer, 100, now);
    assert!(counts[&2] > 95 && counts[&1] > 0, "{counts:?}");
    make_avoided(&balancer, 2, now);
    let counts = pick_counts(&balancer, 100, now);
    assert!(counts[&1] > 90 && !counts.contains_key(&3), "{counts:?}");
}

#[test]
fn traffic_stays_in_its_tier_if_the_next_is_as_slow() {
    let far = Endpoint {
        priority: 1,
        ..endpoint(2)
    };
    let balancer = balancer(Balancing::RoundRobin, endpoints(vec![endpoint(1), far]));
    let mut now = Instant::now();
    let mut far_picks = 0;
    for number in 0..400 {
        let lease = pick(&balancer, now, 0, &[]);
        now += if number < 200 { SECOND / 100 } else { SECOND };
        lease.record(Verdict::Success, now);
        far_picks += u32::from(lease.state.endpoint.priority == 1);
    }
    assert!((1..=5).contains(&far_picks), "{far_picks}");
}

#[test]
fn quick_rejections_win_no_comparison() {
    for balancing in [Balancing::PeakEwma, Balancing::LeastRequest] {
        let balancer = balancer(balancing, n_endpoints(2));
        let now = Instant::now();
        let mut busy = Vec::new();
        for _ in 0..100 {
            let lease = pick(&balancer, now, 0, &[]);
            if lease.state.endpoint.address.port() == 1 {
                lease.record(Verdict::Rejected, now);
            } else {
                busy.push(lease);
            }
        }
        assert!(busy.len() >= 49, "{}", busy.len());
    }
}

#[test]
fn connect_time_does_not_count_as_latency() {
    let balancer = balancer(Balancing::PeakEwma, n_endpoints(1));
    let now = Instant::now();
    let end = now + SECOND + SECOND / 100;
    let lease = pick(&balancer, now, 0, &[]);
    lease.record_connected(now + SECOND);
    lease.record(Verdict::Success, end);
    let latency = lease.state.read(|history, _| history.peak.get(end));
    assert!((0.009..0.011).contains(&latency.unwrap()));
}

#[test]
fn slow_uploads_denials_and_pinned_requests_are_no_evidence() {
    let balancer = balancer(Balancing::RoundRobin, n_endpoints(1));
    let now = Instant::now();
    let later = now + 60 * SECOND;
    pick_port(&balancer, now, Verdict::Success);
    let uploads = [(); 8].map(|()| pick(&balancer, now, 0, &[]));
    for upload in &uploads {
        upload.set_awaits_client(true, now);
    }
    for upload in &uploads {
        pick_port(&balancer, later, Verdict::NoEvidence);
        upload.record_cancelled(later);
        EndpointLease::pinned(upload.state.clone()).record(Verdict::Failure, later);
    }
    assert_eq!(
        uploads[0]
            .state
            .read(|history, _| history.avoidance.fault()),
        None
    );
}

#[test]
fn busy_endpoint_gets_fewer_requests() {
    let balancer = balancer(Balancing::LeastRequest, n_endpoints(2));
    let now = Instant::now();
    let leases: Vec<_> = (0..10).map(|_| pick(&balancer, now, 0, &[])).collect();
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
        Instant::now(),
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
    let data = || *pick(&balancer, Instant::now(), 0, &[]).state.data;
    cluster.outlier = None;
    balancer.refresh(
        &Arc::new(cluster.clone()),
        &source,
        Instant::now(),
        |_| "second",
    );
    assert_eq!(data(), "first");
    cluster.connect_timeout = 2 * SECOND;
    balancer.refresh(&Arc::new(cluster), &source, Instant::now(), |_| "third");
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
    assert!(
        none.pick(Instant::now(), 0, &[], &mut rand::rng())
            .is_none()
    );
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
            let lease = pick(balancer, Instant::now(), hash(&key.to_le_bytes()), &[]);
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
            let lease = pick(&balancer, Instant::now(), hash(&key.to_le_bytes()), &[]);
            lease.state.endpoint.workload.clone()
        };
        let workloads: std::collections::HashSet<_> = (0..100).map(workload).collect();
        assert_eq!(workloads.len(), 3);
    }
}

#[test]
fn the_local_region_is_preferred_in_all_its_zones_and_spills_over_as_it_shrinks() {
    let locality = |region: &str, zone: &str| Locality {
        region: region.into(),
        zone: zone.into(),
    };
    let endpoint_at = |number: u16, region: &str, zone: &str| Endpoint {
        locality: locality(region, zone),
        ..endpoint(number)
    };
    let source = endpoints(vec![
        endpoint_at(1, "eu", "a"),
        endpoint_at(2, "eu", "b"),
        endpoint_at(3, "us", "a"),
        endpoint_at(4, "us", "b"),
    ]);
    let cluster = Arc::new(cluster(Balancing::RoundRobin));
    let balancer = Balancer::new(cluster, source, locality("eu", "a"), Arc::default(), |_| ());
    let now = Instant::now();
    let picked = pick_counts(&balancer, 1_000, now);
    assert_eq!(picked, HashMap::from([(1, 500), (2, 500)]));
    fail(&balancer, 1, AttemptOutcome::ServerError, 3, now);
    let picked = pick_counts(&balancer, 1_000, now);
    let near = picked[&2];
    assert!(
        (600..800).contains(&near),
        "a half-healthy region should take 70 %: {picked:?}"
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
        let first = pick(&balancer, now, 0, &[]);
        let second = pick(&balancer, now, 0, std::slice::from_ref(&first.state));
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
    let near = pick(&balancer, now, 0, &[]);
    let tried = std::slice::from_ref(&near.state);
    let far = pick(&balancer, now, 0, tried);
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
            let first = pick(&balancer, now, key, &[]);
            let tried = std::slice::from_ref(&first.state);
            let second = pick(&balancer, now, key, tried);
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
        let local = pick(&balancer, now, 0, &[]);
        let retried = pick(&balancer, now, 0, std::slice::from_ref(&local.state));
        assert_eq!(retried.state.endpoint.rank, 1);
    }
}
