//! Compaction, installing, saving, restoring.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream;
use xds_api::maille::v1::SnapshotPart;

use super::cluster::{Cluster, NAMES, PATIENCE, has, other_than, outgrown, until, written};
use crate::model::State;
use crate::peer_ca::{AdminCertificate, Grant, Secrets, init};
use crate::raft::check_quorum::own_vote;
use crate::raft::restore;
use crate::raft::types::{SnapshotMeta, StoredMembership, log_id, vote};
use crate::raft::wire::encode_snapshot;
use crate::store::file_system::tests::Crowded;
use crate::store::log::Position;
use crate::store::snapshot::inspect;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_away_too_long_gets_a_snapshot_and_restarts_from_it() {
    let (mut cluster, away) = Cluster::of_three_without_one().await;
    let last = outgrown(&cluster.raft(&cluster.leader().await)).await;
    cluster.start(away).await;
    let state = cluster.equal_states(last).await;
    assert!((0..200).all(|number| has(&state, &format!("w{number}"))));
    let late = cluster.raft(away);
    assert!(
        late.status().snapshot > 100,
        "no snapshot was installed: {:?}",
        late.status()
    );
    cluster.stop(away, true).await;
    cluster.start(away).await;
    let again = cluster.raft(away);
    tokio::time::timeout(PATIENCE, again.ready())
        .await
        .expect("not ready in time");
    assert!(again.status().purged > 100);
    let state = cluster.equal_states(last).await;
    assert!((0..200).all(|number| has(&state, &format!("w{number}"))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_comes_damaged_ends_nobody() {
    let cluster = Cluster::of_three(|_| ()).await;
    let leader = cluster.leader().await;
    let (raft, other) = (cluster.raft(&leader), cluster.raft(other_than(&leader)));
    let core = raft.core().unwrap();
    let led = own_vote(&core).await.unwrap();
    let ahead = Position {
        term: led.term,
        leader: led.node,
        index: 1_000_000,
    };
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(ahead)),
        last_membership: StoredMembership::clone(&core.metrics().membership_config),
    };
    let called = raft.within(|| core.call(other.node().unwrap()));
    let (mut client, envelope) = called.unwrap();
    let first = SnapshotPart {
        envelope: Some(envelope),
        header: encode_snapshot(&vote(led), &meta),
        ..Default::default()
    };
    let rest = SnapshotPart {
        data: "no snapshot".into(),
        ..Default::default()
    };
    let sent = client.install_snapshot(stream::iter([first, rest])).await;
    let refused = sent.unwrap_err().to_string();
    assert!(refused.contains("cannot read the snapshot"), "{refused}");
    let last = written(&raft, "after").await.index;
    cluster.equal_states(last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_room_is_sent_a_snapshot_seldom_and_until_it_has_some() {
    let (mut cluster, away) = Cluster::of_three_without_one().await;
    let last = outgrown(&cluster.raft(&cluster.leader().await)).await;
    let disk = Arc::new(Crowded::default());
    cluster.media = disk.clone();
    cluster.start(away).await;
    until("a snapshot to be refused", || {
        (disk.asked() > 0).then_some(())
    })
    .await;
    let refused = Instant::now();
    until("two more", || (disk.asked() > 2).then_some(())).await;
    let paused = refused.elapsed();
    assert!(paused > Duration::from_secs(1), "{paused:?}");
    disk.make_room();
    cluster.equal_states(last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_waits_for_room_and_nothing_ends() {
    let disk = Arc::new(Crowded::default());
    let mut cluster = Cluster::new(&["c1"]);
    cluster.media = disk.clone();
    cluster.change = Box::new(|settings| settings.snapshot_every = 20);
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    for number in 0..50 {
        written(&raft, &format!("w{number}")).await;
    }
    let refused = raft.save_snapshot().await.unwrap_err();
    assert!(refused.to_string().contains("free up space"), "{refused}");
    written(&raft, "after").await;
    assert_eq!(raft.status().snapshot, 0);
    disk.make_room();
    until("the snapshot that was put off", || {
        (raft.status().snapshot > 50).then_some(())
    })
    .await;
    raft.save_snapshot().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_saved_while_an_earlier_one_is_written() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    for round in 0..20 {
        written(&raft, &format!("earlier-{round}")).await;
        let later = async {
            let last = written(&raft, &format!("later-{round}")).await.index;
            let saved = raft.save_snapshot().await.unwrap().file;
            let covered = saved.header().position.unwrap().index;
            assert!(covered >= last, "{covered} of {last}");
        };
        let (earlier, ()) = tokio::join!(raft.save_snapshot(), later);
        earlier.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_what_was_written_through_whoever_saves_it() {
    let cluster = Cluster::of_three(|_| ()).await;
    for round in 0..5 {
        for name in NAMES {
            let raft = cluster.raft(name);
            let last = written(&raft, &format!("{name}-{round}")).await.index;
            let saved = raft.save_snapshot().await.unwrap().file;
            let covered = saved.header().position.unwrap().index;
            assert!(covered >= last, "{name}: {covered} of {last}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_snapshot_becomes_a_new_cluster() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    let before = written(&raft, "kept").await;
    let saved = raft.save_snapshot().await.unwrap().file;
    let copy = cluster.path().join("saved.snapshot");
    std::fs::copy(saved.path(), &copy).unwrap();
    let incarnation = raft.state().borrow().mesh().incarnation();
    cluster.stop("c1", false).await;
    assert_eq!(inspect(&copy).unwrap().header.cluster, cluster.id);

    let same = restore(
        &cluster.path().join("same"),
        &copy,
        &cluster.id,
        "127.0.0.1:1",
        |_| Ok(()),
    )
    .unwrap_err();
    let remedy = ["this same cluster", "--keep-kek-of"];
    assert!(
        remedy.iter().all(|words| same.to_string().contains(words)),
        "{same}"
    );
    let mut new = Cluster::new(&["n1"]);
    let directory = new.nodes["n1"].directory.clone();
    let address = new.nodes["n1"].address.clone();
    let sealed = |_: &State| Err("the key does not fit".to_owned());
    let sealed = restore(&directory, &copy, &new.id, &address, sealed).unwrap_err();
    assert!(sealed.to_string().contains("does not fit"), "{sealed}");
    assert!(!directory.exists(), "a refusal has left something behind");
    let fits = |_: &State| Ok(());
    let restored = restore(&directory, &copy, &new.id, &address, fits).unwrap();
    assert!(restored.incarnation > incarnation);
    assert_eq!(restored.from_cluster, cluster.id);
    let full = restore(&directory, &copy, &new.id, &address, fits).unwrap_err();
    assert!(full.to_string().contains("empty directory"), "{full}");

    new.start("n1").await;
    new.settled().await;
    let raft = new.raft("n1");
    let after = written(&raft, "new").await;
    assert!(after.index > before.index, "the mesh index went back");
    let state = raft.state().borrow().clone();
    assert!(has(&state, "kept") && has(&state, "new"));
    assert_eq!(state.cluster_id(), new.id);
    assert_eq!(state.mesh().incarnation(), restored.incarnation);
    assert_eq!(state.members().len(), 1);
    new.stop("n1", false).await;
    new.start("n1").await;
    let raft = new.raft("n1");
    tokio::time::timeout(PATIENCE, raft.ready())
        .await
        .expect("not ready in time");
    assert!(has(&raft.state().borrow(), "new"));
}

#[test]
fn secrets_of_another_cluster_have_another_id() {
    let home = tempfile::tempdir().unwrap();
    let ids: Vec<String> = ["a", "b"]
        .iter()
        .map(|name| {
            let path = home.path().join(name);
            let admin = AdminCertificate {
                name: "ada".to_owned(),
                grant: Grant::everything(),
                directory: path.join("admin"),
                endpoints: vec![],
            };
            init(&path.join("secrets"), "mesh.local", &admin, None).unwrap();
            Secrets::load(&path.join("secrets"))
                .unwrap()
                .cluster_id()
                .to_owned()
        })
        .collect();
    assert_ne!(ids[0], ids[1]);
}
