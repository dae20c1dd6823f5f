//! Checks time to first byte of a server-speaks-first protocol, compared with a direct connection.

use std::time::Duration;

use cli_core::failure::Outcome;
use serde_json::json;

use crate::args::Protocol;
use crate::demo::{self, WEB};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::DemoCheck;

/// Number of connections per case.
const CONNECTIONS: u64 = 300;
/// The median latency that the mesh may add: a few process hops, but no wait for client bytes.
const MAX_ADDED_MEDIAN: Duration = Duration::from_millis(20);
/// The limit for any connection, even on a busy machine. A proxy that waits for the client's first
/// bytes takes 1 to 10 seconds.
const MAX_LATENCY: Duration = Duration::from_millis(900);

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let load = LoadSpec::batch(Protocol::Banner, CONNECTIONS).connections(1);
    let address = mesh.context.layout.direct_address();
    let direct = mesh.run_client(WEB.name, &address, &load).await?;
    let meshed = mesh.run_load(&WEB, demo::BANNER_TCP, &load).await?;
    let added = meshed.latency.p50.saturating_sub(direct.latency.p50);
    let detail = json!({
        "meshP50Micros": meshed.latency.p50, "meshP99Micros": meshed.latency.p99, "meshMaxMicros": meshed.latency.max,
        "directP50Micros": direct.latency.p50, "directP99Micros": direct.latency.p99, "directMaxMicros": direct.latency.max,
        "measured": "connect, greeting, and one echoed line",
    });
    let check = DemoCheck::from_tally(
        "server-first-first-byte",
        &meshed,
        direct.failed == 0,
        detail,
    )
    .within(
        "the added median",
        Duration::from_micros(added),
        MAX_ADDED_MEDIAN,
    )
    .within(
        "the slowest connection",
        Duration::from_micros(meshed.latency.max),
        MAX_LATENCY,
    );
    Ok(vec![check])
}
