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

/// The numbers of clients, each with the goal for Maille's write rate relative to etcd's.
const LOADS: [(usize, f64); 3] = [(1, 1.1), (16, 1.5), (128, 1.5)];
/// Rounds in which both systems alternate. Results are medians over the rounds.
const ROUNDS: usize = 3;
const LOAD_DURATION: Duration = Duration::from_secs(6);
/// Number of times that the leader is killed.
const KILLS: usize = 10;
/// The limit on the median failover. `maille dev --check` only warns above it.
const MAX_FAILOVER_MILLIS: f64 = 800.0;
/// The same size as in etcd's own benchmark.
const VALUE_BYTES: usize = 256;
/// Number of distinct keys per client.
const KEYS: u64 = 100;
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
    println!("        | durable writes a second  | CPU per write, µs   | p50, ms");
    println!("clients | maille   etcd ratio goal | maille   etcd ratio | maille   etcd");
    for (clients, goal) in LOADS {
        compare(&mut subjects, clients, goal).await?;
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
        anyhow::ensure!(
            !matches!(subject, Subject::Maille(_)) || times[KILLS / 2] <= MAX_FAILOVER_MILLIS,
            "the median failover is above {MAX_FAILOVER_MILLIS} ms"
        );
    }
    Ok(())
}

/// The result of one round of one system.
struct LoadResult {
    /// Acknowledged writes a second.
    rate: f64,
    p50_millis: f64,
    /// The CPU time of all three members for each write.
    cpu_micros: f64,
}

/// Runs both systems in turn, and prints their medians and the ratios to etcd.
async fn compare(subjects: &mut [Subject; 2], clients: usize, goal: f64) -> anyhow::Result<()> {
    let mut rounds = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (subject, results) in subjects.iter_mut().zip(&mut rounds) {
            results.push(load(subject, clients).await?);
        }
    }
    let medians = |figure: fn(&LoadResult) -> f64| {
        let values = |results: &Vec<_>| results.iter().map(figure).collect::<Vec<_>>();
        rounds
            .each_ref()
            .map(|results| median(&mut values(results)))
    };
    let with_ratio =
        |[maille, etcd]: [f64; 2]| format!("{maille:>6.0} {etcd:>6.0} {:>5.2}", maille / etcd);
    let rates = with_ratio(medians(|result| result.rate));
    let cpu = with_ratio(medians(|result| result.cpu_micros));
    let [maille, etcd] = medians(|result| result.p50_millis);
    println!("{clients:>7} | {rates} {goal:>4} | {cpu} | {maille:>6.2} {etcd:>6.2}");
    Ok(())
}

async fn load(subject: &mut Subject, clients: usize) -> anyhow::Result<LoadResult> {
    let leader = subject.leader().await?;
    let mut writers = JoinSet::new();
    let mut ready = Vec::new();
    for _ in 0..clients {
        ready.push(subject.writer(leader).await?);
    }
    let (cpu_before, started) = (subject.cpu()?, Instant::now());
    for (id, writer) in ready.into_iter().enumerate() {
        writers.spawn(write_until(writer, id, started + LOAD_DURATION));
    }
    let mut times = Vec::new();
    while let Some(result) = writers.join_next().await {
        times.extend(result??);
    }
    let (writes, elapsed) = (times.len() as f64, started.elapsed());
    let cpu = subject.cpu()?.saturating_sub(cpu_before);
    Ok(LoadResult {
        rate: writes / elapsed.as_secs_f64(),
        p50_millis: median(&mut times),
        cpu_micros: cpu.as_secs_f64() * 1e6 / writes,
    })
}

async fn write_until(
    mut writer: BenchWriter,
    id: usize,
    deadline: Instant,
) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    // Values must differ from those of earlier rounds, or Maille would find the objects unchanged.
    let first_value = u64::from(rand::random::<u32>());
    for count in 0_u64.. {
        let started = Instant::now();
        if started >= deadline {
            break;
        }
        let key = format!("w{id}-{}", count % KEYS);
        let value = format!("{:0>VALUE_BYTES$}", first_value + count);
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
