//! Checks the 90/10 weighted route, with 10,000 requests or more.

use cli_core::failure::Outcome;
use serde_json::json;

use crate::app::tally::Tally;
use crate::args::Dev;
use crate::demo::{WEB, WorkloadSet};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::DemoCheck;

/// Allowed deviation from 10%: one percentage point, or 3.3 standard deviations at 10,000 requests.
const TOLERANCE: f64 = 1.0;

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let check = measure(args, mesh, "split-90-10", (WEB.set(), WEB.set()));
    Ok(vec![check.await?])
}

/// Measures the share of a frontend's requests that the API's second version serves.
pub(super) async fn measure(
    args: &Dev,
    mesh: &mut DemoMesh,
    name: &str,
    (client, server): (&WorkloadSet, &WorkloadSet),
) -> Outcome<DemoCheck> {
    let load = LoadSpec::http(args.split_requests).connections(8);
    let tally = mesh.run_load(&client.web, server.api_http(), &load).await?;
    Ok(evaluate(name, &tally, server.api[1].name))
}

/// Checks that the server named `minority` gave a tenth of the responses.
pub(super) fn evaluate(name: &str, tally: &Tally, minority: &str) -> DemoCheck {
    let minority = tally.servers.get(minority).copied().unwrap_or_default();
    let share = minority as f64 / tally.ok.max(1) as f64;
    let detail = json!({"share": share, "servers": tally.servers, "p50Micros": tally.latency.p50, "p99Micros": tally.latency.p99});
    let deviation = (share * 100.0 - 10.0).abs();
    DemoCheck::from_tally(name, tally, true, detail).at_most(
        "the deviation from 10 %",
        deviation,
        TOLERANCE,
        "points",
    )
}
