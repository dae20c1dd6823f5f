//! Tests for the peer port's connection handling.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::testing::{TEST_TIMEOUT, TestCluster};
use crate::transport::service::server;

/// The HTTP/2 client preface, followed by an empty SETTINGS frame.
const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepalive_closes_the_connection_of_an_unresponsive_peer() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.start("c1").await;
    let (mut client, accepted) = tokio::io::duplex(1 << 16);
    client.write_all(H2_PREFACE).await.unwrap();
    let connections = stream::iter([Ok::<_, std::io::Error>(accepted)]).chain(stream::pending());
    let serving = server(cluster.raft("c1"), Duration::from_millis(10));
    let mut received = Vec::new();
    tokio::select! {
        served = serving.serve_with_incoming(connections) => panic!("the server stopped: {served:?}"),
        result = tokio::time::timeout(TEST_TIMEOUT, client.read_to_end(&mut received)) => {
            result.expect("the connection was not closed").unwrap();
        }
    }
}
