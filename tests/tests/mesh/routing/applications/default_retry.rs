//! Without a policy, a GET is repeated if its application had not read it, and not after a crash.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::application::Application;
use maille_tests::mesh::policy;
use maille_tests::replica::{Replica, ReplicaCapacity, ReplicaFault};
use maille_tests::{ports, wait};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::{Backend, Entry, Fixture, TIMEOUT};

const PROTOCOLS: [&str; 2] = ["http", "http2"];
/// A write of this size is a padded request, in either protocol. Nothing else is as large.
const PADDED: usize = 1_000;

/// The way in which a server closes a connection when a padded request arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Close {
    /// As when the request crosses a keep-alive timeout.
    Unread,
    /// As when the request crashes the server.
    AfterReading,
}

/// A relay in front of an application, which closes connections as that would.
struct ClosingServer {
    address: SocketAddr,
    /// The fate of the next padded request.
    next: Arc<Mutex<Option<Close>>>,
    application: Application,
    _task: AbortOnDropHandle<()>,
}

impl ClosingServer {
    async fn start() -> anyhow::Result<Self> {
        let application = Application::start("closing").await?;
        let listener = TcpListener::bind(ports::free()).await?;
        let address = listener.local_addr()?;
        let next = Arc::default();
        let accepting = Self::accept(listener, application.address(), Arc::clone(&next));
        Ok(Self {
            address,
            next,
            application,
            _task: AbortOnDropHandle::new(tokio::spawn(accepting)),
        })
    }

    async fn accept(listener: TcpListener, target: SocketAddr, next: Arc<Mutex<Option<Close>>>) {
        let mut relays = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            relays.spawn(Self::relay(client, target, Arc::clone(&next)));
        }
    }

    async fn relay(
        mut client: TcpStream,
        target: SocketAddr,
        next: Arc<Mutex<Option<Close>>>,
    ) -> std::io::Result<()> {
        let mut server = TcpStream::connect(target).await?;
        let (mut requests, mut to_client) = client.split();
        let (mut responses, mut to_server) = server.split();
        let forward = async {
            let mut buffer = vec![0; 16 * PADDED];
            loop {
                let length = requests.peek(&mut buffer).await?;
                let close = next.lock().unwrap().take_if(|_| length >= PADDED);
                if length == 0 || close == Some(Close::Unread) {
                    return Ok(());
                }
                let length = requests.read(&mut buffer).await?;
                if close == Some(Close::AfterReading) {
                    return Ok(());
                }
                to_server.write_all(&buffer[..length]).await?;
            }
        };
        tokio::select! {
            result = forward => result,
            result = copy(&mut responses, &mut to_client) => result.map(drop),
        }
    }

    /// Closes a used connection on a padded GET. Returns its status, and how often it was repeated.
    async fn close_on_get(&self, entry: &Entry, close: Close) -> anyhow::Result<(u16, u64)> {
        // The second response follows all frames of an HTTP/2 handshake.
        for _ in 0..2 {
            ensure!(entry.get("").await? == 200, "{entry:?}");
        }
        *self.next.lock().unwrap() = Some(close);
        let before = self.application.requests();
        // HPACK would shorten a value that it has seen.
        let padding = format!("{:x}", rand::random::<u64>()).repeat(PADDED / 4);
        let status = entry.get(&format!("x-padding={padding}")).await?;
        ensure!(self.next.lock().unwrap().is_none(), "nothing was closed");
        Ok((status, self.application.requests() - before))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_is_repeated_only_if_it_was_not_read_or_a_policy_asks() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    for backend in Backend::BOTH {
        for protocol in PROTOCOLS {
            let server = ClosingServer::start().await?;
            let entries = fixture
                .add_service(backend, protocol, &[server.address])
                .await?;
            let check = async |close, expected| {
                for entry in &entries {
                    let actual = server.close_on_get(entry, close).await?;
                    ensure!(actual == expected, "{entry:?}, {close:?}: {actual:?}");
                }
                Ok(())
            };
            check(Close::Unread, (200, 1)).await?;
            check(Close::AfterReading, (503, 0)).await?;

            let retries = json!({"retries": {"attempts": 1, "on": ["reset"]}});
            fixture
                .apply(&policy(&entries[0].service, &retries))
                .await?;
            check(Close::Unread, (200, 1)).await?;
            check(Close::AfterReading, (200, 1)).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_in_flight_is_not_repeated_when_its_whole_pod_dies() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    // Each client kills one, and one is left for a retry.
    let replicas = try_join_all(["a", "b", "c"].map(Application::start)).await?;
    let addresses = Vec::from_iter(replicas.iter().map(Application::address));
    for entry in fixture
        .add_service(Backend::Meshed, "http", &addresses)
        .await?
    {
        let key = entry.client;
        let headers = format!("x-key={key} x-reply-delay=60000");
        let crash = async {
            let victim = wait::until("a replica has the request", TIMEOUT, async || {
                let victim = replicas.iter().position(|it| it.attempts(key) > 0);
                victim.context("none has it")
            });
            let process = fixture.sidecars[victim.await?].process.take();
            process.context("the sidecar is not running")?.kill().await
        };
        let (status, crashed) = tokio::join!(entry.get(&headers), crash);
        crashed?;
        let attempts: u64 = replicas.iter().map(|it| it.attempts(key)).sum();
        ensure!(attempts == 1, "{entry:?}: {attempts} replicas got it");
        ensure!(status? == 503, "{entry:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_get_fails_while_an_application_restarts_gracefully() -> anyhow::Result<()> {
    const RESTARTS: usize = 5;
    let mut fixture = Fixture::start().await?;
    for protocol in PROTOCOLS {
        let addresses = [ports::free(), ports::free()];
        let start = |address| Replica::start(address, Duration::ZERO, ReplicaCapacity::UNLIMITED);
        let replicas = try_join_all(addresses.map(start)).await?;
        let mut entries = Vec::new();
        for backend in Backend::BOTH {
            entries.extend(fixture.add_service(backend, protocol, &addresses).await?);
        }
        // Every client must know the replica that stays up.
        await_traffic(&entries, &replicas[1]).await?;
        for _ in 0..RESTARTS {
            let restart = async {
                await_load(&entries, &replicas).await?;
                replicas[0].set_fault(Some(ReplicaFault::Stopped));
                await_load(&entries, &replicas).await?;
                replicas[0].set_fault(None);
                await_load(&entries, &replicas).await
            };
            tokio::select! {
                result = restart => result?,
                failure = try_join_all(entries.iter().map(get_until_failure)) => drop(failure?),
            }
        }
    }
    Ok(())
}

async fn get_until_failure(entry: &Entry) -> anyhow::Result<()> {
    loop {
        let status = entry.get("").await?;
        ensure!(status == 200, "{entry:?}: {status}");
    }
}

/// Waits until each of the clients has reached a replica.
async fn await_traffic(entries: &[Entry], replica: &Replica) -> anyhow::Result<()> {
    for entry in entries {
        let path = format!("/{}", entry.service);
        let before = replica.requests(&path);
        wait::until("the replica gets a request", TIMEOUT, async || {
            entry.get("").await?;
            ensure!(replica.requests(&path) > before, "{entry:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Waits until the replicas have received some more requests from each Service.
async fn await_load(entries: &[Entry], replicas: &[Replica]) -> anyhow::Result<()> {
    for entry in entries {
        let path = format!("/{}", entry.service);
        let count = || replicas.iter().map(|it| it.requests(&path)).sum::<u32>();
        let wanted = count() + 5;
        wait::until("requests arrive", TIMEOUT, async || {
            wait::ensure(count() >= wanted, &path)
        })
        .await?;
    }
    Ok(())
}
