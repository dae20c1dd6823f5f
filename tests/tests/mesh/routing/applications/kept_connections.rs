//! Kept connections do not starve a request in the listen queue, and are still reused.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::ensure;
use futures_util::future::try_join_all;
use maille_tests::application::Application;
use maille_tests::{ports, wait};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{Backend, Entry, Fixture, TIMEOUT};

/// A server whose workers each serve one connection until it closes, as Apache's prefork does.
struct PreforkServer {
    address: SocketAddr,
    /// The connections that have carried a request. A health check carries none.
    connections: Arc<AtomicUsize>,
    application: Application,
    _workers: JoinSet<std::io::Result<()>>,
}

impl PreforkServer {
    async fn start(workers: usize) -> anyhow::Result<Self> {
        let application = Application::start("prefork").await?;
        let listener = Arc::new(TcpListener::bind(ports::free()).await?);
        let connections = Arc::default();
        let work = |_| {
            Self::work(
                listener.clone(),
                application.address(),
                Arc::clone(&connections),
            )
        };
        Ok(Self {
            address: listener.local_addr()?,
            _workers: (0..workers).map(work).collect(),
            connections,
            application,
        })
    }

    async fn work(
        listener: Arc<TcpListener>,
        target: SocketAddr,
        connections: Arc<AtomicUsize>,
    ) -> std::io::Result<()> {
        loop {
            let (mut client, _) = listener.accept().await?;
            if let Ok(1) = client.peek(&mut [0]).await {
                connections.fetch_add(1, SeqCst);
                let mut server = TcpStream::connect(target).await?;
                copy_bidirectional(&mut client, &mut server).await.ok();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_is_served_by_fewer_workers_as_it_is_directly() -> anyhow::Result<()> {
    const WORKERS: usize = 2;
    let mut fixture = Fixture::start().await?;
    for backend in Backend::BOTH {
        let server = PreforkServer::start(WORKERS).await?;
        let direct = Entry {
            client: "direct",
            address: server.address,
            service: String::new(),
            is_http2: false,
        };
        let entries = fixture
            .add_service(backend, "http", &[server.address])
            .await?;
        for entry in std::iter::once(&direct).chain(&entries) {
            check_turns(entry, 3 * WORKERS).await?;
        }
    }
    Ok(())
}

/// Keeps all clients sending until each has had some responses. Those that get a worker never leave
/// it idle, so a request that starves times out.
async fn check_turns(entry: &Entry, clients: usize) -> anyhow::Result<()> {
    const RESPONSES: usize = 5;
    let unfinished = AtomicUsize::new(clients);
    let client = async |_| {
        let mut responses = 0;
        while unfinished.load(SeqCst) > 0 {
            let status = entry.get("x-reply-delay=5").await;
            ensure!(matches!(status, Ok(200)), "{entry:?}: {status:?}");
            responses += 1;
            if responses == RESPONSES {
                unfinished.fetch_sub(1, SeqCst);
            }
        }
        Ok(())
    };
    try_join_all((0..clients).map(client)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_costs_a_steady_client_one_connection() -> anyhow::Result<()> {
    const POLLS: usize = 3;
    const REQUESTS: usize = 100;
    let mut fixture = Fixture::start().await?;
    for backend in Backend::BOTH {
        let server = PreforkServer::start(100).await?;
        for entry in fixture
            .add_service(backend, "http", &[server.address])
            .await?
        {
            let before = server.connections.load(SeqCst);
            let key = entry.client;
            let headers = format!("x-key={key} x-reply-delay=60000");
            let polls = try_join_all((0..POLLS).map(|_| entry.get(&headers)));
            let steady = async {
                wait::until("the polls are open", TIMEOUT, async || {
                    let open = server.application.attempts(key);
                    wait::ensure(open == POLLS as u64, open)
                })
                .await?;
                for _ in 0..REQUESTS {
                    ensure!(entry.get("").await? == 200, "{entry:?}");
                }
                Ok(())
            };
            tokio::select! {
                result = steady => result?,
                polls = polls => anyhow::bail!("{entry:?}: a poll ended: {polls:?}"),
            }
            // A pause of the machine may also let the steady connection expire a few times.
            let opened = server.connections.load(SeqCst) - before;
            ensure!(
                opened <= 2 * POLLS + 1 + 3,
                "{entry:?}: {opened} connections"
            );
        }
    }
    Ok(())
}
