//! Tests for divergence detection.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use xds_api::maille::v1 as proto;

use crate::testing::{TestCluster, wait_until};
use controller_model::State;

/// Returns each controller's latest digest, once all are for the same entry.
fn digests(cluster: &TestCluster) -> Option<Vec<proto::Digest>> {
    let latest = cluster
        .running()
        .map(|(_, raft)| raft.core()?.divergence.digest());
    let latest: Vec<_> = latest.collect::<Option<_>>()?;
    let entry = latest.first()?.entry;
    latest
        .iter()
        .all(|digest| digest.entry == entry)
        .then_some(latest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_state_is_detected() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let latest = wait_until("digests for the same entry", || digests(&cluster)).await;
    assert!(
        latest.iter().all(|digest| *digest == latest[0]),
        "{latest:?}"
    );

    // If c1 is the leader, the followers report the divergence.
    let diverged = cluster.raft("c1").core().unwrap();
    let healthy = cluster.raft("c2").core().unwrap();
    wait_until("the divergence to be reported", || {
        let mut state = State::default();
        state.skip(healthy.divergence.digest()?.entry);
        diverged.divergence.schedule(Arc::new(state));
        let mut running = cluster.running();
        running.any(|(_, raft)| raft.has_diverged()).then_some(())
    })
    .await;
}
