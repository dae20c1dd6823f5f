//! Two hours of traffic through a mesh that never rests: five-minute certificates, workloads and
//! pods that are replaced, policy changes, taps, a gateway, a peering, and a controller that is
//! killed every five minutes. Fails if a request does, or if a process keeps growing.
//!
//! Run it with `make bench ARGS=soak`. `SOAK_MINUTES` changes its length.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod sites;
mod disturbances;
mod usage;

use std::time::Duration;

use anyhow::Context;
use maille_tests::gateway::{EdgeClient, SteadyLoad};
use tokio::time::{Instant, MissedTickBehavior};

use crate::disturbances::Disturbances;
use crate::sites::Sites;
use crate::usage::UsageLog;

/// Growth is measured from the middle of the second quarter. The statistics take until then, about
/// 45 minutes, to reach their limit.
const MINUTES: u64 = 120;
/// The requests a second on each path.
const RATE: u32 = 20;
/// The seconds between two samples of the processes' usage.
const SAMPLE_SECONDS: u64 = 10;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    maille_tests::proc_stats::raise_open_files()?;
    let minutes = std::env::var("SOAK_MINUTES").map_or(Ok(MINUTES), |it| it.parse());
    let duration = Duration::from_secs(minutes.context("SOAK_MINUTES must be a number")? * 60);
    let mut sites = Sites::start().await?;
    println!("The logs are in {}", sites.east.cluster.path().display());
    let mut disturbances = Disturbances::new(&sites);
    // A proxy may not repeat a POST that a server could have seen.
    let loads = sites.entries.map(|(path, address)| {
        (
            path,
            SteadyLoad::start(&EdgeClient::http(address), "POST /", RATE),
        )
    });

    let (started, mut usage) = (Instant::now(), UsageLog::default());
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut done = 0;
    while started.elapsed() < duration {
        ticks.tick().await;
        // Steps that take longer than a second must not delay the later ones.
        while done < started.elapsed().as_secs() {
            done += 1;
            disturbances.step(&mut sites, done).await?;
            if done % SAMPLE_SECONDS == 0 {
                usage.sample(&sites, Duration::from_secs(done)).await?;
            }
        }
        for (path, load) in &loads {
            let result = load.continue_for(Duration::ZERO).await;
            result.with_context(|| format!("a request {path} failed after {done} s"))?;
        }
    }

    for (path, load) in loads {
        let (counts, _) = load.finish().await?;
        println!("{} requests {path}, and none failed", counts.succeeded);
    }
    disturbances.report()?;
    usage.report(duration)
}
