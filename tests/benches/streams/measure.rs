//! Measurements for one number of streams: pushes, memory, and the reconnect storm after a kill.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use maille_tests::proc_stats;

use crate::bare::BareServer;
use crate::fixture::{Fixture, TARGET};
use crate::fleet::GeneratorFleet;

/// The results for one number of streams.
pub(crate) struct StreamResults {
    open_s: f64,
    stream_kib: f64,
    push_us: f64,
    generator_us: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    envoys_ms: f64,
    storm_s: f64,
    elections: u64,
}

impl StreamResults {
    pub(crate) const HEADER: &str = "
streams | CPU µs / push  | generator   | ACK p50, ms | p99 | last | all Envoys | RSS KiB / stream  | opened within, s | reconnect and sync, s | elections lost
   goal |             25 |             |             | 600 |      |            |                60 |                  |                    15 |              0";

    pub(crate) fn line(&self, size: usize) -> String {
        format!(
            "{size:>7} | {:>14.1} | {:>11.1} | {:>11.0} | {:>3.0} | {:>4.0} | {:>10.0} | {:>17.1} | {:>16.1} | {:>21.1} | {:>14}",
            self.push_us,
            self.generator_us,
            self.p50_ms,
            self.p99_ms,
            self.max_ms,
            self.envoys_ms,
            self.stream_kib,
            self.open_s,
            self.storm_s,
            self.elections,
        )
    }
}

/// The cost of one change.
struct ChangeCost {
    push_us: f64,
    generator_us: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

/// Opens the streams, changes an endpoint `changes` times, and kills the controller.
pub(crate) async fn run(
    fixture: &mut Fixture,
    size: usize,
    changes: usize,
) -> anyhow::Result<StreamResults> {
    let mut servers: Vec<_> = fixture.cluster.controllers.iter().collect();
    servers.rotate_left(TARGET);
    let servers: Vec<_> = servers.iter().map(|one| one.address("xds")).collect();
    let idle_memory = fixture.memory()?;
    let started = Instant::now();
    let mut fleet = GeneratorFleet::start(&fixture.identity, &servers, size)?;
    fleet.round(0).await?;
    let open_s = started.elapsed().as_secs_f64();
    let memory = fixture.memory()?;
    let mut costs = Vec::new();
    for number in 1..=changes {
        let pid = fixture.pid()?;
        let trigger = async || fixture.change().await.map(drop);
        costs.push(measure_change(pid, trigger, &mut fleet, number).await?);
    }
    let envoys_ms = envoy_latency(fixture).await?;
    fleet.round(changes + 1).await?;
    let (storm_s, elections) = reconnect_storm(fixture, &mut fleet, changes + 2).await?;
    let median = |field: fn(&ChangeCost) -> f64| median(&costs, field);
    Ok(StreamResults {
        open_s,
        stream_kib: memory.saturating_sub(idle_memory) as f64 / size as f64,
        push_us: median(|one| one.push_us),
        generator_us: median(|one| one.generator_us),
        p50_ms: median(|one| one.p50_ms),
        p99_ms: median(|one| one.p99_ms),
        max_ms: median(|one| one.max_ms),
        envoys_ms,
        storm_s,
        elections,
    })
}

/// Measures the bare server, and returns its table row.
pub(crate) async fn bare(fixture: &Fixture, size: usize, changes: usize) -> anyhow::Result<String> {
    let mut server = BareServer::start().await?;
    let pid = server.pid()?;
    let idle_memory = proc_stats::memory(pid)?;
    let mut fleet = GeneratorFleet::start(&fixture.identity, &[server.address], size)?;
    fleet.round(0).await?;
    let stream_kib = proc_stats::memory(pid)?.saturating_sub(idle_memory) as f64 / size as f64;
    let mut costs = Vec::new();
    for number in 1..=changes {
        let trigger = async || server.change().await;
        costs.push(measure_change(pid, trigger, &mut fleet, number).await?);
    }
    let push_us = median(&costs, |one| one.push_us);
    Ok(format!(
        "   bare | {push_us:>14.1} | {:>11} | {:>11} | {:>3} | {:>4} | {:>10} | {stream_kib:>17.1}",
        "", "", "", "", ""
    ))
}

fn median(costs: &[ChangeCost], field: fn(&ChangeCost) -> f64) -> f64 {
    let mut values: Vec<f64> = costs.iter().map(field).collect();
    values.sort_by(f64::total_cmp);
    quantile(&values, 0.5)
}

/// Measures one change, which `trigger` triggers in process `pid`, until all streams have ACKed it.
async fn measure_change(
    pid: u32,
    trigger: impl AsyncFnOnce() -> anyhow::Result<()>,
    fleet: &mut GeneratorFleet,
    number: usize,
) -> anyhow::Result<ChangeCost> {
    let cpu = [proc_stats::cpu(pid)?, fleet.cpu()?];
    let started = unix_us()?;
    trigger().await?;
    let mut times: Vec<f64> = fleet
        .round(number)
        .await?
        .into_iter()
        .map(|at| at.saturating_sub(started) as f64 / 1e3)
        .collect();
    times.sort_by(f64::total_cmp);
    let per_stream_us = |after: Duration, before: Duration| {
        after.saturating_sub(before).as_secs_f64() * 1e6 / times.len() as f64
    };
    Ok(ChangeCost {
        push_us: per_stream_us(proc_stats::cpu(pid)?, cpu[0]),
        generator_us: per_stream_us(fleet.cpu()?, cpu[1]),
        p50_ms: quantile(&times, 0.5),
        p99_ms: quantile(&times, 0.99),
        max_ms: quantile(&times, 1.0),
    })
}

/// Measures the time until the controllers have every Envoy's ACK of a change.
async fn envoy_latency(fixture: &mut Fixture) -> anyhow::Result<f64> {
    let started = Instant::now();
    let index = fixture.change().await?;
    for envoy in &fixture.envoys {
        envoy.wait_for_ack(&fixture.cluster, index).await?;
    }
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

/// Kills the controller and changes an endpoint. Returns the seconds until every stream has the
/// change from another controller, and the elections beyond the one that a leader's death requires.
async fn reconnect_storm(
    fixture: &mut Fixture,
    fleet: &mut GeneratorFleet,
    number: usize,
) -> anyhow::Result<(f64, u64)> {
    let survivor = TARGET + 1;
    let before = fixture.cluster.status(survivor).await?;
    let started = unix_us()?;
    fixture.cluster.kill(TARGET).await?;
    fixture.cluster.ready().await?;
    fixture.change().await?;
    let times = fleet.round(number).await?;
    let last = times.into_iter().max().unwrap_or(started);
    let after = fixture.cluster.status(survivor).await?;
    let expected = u64::from(before.leader == fixture.cluster.controllers[TARGET].name);
    fixture.cluster.start(TARGET)?;
    fixture.cluster.ready().await?;
    let extra_elections = (after.term - before.term).saturating_sub(expected);
    Ok(((last - started) as f64 / 1e6, extra_elections))
}

fn quantile(sorted: &[f64], q: f64) -> f64 {
    sorted[((sorted.len() - 1) as f64 * q) as usize]
}

fn unix_us() -> anyhow::Result<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros();
    Ok(u64::try_from(now)?)
}
