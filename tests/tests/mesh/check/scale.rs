//! The cost of `status` and of `check` does not depend on the size of the mesh.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::mesh::service;
use maille_tests::process::Process;
use maille_tests::{proc_stats, tier};
use serde_json::{Value, json};

/// An unoptimised controller needs longer than the default to hash the largest mesh.
const TIMEOUT: &str = "--timeout=55";
const SERVICES_PER_WRITE: usize = 500;
/// The cheapest of these rounds counts, because the controller also works in the background.
const ROUNDS: usize = 3;
/// Allocator noise. Translating the mesh takes 15 MiB for each 1,000 Services.
const MAX_GROWTH_KIB: u64 = 8 << 10;
/// Scheduler noise, on top of twice the cost in an empty mesh.
const CPU_SLACK: Duration = Duration::from_millis(50);

/// Returns the controller's CPU time for one round of commands, and its peak growth in KiB.
async fn cost(cluster: &Cluster, label: &str) -> anyhow::Result<(Duration, u64)> {
    let process = cluster.controllers[0].process.as_ref();
    let pid = process
        .and_then(Process::pid)
        .context("the controller is not running")?;
    proc_stats::reset_peak(pid)?;
    let resident = proc_stats::memory(pid)?;
    let mut cheapest = Duration::MAX;
    for round in 0..ROUNDS {
        // A change defeats any cache of the previous round.
        let change = service(&format!("{label}-{round}"), "app", "http");
        cluster.apply(&change.to_string()).await?;
        let before = proc_stats::cpu(pid)?;
        for command in [&["check"][..], &["status", "-ojson"], &["status", "-owide"]] {
            let output = cluster.cli(&[command, &[TIMEOUT]].concat()).await?;
            ensure!(output.code == Some(0), "{output:?}");
        }
        cheapest = cheapest.min(proc_stats::cpu(pid)?.saturating_sub(before));
    }
    Ok((
        cheapest,
        proc_stats::peak_memory(pid)?.saturating_sub(resident),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_check_cost_the_same_in_a_large_mesh() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let (small, _) = cost(&cluster, "small").await?;
    let count = tier::short_or_full(2_000, 20_000);
    for first in (0..count).step_by(SERVICES_PER_WRITE) {
        let names = (first..first + SERVICES_PER_WRITE).map(|number| format!("s{number}"));
        let services = names.map(|name| service(&name, &name, "http").to_string());
        let services: Vec<String> = services.collect();
        cluster.apply(&services.join("\n---\n")).await?;
    }
    let (large, growth) = cost(&cluster, "large").await?;
    let measured = format!("empty: {small:?}; {count} Services: {large:?} and {growth} KiB");
    eprintln!("{measured}");
    ensure!(large <= small * 2 + CPU_SLACK, "{measured}");
    ensure!(growth <= MAX_GROWTH_KIB, "{measured}");

    let brief = cluster.cli(&["status", "-owide"]).await?;
    ensure!(brief.stderr.contains("pass --hashes"), "{brief:?}");
    let brief = cluster.cli(&["status", "-ojson"]).await?;
    let status: Value = serde_json::from_str(&brief.stdout)?;
    ensure!(status[0]["meshHash"] == "", "{brief:?}");
    ensure!(status[0]["resourceHashes"] == json!({}), "{brief:?}");
    let full = ["status", "-ojson", "--hashes", TIMEOUT];
    let full = cluster.cli(&full).await?;
    let status: Value = serde_json::from_str(&full.stdout)?;
    ensure!(
        status[0]["meshHash"].as_str().map(str::len) == Some(64),
        "{full:?}"
    );
    ensure!(status[0]["resourceHashes"]["CDS"].is_string(), "{full:?}");
    let wide = ["status", "-owide", "--hashes", TIMEOUT];
    let (wide, hash) = (cluster.cli(&wide).await?, &status[0]["meshHash"]);
    let prefix = hash.as_str().and_then(|hash| hash.get(..16));
    ensure!(
        prefix.is_some_and(|it| wide.stdout.contains(it)),
        "{wide:?}"
    );
    Ok(())
}
