//! Tests for feature level gating.
#![allow(clippy::unwrap_used)]

use crate::testing::{TestCluster, service_proposal};
use controller_model::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_above_the_feature_level_never_enters_the_log() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    let raft = cluster.raft("c1");
    let mut newer = service_proposal("web");
    let Command::WriteObjects(objects) = &mut newer.command else {
        unreachable!()
    };
    let json = &mut objects.puts[0].json;
    *json = json.replace(
        r#""metadata":{"#,
        r#""metadata":{"labels":{"maille-test-next-level":"yes"},"#,
    );
    let applied = raft.propose(newer.clone()).await.unwrap();
    assert!(applied.rejection.is_some());
    // If the proposal had been logged, its result would be cached.
    let state = raft.state().borrow().clone();
    assert_eq!(state.cached_result(&newer.client, newer.sequence), None);
}
