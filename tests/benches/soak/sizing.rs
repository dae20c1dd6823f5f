//! The figure of the sizing table, in `docs/reference/performance.md`, for the survivor's heap.

use crate::pods::SURVIVOR_SIDECARS;
use crate::scrape::Scrape;

const MIB: u64 = 1 << 20;
/// An idle controller, and the 30 MB that sled allocates but never touches.
const IDLE_BYTES: u64 = 20 * MIB + 30_000_000;
/// The cached responses, sled's cache, the Raft log's cache and index, the change log and the rate
/// limiters.
const CACHE_BYTES: u64 = 46 * MIB;
/// A full load table, whose pairs have one report each and belong to clients with 16 of them.
const LOAD_TABLE_BYTES: u64 = 32_768 * 500 + 32_768 / 16 * 2_200;
/// The route of the gateway, and the route and the policy that change.
const ROUTES_AND_POLICIES: u64 = 3;

pub(crate) fn heap_bound(metrics: &Scrape) -> anyhow::Result<u64> {
    Ok(IDLE_BYTES
        + CACHE_BYTES
        + LOAD_TABLE_BYTES
        + metrics.get("traffic_limit_bytes")?
        + 4_000 * metrics.get("mesh_instances")?
        + 10_000 * ROUTES_AND_POLICIES
        + 140_000 * u64::from(SURVIVOR_SIDECARS)
        + 800 * metrics.get("issuance_live_records")?
        + 20 * metrics.get("issuance_archive_records")?
        + 600 * metrics.get("join_tokens")?)
}
