//! Revocation of a certificate or an identity: within seconds its requests are rejected and its
//! connections are closed, and a revoked identity gets no new certificate. Other workloads are
//! unaffected, and unrevoking restores access.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, object, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

for_each_kind!(revocation_cuts_off_only_the_revoked_workload);

/// A health check and two pushes lie between registration and the first connection.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Envoy closes connections after its drain time, which is 5 s here.
const CUTOFF_TIMEOUT: Duration = Duration::from_secs(12);
/// The time to wait for an echo.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts an echo server.
async fn echo() -> anyhow::Result<SocketAddr> {
    let listening = opaque::serve(|mut stream| async move {
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await
    });
    Ok(listening.await?)
}

/// Checks that a connection echoes a byte.
async fn check_echo(stream: &mut TcpStream) -> anyhow::Result<()> {
    stream.write_all(b"x").await?;
    timeout(READ_TIMEOUT, stream.read_exact(&mut [0; 1]))
        .await
        .context("no echo")??;
    Ok(())
}

async fn connect_and_echo(listen: SocketAddr) -> anyhow::Result<TcpStream> {
    wait::until(&format!("{listen} echoes"), REACHABLE_TIMEOUT, async || {
        let mut stream = TcpStream::connect(listen).await?;
        check_echo(&mut stream).await?;
        anyhow::Ok(stream)
    })
    .await
}

/// A client workload's listeners for HTTP and for opaque TCP.
struct ClientListeners {
    web: SocketAddr,
    mail: SocketAddr,
}

impl ClientListeners {
    fn new() -> Self {
        let [web, mail] = [(); 2].map(|()| ports::free());
        Self { web, mail }
    }

    fn workload(&self, name: &str) -> String {
        let upstream = |listen: SocketAddr, service: &str| json!({"listen": listen, "service": {"name": service, "port": 80}});
        let upstreams = [upstream(self.web, "web"), upstream(self.mail, "mail")];
        let spec = json!({"serviceAccount": name, "upstreams": upstreams});
        object("Workload", name, &spec)
    }
}

/// Runs `maille ca …`.
async fn ca(cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<Value> {
    let args: Vec<&str> = ["-o", "json", "ca"]
        .iter()
        .chain(arguments)
        .copied()
        .collect();
    let finished = cluster.cli(&args).await?;
    ensure!(finished.code == Some(0), "{}", finished.stderr);
    Ok(serde_json::from_str(&finished.stdout)?)
}

async fn revocation_cuts_off_only_the_revoked_workload(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["web"]).await?;
    let mail = SidecarSpec::server(NAMESPACE, "mail", "tcp", echo().await?).with_kind(kinds[1]);
    let mail = Sidecar::start(&mesh.cluster, mail).await?;
    let guest = SidecarSpec::client(NAMESPACE, "guest").with_kind(kinds[0]);
    let guest = Sidecar::start(&mesh.cluster, guest).await?;
    mesh.add_services("http", &[("web", "web")]).await?;
    mesh.add_services("tcp", &[("mail", "mail")]).await?;
    let (bystander, victim) = (ClientListeners::new(), ClientListeners::new());
    let workloads = [bystander.workload("caller"), victim.workload("guest")];
    mesh.apply(&workloads.join("\n---\n")).await?;
    for client in [&bystander, &victim] {
        await_ok(client.web).await?;
    }

    let log = ca(&mesh.cluster, &["log", "--identity", &guest.identity()]).await?;
    let certificate = log[0]["leafSha256"].as_str().context("no certificate")?;
    let identity = guest.identity();
    for revoked in [certificate, &identity] {
        let mut unaffected = connect_and_echo(bystander.mail).await?;
        let mut doomed = connect_and_echo(victim.mail).await?;
        let reason = ["--reason", "its host was stolen"];
        ca(&mesh.cluster, &["revoke", revoked, reason[0], reason[1]]).await?;
        let start = Instant::now();
        wait::until(
            "the revoked workload's requests are rejected",
            CUTOFF_TIMEOUT,
            async || {
                let response = send_line(victim.web, "GET /").await?;
                ensure!(
                    response.status != 200,
                    "{} {}",
                    response.status,
                    response.body
                );
                anyhow::Ok(())
            },
        )
        .await
        .context(revoked.to_owned())?;
        let rejected_after = start.elapsed();
        // A close and a reset are both fine.
        let closed = timeout(CUTOFF_TIMEOUT, doomed.read(&mut [0; 1])).await;
        let closed = closed.context("the open connection was not closed")?;
        ensure!(!matches!(closed, Ok(1)), "the connection received data");
        println!(
            "{kinds:?}: requests rejected {rejected_after:?} after `maille ca revoke`, the open connection closed after {:?}",
            start.elapsed()
        );
        // The reset may arrive before `connect` returns.
        let is_admitted = match TcpStream::connect(victim.mail).await {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
            connected => check_echo(&mut connected?).await.is_ok(),
        };
        ensure!(!is_admitted, "a new connection was admitted");

        // Envoy does not retry a request that races with the close of an idle connection.
        if kinds[0] == SidecarKind::Native {
            let response = send_line(bystander.web, "GET /").await?;
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
        }
        await_ok(bystander.web)
            .await
            .context("another workload's requests")?;
        if kinds[1] == SidecarKind::Native {
            check_echo(&mut unaffected)
                .await
                .context("another workload's connection")?;
        }
        connect_and_echo(bystander.mail).await?;
        let issued = identity::obtain(&mesh.cluster, NAMESPACE, "guest").await;
        ensure!(
            issued.is_err() == (revoked == identity),
            "a new token must get a certificate unless the identity is revoked"
        );

        ca(&mesh.cluster, &["unrevoke", revoked]).await?;
        await_ok(victim.web).await.context(revoked.to_owned())?;
        connect_and_echo(victim.mail).await?;
    }
    drop(mail);
    Ok(())
}
