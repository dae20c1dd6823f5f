//! No controller at all, for half a minute, under load: existing, idle and new connections go on, and a sidecar that is killed serves again from what it
//! has on disk, and so does an Envoy's agent. Afterwards all reconnect, are sent nothing that they have, and need no new certificate.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};
use xds_api::generated::maille::v1 as api;

use crate::args::dev::{Dev, Family, Protocol};
use crate::dev::demo::{self, GUEST, IDLE, Kind, WEB};
use crate::dev::mesh::{Caller, Load, Mesh};
use crate::failure::{Failure, Outcome};

use super::Check;
use super::failover::{counts, total};
use super::steady::Steady;
use super::streams::{connected, resent, returned, settled};

/// The checks' names.
pub(super) const NAMES: [&str; 2] = ["all-controllers-dead", "reconnect-without-resending"];

/// Calls to the idle destination, and new connections.
const CALLS: u64 = 60;
/// Requests a second through the sidecar that is killed.
const GUEST_RATE: u32 = 50;

/// What was so before and must be so afterwards.
struct Before {
    issued: Issued,
    /// Who had a stream.
    clients: BTreeSet<String>,
}

pub(super) async fn run(args: &Dev, mesh: &mut Mesh) -> Outcome<Vec<Check>> {
    mesh.controllers.ready().await?;
    // With `--only` nobody has called it yet.
    let idle = mesh.target(&WEB, IDLE, Family::V4);
    mesh.count(Caller::Workload(WEB), Load::of(Protocol::Http1, idle, 4))
        .await?;
    let guest = mesh.target(&GUEST, demo::API, Family::V4);
    mesh.count(Caller::Workload(GUEST), Load::of(Protocol::Http1, guest, 4))
        .await?;
    settled(mesh).await?;
    let before = Before {
        issued: issued(mesh).await?,
        clients: connected(mesh).await?,
    };
    let outage = outage(args, mesh).await?;
    let after = reconnected(mesh, &before).await?;
    Ok(vec![outage, after])
}

async fn outage(args: &Dev, mesh: &mut Mesh) -> Outcome<Check> {
    let api = mesh.target(&WEB, demo::API, Family::V4);
    let mut steady = Steady::start(args, mesh)?;
    steady.counting().await?;
    let guest_target = mesh.target(&GUEST, demo::API, Family::V4);
    let guest_load = Load::steady(Protocol::Http1, guest_target, GUEST_RATE);
    let guest = mesh.client(Caller::Workload(GUEST), &guest_load)?;
    for index in 0..mesh.controllers.members.len() {
        mesh.controllers.kill(index).await?;
    }
    let end = Instant::now() + Duration::from_secs(args.outage.into());
    let idle_target = mesh.target(&WEB, IDLE, Family::V4);
    let idle = mesh
        .count(
            Caller::Workload(WEB),
            Load::of(Protocol::Http1, idle_target, CALLS),
        )
        .await?;
    let connections = mesh
        .count(
            Caller::Workload(WEB),
            Load {
                reconnect: true,
                ..Load::of(Protocol::Http1, api, CALLS)
            },
        )
        .await?;
    let guest = guest.stop().await?;
    let agents = restart_agents(mesh).await?;
    let (apart, ready_after) = restart_sidecar(mesh, &guest_load).await?;
    let restarted = mesh.client(Caller::Workload(GUEST), &guest_load)?;
    sleep_until(end).await;
    let restarted = restarted.stop().await?;
    let (steady, by_kind) = steady.stop().await?;
    let detail = json!({
        "outageSeconds": args.outage,
        "steadyLoad": by_kind,
        "idleDestination": counts(&idle),
        "newConnections": counts(&connections),
        "throughTheSidecarBefore": counts(&guest),
        "throughTheSidecarAfter": counts(&restarted),
        "agentsReadyAfterMillis": agents,
        "sidecarReadyAfterMillis": ready_after.as_millis() as u64,
        "apart": {"sent": apart.sent, "failed": apart.failed, "why": "requests through the killed sidecar until it was ready again"},
    });
    Ok(Check::calls(
        "all-controllers-dead",
        &total(&[&steady, &idle, &connections, &guest, &restarted]),
        true,
        detail,
    ))
}

/// Kills the agents beside the fronts' Envoys, which go on with what they have, and starts them again: they have their certificates on disk. An Envoy
/// itself keeps nothing of its configuration: it cannot be restarted without a controller.
async fn restart_agents(mesh: &mut Mesh) -> Outcome<Vec<u64>> {
    let mut times = Vec::new();
    for set in mesh.sets.iter().filter(|set| set.kind == Kind::Envoy) {
        let launcher = mesh.ground.launcher.clone();
        let begun = Instant::now();
        if let Some(sidecar) = mesh.sidecars.get_mut(set.web.name) {
            sidecar.kill_own().await?;
            sidecar.start(&launcher)?;
        }
        mesh.await_ready(&set.web).await?;
        times.push(begun.elapsed().as_millis() as u64);
    }
    Ok(times)
}

/// Kills the guest's sidecar under load and starts it again. What fails until it is ready is counted apart.
async fn restart_sidecar(
    mesh: &mut Mesh,
    load: &Load,
) -> Outcome<(crate::dev::app::tally::Tally, Duration)> {
    let during = mesh.client(Caller::Workload(GUEST), load)?;
    let launcher = mesh.ground.launcher.clone();
    let begun = Instant::now();
    if let Some(sidecar) = mesh.sidecars.get_mut(GUEST.name) {
        sidecar.kill().await?;
        sidecar.start(&launcher)?;
    }
    mesh.await_ready(&GUEST).await?;
    let ready_after = begun.elapsed();
    Ok((during.stop().await?, ready_after))
}

async fn reconnected(mesh: &mut Mesh, before: &Before) -> Outcome<Check> {
    let revived = jiff::Timestamp::now().as_second();
    for index in 0..mesh.controllers.members.len() {
        mesh.controllers.start(index)?;
    }
    mesh.controllers.ready().await?;
    let begun = Instant::now();
    let (all_back, proxies) = returned(mesh, &before.clients, revived).await?;
    let [resent, again] = resent(&proxies, revived);
    let now = issued(mesh).await?;
    let certificates = now.workloads.saturating_sub(before.issued.workloads);
    let detail = json!({
        "sidecars": before.clients.len(),
        "allBackAfterMillis": begun.elapsed().as_millis() as u64,
        "resourceBytesResent": resent,
        "resourceBytesToGrpc": again,
        "newLeafCertificates": certificates,
        "newControllerCertificates": now.controllers.saturating_sub(before.issued.controllers),
        "streams": proxies.iter().map(|proxy| (proxy.node.clone(), Value::from(proxy.controller.clone()))).collect::<serde_json::Map<_, _>>(),
    });
    let passed = all_back && resent.is_empty() && certificates == 0;
    let sent = before.clients.len() as u64;
    let failed = before
        .clients
        .iter()
        .filter(|node| {
            !proxies
                .iter()
                .any(|proxy| proxy.node == **node && proxy.connected_at >= revived)
        })
        .count() as u64;
    Ok(Check {
        name: "reconnect-without-resending".into(),
        passed,
        sent,
        failed,
        refused: 0,
        detail,
    })
}

/// Certificates on the record, by whose they are.
#[derive(Clone, Copy, Debug, Default)]
struct Issued {
    workloads: u64,
    /// A controller makes itself a new server certificate at each start: its key is in memory only.
    controllers: u64,
}

async fn issued(mesh: &Mesh) -> Outcome<Issued> {
    let cluster = mesh.controllers.cluster();
    let answer = cluster.call(async |mut client| {
        let mut records = client
            .issuance_log(api::IssuanceLogRequest::default())
            .await?
            .into_inner();
        let mut issued = Issued::default();
        while let Some(record) = records.message().await? {
            match record.spiffe_id.contains("/ns/maille-system/") {
                true => issued.controllers += 1,
                false => issued.workloads += 1,
            }
        }
        Ok(issued)
    });
    answer
        .await
        .map_err(|status| Failure::from_status("cannot read the issuance log", &status, &[]))
}
