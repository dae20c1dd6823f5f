//! A primary with a replica: closed connections, and no fallback to unhealthy endpoints.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use anyhow::ensure;
use maille_tests::mesh::{Mesh, NAMESPACE, policy};
use maille_tests::opaque;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{TIMEOUT, apply_and_wait, await_endpoints, labelled};

for_each_kind!(only_a_policy_lets_connections_reach_an_unhealthy_endpoint);

/// A server that answers each byte with its ID. It is healthy while a file exists.
struct Database {
    sidecar: Sidecar,
    writes: Arc<AtomicU64>,
    health: PathBuf,
}

impl Database {
    async fn start(mesh: &Mesh, id: u8, is_healthy: bool) -> anyhow::Result<Self> {
        let writes = Arc::<AtomicU64>::default();
        let counter = writes.clone();
        let address = opaque::serve(move |mut stream| {
            let counter = counter.clone();
            async move {
                while stream.read_u8().await.is_ok() {
                    counter.fetch_add(1, SeqCst);
                    stream.write_u8(id).await.ok();
                }
            }
        });
        let name = format!("db-{id}");
        let spec = SidecarSpec::server(NAMESPACE, &name, "tcp", address.await?);
        let health = mesh.cluster.path().join(format!("{name}.healthy"));
        let check = json!({"exec": {"command": ["test", "-e", health]}, "interval": "200ms"});
        let prepared = Sidecar::prepare(&mesh.cluster, spec.label("app", "db"), |config| {
            config["workload"]["ports"][0]["health"] = check.clone();
        });
        let mut database = Self {
            sidecar: prepared.await?,
            writes,
            health,
        };
        if is_healthy {
            std::fs::write(&database.health, "")?;
        }
        database.sidecar.restart().await?;
        database.sidecar.ready().await?;
        Ok(database)
    }
}

/// Returns the ID of the database that has answered.
async fn write(stream: &mut TcpStream) -> anyhow::Result<u8> {
    stream.write_u8(0).await?;
    Ok(tokio::time::timeout(TIMEOUT, stream.read_u8()).await??)
}

async fn write_once(listen: SocketAddr) -> anyhow::Result<u8> {
    write(&mut TcpStream::connect(listen).await?).await
}

/// Writes without a pause, and reconnects after an error or `per_connection` writes.
async fn write_for_ever(listen: SocketAddr, per_connection: u32) -> anyhow::Result<()> {
    loop {
        let mut stream = TcpStream::connect(listen).await?;
        for _ in 0..per_connection {
            if write(&mut stream).await.is_err() {
                break;
            }
        }
    }
}

async fn await_writes(database: &Database) -> anyhow::Result<()> {
    let target = database.writes.load(SeqCst) + 200;
    wait::until("the primary gets writes", TIMEOUT, async || {
        wait::ensure(database.writes.load(SeqCst) >= target, "too few")
    })
    .await
}

fn roles(primary: usize) -> String {
    let role = |id| if id == primary { "db" } else { "replica" };
    let workloads = [0, 1].map(|id| labelled(&format!("db-{id}"), &json!({"app": role(id)})));
    workloads.join("\n---\n")
}

async fn mesh_with_closing_policy() -> anyhow::Result<(Mesh, SocketAddr)> {
    let mut mesh = Mesh::start("tcp", &[]).await?;
    let listen = mesh.add_services("tcp", &[("db", "db")]).await?[0];
    mesh.apply(&policy("db", &json!({"closeConnections": true})))
        .await?;
    Ok((mesh, listen))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_reaches_the_former_primary_once_the_wait_has_returned() -> anyhow::Result<()> {
    let (mesh, listen) = mesh_with_closing_policy().await?;
    mesh.apply(&roles(0)).await?;
    let databases = [
        Database::start(&mesh, 0, true).await?,
        Database::start(&mesh, 1, true).await?,
    ];
    await_endpoints(&mesh.cluster, "db", &["healthy"]).await?;
    for per_connection in [20, u32::MAX] {
        tokio::spawn(write_for_ever(listen, per_connection));
    }

    for (former, primary) in [(0, 1), (1, 0)].repeat(3) {
        await_writes(&databases[former]).await?;
        let mut idle = TcpStream::connect(listen).await?;
        ensure!(usize::from(write(&mut idle).await?) == former);
        let mut unused = TcpStream::connect(listen).await?;

        apply_and_wait(&mesh.cluster, &roles(primary)).await?;
        let at_return = databases[former].writes.load(SeqCst);
        ensure!(write(&mut idle).await.is_err());
        ensure!(write(&mut unused).await.ok().map(usize::from) != Some(former));
        await_writes(&databases[primary]).await?;
        ensure!(databases[former].writes.load(SeqCst) == at_return);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_check_closes_connections_and_an_expired_lease_does_not() -> anyhow::Result<()> {
    let (mesh, listen) = mesh_with_closing_policy().await?;
    let first = Database::start(&mesh, 0, true).await?;
    let connect = async |expected: u8| {
        wait::until("a connection is served", TIMEOUT, async || {
            let mut stream = TcpStream::connect(listen).await?;
            ensure!(write(&mut stream).await? == expected);
            Ok(stream)
        })
        .await
    };
    let mut open = connect(0).await?;
    let second = Database::start(&mesh, 1, true).await?;
    await_endpoints(&mesh.cluster, "db", &["healthy"; 2]).await?;

    let process = first.sidecar.process.as_ref().unwrap();
    process.signal(rustix::process::Signal::STOP)?;
    await_endpoints(&mesh.cluster, "db", &["healthy"]).await?;
    apply_and_wait(&mesh.cluster, &labelled("other", &json!({}))).await?;
    ensure!(write_once(listen).await? == 1);
    process.signal(rustix::process::Signal::CONT)?;
    ensure!(write(&mut open).await? == 0);

    let mut open = connect(1).await?;
    std::fs::remove_file(&second.health)?;
    let closed = tokio::time::timeout(TIMEOUT, open.read_u8()).await?;
    ensure!(closed.is_err());
    Ok(())
}

async fn only_a_policy_lets_connections_reach_an_unhealthy_endpoint(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "tcp", &[]).await?;
    let primary = Database::start(&mesh, 0, true).await?;
    let replica = Database::start(&mesh, 1, false).await?;
    let listen = mesh.add_services("tcp", &[("primary", "db")]).await?[0];
    wait::until("the primary answers", TIMEOUT, async || {
        write_once(listen).await
    })
    .await?;

    std::fs::remove_file(&primary.health)?;
    await_endpoints(&mesh.cluster, "primary", &["unhealthy"; 2]).await?;
    wait::until("connections fail", TIMEOUT, async || {
        wait::ensure(write_once(listen).await.is_err(), "one was served")
    })
    .await?;

    let mut fallback: Value = serde_json::from_str(&policy("primary", &json!({})))?;
    fallback["metadata"]["labels"] = json!({"maille.dev/unhealthy-fallback": "true"});
    mesh.apply(&fallback.to_string()).await?;
    wait::until("connections fall back", TIMEOUT, async || {
        write_once(listen).await
    })
    .await?;
    for _ in 0..10 {
        ensure!(write_once(listen).await? == 0);
    }
    // It has never been healthy.
    ensure!(replica.writes.load(SeqCst) == 0);
    Ok(())
}
