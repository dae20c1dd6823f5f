//! Peering benchmark: the time to import a large mesh over a link with a delay, and the time until
//! one endpoint's change reaches a proxy. A proxy of the exporting mesh is the reference.
//!
//! Run it with `make bench ARGS=peering`.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::identity;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::reporters::SyntheticMesh;
use maille_tests::wire::{DELAY, Wire};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use xds_api::maille::v1 as api;
use xds_api::maille::v1::registration_client::RegistrationClient;

const SERVICES: usize = 1_000;
const REPLICAS: usize = 10;
/// Each round pairs the meshes again.
const ROUNDS: usize = 3;
const CHANGES: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let (west, east) = tokio::try_join!(
        Cluster::bootstrap_in("west.test", 1, |_| ()),
        Cluster::bootstrap_in("east.test", 1, |_| ())
    )?;
    let _workloads = SyntheticMesh::idle(&east, NAMESPACE, SERVICES, REPLICAS).await?;
    let export = |number| object("ServiceExport", &format!("service-{number}"), &Value::Null);
    let exports: Vec<String> = (0..SERVICES).map(export).collect();
    east.apply(&exports.join("\n---\n")).await?;
    let (to_west, _west_wire) = manifest(&west).await?;
    let (to_east, _east_wire) = manifest(&east).await?;
    east.apply(&to_west).await?;

    let mut imports = Vec::new();
    for _ in 0..ROUNDS {
        west.cli(&["peering", "remove", "east.test"]).await?;
        let started = Instant::now();
        west.apply(&to_east).await?;
        timeout(TIMEOUT, await_imports(&west)).await??;
        imports.push(started.elapsed());
        check_endpoints(&west).await?;
    }
    println!("the link has a delay of {DELAY:?} each way");
    print_times(
        &format!("import of {SERVICES} Services with {REPLICAS} endpoints each"),
        imports,
    );
    measure_changes(&west, &east).await
}

/// Returns the Peering that leads to a mesh through a new wire.
async fn manifest(cluster: &Cluster) -> anyhow::Result<(String, Wire)> {
    let wire = Wire::to(cluster.controllers[0].address("xds")).await?;
    let address = wire.address.to_string();
    let output = cluster
        .cli(&["peering", "manifest", "--at", &address])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    Ok((output.stdout, wire))
}

/// Waits until the link is up, which a mesh records after it has stored the complete list.
async fn await_imports(cluster: &Cluster) -> anyhow::Result<()> {
    let mut admin = cluster.any_admin().await?;
    let request = api::GetRequest {
        kind: "Peering".to_owned(),
        ..Default::default()
    };
    loop {
        for peering in admin.get(request.clone()).await?.into_inner().objects {
            let status = serde_json::from_str::<Value>(&peering.json)?["status"].take();
            if status["link"] == "connected" {
                ensure!(status["imports"] == SERVICES, "{status}");
                return Ok(());
            }
        }
        sleep(POLL_INTERVAL * 20).await;
    }
}

/// Fails if leases have expired, so that less was imported than the benchmark claims.
async fn check_endpoints(cluster: &Cluster) -> anyhow::Result<()> {
    let output = cluster.cli(&["get", "serviceimports", "-A"]).await?;
    let complete = format!("east.test {REPLICAS}/{REPLICAS}");
    let count = output.stdout.matches(&complete).count();
    ensure!(count == SERVICES, "only {count} imports have all endpoints");
    Ok(())
}

/// Registers one endpoint after another, and times its way to a proxy of each mesh.
async fn measure_changes(west: &Cluster, east: &Cluster) -> anyhow::Result<()> {
    let local = Fleet::start(east, NAMESPACE, 1, "out/service-0.shop:80", "").await?;
    let remote = Fleet::start(west, NAMESPACE, 1, "out/service-0.clusterset.shop:80", "").await?;
    let (mut local_times, mut remote_times) = (Vec::new(), Vec::new());
    for number in 100..100 + CHANGES {
        let address = format!("127.8.0.{number}");
        let host = identity::obtain(east, NAMESPACE, &format!("late-{number}")).await?;
        let channel =
            identity::channel(host.tls(b"h2")?, east.controllers[0].address("xds")).await?;
        let mut registration = RegistrationClient::new(channel);
        let started = Instant::now();
        let arrival = async |fleet: &Fleet| {
            while !fleet.take_updates(0).iter().any(|it| it.contains(&address)) {
                sleep(POLL_INTERVAL).await;
            }
            started.elapsed()
        };
        let registering = registration.register(endpoint(number, &address));
        let all = async { tokio::join!(registering, arrival(&local), arrival(&remote)) };
        let (registered, local_time, remote_time) = timeout(TIMEOUT, all).await?;
        registered?;
        local_times.push(local_time);
        remote_times.push(remote_time);
    }
    print_times("new endpoint, at a proxy of its own mesh", local_times);
    print_times("new endpoint, at a proxy of the other mesh", remote_times);
    Ok(())
}

fn endpoint(number: u32, address: &str) -> api::RegisterRequest {
    let port = api::InstancePort {
        port: 8080,
        health: api::Health::Healthy.into(),
        ..Default::default()
    };
    let instance = api::Instance {
        namespace: NAMESPACE.to_owned(),
        name: format!("late-{number}"),
        addresses: vec![address.to_owned()],
        labels: [("app".to_owned(), "service-0".to_owned())].into(),
        ports: vec![port],
        mesh: api::Mesh::Native.into(),
        mesh_port: 4743,
        ..Default::default()
    };
    api::RegisterRequest {
        instance: Some(instance),
        generation: 1,
        sequence: 0,
    }
}

fn print_times(subject: &str, mut times: Vec<Duration>) {
    times.sort();
    let [median, slowest] = [times.len() / 2, times.len() - 1].map(|it| times[it].as_millis());
    println!(
        "{subject}: median {median} ms, slowest {slowest} ms, of {}",
        times.len()
    );
}
