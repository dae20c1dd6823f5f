//! Control plane outage of half a minute, under load. Existing, idle and new connections keep
//! working, and a killed sidecar or Envoy agent restarts from its on-disk cache. Afterwards all
//! proxies reconnect without resent resources or new certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use cli_core::failure::{FailureContext, Outcome};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};
use xds_api::generated::maille::v1 as api;

use crate::app::tally::Tally;
use crate::args::{Dev, Protocol};
use crate::demo::{self, DataPlane, GUEST, IDLE, WEB};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::DemoCheck;
use super::steady::SteadyLoad;
use super::streams::{await_converged, await_reconnected, connected_nodes, resent_bytes};

pub(super) const NAMES: [&str; 2] = ["all-controllers-dead", "reconnect-without-resending"];

/// Number of calls to the idle destination, and of new connections.
const CALLS: u64 = 60;
/// Requests a second through the sidecar that is killed.
const GUEST_RATE: u32 = 50;

/// The state before the outage, which must be unchanged afterwards.
struct Baseline {
    issued: IssuedCounts,
    /// The clients that had an xDS stream.
    clients: BTreeSet<String>,
}

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    mesh.controllers.ready().await?;
    // With `--only`, no earlier check has called this destination.
    mesh.run_load(&WEB, IDLE, &LoadSpec::http(4)).await?;
    mesh.run_load(&GUEST, demo::API, &LoadSpec::http(4)).await?;
    await_converged(mesh).await?;
    let baseline = Baseline {
        issued: count_issued(mesh).await?,
        clients: connected_nodes(mesh).await?,
    };
    let outage = outage(args, mesh).await?;
    let after = check_reconnect(mesh, &baseline).await?;
    Ok(vec![outage, after])
}

async fn outage(args: &Dev, mesh: &mut DemoMesh) -> Outcome<DemoCheck> {
    let mut steady = SteadyLoad::start(args, mesh)?;
    steady.await_first_call().await?;
    let guest_load = LoadSpec::steady(Protocol::Http1, GUEST_RATE);
    let guest = mesh.start_load(&GUEST, demo::API, &guest_load)?;
    for index in 0..mesh.controllers.members.len() {
        mesh.controllers.kill(index).await?;
    }
    let deadline = Instant::now() + Duration::from_secs(args.outage.into());
    let load = LoadSpec::http(CALLS);
    let idle = mesh.run_load(&WEB, IDLE, &load).await?;
    let connections = mesh.run_load(&WEB, demo::API, &load.reconnecting()).await?;
    let guest = guest.stop().await?;
    let agents = restart_agents(mesh).await?;
    let (during_restart, ready_after) = restart_sidecar(mesh, &guest_load).await?;
    let restarted = mesh.start_load(&GUEST, demo::API, &guest_load)?;
    sleep_until(deadline).await;
    let restarted = restarted.stop().await?;
    let (steady, by_kind) = steady.stop().await?;
    let detail = json!({
        "outageSeconds": args.outage,
        "steadyLoad": by_kind,
        "idleDestination": idle.summary(),
        "newConnections": connections.summary(),
        "throughTheSidecarBefore": guest.summary(),
        "throughTheSidecarAfter": restarted.summary(),
        "agentsReadyAfterMillis": agents,
        "sidecarReadyAfterMillis": ready_after.as_millis() as u64,
        "apart": {"sent": during_restart.sent, "failed": during_restart.failed, "why": "requests through the killed sidecar until it was ready again"},
    });
    Ok(DemoCheck::from_tally(
        "all-controllers-dead",
        &Tally::sum([&steady, &idle, &connections, &guest, &restarted]),
        true,
        detail,
    ))
}

/// Kills and restarts the frontends' Envoy agents, which have their certificates on disk. Envoy
/// keeps running: it persists no config, so it cannot restart without a controller.
async fn restart_agents(mesh: &mut DemoMesh) -> Outcome<Vec<u64>> {
    let mut times = Vec::new();
    for set in mesh.sets.iter().filter(|set| set.kind == DataPlane::Envoy) {
        let started = Instant::now();
        if let Some(sidecar) = mesh.sidecars.get_mut(set.web.name) {
            sidecar.proxy.kill().await?;
            sidecar.proxy.start()?;
        }
        mesh.await_ready(&set.web).await?;
        times.push(started.elapsed().as_millis() as u64);
    }
    Ok(times)
}

/// Kills and restarts the guest's sidecar under load. Calls until it is ready are counted apart.
async fn restart_sidecar(mesh: &mut DemoMesh, load: &LoadSpec) -> Outcome<(Tally, Duration)> {
    let during = mesh.start_load(&GUEST, demo::API, load)?;
    let started = Instant::now();
    mesh.restart_sidecar(&GUEST).await?;
    let ready_after = started.elapsed();
    Ok((during.stop().await?, ready_after))
}

async fn check_reconnect(mesh: &mut DemoMesh, baseline: &Baseline) -> Outcome<DemoCheck> {
    let restarted_at = jiff::Timestamp::now().as_second();
    for index in 0..mesh.controllers.members.len() {
        mesh.controllers.start(index)?;
    }
    mesh.controllers.ready().await?;
    let started = Instant::now();
    let (all_reconnected, proxies) =
        await_reconnected(mesh, &baseline.clients, restarted_at).await?;
    let [resent, to_grpc] = resent_bytes(&proxies, restarted_at);
    let now = count_issued(mesh).await?;
    let certificates = now.workloads.saturating_sub(baseline.issued.workloads);
    let detail = json!({
        "sidecars": baseline.clients.len(),
        "allBackAfterMillis": started.elapsed().as_millis() as u64,
        "resourceBytesResent": resent,
        "resourceBytesToGrpc": to_grpc,
        "newLeafCertificates": certificates,
        "newControllerCertificates": now.controllers.saturating_sub(baseline.issued.controllers),
        "streams": proxies.iter().map(|proxy| (proxy.node.clone(), Value::from(proxy.controller.clone()))).collect::<serde_json::Map<_, _>>(),
    });
    let passed = all_reconnected && resent.is_empty() && certificates == 0;
    let sent = baseline.clients.len() as u64;
    let failed = baseline
        .clients
        .iter()
        .filter(|node| {
            !proxies
                .iter()
                .any(|proxy| proxy.node == **node && proxy.connected_at >= restarted_at)
        })
        .count() as u64;
    Ok(DemoCheck::new("reconnect-without-resending", passed, detail).counts(sent, failed, 0))
}

/// Number of certificates in the issuance log, by subject.
#[derive(Clone, Copy, Debug, Default)]
struct IssuedCounts {
    workloads: u64,
    /// A controller issues itself a server certificate at each start: its key is in memory only.
    controllers: u64,
}

async fn count_issued(mesh: &DemoMesh) -> Outcome<IssuedCounts> {
    let cluster = mesh.controllers.cluster();
    let call = cluster.call(async |mut client| {
        let mut records = client
            .issuance_log(api::IssuanceLogRequest::default())
            .await?
            .into_inner();
        let mut issued = IssuedCounts::default();
        while let Some(record) = records.message().await? {
            if record.spiffe_id.contains("/ns/maille-system/") {
                issued.controllers += 1;
            } else {
                issued.workloads += 1;
            }
        }
        Ok(issued)
    });
    call.await.rpc_context("cannot read the issuance log")
}
