//! Checks encryption on the wire: handshakes between hosts select TLS 1.3, and no application bytes
//! appear in plaintext.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rand::Rng;
use rustix::process::geteuid;
use serde_json::json;

use crate::args::dev::{Family, Protocol};
use crate::dev::demo::{self, DataPlane, GUEST, ServicePort, Workload};
use crate::dev::layout::PortRole;
use crate::dev::mesh::{Caller, DemoMesh, LoadSpec};
use crate::dev::namespaces::HUB;
use crate::dev::process::AppProcess;
use crate::failure::{Failure, Outcome};

use super::packets::{self, Flow, FlowKey};
use super::server_hello::{TLS13, selected_version};
use super::{DemoCheck, poll_until};

const NAME: &str = "tls13-on-the-wire";
/// Number of requests per protocol.
const REQUESTS: u64 = 40;
/// How long a restarted sidecar may take to serve again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    if !geteuid().is_root() {
        return Ok(vec![DemoCheck::skipped(
            NAME,
            "packet capture requires root",
        )]);
    }
    let marker = random_marker();
    let recording = PacketCapture::start(mesh, "wire").await?;
    let (sent, failed, errors) = send_marker(mesh, &marker).await?;
    let control = mesh.context.layout.direct_address();
    let plain = LoadSpec {
        body: marker.clone(),
        ..LoadSpec::batch(Protocol::Banner, control.clone(), REQUESTS)
    };
    mesh.run_load(Caller::Workload(GUEST), plain).await?;
    let flows = recording.stop().await?;
    let workloads = mesh.sidecars.values().map(|sidecar| sidecar.workload);
    let stats = WireStats::from_flows(
        &flows,
        mesh,
        &workloads.collect::<Vec<_>>(),
        marker.as_bytes(),
    );
    let control = flows_with(&flows, &control, marker.as_bytes());
    let passed = failed == 0
        && stats.hellos >= 3
        && stats.hellos == stats.tls13
        && stats.markers == 0
        && control > 0;
    let detail = json!({
        "flows": flows.len(),
        "serverHellos": stats.hellos,
        "selectingTls13": stats.tls13,
        "flowsWithMarker": stats.markers,
        "marker": "in every request and response body",
        "controlFlowsWithMarker": control,
        "control": "the same bytes sent to a port outside the mesh",
        "errors": errors,
    });
    Ok(vec![DemoCheck {
        name: NAME.into(),
        passed,
        sent,
        failed,
        refused: 0,
        detail,
    }])
}

/// A running capture of all packets between the hosts.
pub(super) struct PacketCapture {
    capture: AppProcess,
    file: PathBuf,
}

impl PacketCapture {
    pub(super) async fn start(mesh: &DemoMesh, name: &str) -> Outcome<PacketCapture> {
        let file = mesh.context.run.path().join(format!("{name}.pcap"));
        let arguments = [
            "capture".into(),
            "--file".into(),
            file.display().to_string(),
        ];
        let launcher = &mesh.context.launcher;
        let mut capture = launcher.app(HUB, &format!("capture-{name}"), &arguments)?;
        capture.ready().await?;
        Ok(PacketCapture { capture, file })
    }

    /// Stops the capture and returns its flows.
    pub(super) async fn stop(self) -> Outcome<Flows> {
        self.capture.stop().await?;
        let pcap = std::fs::read(&self.file);
        let pcap = pcap.map_err(|error| {
            Failure::failed(format!("cannot read {}", self.file.display())).caused_by(error)
        })?;
        Ok(packets::parse_flows(&pcap))
    }
}

/// Captured TCP flows, one per direction.
pub(super) type Flows = BTreeMap<FlowKey, Flow>;

/// Returns a marker that is random, so that it differs between runs, and plain text, so that no
/// protocol escapes it.
pub(super) fn random_marker() -> String {
    let mut bytes = [0u8; 16];
    rand::rng().fill_bytes(&mut bytes);
    format!("marker-{}", hex::encode(bytes))
}

/// Sends the marker in every protocol. Restarts the sidecar first, so that every connection opens
/// within the capture.
async fn send_marker(mesh: &mut DemoMesh, marker: &str) -> Outcome<(u64, u64, Vec<String>)> {
    restart_sidecar(mesh, &GUEST, demo::API).await?;
    let calls = [
        (Protocol::Http1, demo::API),
        (Protocol::Http2, demo::API_H2),
        (Protocol::Grpc, demo::GREETER_GRPC),
        (Protocol::Websocket, demo::API),
        (Protocol::Banner, demo::BANNER_TCP),
    ];
    let (mut sent, mut failed, mut errors) = (0, 0, Vec::new());
    for (protocol, target) in calls {
        let target = mesh.target(&GUEST, target, Family::V4);
        let tally = mesh
            .run_load(
                Caller::Workload(GUEST),
                LoadSpec {
                    body: marker.to_string(),
                    ..LoadSpec::batch(protocol, target, REQUESTS)
                },
            )
            .await?;
        sent += tally.sent;
        failed += tally.failed + tally.refused;
        errors.extend(tally.errors);
    }
    Ok((sent, failed, errors))
}

/// Kills a client's sidecar, starts it again, and waits until it serves.
pub(super) async fn restart_sidecar(
    mesh: &mut DemoMesh,
    client: &Workload,
    target: ServicePort,
) -> Outcome {
    let launcher = mesh.context.launcher.clone();
    if let Some(sidecar) = mesh.sidecars.get_mut(client.name) {
        sidecar.kill().await?;
        sidecar.start(&launcher)?;
    }
    mesh.await_ready(client).await?;
    let target = mesh.target(client, target, Family::V4);
    poll_until(RESTART_TIMEOUT, async || {
        let load = LoadSpec::batch(Protocol::Http1, target.clone(), 1);
        let tally = mesh.run_load(Caller::Workload(*client), load).await?;
        Ok((tally.failed == 0, ()))
    })
    .await
    .map(drop)
}

/// Statistics of the flows to and from a group of servers.
#[derive(Debug, Default)]
pub(super) struct WireStats {
    /// Handshakes on their mTLS ports. `tls13` counts those that selected TLS 1.3.
    pub(super) hellos: u64,
    pub(super) tls13: u64,
    /// Flows between any hosts that contain the marker.
    pub(super) markers: u64,
    /// Flows on the servers' application ports, which bypassed the mesh.
    pub(super) direct: u64,
}

impl WireStats {
    pub(super) fn from_flows(
        flows: &Flows,
        mesh: &DemoMesh,
        servers: &[Workload],
        marker: &[u8],
    ) -> WireStats {
        let layout = &mesh.context.layout;
        let has_port = |address: &SocketAddr, port: fn(&Workload) -> Vec<PortRole>| {
            servers.iter().any(|server| {
                let mut ports = port(server).into_iter();
                layout.addresses(server).contains(&address.ip())
                    && ports.any(|usage| layout.sidecar(server, usage).port() == address.port())
            })
        };
        let mesh_port = |address: &SocketAddr| has_port(address, mtls_ports);
        let app_port = |address: &SocketAddr| {
            has_port(address, |server| match server.kind {
                DataPlane::Grpc => Vec::new(),
                DataPlane::Native | DataPlane::Envoy => app_ports(server),
            })
        };
        let workloads = mesh.sidecars.values().map(|sidecar| sidecar.workload);
        let mesh_ports = workloads
            .flat_map(|workload| {
                let ports = mtls_ports(&workload).into_iter();
                ports.map(move |usage| layout.sidecar(&workload, usage).port())
            })
            .collect::<BTreeSet<_>>();
        let direct = layout.direct_address();
        let mut stats = WireStats::default();
        for (direction, flow) in flows {
            if direct == direction.from.to_string() || direct == direction.to.to_string() {
                continue;
            }
            if mesh_port(&direction.from) {
                let version = selected_version(&flow.bytes());
                stats.hellos += u64::from(version.is_some());
                stats.tls13 += u64::from(version == Some(TLS13));
            }
            // On loopback, the capture also has the traffic between applications and their own
            // sidecars, which never leaves a host.
            let between_hosts = layout.has_namespaces()
                || [direction.from.port(), direction.to.port()]
                    .iter()
                    .any(|port| mesh_ports.contains(port));
            stats.markers += u64::from(between_hosts && flow.contains(marker));
            stats.direct += u64::from(layout.has_namespaces() && app_port(&direction.from));
        }
        stats
    }
}

/// Returns a workload's mTLS ports: its sidecar's mesh port, or a proxyless app's own ports.
fn mtls_ports(workload: &Workload) -> Vec<PortRole> {
    match workload.kind {
        DataPlane::Native | DataPlane::Envoy => vec![PortRole::Mesh],
        DataPlane::Grpc => app_ports(workload),
    }
}

fn app_ports(workload: &Workload) -> Vec<PortRole> {
    let ports = workload.ports.iter();
    ports
        .map(|port| PortRole::Application(port.number))
        .collect()
}

/// Counts the flows to or from an address that contain the marker.
fn flows_with(flows: &Flows, address: &str, marker: &[u8]) -> u64 {
    let touching = flows.iter().filter(|(direction, flow)| {
        let ends = [direction.from, direction.to].map(|end| end.to_string());
        ends.iter().any(|end| end == address) && flow.contains(marker)
    });
    touching.count() as u64
}
