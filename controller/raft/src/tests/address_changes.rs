//! Tests for members that change their peer address.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::Duration;

use crate::testing::{
    NAMES, TestCluster, has_service, other_than, retry_until_ok, service_proposal, wait_until,
    write_service,
};

/// Waits until every controller's membership has the current addresses, and a write through each
/// controller reaches all of them.
async fn check_healed(cluster: &TestCluster) {
    wait_until("the membership to have the new addresses", || {
        let mut views = cluster.running().map(|(_, raft)| raft.core());
        let is_current = views.all(|core| {
            let peers = core.map(|core| core.peers()).unwrap_or_default();
            cluster.running().all(|(name, raft)| {
                let peer = raft.node().and_then(|node| peers.get(&node));
                peer.is_some_and(|peer| peer.address == cluster.nodes[name].address)
            })
        });
        is_current.then_some(())
    })
    .await;
    for (name, raft) in cluster.running() {
        let service = format!("through-{name}");
        let applied = retry_until_ok("a write", async || {
            raft.propose(service_proposal(&service)).await
        })
        .await;
        assert!(has_service(
            &*cluster.wait_converged(applied.index).await,
            &service
        ));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_follower_is_found_though_only_its_own_configuration_changed() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let follower = other_than(&cluster.leader().await);
    let node = cluster.raft(follower).node();
    cluster.stop(follower, true).await;
    // This keeps the data directory, and picks a new port.
    cluster.add(follower);
    cluster.start(follower).await;
    check_healed(&cluster).await;
    assert_eq!(cluster.raft(follower).node(), node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_that_exchange_their_addresses_elect_a_leader() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let mut addresses = NAMES.map(|name| cluster.nodes[name].address.clone());
    addresses.rotate_left(1);
    for (name, address) in NAMES.into_iter().zip(addresses) {
        cluster.stop(name, true).await;
        cluster.nodes.get_mut(name).unwrap().address = address;
    }
    for name in NAMES {
        cluster.start(name).await;
    }
    check_healed(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_records_its_new_address() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    cluster.stop("c1", true).await;
    cluster.add("c1");
    cluster.start("c1").await;
    check_healed(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_member_is_ignored() {
    /// Several rounds of discovery.
    const IGNORED_FOR: Duration = Duration::from_secs(4);
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.raft(&cluster.leader().await);
    let original = other_than(&cluster.leader().await);
    let applied = write_service(&leader, "before").await;
    cluster.wait_converged(applied.index).await;
    cluster.stop(original, true).await;
    cluster.add("copy");
    let directories = [original, "copy"].map(|name| &cluster.nodes[name].directory);
    let copied = Command::new("cp").arg("-a").args(directories).status();
    assert!(copied.unwrap().success());
    cluster.start(original).await;
    cluster.raft(original).ready().await;
    // Without `peers`, the copy skips the check for an outdated disk when it starts.
    cluster.configure = Box::new(|settings| settings.peers.clear());
    cluster.start("copy").await;

    let copy = cluster.raft("copy");
    wait_until("the copy to receive nothing from the leader", || {
        (copy.staleness() > IGNORED_FOR).then_some(())
    })
    .await;
    let (node, address) = (copy.node().unwrap(), &cluster.nodes[original].address);
    let peer = leader.core().unwrap().peer(node).unwrap();
    assert_eq!(peer.address, *address);
    assert_eq!(leader.0.connections.addresses().address_of(&peer), *address);
    // The copy may write the member record when it starts, and the original then restores it.
    let state = leader.state().borrow().clone();
    assert_eq!(state.members()[&node].peer_address, *address);
    let entries = state.log_index() - applied.index;
    assert!(entries <= 4, "{entries} entries");
}
