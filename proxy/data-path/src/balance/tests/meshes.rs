//! A cluster with ten local endpoints, and one in a peered mesh.

use super::*;
use proxy_rules::snapshot::{MeshAddress, MeshProtocol, RemoteRoute};

const REMOTE: u16 = 11;

fn balancers() -> [Balancer<()>; 2] {
    let route = RemoteRoute {
        connect_timeout: SECOND,
        is_timeout_default: false,
        gateways: Vec::new(),
        server_name_prefix: String::new(),
        gateway_epoch: 0,
    };
    let mesh = Some(MeshAddress {
        port: 4743,
        dials_application_port: false,
        protocol: MeshProtocol::Native,
        identity: "spiffe://east/ns/demo/sa/api".into(),
        remote: Some(Arc::new(route)),
    });
    let remote = Endpoint {
        rank: 1,
        mesh,
        ..endpoint(REMOTE)
    };
    let source = endpoints((1..REMOTE).map(endpoint).chain([remote]).collect());
    [Balancing::PeakEwma, Balancing::Maglev(HashKey::Client)].map(|balancing| {
        let mut cluster = cluster(balancing.clone());
        cluster.outlier.as_mut().unwrap().max_ejection_percent = 100;
        let balancer = balancer(balancing, source.clone());
        balancer.refresh(&Arc::new(cluster), &source, Instant::now(), |_| ());
        balancer
    })
}

#[test]
fn the_third_attempt_leaves_the_mesh() {
    for balancer in balancers() {
        fail(
            &balancer,
            REMOTE,
            AttemptOutcome::ServerError,
            1,
            Instant::now(),
        );
        let mut tried = Vec::new();
        for is_remote in [false, false, true, false] {
            let lease = pick(&balancer, Instant::now(), 0, &tried);
            assert_eq!(lease.state.endpoint.is_remote(), is_remote);
            tried.push(lease.state.clone());
        }
    }
}

#[test]
fn one_failure_ejects_a_returning_endpoint_unless_it_has_succeeded() {
    for balancer in balancers() {
        let (now, later) = (Instant::now(), Instant::now() + 11 * SECOND);
        (1..REMOTE).for_each(|port| fail(&balancer, port, AttemptOutcome::ServerError, 3, now));
        fail(&balancer, 1, AttemptOutcome::Success, 1, later);
        (1..REMOTE).for_each(|port| fail(&balancer, port, AttemptOutcome::ServerError, 1, later));
        let mut picked = pick_counts(&balancer, 1_000, later);
        picked.remove(&REMOTE);
        assert_eq!(Vec::from_iter(picked.into_keys()), [1]);
    }
}

#[test]
fn the_first_endpoint_to_recover_from_a_total_outage_gets_the_traffic() {
    for balancer in balancers() {
        let now = Instant::now();
        (1..=REMOTE).for_each(|port| fail(&balancer, port, AttemptOutcome::ServerError, 3, now));
        assert!(pick_counts(&balancer, 1_000, now).contains_key(&REMOTE));
        fail(&balancer, REMOTE, AttemptOutcome::Success, 1, now);
        assert_eq!(
            pick_counts(&balancer, 100, now),
            HashMap::from([(REMOTE, 100)])
        );
    }
}

#[test]
fn one_success_after_a_total_outage_restores_its_whole_mesh() {
    for balancer in balancers() {
        let now = Instant::now();
        (1..=REMOTE).for_each(|port| fail(&balancer, port, AttemptOutcome::ServerError, 3, now));
        fail(&balancer, 1, AttemptOutcome::Success, 1, now);
        assert_eq!(pick_counts(&balancer, 1_000, now).len(), 10);
    }
}
