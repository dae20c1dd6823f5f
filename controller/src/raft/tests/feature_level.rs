//! What an older controller could not read.
#![allow(clippy::unwrap_used)]

use super::cluster::{Cluster, write};
use crate::model::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_not_every_controller_reads_comes_into_no_log() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    let mut newer = write("web");
    let Command::WriteObjects(objects) = &mut newer.command else {
        unreachable!()
    };
    let json = &mut objects.puts[0].json;
    *json = json.replace(
        r#""metadata":{"#,
        r#""metadata":{"labels":{"next-level":"yes"},"#,
    );
    let applied = raft.propose(newer.clone()).await.unwrap();
    assert!(applied.refusal.is_some());
    // Of what was in the log, the answer is remembered.
    let state = raft.state().borrow().clone();
    assert_eq!(state.answered(&newer.client, newer.sequence), None);
}
