//! Tests of the names of the trust domain.

#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;
use crate::Command;
use crate::testing::TestLog;
use crate::testing::peering::{peered_log, peering};

fn command(name: &str, is_current: bool) -> Command {
    let name = name.to_owned();
    Command::SetTrustDomain(SetTrustDomain { name, is_current })
}

/// Returns a mesh that has changed its trust domain from `test.mesh` to `west`.
fn changed_log() -> TestLog {
    let mut log = TestLog::new();
    log.raise_level();
    log.run(command("west", true)).into_result().unwrap();
    log
}

#[test]
fn a_name_is_accepted_before_it_is_current() {
    let mut log = TestLog::new();
    log.run(command("west", false));
    let mesh = log.state.mesh();
    assert!(mesh.is_local_domain("west"));
    assert_eq!(mesh.trust_domain(), "test.mesh");
    assert_eq!(mesh.domain_added_at(), mesh.index());

    log.run(command("west", true));
    let mesh = log.state.mesh();
    assert_eq!(mesh.trust_domain(), "west");
    assert_eq!(mesh.original_domain(), "test.mesh");
    assert!(mesh.domain_added_at() < mesh.index());
}

#[test]
fn only_identities_of_this_mesh_are_converted() {
    let log = changed_log();
    let mesh = log.state.mesh();
    for (given, stored, current) in [
        ("west/ns/a/sa/b", "test.mesh/ns/a/sa/b", "west/ns/a/sa/b"),
        (
            "test.mesh/ns/a/sa/b",
            "test.mesh/ns/a/sa/b",
            "west/ns/a/sa/b",
        ),
        (
            "test.mesh/admin/a",
            "test.mesh/admin/a",
            "test.mesh/admin/a",
        ),
        (
            "western/ns/a/sa/b",
            "western/ns/a/sa/b",
            "western/ns/a/sa/b",
        ),
    ] {
        let [given, stored, current] = [given, stored, current].map(|it| format!("{SCHEME}{it}"));
        assert_eq!(mesh.stored_identity(&given), stored);
        assert_eq!(mesh.current_identity(&given), current);
    }
}

#[test]
fn a_pattern_matches_the_same_workloads_under_every_name() {
    let log = changed_log();
    for (pattern, others) in [
        (
            "spiffe://test.mesh/ns/a/sa/b",
            &["spiffe://west/ns/a/sa/b"][..],
        ),
        ("spiffe://west/ns/a/*", &["spiffe://test.mesh/ns/a/*"]),
        ("spiffe://test.mesh/*", &["spiffe://west/*"]),
        ("spiffe://test.*", &["spiffe://west/*"]),
        ("spiffe://east/*", &[]),
        ("spiffe://e*", &[]),
        ("spiffe://*", &[]),
        ("*", &[]),
        ("", &[]),
    ] {
        let found = log.state.mesh().equivalent_identities(pattern);
        assert_eq!(found, [&[pattern], others].concat());
    }
}

#[test]
fn a_peered_mesh_cannot_change_and_no_peering_has_a_former_name() {
    let rejection = peered_log().run(command("west", false)).into_result();
    assert!(rejection.unwrap_err().message.contains("`east`"));

    let former = peering(json!({"trustDomain": "test.mesh"}));
    let rejection = changed_log().put(&former).into_result().unwrap_err();
    assert!(format!("{rejection:?}").contains("another name"));
}

#[test]
fn the_names_are_limited_and_can_be_used_again() {
    let mut log = changed_log();
    for name in ["a", "b", "c", "test.mesh", "west"] {
        log.run(command(name, true)).into_result().unwrap();
        assert_eq!(log.state.mesh().trust_domain(), name);
    }
    assert!(log.run(command("d", false)).into_result().is_err());
}

#[test]
fn the_command_and_the_names_match_their_level_3_bytes() {
    use prost::Message;

    let golden = "001900010a04776573741001";
    assert_eq!(hex::encode(command("west", true).encode()), golden);
    let decoded = Command::decode(hex::decode(golden).unwrap().into());
    assert_eq!(decoded.unwrap(), command("west", true));
    let added = AddedDomains {
        names: vec!["a".to_owned()],
        added_at: 2,
        current: "a".to_owned(),
    };
    assert_eq!(hex::encode(added.encode_to_vec()), "0a016110021a0161");
}
