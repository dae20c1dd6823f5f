//! Tests for the openraft settings that safety depends on.
#![allow(clippy::unwrap_used)]

use crate::Timing;
use crate::testing::settings;

/// Leader restore loses acknowledged writes under `kill -9`: one log ID gets two payloads.
#[test]
fn restarted_leader_never_resumes_without_an_election() {
    let config = settings("c1", "cluster", 1, vec![]).config().unwrap();
    assert_eq!(config.enable_leader_restore, Some(false));
    assert_eq!(config.allow_log_reversion, None);
}

#[test]
fn pre_vote_is_enabled() {
    let config = settings("c1", "cluster", 1, vec![]).config().unwrap();
    assert_eq!(config.enable_pre_vote, Some(true));
}

#[test]
fn lag_threshold_exceeds_the_snapshot_interval() {
    let config = settings("c1", "cluster", 1, vec![]).config().unwrap();
    assert!(config.replication_lag_threshold > 10_000);
    assert_eq!(Timing::default().heartbeat.as_millis(), 100);
}
