//! Three controllers in a large simulated cluster whose pods are replaced all the time. Measures
//! the time from a change to its ACKs, memory, CPU and elections, and then the recovery after all
//! controllers are killed at once. A last run kills only the leader, and fails if deleted pods then
//! stay endpoints.
//!
//! Run it with `make bench ARGS=scale`. `SIZES` lists the runs as `<pods>:<proxies>`, separated by
//! commas. `CHURN_SECONDS` sets the length of the steady phase. `BASELINE` adds a run of each size
//! with other controllers: a directory of binaries, or `released` for the unoptimized build of the
//! last release that the tests use. That run has no routes and policies, nor has any with
//! `POLICIES=0`. `CHURN_RATE` sets the pods that are replaced each second. With `PRELOAD=0`, the
//! sidecars fetch only the Services that they call.
//!
//! `FAILOVER` lists the sizes of the last run in the same way. Either list alone omits the other.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod failover;
mod generator;
mod testbed;
mod usage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::proc_stats;
use maille_tests::simulation::{Observations, Topology, unix_millis};

use crate::testbed::{CONTROLLERS, Testbed};

/// The generators allocate as much as the controllers, with which they share the processors.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Two cores can just drive the last size. On a larger machine, try `100000:30000`.
const SIZES: &str = "100:100,10000:9000,100000:6000,100000:15000";
/// With many more proxies, those of the killed leader keep two cores busy for seconds.
const FAILOVER_SIZES: &str = "100000:1000";
const CHURN_SECONDS: u64 = 60;
/// The descriptors of a controller that are not for proxies, with room for an uneven spread.
const SPARE_DESCRIPTORS: u64 = 2_000;
/// Far beyond the goal.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    match &arguments[1..] {
        [command, plan] if command == "generate" => generator::run(plan),
        _ => bench(),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn bench() -> anyhow::Result<()> {
    let has_policies = std::env::var("POLICIES").as_deref() != Ok("0");
    let preloads = std::env::var("PRELOAD").as_deref() != Ok("0");
    let mut runs = vec![(Binaries::get().controller(), has_policies)];
    runs.extend(baseline().map(|binary| (binary, false)));
    // A proxy may open a second connection for its reports.
    let descriptors = proc_stats::raise_open_files()?.saturating_sub(SPARE_DESCRIPTORS);
    let most = u32::try_from(descriptors / 2 * CONTROLLERS as u64).unwrap_or(u32::MAX);
    let seconds = std::env::var("CHURN_SECONDS").map_or(Ok(CHURN_SECONDS), |it| it.parse());
    let duration = Duration::from_secs(seconds.context("CHURN_SECONDS must be a number")?);
    let (sizes, failover_sizes) = match (std::env::var("SIZES"), std::env::var("FAILOVER")) {
        (Err(_), Err(_)) => (SIZES.to_owned(), FAILOVER_SIZES.to_owned()),
        (sizes, failover) => (sizes.unwrap_or_default(), failover.unwrap_or_default()),
    };
    for (pods, proxies) in parse_sizes(&sizes)? {
        if proxies > most {
            println!("\nThe open file limit allows only {most} of {proxies} proxies");
        }
        for (binary, has_policies) in &runs {
            let topology = Topology {
                pods,
                has_policies: *has_policies,
                preloads,
            };
            let mut testbed = Testbed::start(binary, topology, proxies.min(most)).await?;
            measure_churn(&mut testbed, duration).await?;
            measure_restart(&mut testbed).await?;
        }
    }
    for (pods, proxies) in parse_sizes(&failover_sizes)? {
        let topology = Topology {
            pods,
            has_policies,
            preloads,
        };
        let binary = Binaries::get().controller();
        let mut testbed = Testbed::start(&binary, topology, proxies.min(most)).await?;
        failover::measure(&mut testbed).await?;
    }
    Ok(())
}

/// Returns the pods and the proxies of each run.
fn parse_sizes(text: &str) -> anyhow::Result<Vec<(u32, u32)>> {
    let mut sizes = Vec::new();
    for size in text.split_terminator(',') {
        let (pods, proxies) = size.split_once(':').context("a size is <pods>:<proxies>")?;
        let pods: u32 = pods.parse()?;
        let proxies: u32 = proxies.parse()?;
        ensure!(pods >= proxies.max(100), "{size} has too few pods");
        sizes.push((pods, proxies));
    }
    Ok(sizes)
}

/// Returns the controller to compare with.
fn baseline() -> Option<PathBuf> {
    match std::env::var("BASELINE").ok()?.as_str() {
        "" => None,
        "released" => Some(Binaries::released(Release::LAST).controller()),
        directory => Some(Path::new(directory).join("maille-controller")),
    }
}

async fn measure_churn(testbed: &mut Testbed, duration: Duration) -> anyhow::Result<()> {
    let (started, cpu_before) = (Instant::now(), testbed.cpu()?);
    let term = testbed.term().await?;
    let (mut millis, mut errors) = (Vec::new(), BTreeMap::new());
    while started.elapsed() < duration {
        let seen = testbed.churn().await?;
        millis.extend(seen.ack_millis);
        generator::add_errors(&mut errors, seen.errors);
    }
    let elapsed = started.elapsed().as_secs_f64();
    let cpu = testbed.cpu()?;
    let cores = |time: Duration| time.as_secs_f64() / elapsed;
    let controllers = cpu.controllers.into_iter().zip(cpu_before.controllers);
    let controllers = Vec::from_iter(controllers.map(|(after, before)| cores(after - before)));
    millis.sort_unstable();
    ensure!(!millis.is_empty(), "no proxy received a change");
    let [p50, p99, max] = [50, 99, 100].map(|it| millis[(millis.len() - 1) * it / 100]);
    println!(
        "  change to ACK: p50 {p50} ms, p99 {p99} ms (goal: 1,000), max {max} ms, of {}",
        millis.len()
    );
    println!("  elections: {} (goal: 0)", testbed.term().await? - term);
    println!(
        "  cores of each controller: {controllers:.2?}; of the simulation: {:.2}",
        cores(cpu.simulation - cpu_before.simulation)
    );
    testbed.print_usage()?;
    print_memory(testbed)?;
    print_errors(&errors);
    Ok(())
}

/// Kills all controllers, changes the Service that every proxy uses, and starts them again.
async fn measure_restart(testbed: &mut Testbed) -> anyhow::Result<()> {
    let term = testbed.term().await?;
    let (started, killed_at) = (Instant::now(), unix_millis());
    let simulated_before = testbed.cpu()?.simulation;
    let changed_at = testbed.restart_controllers().await?;
    let mut rounds = Vec::new();
    let mut churn_until = async |testbed: &mut Testbed, is_done: &dyn Fn(&Observations) -> bool| {
        loop {
            let seen = testbed.churn().await?;
            let outcome = if is_done(&seen) { "all" } else { "not all" };
            let is_over = is_done(&seen) || started.elapsed() > RECOVERY_TIMEOUT;
            rounds.push(seen);
            if is_over {
                return anyhow::Ok(outcome);
            }
        }
    };

    let outcome = churn_until(testbed, &|seen| seen.current_as_of >= Some(changed_at)).await?;
    println!(
        "  after all controllers were killed, {outcome} proxies are current in {:.1?}",
        started.elapsed()
    );
    let cpu = testbed.cpu()?;
    println!(
        "  CPU time of each controller: {:.1?}; of the simulation: {:.1?}",
        cpu.controllers,
        cpu.simulation - simulated_before
    );

    // The statistics that have waited must not overload the controllers again.
    let outcome = churn_until(testbed, &|seen| seen.not_reporting <= seen.starting).await?;
    println!(
        "  {outcome} proxies report statistics after {:.1?}",
        started.elapsed()
    );

    let starting = rounds.last().map_or(0, |seen| seen.starting);
    let seen = generator::merge(rounds);
    println!(
        "  handshakes for each proxy: {:.2} (goal: 2)",
        seen.handshakes as f64 / f64::from(testbed.proxies)
    );
    if let Some(longest) = seen.start_millis.iter().max() {
        println!(
            "  {} new pods got endpoints within {longest} ms, and {starting} are still starting",
            seen.start_millis.len()
        );
    }
    let mut issued_at = seen.issued_at;
    issued_at.retain(|at| *at > changed_at);
    let count = issued_at.len();
    issued_at.push(unix_millis());
    issued_at.sort_unstable();
    let pause = issued_at.windows(2).map(|pair| pair[1] - pair[0]).max();
    println!(
        "  meanwhile {count} certificates: the first after {} ms, then at most {} ms apart",
        issued_at[0] - killed_at,
        pause.unwrap_or_default()
    );
    println!("  elections: {}", testbed.term().await? - term);
    print_memory(testbed)?;

    print_errors(&seen.errors);
    Ok(())
}

fn print_memory(testbed: &Testbed) -> anyhow::Result<()> {
    let mut peaks = Vec::new();
    for controller in &testbed.cluster.controllers {
        peaks.push((proc_stats::peak_memory(controller.pid()?)? * 1_024 / 1_000_000).to_string());
    }
    println!(
        "  peak memory of each controller: {} MB (goal: 2,000)",
        peaks.join(", ")
    );
    Ok(())
}

fn print_errors(errors: &BTreeMap<String, u64>) {
    for (error, count) in errors {
        println!("    {count:>7} x {error}");
    }
}
