//! What a host's token lets it register, and the maintenance and silence of hosts.

use bytes::Bytes;
use prost::Message;
use xds_api::maille::v1::JoinTerms;

use crate::command::{
    ForgetHosts, InstanceRemoval, Issue, IssueCertificate, MarkSilent, RemoveInstances,
    RevokeToken, SetMaintenance, SilentHost,
};
use crate::testing::{TestLog, instance, service};
use crate::{
    Command, Health, HostKey, Instance, IssuanceRecord, Name, Proposal, RejectionCode, Silence,
    State, TokenRecord,
};

const WEB: &str = "spiffe://test.mesh/ns/default/sa/web";
const START: i64 = 1_800_000_000;

type Outcome = Result<(), RejectionCode>;

fn run(log: &mut TestLog, command: Command) -> Outcome {
    let result = log.run(command).into_result();
    result.map(drop).map_err(|rejection| rejection.code())
}

fn name(host: &str) -> Name {
    Name::new("default", host)
}

/// Creates a token that is valid for an hour. With `max_hosts`, it fixes the label `app=web`.
fn token(id: &str, max_hosts: u32) -> Command {
    let terms = JoinTerms {
        max_hosts,
        labels: [("app".to_owned(), "web".to_owned())].into(),
        ..JoinTerms::default()
    };
    Command::CreateToken(TokenRecord {
        id: id.to_owned(),
        secret_sha256: vec![9; 32].into(),
        purpose: 1,
        spiffe_id: WEB.to_owned(),
        expires_at: START + 3600,
        terms: (max_hosts > 0).then(|| Box::new(terms)),
        ..TokenRecord::default()
    })
}

/// Issues a certificate that is valid for a day. It is a renewal if `token` is empty.
fn certify(token: &str, host: &str, key: u8) -> Command {
    let record = IssuanceRecord {
        spiffe_id: WEB.to_owned(),
        serial: format!("{key:02x}"),
        not_after: START + 86_400,
        key_sha256: vec![key; 32].into(),
        workload: name(host).to_string(),
        ..IssuanceRecord::default()
    };
    Command::Issue(Issue {
        certificates: vec![IssueCertificate {
            record: record.encode_to_vec().into(),
            token: token.to_owned(),
            renewed_sha256: Bytes::new(),
        }],
    })
}

fn register(host: &str, labels: &[(&str, &str)]) -> Command {
    let labels = labels
        .iter()
        .map(|(key, value)| (key.to_string(), value.to_string()));
    Command::Register(Instance {
        labels: labels.collect(),
        ..instance(host, 1)
    })
}

fn withdraw(host: &str) -> Command {
    let removals = vec![InstanceRemoval {
        name: name(host),
        generation: 1,
    }];
    Command::RemoveInstances(RemoveInstances { removals })
}

fn maintain(host: &str, reason: Option<&str>) -> Command {
    Command::SetMaintenance(SetMaintenance {
        name: name(host),
        reason: reason.map(str::to_owned),
    })
}

fn silence(host: &str, left: &[&str]) -> Command {
    let hosts = vec![SilentHost {
        name: name(host),
        generation: 1,
        silence: Silence {
            left: left.iter().map(|service| name(service)).collect(),
        },
    }];
    Command::MarkSilent(MarkSilent { hosts })
}

fn forget(host: &str, certified_before: i64) -> Command {
    Command::ForgetHosts(ForgetHosts {
        hosts: vec![HostKey::new(&name(host), WEB)],
        certified_before,
    })
}

/// Returns a mesh with the Services `web` and `db`, which has accepted these commands.
fn mesh(level: u32, commands: impl IntoIterator<Item = Command>) -> TestLog {
    let mut log = TestLog::at_level(level);
    let services = service("web") + &service("db");
    log.put(&services).into_result().unwrap();
    for command in commands {
        log.run(command).into_result().unwrap();
    }
    log
}

/// Checks the endpoints of a Service, also after a restart from a snapshot.
#[track_caller]
fn check(log: &TestLog, service: &str, expected: &[&str]) {
    let snapshot: Vec<u8> = log.state.encode().flatten().collect();
    let decoded = State::decode(&snapshot[..]).unwrap();
    assert_eq!(decoded, log.state);
    let endpoints = decoded.mesh().endpoints(&name(service), 80);
    assert_eq!(
        Vec::from_iter(endpoints.iter().map(|it| &it.name.name)),
        expected
    );
}

#[test]
fn a_reusable_token_counts_each_host_once_up_to_its_limit() {
    let mut log = mesh(
        6,
        [token("t", 2), certify("t", "a", 1), certify("t", "a", 1)],
    );
    assert_eq!(log.state.tokens()["t"].joined, 1);
    assert_eq!(run(&mut log, certify("t", "b", 2)), Ok(()));
    for host in ["a", "c"] {
        let refused = run(&mut log, certify("t", host, 3));
        assert_eq!(refused, Err(RejectionCode::TokenUsed));
    }
    // The response to this join may have been lost.
    assert_eq!(run(&mut log, certify("t", "b", 2)), Ok(()));
}

#[test]
fn an_expired_or_revoked_token_admits_no_host_and_ends_no_renewal() {
    let revoke = Command::RevokeToken(RevokeToken { id: "r".to_owned() });
    let mut log = mesh(
        6,
        [token("r", 9), token("e", 9), certify("r", "a", 1), revoke],
    );
    assert!(run(&mut log, certify("r", "b", 2)).is_err());
    log.time_millis += 3_600_000;
    let refused = run(&mut log, certify("e", "b", 2));
    assert_eq!(refused, Err(RejectionCode::TokenExpired));
    assert_eq!(run(&mut log, certify("", "a", 3)), Ok(()));
}

#[test]
fn a_host_gets_the_labels_of_its_token_and_no_others() {
    let mut log = mesh(6, [token("t", 9), certify("t", "a", 1), register("a", &[])]);
    check(&log, "web", &["a"]);
    for labels in [&[("app", "db")][..], &[("app", "web"), ("role", "primary")]] {
        let refused = run(&mut log, register("a", labels));
        assert_eq!(refused, Err(RejectionCode::Conflict));
    }
    check(&log, "db", &[]);
}

#[test]
fn a_host_keeps_its_first_labels_until_a_workload_or_a_token_changes_them() {
    let web = register("a", &[("app", "web")]);
    let joined = [
        token("t", 0),
        certify("t", "a", 1),
        web,
        withdraw("a"),
        certify("", "a", 2),
    ];
    let as_db = || register("a", &[("app", "db")]);
    let mut log = mesh(6, joined.clone());
    assert_eq!(run(&mut log, as_db()), Err(RejectionCode::Conflict));
    let workload = "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: a, labels: {app: db}}, spec: {}}";
    log.put(workload).into_result().unwrap();
    assert_eq!(run(&mut log, as_db()), Ok(()));
    check(&log, "db", &["a"]);

    let again = [token("u", 0), certify("u", "a", 3), as_db()];
    check(&mesh(6, joined.into_iter().chain(again)), "db", &["a"]);
}

#[test]
fn finalization_binds_each_host_to_the_name_and_labels_that_it_has() {
    let before = [
        token("t", 0),
        certify("t", "old", 1),
        register("renamed", &[("app", "web")]),
        register("renamed", &[("app", "db")]),
    ];
    let mut log = mesh(5, before);
    assert!(log.state.hosts().is_empty());
    log.set_level(6);
    let refused = run(&mut log, register("renamed", &[("app", "web")]));
    assert_eq!(refused, Err(RejectionCode::Conflict));
    check(&log, "db", &["renamed"]);

    let may_claim = |log: &TestLog, host| {
        log.state
            .may_claim("default/old", &HostKey::new(&name(host), WEB))
    };
    assert!(may_claim(&log, "renamed") && !may_claim(&log, "other"));
    run(&mut log, certify("", "renamed", 2)).unwrap();
    assert!(!may_claim(&log, "renamed"));
}

#[test]
fn maintenance_outlives_the_registration_but_not_the_machine() {
    let start = || register("a", &[]);
    let joined = [
        token("t", 9),
        certify("t", "a", 1),
        start(),
        maintain("a", Some("kernel")),
    ];
    let mut log = mesh(
        6,
        joined.clone().into_iter().chain([withdraw("a"), start()]),
    );
    check(&log, "web", &[]);
    run(&mut log, maintain("a", None)).unwrap();
    check(&log, "web", &["a"]);

    let mut log = mesh(6, joined.into_iter().chain([certify("t", "a", 2)]));
    check(&log, "web", &[]);
    run(&mut log, start()).unwrap();
    check(&log, "web", &["a"]);
}

#[test]
fn maintenance_needs_a_known_host_and_a_reason_of_one_line() {
    let mut log = mesh(6, [register("a", &[])]);
    let unknown = run(&mut log, maintain("b", Some("kernel")));
    assert_eq!(unknown, Err(RejectionCode::NotFound));
    for reason in ["", "a\nb", "\u{1b}[2J", &"x".repeat(257)] {
        let refused = run(&mut log, maintain("a", Some(reason)));
        assert_eq!(refused, Err(RejectionCode::Invalid), "{reason:?}");
    }
}

#[test]
fn a_silent_host_returns_when_it_registers_even_with_an_earlier_clock() {
    let mut log = mesh(6, [Command::Register(instance("a", 1)), silence("a", &[])]);
    check(&log, "web", &["a"]);
    run(&mut log, silence("a", &["web"])).unwrap();
    check(&log, "web", &[]);
    run(&mut log, Command::Register(instance("a", 0))).unwrap();
    check(&log, "web", &["a"]);
}

#[test]
fn a_host_is_forgotten_only_if_it_has_not_renewed_its_certificate() {
    let mut log = mesh(
        6,
        [
            token("t", 9),
            certify("t", "a", 1),
            maintain("a", Some("gone")),
        ],
    );
    run(&mut log, forget("a", START)).unwrap();
    assert!(log.state.has_host(&name("a")));
    run(&mut log, forget("a", START + 2 * 86_400)).unwrap();
    assert!(log.state.hosts().is_empty() && log.state.mesh().maintenance().is_empty());
}

#[test]
fn a_port_is_no_last_resort_until_its_process_has_been_healthy() {
    use Health::{Healthy, Unhealthy, Unknown};
    let steps = [
        (1, Unhealthy, Unknown),
        (1, Unhealthy, Unknown),
        (1, Healthy, Healthy),
        (1, Unhealthy, Unhealthy),
        (1, Unhealthy, Unhealthy),
        (2, Unhealthy, Unknown),
    ];
    for level in [5, 6] {
        let mut log = mesh(level, []);
        for (generation, reported, served) in steps {
            let mut host = instance("a", generation);
            host.ports[0].health = reported as i32;
            run(&mut log, Command::Register(host)).unwrap();
            let expected = if level == 6 { served } else { reported };
            assert_eq!(
                log.state.mesh().endpoints(&name("web"), 80)[0].health,
                expected
            );
        }
    }
}

#[test]
fn hosts_match_level_6_bytes() {
    let commands = [
        token("t", 9),
        certify("t", "a", 1),
        register("a", &[]),
        silence("a", &["web"]),
        maintain("a", Some("kernel")),
        forget("a", START),
    ];
    let mut encoded = Vec::new();
    for command in commands.clone() {
        let proposal = Proposal {
            author: "controller c1".to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: 1_800_000_000_000,
            command,
        };
        encoded.extend(proposal.encode());
    }
    super::golden::check_at(6, "commands_hosts.hex", &encoded);
    let log = mesh(6, commands);
    let snapshot: Vec<u8> = log.state.encode().flatten().collect();
    let golden = super::golden::check_at(6, "snapshot_hosts.hex", &snapshot);
    assert_eq!(State::decode(&golden[..]).unwrap(), log.state);
}
