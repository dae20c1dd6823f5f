//! Ages a mesh by events, and fails if a request does or if a process keeps growing.
//!
//! The run has three parts with the same events. The first takes one controller, the survivor, to
//! its limits. The last must then cost as much as the second. Nothing is paced by the clock.
//!
//! Run it with `make bench ARGS=soak`. `SOAK_CYCLES` shortens each third for a trial.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod verdicts;
mod clock;
mod sites;
mod applies;
mod pods;
mod leadership;
mod disturbances;
mod scrape;
mod disk;
mod monitor;
mod events;
mod limits;
mod usage;
mod sizing;
mod third;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::gateway::{EdgeClient, SteadyLoad};

use crate::disturbances::{CYCLE_ROUNDS, Disturbances};
use crate::monitor::Monitor;
use crate::sites::{SURVIVOR, Sites};
use crate::third::Third;
use crate::usage::UsageLog;
use crate::verdicts::Verdicts;

/// The cycles in each third. Fewer would not rewrite sled's file often enough.
const CYCLES: u64 = 8;
const TIME_LIMIT: Duration = Duration::from_mins(45);
/// The requests a second on each path.
const RATE: u32 = 20;

struct Soak {
    /// The requests on each path, with its description.
    loads: [(&'static str, SteadyLoad); 3],
    monitor: Monitor,
    disturbances: Disturbances,
    sites: Sites,
    started: Instant,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    maille_tests::proc_stats::raise_open_files()?;
    let cycles = std::env::var("SOAK_CYCLES").map_or(Ok(CYCLES), |it| it.parse());
    let cycles = cycles.context("SOAK_CYCLES must be a number")?;
    let mut soak = Soak::start().await?;
    let thirds = [
        soak.run_third("first", cycles).await?,
        soak.run_third("second", cycles).await?,
        soak.run_third("last", cycles).await?,
    ];

    println!();
    let mut verdicts = Verdicts::default();
    for (path, load) in soak.loads {
        let (counts, _) = load.finish().await?;
        println!("{} requests {path}, and none failed", counts.succeeded);
    }
    soak.disturbances.check_effects(&mut verdicts);
    third::check(&thirds, &mut verdicts)?;
    let elapsed = soak.started.elapsed();
    let minutes = elapsed.as_secs_f64() / 60.0;
    verdicts.add(
        elapsed <= TIME_LIMIT,
        format_args!("the run took {minutes:.1} minutes"),
    );
    verdicts.finish()?;
    ensure!(cycles >= CYCLES, "this was a trial; unset SOAK_CYCLES");
    println!("The soak passed");
    Ok(())
}

impl Soak {
    async fn start() -> anyhow::Result<Self> {
        let started = Instant::now();
        let sites = Sites::start().await?;
        println!("The logs are in {}", sites.east.cluster.path().display());
        // A proxy may not repeat a POST that a server could have seen.
        let loads = sites.entries.map(|(path, address)| {
            let client = EdgeClient::http(address);
            (path, SteadyLoad::start(&client, "POST /", RATE))
        });
        let survivor = &sites.east.cluster.controllers[SURVIVOR];
        Ok(Self {
            loads,
            monitor: Monitor::start(survivor, sites.backups()).await?,
            disturbances: Disturbances::start(&sites).await?,
            sites,
            started,
        })
    }

    async fn run_third(&mut self, name: &'static str, cycles: u64) -> anyhow::Result<Third> {
        println!("\nThe {name} third");
        let mut usage = UsageLog::default();
        for _ in 0..cycles {
            for _ in 0..CYCLE_ROUNDS {
                self.disturbances.run_round(&mut self.sites).await?;
                usage.sample(&self.sites)?;
                for (path, load) in &self.loads {
                    let result = load.continue_for(Duration::ZERO).await;
                    result.with_context(|| format!("a request {path} failed"))?;
                }
            }
            let seconds = self.started.elapsed().as_secs();
            println!("  after {seconds:4} s: {}", self.monitor.progress()?);
        }
        let third = Third {
            name,
            cycles,
            survivor: self.monitor.take_period().await?,
            usage,
        };
        third.print()?;
        Ok(third)
    }
}
