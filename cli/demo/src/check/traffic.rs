//! Checks every protocol over IPv4 and IPv6: that calls succeed, and the client identity that the
//! server sees.

use std::time::Duration;

use cli_core::failure::Outcome;
use serde_json::{Value, json};

use crate::app::tally::Tally;
use crate::args::{Dev, Family, Protocol};
use crate::demo::{self, DataPlane, ServicePort, WEB, Workload, WorkloadSet};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::denied::{TCP_OPENED, sum_series};
use super::{DemoCheck, poll_until};

/// How long the server side may take to report a closed opaque connection. Envoy flushes its access
/// log ten times a second.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const NAMES: [&str; 14] = [
    "http1-v4",
    "http1-v6",
    "http2-v4",
    "http2-v6",
    "grpc-v4",
    "grpc-v6",
    "grpc-stream-v4",
    "grpc-stream-v6",
    "websocket-v4",
    "websocket-v6",
    "server-first-tcp-v4",
    "server-first-tcp-v6",
    "application-tls-v4",
    "application-tls-v6",
];

/// The IP families, with their suffixes in check names.
pub(super) const FAMILIES: [(&str, Family); 2] = [("v4", Family::V4), ("v6", Family::V6)];

/// A protocol, with its destination and servers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProtocolCase {
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
    pub(super) target: fn(&WorkloadSet) -> ServicePort,
    pub(super) servers: fn(&WorkloadSet) -> Vec<Workload>,
}

impl ProtocolCase {
    /// Returns whether the mesh proxies the protocol as bytes, without parsing requests.
    pub(super) fn is_opaque(&self) -> bool {
        matches!(self.protocol, Protocol::Banner | Protocol::Tls)
    }
}

/// All protocols of the demo applications.
pub(super) const PROTOCOLS: [ProtocolCase; 7] = [
    protocol_case("http1", Protocol::Http1, WorkloadSet::api_http, api),
    protocol_case("http2", Protocol::Http2, WorkloadSet::api_http2, api),
    protocol_case("grpc", Protocol::Grpc, WorkloadSet::greeter_grpc, greeter),
    protocol_case(
        "grpc-stream",
        Protocol::GrpcStream,
        WorkloadSet::greeter_grpc,
        greeter,
    ),
    protocol_case("websocket", Protocol::Websocket, WorkloadSet::api_http, api),
    protocol_case(
        "server-first-tcp",
        Protocol::Banner,
        WorkloadSet::banner_tcp,
        banner,
    ),
    protocol_case("application-tls", Protocol::Tls, WorkloadSet::api_tls, api),
];

const fn protocol_case(
    name: &'static str,
    protocol: Protocol,
    target: fn(&WorkloadSet) -> ServicePort,
    servers: fn(&WorkloadSet) -> Vec<Workload>,
) -> ProtocolCase {
    ProtocolCase {
        name,
        protocol,
        target,
        servers,
    }
}

fn api(set: &WorkloadSet) -> Vec<Workload> {
    set.api.to_vec()
}

fn greeter(set: &WorkloadSet) -> Vec<Workload> {
    vec![set.greeter]
}

fn banner(set: &WorkloadSet) -> Vec<Workload> {
    vec![set.banner]
}

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let mut checks = Vec::new();
    for case in &PROTOCOLS {
        for (suffix, family) in FAMILIES {
            let name = format!("{}-{suffix}", case.name);
            let load = LoadSpec {
                family: Some(family),
                ..LoadSpec::batch(case.protocol, args.requests)
            };
            let summary = call(mesh, &WEB, WEB.set(), case, load).await?;
            let (passed, detail) = (summary.identity_ok, summary.detail);
            checks.push(DemoCheck::from_tally(&name, &summary.tally, passed, detail));
        }
    }
    // This destination then stays idle until the outage check.
    mesh.run_load(&WEB, demo::IDLE, &LoadSpec::http(4)).await?;
    Ok(checks)
}

/// The result of a batch of calls.
pub(super) struct CallSummary {
    pub(super) tally: Tally,
    /// Whether the server side saw the client's true identity.
    pub(super) identity_ok: bool,
    pub(super) detail: Value,
}

/// Calls a server of a set with `load`.
pub(super) async fn call(
    mesh: &mut DemoMesh,
    client: &Workload,
    server: &WorkloadSet,
    case: &ProtocolCase,
    load: LoadSpec,
) -> Outcome<CallSummary> {
    let servers = (case.servers)(server);
    let before = if case.is_opaque() {
        count_connections(mesh, &servers, client).await?
    } else {
        0
    };
    let tally = mesh.run_load(client, (case.target)(server), &load).await?;
    let mut detail = json!({"servers": tally.servers, "p50Micros": tally.latency.p50, "p99Micros": tally.latency.p99});
    let identity = client.identity();
    let verified = if case.is_opaque() {
        // Raw TCP has no XFCC header, so use the identity that the server's sidecar verified.
        let all_counted = |counted: u64| tally.connections > 0 && counted >= tally.connections;
        let probe = async || {
            let total = count_connections(mesh, &servers, client).await?;
            Ok(total.saturating_sub(before))
        };
        // Denied connections are not accepted, so they are not reported.
        let is_done = |counted: &u64| tally.ok == 0 || all_counted(*counted);
        let counted = poll_until(LOG_TIMEOUT, probe, is_done).await?;
        detail["seenBy"] = json!("the server's sidecar");
        detail["connectionsOfIdentity"] = json!(counted);
        all_counted(counted)
    } else {
        detail["seenBy"] = json!("the application, by XFCC");
        tally
            .identities
            .keys()
            .all(|verified| *verified == identity)
    };
    detail["identity"] = if verified {
        json!(identity)
    } else {
        Value::from(format!("{:?}", tally.identities))
    };
    Ok(CallSummary {
        tally,
        identity_ok: verified,
        detail,
    })
}

/// Counts a client's connections in the metrics or access logs of the servers' sidecars.
async fn count_connections(
    mesh: &DemoMesh,
    servers: &[Workload],
    client: &Workload,
) -> Outcome<u64> {
    let identity = client.identity();
    let labels = ["direction=\"inbound\"", "tls=\"mesh\"", &identity];
    let mut count = 0;
    for server in servers {
        count += match mesh.sidecars.get(server.name) {
            Some(sidecar) if server.kind == DataPlane::Envoy => sidecar.envoy_logged(&identity),
            _ => sum_series(&mesh.context.metrics(server).await?, TCP_OPENED, &labels),
        };
    }
    Ok(count)
}
