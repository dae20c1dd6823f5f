//! Checks encryption on the wire: handshakes between hosts select TLS 1.3, and no application bytes
//! appear in plaintext.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cli_core::failure::{FailureContext, Outcome};
use rustix::process::geteuid;
use serde_json::{Value, json};

use crate::app::tally::Tally;
use crate::args::Protocol;
use crate::demo::{self, DataPlane, GUEST, ServicePort, Workload};
use crate::layout::PortRole;
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;
use crate::namespaces::HUB;
use crate::process::AppProcess;

use super::packets::{self, Flow, FlowKey};
use super::server_hello::{TLS13, selected_version};
use super::{DemoCheck, poll_until};

const NAME: &str = "tls13-on-the-wire";
/// Number of requests per protocol.
const REQUESTS: u64 = 40;
/// How long a restarted sidecar may take to serve again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let Some(recording) = PacketCapture::start(mesh, "wire").await? else {
        let reason = "packet capture requires root";
        return Ok(vec![DemoCheck::skipped(NAME, reason)]);
    };
    let marker = random_marker();
    let tally = send_marker(mesh, &marker).await?;
    let failed = tally.unsuccessful();
    let control = mesh.context.layout.direct_address();
    let plain = LoadSpec {
        body: marker.clone(),
        ..LoadSpec::batch(Protocol::Banner, REQUESTS)
    };
    mesh.run_client(GUEST.name, &control, &plain).await?;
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
        "errors": tally.errors,
    });
    let check = DemoCheck::new(NAME, passed, detail);
    Ok(vec![check.counts(tally.sent, failed, 0)])
}

/// A running capture of all packets between the hosts.
pub(super) struct PacketCapture {
    capture: AppProcess,
    file: PathBuf,
}

impl PacketCapture {
    /// Starts capturing. Returns `None` unless this process runs as root.
    pub(super) async fn start(mesh: &DemoMesh, name: &str) -> Outcome<Option<PacketCapture>> {
        if !geteuid().is_root() {
            return Ok(None);
        }
        let file = mesh.context.run.path().join(format!("{name}.pcap"));
        let launcher = &mesh.context.launcher;
        let launch = launcher.dev_app(&format!("capture-{name}"), HUB);
        let mut capture = launcher.spawn_app(&launch.args(["capture"]).flag("--file", &file))?;
        capture.ready().await?;
        Ok(Some(PacketCapture { capture, file }))
    }

    /// Stops the capture and returns its flows.
    pub(super) async fn stop(self) -> Outcome<Flows> {
        self.capture.stop().await?;
        let pcap = std::fs::read(&self.file);
        let pcap = pcap.context(format!("cannot read {}", self.file.display()))?;
        Ok(packets::parse_flows(&pcap))
    }
}

/// Captured TCP flows, one per direction.
pub(super) type Flows = BTreeMap<FlowKey, Flow>;

/// Returns a marker that is random, so that it differs between runs, and plain text, so that no
/// protocol escapes it.
pub(super) fn random_marker() -> String {
    format!("marker-{}", hex::encode(rand::random::<[u8; 16]>()))
}

/// Sends the marker in every protocol. Restarts the sidecar first, so that every connection opens
/// within the capture.
async fn send_marker(mesh: &mut DemoMesh, marker: &str) -> Outcome<Tally> {
    restart_sidecar(mesh, &GUEST, demo::API).await?;
    let calls = [
        (Protocol::Http1, demo::API),
        (Protocol::Http2, demo::API_H2),
        (Protocol::Grpc, demo::GREETER_GRPC),
        (Protocol::Websocket, demo::API),
        (Protocol::Banner, demo::BANNER_TCP),
    ];
    let mut tallies = Vec::new();
    for (protocol, target) in calls {
        let load = LoadSpec {
            body: marker.to_string(),
            ..LoadSpec::batch(protocol, REQUESTS)
        };
        tallies.push(mesh.run_load(&GUEST, target, &load).await?);
    }
    Ok(Tally::sum(&tallies))
}

/// Kills a client's sidecar, starts it again, and waits until it serves.
pub(super) async fn restart_sidecar(
    mesh: &mut DemoMesh,
    client: &Workload,
    target: ServicePort,
) -> Outcome {
    mesh.restart_sidecar(client).await?;
    let probe = async || mesh.run_load(client, target, &LoadSpec::http(1)).await;
    poll_until(RESTART_TIMEOUT, probe, |tally| tally.failed == 0).await?;
    Ok(())
}

/// Statistics of the flows to and from a group of servers.
#[derive(Debug, Default)]
pub(super) struct WireStats {
    /// Handshakes on their mTLS ports. `tls13` counts those that selected TLS 1.3.
    hellos: u64,
    tls13: u64,
    /// Flows between any hosts that contain the marker.
    markers: u64,
    /// Flows on the servers' application ports, which bypassed the mesh.
    direct: u64,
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
                    && ports.any(|role| layout.sidecar(server, role).port() == address.port())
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
                ports.map(move |role| layout.sidecar(&workload, role).port())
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

    /// Adds the counts to a check's `detail`. Returns whether all traffic used TLS 1.3 in the mesh.
    pub(super) fn report(&self, detail: &mut Value) -> bool {
        detail["serverHellos"] = json!(self.hellos);
        detail["selectingTls13"] = json!(self.tls13);
        detail["flowsWithMarker"] = json!(self.markers);
        detail["flowsPastTheMesh"] = json!(self.direct);
        self.hellos > 0 && self.hellos == self.tls13 && self.markers == 0 && self.direct == 0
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
