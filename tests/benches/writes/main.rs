//! Write benchmark: durable writes through the admin API with 1, 16 and 128 clients, and failover
//! time after the leader is killed, alternating with etcd on the same disk in one run. Run it with
//! `make bench`, with `ETCD` set to etcd's binary.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use maille_tests::cluster::Cluster;
use maille_tests::wait;
use tokio::task::JoinSet;

use crate::subject::{BenchWriter, Subject};

mod subject;
mod etcd;

/// Rounds in which both systems alternate. Results are medians over the rounds.
const ROUNDS: usize = 3;
const LOAD_DURATION: Duration = Duration::from_secs(6);
/// Number of times that the leader is killed.
const KILLS: usize = 10;
/// The same size as in etcd's own benchmark.
const VALUE_BYTES: usize = 256;
/// Number of distinct keys per client.
const KEYS: u64 = 1000;
/// A failover takes less than two seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let program = PathBuf::from(std::env::var_os("ETCD").context("ETCD must name etcd's binary")?);
    let directory = tempfile::tempdir()?;
    let mut subjects = [
        Subject::Maille(Box::new(Cluster::bootstrap(3).await?)),
        Subject::Etcd(etcd::Etcd::start(&program, directory.path()).await?),
    ];
    for clients in [1, 16, 128] {
        compare(&mut subjects, clients).await?;
    }
    println!("\nfailover, ms from kill -9 of the leader to the next acknowledged write");
    for subject in &mut subjects {
        let mut times = Vec::new();
        for _ in 0..KILLS {
            times.push(failover(subject).await?.as_secs_f64() * 1e3);
        }
        times.sort_by(f64::total_cmp);
        let (first, last) = (times[0], times[KILLS - 1]);
        println!(
            "{:<10} {:>6.0} (from {first:.0} to {last:.0})",
            subject.name(),
            times[KILLS / 2]
        );
    }
    Ok(())
}

/// Runs both systems in turn, and prints their medians and the ratio to etcd.
async fn compare(subjects: &mut [Subject; 2], clients: usize) -> anyhow::Result<()> {
    let mut rates = [Vec::new(), Vec::new()];
    let mut latencies = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (index, subject) in subjects.iter_mut().enumerate() {
            let (rate, p50) = load(subject, clients).await?;
            rates[index].push(rate);
            latencies[index].push(p50);
        }
    }
    println!("\n{clients} clients: durable writes/s | p50 ms | relative to etcd");
    let base = median(&mut rates[1]);
    for (index, subject) in subjects.iter().enumerate() {
        let rate = median(&mut rates[index]);
        let p50 = median(&mut latencies[index]);
        println!(
            "{:<10} {rate:>7.0} | {p50:>6.2} | {:.2}",
            subject.name(),
            rate / base
        );
    }
    Ok(())
}

/// Returns acknowledged writes a second, and the median latency in milliseconds.
async fn load(subject: &mut Subject, clients: usize) -> anyhow::Result<(f64, f64)> {
    let leader = subject.leader().await?;
    let mut writers = JoinSet::new();
    let mut ready = Vec::new();
    for _ in 0..clients {
        ready.push(subject.writer(leader).await?);
    }
    let started = Instant::now();
    for (id, writer) in ready.into_iter().enumerate() {
        writers.spawn(write_until(writer, id, started + LOAD_DURATION));
    }
    let mut times = Vec::new();
    while let Some(result) = writers.join_next().await {
        times.extend(result??);
    }
    let rate = times.len() as f64 / started.elapsed().as_secs_f64();
    Ok((rate, median(&mut times)))
}

async fn write_until(
    mut writer: BenchWriter,
    id: usize,
    deadline: Instant,
) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for count in 0_u64.. {
        let started = Instant::now();
        if started >= deadline {
            break;
        }
        let (key, value) = (
            format!("w{id}-{}", count % KEYS),
            format!("{count:0>VALUE_BYTES$}"),
        );
        writer.write(&key, &value).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

async fn failover(subject: &mut Subject) -> anyhow::Result<Duration> {
    let leader = subject.leader().await?;
    let mut survivors = Vec::new();
    for index in subject
        .running()
        .into_iter()
        .filter(|index| *index != leader)
    {
        let mut writer = subject.writer(index).await?;
        writer.write("failover", "before").await?;
        survivors.push(writer);
    }
    subject.kill(leader).await?;
    let started = Instant::now();
    wait::until(
        "a write succeeds after the leader is killed",
        FAILOVER_TIMEOUT,
        async || {
            let mut last = Ok(());
            for writer in &mut survivors {
                let write = writer.write("failover", "after");
                last = match tokio::time::timeout(Duration::from_secs(1), write).await {
                    Ok(Ok(())) => return Ok(()),
                    Ok(other) => other,
                    Err(_) => Err(anyhow::anyhow!("no response within a second")),
                };
            }
            last
        },
    )
    .await?;
    let elapsed = started.elapsed();
    subject.restart(leader)?;
    subject.leader().await?;
    Ok(elapsed)
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
