//! Proxy benchmark: CPU per 1,000 requests through a pair of sidecars over mTLS, alternating with
//! an Envoy pair and a bare relay pair in one run. Run it with `make bench`, with `ENVOY` set to
//! Envoy's binary. It then measures the optional features. If `BASELINE_PROXY` names an older
//! `maille-proxy`, it also compares this build with that one.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use maille_tests::backend::Backend;
use maille_tests::load::{Load, LoadProtocol, LoadReport};

use crate::pair::ProxyPair;

mod certificates;
mod envoy;
mod features;
mod maille;
mod pair;
mod relay;

/// Rounds in which the pairs alternate. Results are medians over the rounds.
const ROUNDS: usize = 5;
const LOAD_DURATION: Duration = Duration::from_secs(3);
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// One measurement of one pair under one load.
#[derive(Clone, Copy)]
struct Sample {
    cpu_millis: f64,
    rate: f64,
    p50: f64,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let envoy = PathBuf::from(std::env::var_os("ENVOY").context("ENVOY must name Envoy's binary")?);
    let directory = tempfile::tempdir()?;
    certificates::write(directory.path())?;
    let backend = Backend::start("bench", "127.0.0.1:0".parse()?).await?;
    let maille = maille::start(backend.address(), "", None).await?;
    println!(
        "maille: ready {:.0} ms after startup, median of {} starts",
        maille.ready_millis,
        maille::STARTS
    );
    let pairs = vec![
        envoy::start(&envoy, directory.path(), backend.address())?,
        maille.pair,
        relay::start(directory.path(), backend.address())?,
    ];
    for pair in &pairs {
        wait_until_ready(pair).await?;
        println!("{:<12} idle RSS {} KiB", pair.name, pair.memory()?);
    }
    for kind in [LoadProtocol::Http1, LoadProtocol::Grpc] {
        for workers in [16, 128] {
            compare(&pairs, kind, workers).await?;
        }
    }
    drop(pairs);
    features::run(directory.path(), backend.address()).await
}

/// Runs one load on the pairs in turn, and prints their medians and CPU ratio to Envoy.
async fn compare(pairs: &[ProxyPair], kind: LoadProtocol, workers: usize) -> anyhow::Result<()> {
    let mut samples: Vec<Vec<Sample>> = vec![Vec::new(); pairs.len()];
    for _ in 0..ROUNDS {
        for (pair, samples) in pairs.iter().zip(&mut samples) {
            samples.push(measure(pair, kind, workers, LOAD_DURATION).await?);
        }
    }
    println!(
        "\n{kind:?}, concurrency {workers}: CPU ms per 1,000 requests | requests/s | p50 µs | CPU relative to Envoy"
    );
    let base = median(&samples[0], |sample| sample.cpu_millis);
    for (pair, samples) in pairs.iter().zip(&samples) {
        let cpu = median(samples, |sample| sample.cpu_millis);
        println!(
            "{:<12} {cpu:>8.1} | {:>9.0} | {:>7.0} | {:.2}",
            pair.name,
            median(samples, |sample| sample.rate),
            median(samples, |sample| sample.p50),
            cpu / base,
        );
    }
    Ok(())
}

async fn measure(
    pair: &ProxyPair,
    kind: LoadProtocol,
    workers: usize,
    time: Duration,
) -> anyhow::Result<Sample> {
    let before = pair.cpu()?;
    let report = send(pair, kind, workers, time).await?;
    let spent = pair.cpu()?.saturating_sub(before);
    anyhow::ensure!(
        report.failed == 0,
        "{}: {} of {} requests failed",
        pair.name,
        report.failed,
        report.failed + report.succeeded
    );
    Ok(Sample {
        cpu_millis: spent.as_secs_f64() * 1e6 / report.succeeded as f64,
        rate: report.rate(),
        p50: report.quantile(0.5).into(),
    })
}

async fn send(
    pair: &ProxyPair,
    kind: LoadProtocol,
    workers: usize,
    time: Duration,
) -> anyhow::Result<LoadReport> {
    let address = match kind {
        LoadProtocol::Http1 => pair.http1,
        LoadProtocol::Grpc => pair.grpc,
    };
    let authority = pair.authority.clone();
    Load {
        kind,
        workers,
        duration: time,
        address,
        authority,
        token: pair.token.clone(),
    }
    .run()
    .await
}

/// Waits until the pair serves both protocols.
async fn wait_until_ready(pair: &ProxyPair) -> anyhow::Result<()> {
    let ready = async {
        for kind in [LoadProtocol::Http1, LoadProtocol::Grpc] {
            loop {
                let report = send(pair, kind, 1, Duration::from_millis(50)).await;
                if report.is_ok_and(|report| report.succeeded > 0 && report.failed == 0) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    tokio::time::timeout(READY_TIMEOUT, ready)
        .await
        .with_context(|| format!("{} does not respond", pair.name))
}

fn median(samples: &[Sample], field: impl Fn(&Sample) -> f64) -> f64 {
    let mut values: Vec<f64> = samples.iter().map(field).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
