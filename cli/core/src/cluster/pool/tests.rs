#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use futures_util::stream;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::transport::Server;
use xds_api::generated::maille::v1 as api;

use super::*;
use crate::cluster::{Cluster, is_connection_lost};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A gRPC server without services, which counts its connections.
struct CountingServer {
    socket: PathBuf,
    accepted: Arc<AtomicUsize>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl CountingServer {
    fn start(directory: &Path, name: &str) -> Self {
        let socket = directory.join(name);
        let accepted = Arc::new(AtomicUsize::new(0));
        let state = (UnixListener::bind(&socket).unwrap(), Arc::clone(&accepted));
        let connections = stream::unfold(state, |(listener, accepted)| async move {
            let connection = listener.accept().await.map(|(stream, _)| stream);
            accepted.fetch_add(1, Ordering::Relaxed);
            Some((connection, (listener, accepted)))
        });
        let (stop, stopped) = oneshot::channel();
        let serving = Server::builder()
            .add_routes(Routes::default())
            .serve_with_incoming_shutdown(connections, stopped.map(drop));
        Self {
            socket,
            accepted,
            stop,
            task: tokio::spawn(serving.map(Result::unwrap)),
        }
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::Socket(self.socket.clone())
    }

    fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    async fn stop(self) {
        drop(self.stop);
        self.task.await.unwrap();
    }
}

async fn send(mut client: Client) -> Result<(), Status> {
    let status = client.members(api::MembersRequest {}).await.unwrap_err();
    match status.code() {
        Code::Unimplemented => Ok(()),
        _ => Err(status),
    }
}

#[tokio::test]
async fn calls_share_one_connection_and_fail_over() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = ["c1", "c2"].map(|name| CountingServer::start(directory.path(), name));
    let cluster = Cluster::new(vec![first.endpoint(), second.endpoint()], TIMEOUT);

    for result in join_all([(); 5].map(|()| cluster.call(send))).await {
        result.unwrap();
    }
    cluster.clone().call(send).await.unwrap();
    cluster.call_once(send).await.unwrap();
    assert!(cluster.call_each(send).await.iter().all(Result::is_ok));
    assert_eq!([first.connections(), second.connections()], [1, 1]);

    first.stop().await;
    cluster.call(send).await.unwrap();
    cluster.call_once(send).await.unwrap();
    assert_eq!(second.connections(), 1);
}

#[tokio::test]
async fn a_request_to_a_stopped_controller_is_known_to_be_unsent() {
    let directory = tempfile::tempdir().unwrap();
    let controller = CountingServer::start(directory.path(), "c1");
    let cluster = Cluster::new(vec![controller.endpoint()], TIMEOUT);
    cluster.call(send).await.unwrap();

    controller.stop().await;
    let deadline = Instant::now() + TIMEOUT;
    while cluster.endpoints[0].open_channel().is_some() {
        assert!(Instant::now() < deadline, "the connection stays open");
        tokio::task::yield_now().await;
    }
    let status = cluster.call_once(send).await.unwrap_err();
    assert!(status.message().starts_with("cannot reach"), "{status}");
    assert!(!is_connection_lost(&status));
}

#[tokio::test]
async fn a_controller_that_cannot_serve_gets_a_new_connection() {
    let directory = tempfile::tempdir().unwrap();
    let controller = CountingServer::start(directory.path(), "c1");
    let cluster = Cluster::new(vec![controller.endpoint()], TIMEOUT);
    let until_another_responds = async |client: Client| {
        send(client).await?;
        match controller.connections() {
            1 => Err(Status::unavailable("there is no quorum")),
            _ => Ok(()),
        }
    };
    cluster.call(until_another_responds).await.unwrap();
    assert_eq!(controller.connections(), 2);
}
