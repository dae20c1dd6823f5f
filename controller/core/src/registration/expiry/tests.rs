//! Lease expiry with a simulated clock.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::*;
use controller_model::command::{MarkSilent, RemoveInstances};
use controller_model::testing::{TestLog, instance, service};
use controller_model::{Command, K8sSource, Observe};

/// A leader and its hosts. Each is named `<service>-<number>`.
struct Leader {
    log: TestLog,
    table: LeaseTable,
    start: Instant,
    second: u64,
}

impl Leader {
    fn new(level: u32, services: &[(&str, usize)]) -> Self {
        let mut leader = Self {
            log: TestLog::at_level(level),
            table: LeaseTable::default(),
            start: Instant::now(),
            second: 0,
        };
        for (name, count) in services {
            leader.log.put(&service(name)).into_result().unwrap();
            for number in 0..*count {
                leader.register(&format!("{name}-{number}"), Health::Healthy);
            }
        }
        leader
    }

    fn register(&mut self, name: &str, health: Health) {
        let mut host = instance(name, 1);
        let (app, _) = name.split_once('-').unwrap();
        host.labels = [("app".to_owned(), app.to_owned())].into();
        host.ports[0].health = health as i32;
        self.log.run(Command::Register(host)).into_result().unwrap();
    }

    /// Runs a check every second. The hosts that `is_alive` selects behave as sidecars do.
    fn run(&mut self, seconds: u64, is_alive: impl Fn(&str) -> bool) {
        for _ in 0..seconds {
            let now = self.start + Duration::from_secs(self.second);
            let state = self.log.state.clone();
            for (offset, entry) in (0..).zip(state.mesh().instances().values()) {
                let host = &entry.instance;
                if is_alive(&host.name.name) && (self.second + offset).is_multiple_of(5) {
                    self.register(&host.name.name, host.ports[0].health());
                    self.table.renew(LeaseKey::of(host), now);
                }
            }
            let unix_now = 1_800_000_000 + self.second.cast_signed();
            let expiry = check(&mut self.table, &self.log.state, now, unix_now);
            let removals = expiry.removed;
            let hosts = expiry.marked;
            self.log
                .run(Command::RemoveInstances(RemoveInstances { removals }));
            self.log.run(Command::MarkSilent(MarkSilent { hosts }));
            self.second += 1;
        }
    }

    /// Returns the endpoints of a Service, the silent hosts, and all registered ones.
    fn counts(&self, service: &str) -> [usize; 3] {
        let mesh = self.log.state.mesh();
        let hosts = mesh.instances().values();
        [
            mesh.endpoints(&Name::new("default", service), 80).len(),
            hosts.filter(|it| it.instance.silence.is_some()).count(),
            mesh.instances().len(),
        ]
    }
}

#[test]
fn hosts_leave_after_one_lease_even_if_they_are_the_majority() {
    for level in [5, 6] {
        let mut leader = Leader::new(level, &[("web", 20)]);
        let is_alive = |name: &str| name == "web-3";
        leader.run(15, is_alive);
        assert_eq!(leader.counts("web"), [20, 0, 20]);
        leader.run(1, is_alive);
        assert_eq!(leader.counts("web"), [1, 0, 1]);
    }
}

#[test]
fn a_partition_empties_no_service_whenever_it_begins_and_however_it_ends() {
    for begin in 20..25 {
        let mut leader = Leader::new(6, &[("web", 20), ("db", 1)]);
        leader.run(begin, |_| true);
        leader.run(120, |_| false);
        assert_eq!(leader.counts("web"), [20, 21, 21]);
        // The others reconnect with their backoff.
        leader.run(10, |name| name == "web-0");
        assert_eq!(leader.counts("web"), [20, 20, 21]);
        leader.run(60, |_| true);
        assert_eq!(leader.counts("web"), [20, 0, 21]);
    }
}

#[test]
fn each_service_decides_by_its_own_healthy_and_renewing_endpoints() {
    let mut leader = Leader::new(6, &[("web", 2), ("db", 2)]);
    leader.register("db-0", Health::Unhealthy);
    let is_alive = |name: &str| name.ends_with("-0");
    leader.run(60, is_alive);
    assert_eq!(leader.counts("web"), [1, 1, 3]);
    assert_eq!(leader.counts("db"), [2, 1, 3]);
    leader.register("db-0", Health::Healthy);
    leader.run(1, is_alive);
    assert_eq!(leader.counts("db"), [1, 0, 2]);
}

#[test]
fn an_endpoint_without_a_sidecar_replaces_a_host_except_in_a_partition() {
    let mut leader = Leader::new(6, &[("web", 1), ("dns", 1)]);
    let unmeshed = "{apiVersion: maille.dev/v1alpha1, kind: Workload, \
        metadata: {name: old, labels: {app: web}}, spec: {addresses: [192.0.2.1]}}";
    leader.log.put(unmeshed).into_result().unwrap();
    leader.run(30, |_| false);
    assert_eq!(leader.counts("web"), [2, 2, 2]);
    leader.run(30, |name| name == "dns-0");
    assert_eq!(leader.counts("web"), [1, 0, 1]);
}

#[test]
fn a_host_whose_connections_would_close_leaves_its_service_but_stays_registered() {
    let mut leader = Leader::new(6, &[("db", 2)]);
    let policy = "{apiVersion: maille.dev/v1alpha1, kind: TrafficPolicy, metadata: {name: db}, \
        spec: {targetRef: {name: db}, closeConnections: true}}";
    leader.log.put(policy).into_result().unwrap();
    leader.run(20, |name| name == "db-0");
    assert_eq!(leader.counts("db"), [1, 1, 2]);
    // It does not return when its replacement falls silent too.
    leader.run(20, |_| false);
    assert_eq!(leader.counts("db"), [1, 2, 2]);
}

#[test]
fn a_last_resort_is_removed_when_its_certificate_has_expired() {
    let mut leader = Leader::new(6, &[("db", 1)]);
    leader.run(20, |_| false);
    assert_eq!(leader.counts("db"), [1, 1, 1]);
    leader.second += 48 * 3600;
    leader.run(20, |_| false);
    assert_eq!(leader.counts("db"), [0, 0, 0]);
}

#[test]
fn before_finalization_a_few_dead_hosts_are_removed_and_a_partition_removes_none() {
    let mut leader = Leader::new(5, &[("web", 2), ("db", 1)]);
    leader.run(60, |_| false);
    assert_eq!(leader.counts("db"), [1, 0, 3]);
    leader.run(30, |name| name.starts_with("web"));
    assert_eq!(leader.counts("db"), [0, 0, 2]);
}

#[test]
fn a_new_leader_a_stall_and_an_extension_each_grant_one_full_lease() {
    let events: [fn(&mut Leader); 3] = [
        |leader| leader.table.clear(),
        |leader| leader.second += 60,
        |leader| leader.table.extend_all(),
    ];
    for event in events {
        let mut leader = Leader::new(6, &[("web", 2)]);
        leader.run(14, |_| false);
        event(&mut leader);
        leader.run(15, |_| false);
        assert_eq!(leader.counts("web"), [2, 0, 2]);
        leader.run(1, |_| false);
        assert_eq!(leader.counts("web"), [2, 2, 2]);
    }
}

#[test]
fn pods_have_no_leases() {
    let mut leader = Leader::new(6, &[]);
    let pod = Instance {
        source: Some(K8sSource {
            uid: "u1".to_owned(),
            version: 1,
        }),
        ..instance("web-0", 0)
    };
    leader.log.run(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["default".to_owned()],
        pods: vec![pod],
        ..Observe::default()
    }));
    leader.run(60, |_| false);
    assert_eq!(leader.counts("web"), [0, 0, 1]);
}
