//! Scaling benchmark: the time and memory that 1,000 and 10,000 Services, endpoints, policies and
//! connections take in a mesh of one controller and two sidecars. Ten times the work should cost
//! at most ten times as much.
//!
//! Run it with `make bench ARGS=scaling`. `CASES` (comma-separated names) shortens it.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod case;

use std::time::{Duration, Instant};

use anyhow::Context;
use maille_tests::mesh::Mesh;
use maille_tests::proc_stats;
use maille_tests::process::Process;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::case::Case;

const SIZES: [usize; 2] = [1_000, 10_000];
/// Each round starts a new mesh. Results are medians over the rounds.
const ROUNDS: usize = 3;
/// The figures of a measurement, in order.
const COLUMNS: [&str; 5] = [
    "time, ms",
    "controller CPU, ms",
    "sidecars' CPU, ms",
    "controller, MB",
    "sidecars, MB",
];
/// Time for background work that follows a change, which counts towards the CPU time.
const SETTLE_TIME: Duration = Duration::from_millis(500);

type Figures = [f64; COLUMNS.len()];

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum })
        .context("cannot raise the open file limit")?;
    let selected = std::env::var("CASES").ok();
    let is_selected = |case: &str| {
        let names = selected.as_deref();
        names.is_none_or(|names| names.split(',').any(|name| name == case))
    };
    println!("Cost of {} and of {}, and their ratio", SIZES[0], SIZES[1]);
    print_row("", COLUMNS.map(String::from));
    for case in Case::ALL
        .into_iter()
        .filter(|case| is_selected(case.name()))
    {
        let small = medians(case, SIZES[0]).await?;
        let large = medians(case, SIZES[1]).await?;
        let cell = |column: usize| format_cell(small[column], large[column]);
        print_row(case.name(), std::array::from_fn(cell));
    }
    Ok(())
}

async fn medians(case: Case, size: usize) -> anyhow::Result<Figures> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let figures = measure(case, size).await;
        rounds.push(figures.with_context(|| format!("{size} {}", case.name()))?);
    }
    Ok(std::array::from_fn(|column| {
        rounds.sort_by(|a: &Figures, b| a[column].total_cmp(&b[column]));
        rounds[ROUNDS / 2][column]
    }))
}

async fn measure(case: Case, size: usize) -> anyhow::Result<Figures> {
    let mut mesh = Mesh::start("http1", &[case::SERVER]).await?;
    let work = case.prepare(&mut mesh, size).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let (before, started) = (usage(&mesh, Duration::ZERO)?, Instant::now());
    let _connections = work.run(&mesh).await?;
    let elapsed = started.elapsed();
    tokio::time::sleep(SETTLE_TIME).await;
    let after = usage(&mesh, elapsed)?;
    Ok(std::array::from_fn(|column| after[column] - before[column]))
}

/// Returns the CPU time so far, and the anonymous memory in use.
fn usage(mesh: &Mesh, elapsed: Duration) -> anyhow::Result<Figures> {
    let controller = process_usage(mesh.cluster.controllers[0].process.as_ref())?;
    let client = process_usage(mesh.caller.process.as_ref())?;
    let server = process_usage(mesh.servers[case::SERVER].sidecar.process.as_ref())?;
    Ok([
        elapsed.as_secs_f64() * 1e3,
        controller.0,
        client.0 + server.0,
        controller.1,
        client.1 + server.1,
    ])
}

/// Returns a process's CPU time in milliseconds, and its anonymous memory in megabytes.
fn process_usage(process: Option<&Process>) -> anyhow::Result<(f64, f64)> {
    let pid = process.and_then(Process::pid);
    let pid = pid.context("a process has exited")?;
    let (cpu, kib) = (proc_stats::cpu(pid)?, proc_stats::anonymous(pid)?);
    Ok((cpu.as_secs_f64() * 1e3, kib as f64 * 1024.0 / 1e6))
}

/// Formats both figures and their ratio. Below 1 ms or 1 MB, a ratio would be noise.
fn format_cell(small: f64, large: f64) -> String {
    if small < 1.0 {
        format!("{small:.1} {large:.1} (-)")
    } else {
        format!("{small:.1} {large:.1} ({:.1})", large / small)
    }
}

fn print_row(name: &str, cells: [String; COLUMNS.len()]) {
    let cells = cells.map(|cell| format!("{cell:>22}"));
    println!("{name:<20}{}", cells.join(" |"));
}
