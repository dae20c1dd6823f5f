//! Checks that traffic avoids a replica that responds with 500, although no policy says so.

use cli_core::failure::Outcome;
use serde_json::json;

use crate::app::FAILING_REPLICA_HEADER;
use crate::demo::{API_V2, DEGRADED, WEB};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::DemoCheck;

pub(super) const NAME: &str = "avoids-failing-replica";
/// Far more than the failures from which the balancer learns.
const REQUESTS: u64 = 1_000;
/// Enough concurrent requests for the balancer to try both replicas.
const CONNECTIONS: u32 = 8;
/// A tenth of the 50% that round robin would fail.
const MAX_FAILED_PERCENT: f64 = 5.0;

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let load = LoadSpec {
        headers: vec![format!("{FAILING_REPLICA_HEADER}: {}", API_V2.name)],
        ..LoadSpec::http(REQUESTS).connections(CONNECTIONS)
    };
    let tally = mesh.run_load(&WEB, DEGRADED, &load).await?;
    let failed = tally.unsuccessful();
    let percent = 100.0 * failed as f64 / tally.sent.max(1) as f64;
    let was_failing = failed > 0 && !tally.servers.contains_key(API_V2.name);
    let detail = json!({"failedPercent": percent, "servers": tally.servers});
    let check = DemoCheck::new(NAME, was_failing, detail)
        .counts(tally.sent, failed, 0)
        .at_most("the failure rate", percent, MAX_FAILED_PERCENT, "%");
    Ok(vec![check])
}
