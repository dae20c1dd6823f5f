//! Tests for controllers that are interrupted while they found a cluster.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use crate::testing::{NAMES, TestCluster, reopen, wait_until};
use controller_store::directory::DirectoryMembership;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_asked_to_join_still_takes_its_place() {
    let mut cluster = TestCluster::new(&NAMES);
    let mut by_directory = BTreeMap::new();
    for name in NAMES {
        let directory = reopen(&cluster.nodes[name].directory, &cluster.fs).await;
        by_directory.insert(directory.id().to_string(), name);
    }
    let names: Vec<_> = by_directory.into_values().collect();
    let [first, second, third] = names.try_into().unwrap();

    // The first writes the membership, and the others do not learn of it.
    cluster.configure = Box::new(move |settings| settings.peers.retain(|_| settings.name == first));
    for name in NAMES {
        cluster.start(name).await;
    }
    wait_until("the membership", || cluster.raft(first).node()).await;
    for name in NAMES {
        cluster.stop(name, true).await;
    }

    // The second is a member that cannot list the third yet.
    let membership = DirectoryMembership {
        cluster: cluster.id.clone(),
        node: 2,
    };
    let directory = &cluster.nodes[second].directory;
    let joined = reopen(directory, &cluster.fs).await.join(membership);
    joined.unwrap();
    cluster.configure = Box::new(|settings| settings.peers_are_members = true);
    cluster.start(second).await;
    cluster.start(third).await;
    let phase = cluster.raft(third).phase();
    let is_joining = || {
        phase
            .borrow()
            .to_string()
            .contains("accept the join request")
    };
    wait_until("a join request", || is_joining().then_some(())).await;

    cluster.stop(second, true).await;
    cluster.start(first).await;
    cluster.wait_ready().await;
    assert_eq!(cluster.raft(third).node(), Some(3));
}
