//! What controllers say of their xDS clients to one another.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tonic::Status;
use xds_api::maille::v1::{LoadsRequest, LoadsResponse, Preview, Proxy};

use super::cluster::{Cluster, bind_again, other_than};
use crate::consensus::RosterSource;
use crate::model::Command;

/// So many clients; and whether more can come.
#[derive(Debug)]
struct Clients(usize, bool);

impl RosterSource for Clients {
    fn proxies(&self) -> Vec<Proxy> {
        Vec::new()
    }

    fn streams(&self) -> usize {
        self.0
    }

    fn serves(&self) -> bool {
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
async fn a_controller_that_takes_no_clients_yet_is_not_compared_with() {
    let cluster = Cluster::of_three(|_| ()).await;
    for (name, clients) in [("c2", Clients(7, true)), ("c3", Clients(0, false))] {
        cluster.raft(name).name_clients(Arc::new(clients));
    }
    let raft = cluster.raft("c1");
    assert_eq!(raft.ask_streams().await, [7]);
    let rosters = raft.ask_rosters().await;
    assert!(rosters.iter().all(|(_, roster)| roster.is_ok()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_is_silent_is_not_waited_for_until_it_could_be_connected_to() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let away = other_than(&cluster.leader().await);
    cluster.stop(away, true).await;
    // The kernel takes connections to it, and nobody shakes hands.
    let _silent = bind_again(&cluster.nodes[away].address).await;
    let raft = cluster.raft(&cluster.leader().await);
    let asked = Instant::now();
    assert_eq!(raft.ask_rosters().await.len(), 2);
    let took = asked.elapsed();
    assert!(took < Duration::from_secs(4), "{took:?}");
}
