//! xDS benchmark with thousands of delta streams over TLS, including real Envoys, on one of three
//! controllers. Measures the time until all ACK an endpoint change, CPU per push, memory per
//! stream, and recovery after the controller is killed. Each result is followed by that of a bare
//! server on the same libraries. Before that, `wakeups` measures changes with many Envoys.
//!
//! Run it with `make bench`. `STREAMS` (comma-separated sizes), `ENVOYS`, `SIMULATED_ENVOYS` and
//! `CHANGES` shorten it. `SIMULATED_ENVOYS=0` skips the first part, and `STREAMS=0` the second.
//! `SERVICES` sizes the first part, and `BASELINE` repeats it with the binaries in that directory.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod references;
mod bare;
mod fleet;
mod generator;
mod measure;
mod fixture;
mod wakeups;

use std::path::Path;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;

use crate::fixture::Fixture;
use crate::measure::StreamResults;

/// The controller's allocator, so that the bare server is comparable.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The default for `STREAMS`.
const SIZES: &str = "1000,5000,10000";
/// Number of real Envoys, each with its agent. One takes 66 MB.
const ENVOYS: usize = 20;
/// Number of streams and of Services in `wakeups`.
const SIMULATED_ENVOYS: usize = 1000;
const SERVICES: usize = 100;
/// Number of endpoint changes. Results are medians over all of them.
const CHANGES: usize = 30;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    match arguments.get(1).map(String::as_str) {
        Some("generate") => {
            let plan = arguments.get(2).context("`generate` requires a plan")?;
            generator::run(&serde_json::from_str(plan)?)
        }
        Some("bare") => bare::run(),
        _ => bench(),
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn bench() -> anyhow::Result<()> {
    maille_tests::proc_stats::raise_open_files()?;
    let sizes = std::env::var("STREAMS").unwrap_or_else(|_| SIZES.to_owned());
    let (envoys, changes) = (
        env_number("ENVOYS", ENVOYS)?,
        env_number("CHANGES", CHANGES)?,
    );
    ensure!(changes > 0, "CHANGES must be at least 1");
    let simulated = env_number("SIMULATED_ENVOYS", SIMULATED_ENVOYS)?;
    if simulated > 0 {
        let services = env_number("SERVICES", SERVICES)?;
        let baseline = std::env::var_os("BASELINE").filter(|it| !it.is_empty());
        let baseline = baseline.map(|it| Path::new(&it).join("maille-controller"));
        for controller in baseline.into_iter().chain([Binaries::get().controller()]) {
            wakeups::run(&controller, simulated, services, changes).await?;
        }
    }
    if sizes == "0" {
        return Ok(());
    }
    let mut fixture = Fixture::prepare(envoys).await?;
    println!(
        "Delta xDS streams over mTLS to one of three controllers, plus {envoys} Envoys; medians \
         over {changes} changes of one endpoint"
    );
    println!("{}", StreamResults::HEADER);
    for size in sizes.split(',') {
        let size = size
            .trim()
            .parse()
            .context("STREAMS must be comma-separated numbers")?;
        let figures = measure::run(&mut fixture, size, changes).await?;
        println!("{}", figures.line(size));
        println!("{}", measure::bare(&fixture, size, changes).await?);
    }
    println!("{}", references::REFERENCE_FIGURES);
    Ok(())
}

fn env_number(name: &str, default: usize) -> anyhow::Result<usize> {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .with_context(|| format!("{name} must be a number")),
        Err(_) => Ok(default),
    }
}
