//! A new process takes over the ports of a host's sidecar. No request fails, and open connections
//! stay open.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::dns::DnsClient;
use maille_tests::gateway::{EdgeClient, SteadyLoad};
use maille_tests::mesh::{Mesh, NAMESPACE, object};
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a registration to reach the caller.
const ROUND: Duration = Duration::from_secs(1);

/// Changes the config, and starts a successor. Returns the previous process.
async fn reload(sidecar: &mut Sidecar, change: impl Fn(&mut Value)) -> anyhow::Result<Process> {
    let path = sidecar.config_path();
    let mut config = serde_json::from_slice(&std::fs::read(&path)?)?;
    change(&mut config);
    std::fs::write(&path, config.to_string())?;
    sidecar.take_over(&Binaries::get().proxy(), &path).await
}

async fn echo(stream: &mut TcpStream) -> anyhow::Result<()> {
    stream.write_all(b"\0").await?;
    timeout(TIMEOUT, stream.read_u8()).await??;
    Ok(())
}

async fn await_closed(address: SocketAddr) -> anyhow::Result<()> {
    let is_closed = async || {
        ensure!(!ports::is_open(address)?, "it is open");
        Ok(())
    };
    wait::until(&format!("{address} closes"), TIMEOUT, is_closed).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_both_sidecars_are_replaced() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["web"]).await?;
    let listen = mesh.add_service("web", "web").await?;
    let load = SteadyLoad::start_reconnecting(&EdgeClient::http(listen), "POST / x-key=load", 100);
    let (resolver, api) = (
        DnsClient::new(mesh.caller.dns).await?,
        mesh.cluster.path().join("api.sock"),
    );
    let name = format!("web.{NAMESPACE}.mesh");
    let mut replaced = Vec::new();
    for (workers, has_controller) in [(2, true), (1, true), (1, false)] {
        resolver.v4(&name).await?;
        if !has_controller {
            mesh.cluster.kill(0).await?;
        }
        let server = &mut mesh.servers.get_mut("web").unwrap().sidecar;
        // The port must stay healthy while a slow check runs for the first time.
        let slow = json!({"exec": {"command": ["sleep", "0.3"]}, "timeout": "10s"});
        let change = |it: &mut Value| it["workload"]["ports"][0]["health"] = slow.clone();
        replaced.push(reload(server, change).await?);
        let change = |config: &mut Value| {
            config["workers"] = json!(workers);
            config["workloadApi"] = json!({"socket": api, "users": [1000]});
        };
        replaced.push(reload(&mut mesh.caller, change).await?);
        load.continue_for(ROUND).await?;
    }
    for mut process in replaced {
        let status = process.wait_exit(TIMEOUT).await?;
        ensure!(status.success(), "{status}\n{}", process.tail());
    }
    resolver.v4(&name).await?;
    UnixStream::connect(&api).await?;
    let (counts, _) = load.finish().await?;
    let received = mesh.application("web").attempts("load");
    ensure!(received == counts.succeeded, "{received} of {counts:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_sidecars_serve_their_connections_under_the_current_policies() -> anyhow::Result<()>
{
    let application = opaque::serve(|mut stream| async move {
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await
    });
    let mut mesh = Mesh::start("tcp", &[]).await?;
    let spec = SidecarSpec::server(NAMESPACE, "db", "tcp", application.await?);
    let hurry = |config: &mut Value| config["drainTimeout"] = json!("100ms");
    let mut server = Sidecar::prepare(&mesh.cluster, spec, hurry).await?;
    server.restart().await?;
    let listen = mesh.add_services("tcp", &[("db", "db")]).await?[0];
    let open = async || {
        let mut stream = TcpStream::connect(listen).await?;
        echo(&mut stream).await.map(|()| stream)
    };
    let mut first = wait::until("db responds", TIMEOUT, &open).await?;

    let used = mesh.caller.admin;
    let failed = reload(&mut server, |it| it["listen"]["admin"] = json!(used)).await;
    failed.err().context("the successor has taken over")?;
    let admin = server.admin;
    let mut first_server = reload(&mut server, |it| it["listen"]["admin"] = json!(admin)).await?;
    let mut first_caller = reload(&mut mesh.caller, |_| ()).await?;
    let mut second = open().await?;
    let mut second_server = reload(&mut server, |_| ()).await?;
    // Longer than `drainTimeout`, with its extra two seconds.
    tokio::time::sleep(Duration::from_secs(3)).await;
    echo(&mut first).await.context("on the first connection")?;

    // A stop does not wait for the hour.
    second_server.signal(Signal::TERM)?;
    second_server.wait_exit(TIMEOUT).await?;
    ensure!(echo(&mut second).await.is_err());

    echo(&mut first).await?;
    let deny = json!({"action": "Deny", "selector": {"matchLabels": {"app": "db"}}, "rules": [{}]});
    mesh.cluster
        .apply(&object("AuthorizationPolicy", "deny", &deny))
        .await?;
    ensure!(timeout(TIMEOUT, first.read_u8()).await?.is_err());
    drop(first);
    first_server.wait_exit(TIMEOUT).await?;
    first_caller.wait_exit(TIMEOUT).await?;

    // No descriptor of an inherited listener keeps it open.
    let without_upstreams = json!({"serviceAccount": "caller"});
    mesh.apply(&object("Workload", "caller", &without_upstreams))
        .await?;
    await_closed(listen).await
}
