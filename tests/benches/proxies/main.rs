//! Proxy benchmark: CPU per 1,000 requests through a pair of sidecars over mTLS, alternating with
//! pairs of a bare relay, Envoy and HAProxy in one run. It then counts instructions and system
//! calls, and measures the optional features. Run it with `make bench ARGS=proxies`.
//!
//! - `BASELINE_PROXY` names older `maille-proxy` binaries, separated by `:`, to compare with.
//! - `CASES` limits the run to some rows of the table, `counts`, `baseline` or `features`.
//! - `PEERS` limits the peers to `envoy` or `haproxy`. The bare relay always runs.
//! - `TRAINING` measures nothing, and only sends the loads of profile-guided optimization.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::path::Path;
use std::time::Duration;

use maille_tests::backend::{self, Backend};
use maille_tests::binaries::Binaries;
use maille_tests::opaque;

use crate::cases::{Case, is_selected};
use crate::pair::{Addresses, ProxyPair};

mod cases;
mod certificates;
mod counts;
mod envoy;
mod features;
mod haproxy;
mod maille;
mod pair;
mod relay;
mod training;

/// Rounds in which the pairs alternate. They are short, because the machine's speed drifts.
const ROUNDS: usize = 9;
const LOAD_DURATION: Duration = Duration::from_millis(500);
/// Reopens the upstream connections that a pair has closed while the others ran.
const WARM_UP: Duration = Duration::from_millis(50);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let http = Backend::start("bench", "127.0.0.1:0".parse()?).await?;
    let backend = Addresses {
        http1: http.address(),
        grpc: http.address(),
        tcp: opaque::serve(backend::echo_nonzero).await?,
    };
    if std::env::var_os("TRAINING").is_some() {
        return training::run(backend).await;
    }
    let mut cases = cases::ALL.to_vec();
    cases.retain(|case| is_selected("CASES", case.name));
    if !cases.is_empty() {
        print_table(&cases, directory.path(), backend).await?;
    }
    if is_selected("CASES", "counts") {
        counts::run(directory.path(), backend).await?;
    }
    features::run(directory.path(), backend).await
}

async fn print_table(cases: &[Case], directory: &Path, backend: Addresses) -> anyhow::Result<()> {
    certificates::write(directory)?;
    let maille = maille::start(backend, "", None).await?;
    println!(
        "maille: ready {:.0} ms after startup, median of {} starts",
        maille.ready_millis,
        maille::STARTS
    );
    let mut pairs = vec![maille.pair, relay::start(directory, backend)?];
    if is_selected("PEERS", "envoy") {
        pairs.push(envoy::start(&Binaries::get().envoy(), directory, backend)?);
    }
    if is_selected("PEERS", "haproxy") {
        pairs.push(haproxy::start(directory, backend)?);
    }
    for pair in &pairs {
        let protocols = [cases::HTTP1, cases::GRPC, cases::TCP];
        pair.wait_until_ready(&protocols).await?;
        println!("{:<14} idle RSS {} KiB", pair.name, pair.memory()?);
    }
    println!("\nCPU ms per 1,000 requests (requests a second), medians of {ROUNDS} rounds");
    let names = pairs.iter().map(|pair| format!("{:>18}", pair.name));
    let peers = pairs[1..]
        .iter()
        .map(|it| format!("{:>14}", format!("/ {}", it.name)));
    println!("{:14}{}", "", String::from_iter(names.chain(peers)));
    for case in cases {
        print_row(&pairs, *case).await?;
    }
    Ok(())
}

/// Runs one load on the pairs in turn. Maille's ratio to each peer is the median of the rounds'.
async fn print_row(pairs: &[ProxyPair], case: Case) -> anyhow::Result<()> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut samples = Vec::new();
        for pair in pairs {
            pair.measure(case, WARM_UP).await?;
            samples.push(pair.measure(case, LOAD_DURATION).await?);
        }
        rounds.push(samples);
    }
    let cells = (0..pairs.len()).map(|pair| {
        let cpu = median(rounds.iter().map(|round| round[pair].cpu_millis));
        let rate = median(rounds.iter().map(|round| round[pair].rate));
        format!("{:>18}", format!("{cpu:.1} ({rate:.0})"))
    });
    let ratios = (1..pairs.len()).map(|peer| {
        let ratios = rounds
            .iter()
            .map(|it| it[0].cpu_millis / it[peer].cpu_millis);
        format!("{:>14.2}", median(ratios))
    });
    println!("{:14}{}", case.name, String::from_iter(cells.chain(ratios)));
    Ok(())
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
