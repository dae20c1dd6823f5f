//! Incident benchmark: failed requests and p99 latency while replicas, readers or the network
//! misbehave, directly and through the sidecars of Maille, Envoy and HAProxy. Run it as root with
//! `make bench ARGS=incidents`. It fails if Maille misses a bound.
//!
//! `CASES` selects incidents of the [`catalog`], separated by commas. The baseline always runs.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use anyhow::Context;
use futures_util::future::try_join_all;
use maille_tests::hosts::{run_in_netns, start_network};
use maille_tests::{proc_stats, tier};

use crate::catalog::{BASELINE, BATCHES};
use crate::comparison::settings;
use crate::incident::Traffic;
use crate::report::Report;
use crate::testbed::Testbed;

#[path = "../proxies/certificates.rs"]
mod certificates;
#[path = "../comparison/mod.rs"]
#[allow(dead_code, reason = "the other benchmarks use the rest")]
mod comparison;
mod contender;
mod socket;
mod exchange;
mod incident;
mod catalog;
mod report;
mod peers;
mod testbed;
mod requests;
mod streams;

fn main() {
    run_in_netns(run());
}

async fn run() -> anyhow::Result<()> {
    let names = BATCHES
        .iter()
        .copied()
        .flatten()
        .map(|incident| incident.name);
    settings::validate("CASES", &Vec::from_iter(names))?;
    settings::print_versions("haproxy", &peers::haproxy_program()).await?;
    proc_stats::raise_open_files()?;
    let seed = tier::seed("INCIDENTS_SEED");
    let cluster = start_network().await?;
    certificates::write(cluster.path())?;

    let mut host_numbers = 2..u8::MAX;
    let mut report = Report::print_heading();
    for batch in BATCHES {
        // All processes of a batch start first, so that none disturbs a measurement.
        let mut selected = Vec::new();
        for incident in *batch {
            if incident.name == BASELINE || settings::is_selected("CASES", incident.name) {
                let testbed = Testbed::start(&cluster, incident, &mut host_numbers).await;
                selected.push((incident, testbed.context(incident.name)?));
            }
        }
        let runs = selected.iter().map(async |(incident, testbed)| {
            let outcomes = match &incident.traffic {
                Traffic::Requests(load) => requests::run(testbed, load, seed).await,
                Traffic::Streams(load) => streams::run(testbed, load).await,
            };
            outcomes.context(incident.name)
        });
        for ((incident, _), outcomes) in selected.iter().zip(try_join_all(runs).await?) {
            report.print_row(incident, &outcomes);
        }
    }
    report.finish()
}
