//! The proxyless gRPC part of the interop matrix, as client and as server.

use std::time::Duration;

use cli_core::failure::Outcome;
use serde_json::json;

use crate::args::{Dev, Protocol};
use crate::demo::{
    self, DataPlane, NO_STRANGERS, ProxylessApps, SPLIT, ServicePort, Workload, WorkloadSet,
};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::denied::count_denials;
use super::encryption::{PacketCapture, WireStats, random_marker, restart_sidecar};
use super::matrix::{CALLS, CONNECTIONS, DENIED_CALLS, PREFIX};
use super::xfcc::forged_header;
use super::{DemoCheck, is_selected, poll_until, split};

/// How long a proxyless app may take to get its config, or a sidecar to discover the app.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The clients and the server of one kind.
#[derive(Clone, Copy)]
struct MatrixSide {
    kind: DataPlane,
    caller: Workload,
    denied_client: Workload,
    greeter: Workload,
    target: ServicePort,
}

impl MatrixSide {
    fn from_set(set: &WorkloadSet) -> MatrixSide {
        MatrixSide {
            kind: set.kind,
            caller: set.web,
            denied_client: set.denied_client,
            greeter: set.greeter,
            target: set.greeter_grpc(),
        }
    }

    fn from_proxyless(apps: &ProxylessApps) -> MatrixSide {
        MatrixSide {
            kind: DataPlane::Grpc,
            caller: apps.caller,
            denied_client: apps.denied_client,
            greeter: apps.greeter,
            target: apps.greeter_grpc(),
        }
    }
}

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let Some(apps) = demo::proxyless_apps(mesh.sets) else {
        return Ok(Vec::new());
    };
    let proxyless = MatrixSide::from_proxyless(apps);
    let mut sides = mesh
        .sets
        .iter()
        .map(MatrixSide::from_set)
        .collect::<Vec<_>>();
    sides.push(proxyless);
    let mut checks = Vec::new();
    let pairs = sides
        .iter()
        .flat_map(|client| sides.iter().map(move |server| (client, server)));
    for (client, server) in pairs
        .filter(|(client, server)| client.kind == DataPlane::Grpc || server.kind == DataPlane::Grpc)
    {
        let name = format!("{PREFIX}{}-{}-grpc", client.kind.name(), server.kind.name());
        if is_selected(args, &[&name]) {
            checks.push(check_pair(mesh, &name, (client, server)).await?);
        }
    }
    let name = format!("{PREFIX}grpc-split-90-10");
    if is_selected(args, &[&name]) {
        checks.push(check_weights(args, mesh, &name, (&proxyless, apps)).await?);
    }
    Ok(checks)
}

async fn await_reachable(mesh: &mut DemoMesh, client: &Workload, target: ServicePort) -> Outcome {
    let load = LoadSpec::batch(Protocol::Grpc, 1);
    let probe = async || mesh.run_load(client, target, &load).await;
    poll_until(REACHABLE_TIMEOUT, probe, |tally| tally.ok == 1).await?;
    Ok(())
}

/// Checks one client with one server. Every connection opens within the packet capture.
async fn check_pair(
    mesh: &mut DemoMesh,
    name: &str,
    (client, server): (&MatrixSide, &MatrixSide),
) -> Outcome<DemoCheck> {
    await_reachable(mesh, &client.caller, server.target).await?;
    let recording = PacketCapture::start(mesh, name).await?;
    if client.kind != DataPlane::Grpc {
        restart_sidecar(mesh, &client.caller, demo::API).await?;
    }
    let marker = random_marker();
    let load = |count| LoadSpec {
        body: marker.clone(),
        headers: vec![forged_header()],
        connections: CONNECTIONS,
        ..LoadSpec::batch(Protocol::Grpc, count)
    };
    let (allowed, denied) = (load(CALLS), load(DENIED_CALLS));
    let tally = mesh
        .run_load(&client.caller, server.target, &allowed)
        .await?;
    let (servers, denied_client) = ([server.greeter], &client.denied_client);
    let before = count_denials(mesh, &servers, NO_STRANGERS, denied_client).await?;
    let denied = mesh.run_load(denied_client, server.target, &denied).await?;
    let after = count_denials(mesh, &servers, NO_STRANGERS, denied_client).await?;
    let counted = after.saturating_sub(before);
    let identity = client.caller.identity();
    let identity_ok = tally.identities.keys().eq([&identity]);
    let mut detail = json!({
        "servers": tally.servers,
        "identity": if identity_ok { json!(identity) } else { json!(tally.identities) },
        "denied": denied.summary(),
        "deniedByServer": counted,
        "asTheDeniedSawIt": denied.errors.first(),
    });
    let mut wire_ok = true;
    if let Some(recording) = recording {
        let flows = recording.stop().await?;
        let stats = WireStats::from_flows(&flows, mesh, &servers, marker.as_bytes());
        wire_ok = stats.report(&mut detail);
    }
    // A proxyless server has no counters, so the client's PERMISSION_DENIED is the evidence.
    let by_server = server.kind == DataPlane::Grpc || counted >= DENIED_CALLS;
    let denied_ok = denied.refused == DENIED_CALLS && denied.ok == 0 && by_server;
    let check = DemoCheck::from_tally(name, &tally, identity_ok && denied_ok && wire_ok, detail);
    Ok(check.counts(denied.sent, denied.ok + denied.failed, denied.refused))
}

/// Checks that the proxyless server gets its 10% of a weighted route.
async fn check_weights(
    args: &Dev,
    mesh: &mut DemoMesh,
    name: &str,
    (client, apps): (&MatrixSide, &ProxylessApps),
) -> Outcome<DemoCheck> {
    await_reachable(mesh, &client.caller, SPLIT).await?;
    let load = LoadSpec::batch(Protocol::Grpc, args.split_requests).connections(CONNECTIONS);
    let tally = mesh.run_load(&client.caller, SPLIT, &load).await?;
    Ok(split::evaluate(name, &tally, apps.greeter.name))
}
