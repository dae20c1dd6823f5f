#![allow(clippy::unwrap_used)]

use prost::Message;

use super::*;
use controller_model::command::{Issue, IssueCertificate, StageObjects};
use controller_model::policies::handover::HandoverPlan;
use controller_model::testing::{TestLog, instance, puts, service};
use controller_model::{Command, IssuanceRecord};

const START: i64 = 1_800_000_000;
const DENY: &str = "{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {name: default}, spec: {defaultAuthorization: Deny}}";

/// Returns a mesh whose protected Service has just switched from `web` to `green`.
fn switched(is_written: bool) -> TestLog {
    let mut log = TestLog::new();
    for name in ["web", "green"] {
        let mut server = instance(name, 1);
        server.labels.insert("app".to_owned(), name.to_owned());
        log.run(Command::Register(server));
    }
    let policy = "{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, metadata: {name: p}, spec: {targetRef: {name: web}, rules: [{}]}}";
    log.put(&(service("web") + policy)).into_result().unwrap();
    let switch = puts(&service("web").replace("app: web", "app: green"));
    let planned = HandoverPlan::new(&log.state, switch.clone())
        .handovers
        .remove(0);
    let assigned_index = log.run(Command::UpdateHandover(planned.clone())).index;
    log.run(switch).into_result().unwrap();
    log.run(Command::UpdateHandover(Handover {
        started_at: START,
        is_written,
        assigned_index,
        ..planned
    }));
    log
}

/// Lists when the handover changes, if the client and one of green's streams lag for some seconds.
fn timeline(mut log: TestLog, client_lag: i64, server_lag: i64) -> String {
    let mut progress = Progress::default();
    let mut changes = Vec::new();
    for second in 0..4000 {
        let Some(handover) = log.state.mesh().handovers().values().next().cloned() else {
            break;
        };
        let proxies = [
            ("default/client", client_lag),
            ("default/green", 0),
            ("default/green", server_lag),
        ]
        .map(|(node, lag)| Proxy {
            node: node.to_owned(),
            clean_through: if second < lag { 0 } else { u64::MAX },
            ..Proxy::default()
        });
        let fleet = Fleet::new(&log.state, proxies.into(), START + second);
        let laggards = progress.laggards(&handover, &fleet);
        let related = laggards.iter().find(|it| it.node != "default/green");
        let Some(next) = progress.step(&handover, &fleet, related) else {
            continue;
        };
        let named = next.delay.split(' ').find(|word| word.contains('/'));
        changes.extend(if next.assignments.is_empty() {
            Some(format!("{second} ends"))
        } else if next.stage != handover.stage {
            Some(format!("{second} {:?}", next.stage()))
        } else {
            named.map(|node| format!("{second} {node}"))
        });
        assert_eq!(next.withheld.is_empty(), second >= server_lag);
        log.run(Command::UpdateHandover(next));
    }
    changes.join(", ")
}

#[test]
fn a_restriction_outlasts_its_write_and_every_running_client_but_a_grant_expires() {
    assert_eq!(timeline(switched(true), 0, 0), "3 ends");
    assert_eq!(timeline(switched(false), 0, 0), "64 ends");
    assert_eq!(
        timeline(switched(true), 900, 0),
        "30 default/client, 300 Restricting, 903 ends"
    );
}

#[test]
fn a_stopped_host_is_awaited_for_five_minutes() {
    let mut log = switched(true);
    let record = IssuanceRecord {
        spiffe_id: "spiffe://test.mesh/ns/shop/sa/asleep".to_owned(),
        workload: "default/asleep".to_owned(),
        not_before: START - 300,
        not_after: START + 80_000,
        ..IssuanceRecord::default()
    };
    let certificates = vec![IssueCertificate {
        record: record.encode_to_vec().into(),
        ..IssueCertificate::default()
    }];
    log.run(Command::Issue(Issue { certificates }))
        .into_result()
        .unwrap();
    assert_eq!(
        timeline(log, 0, 0),
        "30 default/asleep, 300 Restricting, 303 ends"
    );
}

#[test]
fn a_closed_former_server_drains_for_an_hour() {
    let mut log = switched(true);
    log.put(DENY).into_result().unwrap();
    assert_eq!(timeline(log, 0, 0), "3 Draining, 3600 ends");
}

#[test]
fn a_server_is_withheld_until_all_its_streams_have_acked_and_retains_no_policy() {
    assert_eq!(
        timeline(switched(true), 0, 3900),
        "3 Draining, 30 default/green, 3900 ends"
    );
}

#[test]
fn only_a_rollout_of_its_servers_delays_a_handover() {
    for (name, expected) in [("web", ""), ("other", "3 ends")] {
        let mut log = switched(true);
        let workload = format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {{name: {name}}}, spec: {{}}}}"
        );
        let Command::WriteObjects(write) = puts(&workload) else {
            unreachable!();
        };
        let stage = StageObjects {
            write,
            ..StageObjects::default()
        };
        log.run(Command::StageObjects(stage)).into_result().unwrap();
        assert_eq!(timeline(log, 0, 0), expected);
    }
}
