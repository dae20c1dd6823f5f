//! One log, and what each controller has made of it.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use xds_api::maille::v1 as proto;

use super::cluster::{TestCluster, wait_until};
use crate::model::State;

/// The last digest of each controller, once all have one of the same entry.
fn digests(cluster: &TestCluster) -> Option<Vec<proto::Digest>> {
    let latest = cluster
        .running()
        .map(|(_, raft)| raft.core()?.comparison.digest());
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
    let latest = wait_until("digests of one entry", || digests(&cluster)).await;
    assert!(
        latest.iter().all(|digest| *digest == latest[0]),
        "{latest:?}"
    );

    // Where it leads, the others say so.
    let diverged = cluster.raft("c1").core().unwrap();
    let healthy = cluster.raft("c2").core().unwrap();
    wait_until("a difference to be told", || {
        let mut state = State::default();
        state.skip(healthy.comparison.digest()?.entry);
        diverged.comparison.schedule(Arc::new(state));
        let mut running = cluster.running();
        running.any(|(_, raft)| raft.has_diverged()).then_some(())
    })
    .await;
}
