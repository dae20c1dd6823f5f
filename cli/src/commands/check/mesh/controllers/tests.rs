use xds_api::generated::maille::v1 as api;

use super::*;
use crate::commands::check::Verdict;

fn controller(change: impl FnOnce(&mut ControllerHealth)) -> ControllerHealth {
    let mut controller = ControllerHealth {
        name: "c1".to_owned(),
        ..ControllerHealth::default()
    };
    change(&mut controller);
    controller
}

#[test]
fn states_are_compared_only_at_a_common_index() {
    let check = |states: [(u64, &str, u64, &str); 2], expected: Verdict, words: &str| {
        let controllers = states.map(|(index, hash, log_index, digest)| {
            controller(|c| {
                c.status.state.get_or_insert_default().index = index;
                c.status.mesh_hash = hash.to_owned();
                c.health.digest = Some(api::StateDigest {
                    log_index,
                    sha256: digest.to_owned(),
                });
            })
        });
        let finding = same_mesh(&controllers);
        assert_eq!(finding.verdict, expected, "{finding:?}");
        assert!(finding.detail.contains(words), "{finding:?}");
    };
    let (ok, failed) = (Verdict::Ok, Verdict::Failed);
    check([(5, "a", 1, "x"), (5, "a", 2, "y")], ok, "mesh index 5");
    check([(5, "a", 1, "x"), (5, "b", 1, "x")], failed, "mesh index 5");
    // A large mesh has no mesh hash.
    check([(5, "", 3, "x"), (5, "", 3, "x")], ok, "log index 3");
    check([(5, "", 3, "x"), (5, "", 3, "y")], failed, "log index 3");
    let disjoint = [(5, "a", 1, "x"), (4, "b", 2, "y")];
    check(disjoint, Verdict::Unknown, "common index");
}

#[test]
fn a_clock_may_differ_by_two_seconds() {
    let check = |skew: Option<i64>| clocks(&[controller(|c| c.skew_millis = skew)]);
    assert_eq!(check(Some(2_000)).verdict, Verdict::Ok);
    assert_eq!(check(None).verdict, Verdict::Unknown);
    let late = check(Some(-2_501));
    assert!(late.is_warning() && late.detail.starts_with("c1 (-2 s): "));
}

#[test]
fn the_key_is_blamed_only_if_it_failed() {
    let check = |has_quorum: bool, key_error: &str, expected: Verdict| {
        let finding = keys_unsealed(&[controller(|c| {
            c.status.sealed = true;
            c.health.has_quorum = has_quorum;
            c.health.key_error = key_error.to_owned();
        })]);
        assert_eq!(finding.verdict, expected, "{finding:?}");
        let blames_key = finding.detail.contains("key-encryption key");
        assert_eq!(blames_key, !key_error.is_empty(), "{finding:?}");
    };
    check(false, "", Verdict::Unknown);
    check(true, "", Verdict::Failed);
    check(false, "wrong key", Verdict::Failed);
}

#[test]
fn a_disk_gets_a_warning_before_it_is_full() {
    let check = |free: Option<u64>, expected: Verdict| {
        let disk = free.map(|free_bytes| api::DiskSpace {
            free_bytes,
            reserved_bytes: 100,
        });
        let finding = disk_space(&[controller(|c| c.health.disk = disk)]);
        assert_eq!(finding.verdict, expected, "{free:?}");
    };
    check(Some(200), Verdict::Ok);
    check(Some(199), Verdict::Warning);
    check(Some(100), Verdict::Warning);
    check(Some(99), Verdict::Failed);
    check(None, Verdict::Unknown);
}
