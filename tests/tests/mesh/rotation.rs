//! The mesh gets another root under steady calls: none fails, whoever does not know the new root holds the change up and is named, and a leader that dies in
//! the middle costs nothing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Grpc;
use maille_tests::cluster::Cluster;
use maille_tests::grpc_apps::{self, Call, Server, until};
use maille_tests::mesh::{NAMESPACE, answers, ask, object, service};
use maille_tests::sidecar::{Kind, Plan, Sidecar};
use maille_tests::{ports, wait};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;
use xds_api::generated::maille::v1 as api;

/// The shortest life of a certificate.
const LEAF: &str = "1m";
/// Every stream is looked at, and those of a controller that died find another one.
const SEEN_LIMIT: Duration = Duration::from_secs(60);
/// An acknowledgement and the time to settle, the life of the old root's last certificate, and clocks.
const CHANGE_LIMIT: Duration = Duration::from_secs(300);
/// Between two calls of one listener, each on a new connection.
const PACE: Duration = Duration::from_millis(50);
/// Between two programs that call.
const PROGRAM_PACE: Duration = Duration::from_secs(2);

/// A workload that calls these services, and where.
async fn caller(
    cluster: &Cluster,
    kind: Kind,
    services: &[&str],
) -> anyhow::Result<(Sidecar, Vec<SocketAddr>)> {
    let name = format!("caller-{kind:?}").to_lowercase();
    let sidecar = Sidecar::start(cluster, Plan::caller(NAMESPACE, &name).of(kind)).await?;
    let listeners: Vec<SocketAddr> = services.iter().map(|_| ports::free()).collect();
    let upstream = |(listen, service): (&SocketAddr, &&str)| json!({"listen": listen, "service": {"name": service, "port": 80}});
    let upstreams: Vec<_> = listeners.iter().zip(services).map(upstream).collect();
    let spec = json!({"serviceAccount": name, "upstreams": upstreams});
    cluster.apply(&object("Workload", &name, &spec)).await?;
    Ok((sidecar, listeners))
}

/// A workload that is called. To the sidecars its connections are opaque: each of them is one of the mesh, too, unless both sidecars are native.
async fn server(
    cluster: &Cluster,
    kind: Kind,
    name: &str,
) -> anyhow::Result<(Application, Sidecar)> {
    let application = Application::start(name).await?;
    let plan = Plan::server(NAMESPACE, name, "tcp", application.address()).of(kind);
    let sidecar = Sidecar::start(cluster, plan).await?;
    let service = service(name, name, "tcp");
    cluster.apply(&format!("{service:#}")).await?;
    Ok((application, sidecar))
}

/// Calls until it is over; answers how often.
async fn call(listen: SocketAddr, over: Arc<AtomicBool>) -> anyhow::Result<u64> {
    let (mut calls, mut pace) = (0, tokio::time::interval(PACE));
    while !over.load(Ordering::Relaxed) {
        pace.tick().await;
        let answer = ask(listen, "GET /").await;
        let answer = answer.with_context(|| format!("after {calls} calls"))?;
        ensure!(answer.status == 200, "after {calls} calls: {answer:?}");
        calls += 1;
    }
    Ok(calls)
}

/// The same by a program that speaks gRPC.
async fn call_program(call: Call, over: Arc<AtomicBool>) -> anyhow::Result<u64> {
    let (mut calls, mut pace) = (0, tokio::time::interval(PROGRAM_PACE));
    while !over.load(Ordering::Relaxed) {
        pace.tick().await;
        let tally = call.make().await?;
        ensure!(tally.ok == tally.sent, "after {calls} calls: {tally:?}");
        calls += tally.ok;
    }
    Ok(calls)
}

async fn rotation(cluster: &Cluster) -> anyhow::Result<api::RotationResponse> {
    let mut client = cluster.any().await?;
    let answer = client.rotation(api::RotationRequest {}).await?;
    Ok(answer.into_inner())
}

/// Waits until the new root is known to everybody but this one.
async fn hangs_at(cluster: &Cluster, node: &str) -> anyhow::Result<()> {
    let what = format!("the new root waits for {node} alone");
    wait::until(&what, SEEN_LIMIT, async || {
        let found = rotation(cluster).await?;
        let trust = found.trust.context("it is not prepared")?;
        let waits = trust.laggards.iter().any(|one| one.node == node);
        ensure!(waits && trust.behind == 1, "{trust:?}");
        anyhow::Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_rotation_waits_for_native_envoy_and_grpc_clients_and_loses_no_call()
-> anyhow::Result<()> {
    let mut cluster = Cluster::found_with(3, |config| config["leafLifetime"] = json!(LEAF)).await?;
    let _native = server(&cluster, Kind::Native, "native").await?;
    let _envoy = server(&cluster, Kind::Envoy, "envoy").await?;
    let (_, stopped) = server(&cluster, Kind::Envoy, "stopped").await?;
    let program = grpc_apps::plan("program", Kind::Grpc);
    let _program = Server::start(&cluster, program, Grpc::C).await?;
    let (_by_native, by_native) =
        caller(&cluster, Kind::Native, &["native", "envoy", "program"]).await?;
    let (_by_envoy, by_envoy) = caller(&cluster, Kind::Envoy, &["native", "envoy"]).await?;
    let opaque = [&by_native[..2], &by_envoy[..]].concat();
    for listen in &opaque {
        answers(*listen).await?;
    }
    let programs_call = Call::plain(Grpc::C, by_native[2]).with("--count 20");
    until(&programs_call, "is answered", |tally| tally.ok == 20).await?;

    let (over, mut load) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for listen in opaque {
        load.spawn(call(listen, Arc::clone(&over)));
    }
    load.spawn(call_program(programs_call, Arc::clone(&over)));

    let before = rotation(&cluster).await?.active.context("no root")?;
    let envoy = stopped.envoy.as_ref().context("it runs")?;
    envoy.signal(Signal::STOP)?;
    let begun = cluster.cli(&["ca", "rotate"]).await?;
    ensure!(begun.code == Some(0), "{begun:?}");
    hangs_at(&cluster, &stopped.node()).await?;
    let told = cluster.cli(&["ca", "rotation"]).await?;
    ensure!(told.out.contains(&stopped.node()), "{told:?}");

    let leader = cluster.ready().await?;
    cluster.kill(leader).await?;
    hangs_at(&cluster, &stopped.node()).await?;
    envoy.signal(Signal::CONT)?;
    wait::until("only the new root is there", CHANGE_LIMIT, async || {
        let found = rotation(&cluster).await?;
        let active = found.active.as_ref().context("no root")?;
        let is_new = active.fingerprint != before.fingerprint;
        ensure!(is_new && found.other.is_none(), "{found:?}");
        anyhow::Ok(())
    })
    .await?;

    over.store(true, Ordering::Relaxed);
    while let Some(calls) = load.join_next().await {
        let calls = calls?.context("a call has failed")?;
        ensure!(calls > 0, "nobody was called");
    }
    Ok(())
}
