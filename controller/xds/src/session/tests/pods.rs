//! Tests of the resources that Envoy receives for pods behind headless services.

use super::*;
use controller_model::testing::observe::{headless_shop, pod, source};
use controller_model::{Health, Instance, Observe};

/// Creates an Envoy stream that has ACKed its initial configuration.
fn envoy() -> Fixture {
    let mut log = TestLog::new();
    log.run(Command::Observe(headless_shop(1)));
    let identity = "spiffe://test.mesh/ns/shop/sa/desk";
    let mut fixture = Fixture::with_dialect(Dialect::Envoy, log, "desk-1", identity);
    fixture.subscribe_as_proxy(&[]);
    let first = fixture.drain().concat();
    assert!(first.contains("+out/10.0.0.7:8080"), "{first}");
    fixture
}

fn observe(fixture: &mut Fixture, pods: Vec<Instance>, deleted: &[&str]) -> Vec<String> {
    let deleted = deleted.iter().map(|name| Name::new("shop", *name));
    let observed = Observe {
        term: 1,
        pods,
        deleted_pods: deleted.collect(),
        ..Observe::default()
    };
    let applied = fixture.log.run(Command::Observe(observed));
    assert_eq!(applied.skipped, 0);
    fixture.publish();
    fixture.drain()
}

#[test]
fn pod_replacement_adds_clusters_first_and_removes_them_last() {
    let mut fixture = envoy();
    let next = Instance {
        addresses: vec!["10.0.0.8".to_owned()],
        ..pod("web-2", source("p2", 8))
    };
    let sent = observe(&mut fixture, vec![next], &["web-1"]);
    assert_eq!(
        sent,
        [
            "CDS +shop/10.0.0.8:8080 +shop/10.0.0.8:8080/tcp",
            "EDS +shop/10.0.0.8:8080 +shop/web:80",
            "LDS +out/10.0.0.8:8080 -out/10.0.0.7:8080",
            "RDS +shop/10.0.0.8:8080 -shop/10.0.0.7:8080",
            "CDS -shop/10.0.0.7:8080 -shop/10.0.0.7:8080/tcp",
            "EDS -shop/10.0.0.7:8080",
        ]
    );
}

/// A client that dials a pod's address wants that pod, whether or not it is ready.
#[test]
fn unready_pod_keeps_its_listener() {
    let mut fixture = envoy();
    let terminating = Instance {
        other_ports: Some(Health::Unhealthy as i32),
        ..pod("web-1", source("p1", 8))
    };
    assert_eq!(
        observe(&mut fixture, vec![terminating], &[]),
        ["EDS +shop/web:80"]
    );
}
