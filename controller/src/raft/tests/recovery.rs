//! One disk of three is left, and goes on alone.
#![allow(clippy::unwrap_used)]

use super::cluster::{Cluster, NAMES, has, open_again, settings, votes, written};
use crate::raft::Survivor;

/// What ends whoever comes with a disk of before.
const LEFT_BEHIND: &str = "recovered without this controller's data directory";

async fn read(cluster: &Cluster, name: &str) -> Result<Survivor, String> {
    let node = &cluster.nodes[name];
    let mut own = settings(name, &cluster.id, 3, vec![]);
    own.advertise.peers = node.address.clone();
    let directory = open_again(&node.directory, &cluster.media).await;
    Survivor::read(own, directory).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_disk_goes_on_and_the_others_form_no_second_mesh() {
    let (mut cluster, failures) = Cluster::of_three_named().await;
    let last = written(&cluster.raft("c1"), "kept").await.index;
    let before = cluster.equal_states(last).await;
    for name in NAMES {
        cluster.stop(name, true).await;
    }

    let survivor = read(&cluster, "c1").await.unwrap();
    assert_eq!(survivor.state().hash(), before.hash());
    let others = survivor.others();
    assert!(
        others.len() == 2 && others[0].contains("c2") && others[1].contains("c3"),
        "{others:?}"
    );
    let recovered = survivor.recover().unwrap();
    assert!(recovered.incarnation > before.mesh().incarnation());
    let again = read(&cluster, "c1").await.unwrap_err();
    assert!(again.contains("nothing to recover"), "{again}");

    cluster.start("c1").await;
    cluster.settled().await;
    let alone = written(&cluster.raft("c1"), "alone").await.index;
    assert!(alone > last, "the mesh index went back");
    let state = cluster.equal_states(alone).await;
    assert!(has(&state, "kept") && has(&state, "alone"));
    assert_eq!(state.cluster_id(), cluster.id);
    assert_eq!(state.mesh().incarnation(), recovered.incarnation);

    // One comes back while the mesh goes on; then both, while it is away, with the quorum that they once were.
    cluster.start("c2").await;
    failures.heard(LEFT_BEHIND).await;
    for name in ["c1", "c2"] {
        cluster.stop(name, true).await;
    }
    for name in ["c2", "c3"] {
        cluster.start(name).await;
    }
    cluster.leader().await;
    cluster.start("c1").await;
    failures.heard(LEFT_BEHIND).await;

    for name in ["c2", "c3"] {
        cluster.stop(name, true).await;
        std::fs::remove_dir_all(&cluster.nodes[name].directory).unwrap();
    }
    for name in ["c2", "c3"] {
        cluster.start(name).await;
        votes(&cluster.raft(name)).await;
    }
    let applied = written(&cluster.raft("c3"), "together").await;
    let state = cluster.equal_states(applied.index).await;
    assert!(
        ["kept", "alone", "together"]
            .iter()
            .all(|name| has(&state, name))
    );
    assert_eq!(state.members().len(), 3);
}
