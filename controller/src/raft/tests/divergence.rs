//! One log, and what each controller has made of it.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use xds_api::maille::v1 as proto;

use super::cluster::{Cluster, until};
use crate::model::State;

/// The last digest of each controller, once all have one of the same entry.
fn digests(cluster: &Cluster) -> Option<Vec<proto::Digest>> {
    let taken = cluster
        .running()
        .map(|(_, raft)| raft.core()?.comparison.digest());
    let taken: Vec<_> = taken.collect::<Option<_>>()?;
    let entry = taken.first()?.entry;
    taken.iter().all(|one| one.entry == entry).then_some(taken)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_made_another_state_of_the_log_is_noticed() {
    let cluster = Cluster::of_three(|_| ()).await;
    let taken = until("digests of one entry", || digests(&cluster)).await;
    assert!(taken.iter().all(|one| *one == taken[0]), "{taken:?}");

    // Where it leads, the others say so.
    let wrong = cluster.raft("c1").core().unwrap();
    let right = cluster.raft("c2").core().unwrap();
    until("a difference to be told", || {
        let mut state = State::default();
        state.skip(right.comparison.digest()?.entry);
        wrong.comparison.put(Arc::new(state));
        let mut all = cluster.running();
        all.any(|(_, raft)| raft.differs()).then_some(())
    })
    .await;
}
