//! The peer port itself.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::cluster::{Cluster, PATIENCE};
use crate::raft::service::server;

/// How an HTTP/2 client begins: the preface, and settings that change nothing.
const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_is_gone_without_a_word_leaves_no_connection() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    let (mut silent, accepted) = tokio::io::duplex(1 << 16);
    silent.write_all(HELLO).await.unwrap();
    let connections = stream::iter([Ok::<_, std::io::Error>(accepted)]).chain(stream::pending());
    let serving = server(cluster.raft("c1"), Duration::from_millis(10));
    let mut said = Vec::new();
    tokio::select! {
        served = serving.serve_with_incoming(connections) => panic!("it serves nobody: {served:?}"),
        ended = tokio::time::timeout(PATIENCE, silent.read_to_end(&mut said)) => {
            ended.expect("the connection stays").unwrap();
        }
    }
}
