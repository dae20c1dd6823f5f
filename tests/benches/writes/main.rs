//! Write benchmark: durable writes through the admin API with 1, 16 and 128 clients, and failover
//! time after the leader is killed, alternating with etcd on the same disk in one run. Run it with
//! `make bench`, with `ETCD` set to etcd's binary.
//!
//! These variables shorten it: `CLIENTS=16,128`, `ROUNDS`, `LOAD_SECONDS` and `KILLS`, which may
//! be 0. `POLICY=0` omits the `AuthorizationPolicy` of the written workloads. With `RELABEL=1`, each
//! write also changes a label, so that the controller plans a policy handover.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use maille_tests::cluster::Cluster;
use maille_tests::wait;
use tokio::task::JoinSet;

use crate::subject::{BenchWriter, Subject};

mod subject;
mod etcd;

/// The numbers of concurrent clients.
const CLIENTS: &str = "1,16,128";
/// Rounds in which both systems alternate. Results are medians over the rounds.
const ROUNDS: usize = 3;
const LOAD_SECONDS: usize = 6;
/// Number of times that the leader is killed.
const KILLS: usize = 10;
/// The limit on the median failover. `maille dev --check` only warns above it.
const MAX_FAILOVER_MILLIS: f64 = 800.0;
/// Short enough to rule out an election timeout, and three times a transfer on an idle machine.
const MAX_GRACEFUL_FAILOVER: Duration = Duration::from_millis(700);
/// The same size as in etcd's own benchmark.
const VALUE_BYTES: usize = 256;
/// Number of distinct keys per client.
const KEYS: u64 = 100;
/// A failover takes less than two seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// With this policy, Maille checks whether each write takes protection away.
const POLICY: &str = "
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: closed, namespace: bench}
spec: {action: Deny, rules: [{}]}";

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let program = PathBuf::from(std::env::var_os("ETCD").context("ETCD must name etcd's binary")?);
    let loads = std::env::var("CLIENTS").unwrap_or_else(|_| CLIENTS.to_owned());
    let loads: Result<Vec<NonZeroUsize>, _> = loads.split(',').map(str::parse).collect();
    let loads = loads.context("CLIENTS must list positive numbers, such as 16,128")?;
    let rounds = number("ROUNDS", ROUNDS, 1)?;
    let duration = Duration::from_secs(number("LOAD_SECONDS", LOAD_SECONDS, 1)? as u64);
    let kills = number("KILLS", KILLS, 0)?;
    let directory = tempfile::tempdir()?;
    let cluster = Cluster::bootstrap(3).await?;
    if number("POLICY", 1, 0)? > 0 {
        cluster.apply(POLICY).await?;
        println!("a policy covers the written workloads");
    }
    if number("RELABEL", 0, 0)? > 0 {
        println!("each write changes a label");
    }
    let mut subjects = [
        Subject::Maille(Box::new(cluster)),
        Subject::Etcd(etcd::Etcd::start(&program, directory.path()).await?),
    ];
    println!("medians of {rounds} rounds of {duration:?}");
    println!("        | writes a second     | CPU per write, µs   | p50, ms");
    println!("clients | maille   etcd ratio | maille   etcd ratio | maille   etcd");
    for clients in loads {
        compare(&mut subjects, clients.get(), rounds, duration).await?;
    }
    if kills == 0 {
        return Ok(());
    }
    println!("\nfailover, ms from kill -9 of the leader to the next acknowledged write");
    for subject in &mut subjects {
        let mut times = Vec::new();
        for _ in 0..kills {
            times.push(failover(subject, Subject::kill).await?.as_secs_f64() * 1e3);
        }
        times.sort_by(f64::total_cmp);
        let (first, last) = (times[0], times[kills - 1]);
        println!(
            "{:<10} {:>6.0} (from {first:.0} to {last:.0})",
            subject.name(),
            times[kills / 2]
        );
        anyhow::ensure!(
            !matches!(subject, Subject::Maille(_)) || times[kills / 2] <= MAX_FAILOVER_MILLIS,
            "the median failover is above {MAX_FAILOVER_MILLIS} ms"
        );
    }
    let [maille, _] = &mut subjects;
    let graceful = failover(maille, Subject::stop).await?;
    println!("maille after a graceful stop: {} ms", graceful.as_millis());
    anyhow::ensure!(
        graceful < MAX_GRACEFUL_FAILOVER,
        "writes stalled for {graceful:?} after a graceful stop"
    );
    Ok(())
}

/// Reads a number from an environment variable.
fn number(name: &str, default: usize, min: usize) -> anyhow::Result<usize> {
    let value = std::env::var(name).map_or(Some(default), |it| it.parse().ok());
    let value = value.filter(|it| *it >= min);
    value.with_context(|| format!("{name} must be a whole number of at least {min}"))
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
async fn compare(
    subjects: &mut [Subject; 2],
    clients: usize,
    round_count: usize,
    duration: Duration,
) -> anyhow::Result<()> {
    let mut rounds = [Vec::new(), Vec::new()];
    for _ in 0..round_count {
        for (subject, results) in subjects.iter_mut().zip(&mut rounds) {
            results.push(load(subject, clients, duration).await?);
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

    println!("{clients:>7} | {rates} | {cpu} | {maille:>6.2} {etcd:>6.2}");
    Ok(())
}

async fn load(
    subject: &mut Subject,
    clients: usize,
    duration: Duration,
) -> anyhow::Result<LoadResult> {
    let leader = subject.current_leader().await?;
    let mut writers = JoinSet::new();
    let mut ready = Vec::new();
    for _ in 0..clients {
        ready.push(subject.writer(leader).await?);
    }
    let (cpu_before, started) = (subject.cpu()?, Instant::now());
    for (id, writer) in ready.into_iter().enumerate() {
        writers.spawn(write_until(writer, id, started + duration));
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

async fn failover(
    subject: &mut Subject,
    stop: impl AsyncFn(&mut Subject, usize) -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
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
    stop(subject, leader).await?;
    let started = Instant::now();
    wait::until(
        "a write succeeds after the leader has exited",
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
