//! Tests for queries about other controllers' xDS clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tonic::Status;
use xds_api::maille::v1::{LoadsRequest, LoadsResponse, Preview, Proxy};

use super::cluster::{TestCluster, other_than, rebind};
use crate::consensus::LocalClients;
use crate::model::Command;

/// A stream count, and whether the controller accepts clients.
#[derive(Debug)]
struct FakeClients(usize, bool);

impl LocalClients for FakeClients {
    fn proxies(&self) -> Vec<Proxy> {
        Vec::new()
    }

    fn streams(&self) -> usize {
        self.0
    }

    fn is_serving(&self) -> bool {
        self.1
    }

    fn preview(&self, _: Command, _: u64) -> BoxFuture<'static, Result<Preview, Status>> {
        Box::pin(async { Ok(Preview::default()) })
    }

    fn loads(&self, _: &LoadsRequest) -> Result<LoadsResponse, Status> {
        Ok(LoadsResponse::default())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_counts_omit_controllers_that_are_not_serving_yet() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    for (name, clients) in [("c2", FakeClients(7, true)), ("c3", FakeClients(0, false))] {
        cluster.raft(name).set_client_source(Arc::new(clients));
    }
    let raft = cluster.raft("c1");
    assert_eq!(raft.query_stream_counts().await, [7]);
    let results = raft.query_clients().await;
    assert!(results.iter().all(|(_, result)| result.is_ok()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_to_an_unresponsive_host_times_out_while_connecting() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let offline = other_than(&cluster.leader().await);
    cluster.stop(offline, true).await;
    // The kernel accepts connections, but nothing completes the TLS handshake.
    let _listener = rebind(&cluster.nodes[offline].address).await;
    let raft = cluster.raft(&cluster.leader().await);
    let start = Instant::now();
    assert_eq!(raft.query_clients().await.len(), 2);
    let elapsed = start.elapsed();
    assert!(elapsed < Duration::from_secs(4), "{elapsed:?}");
}
