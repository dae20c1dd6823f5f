//! Endpoint propagation latency, and the cost of a request with and without sidecars.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use crate::quantile;
use crate::table::{note, row};
use crate::testbed::{EndpointSwap, Testbed};

/// Number of endpoint changes measured.
const CHANGES: usize = 50;
/// Number of top CPU consumers listed.
const BUSIEST: usize = 6;
/// Requests a second.
const RATE: u32 = 200;
const LOAD_DURATION: Duration = Duration::from_secs(10);
/// Rounds in which the plain and the meshed side alternate.
const ROUNDS: usize = 3;

/// Measures how soon new endpoints get calls.
pub(crate) async fn endpoint_latency(side: &mut Testbed, suffix: &str) -> anyhow::Result<()> {
    // Flush dirty pages first. The controllers fsync their commits (etcd here does not), and an
    // fsync takes a third of a second if it queues behind the writeback of the pods' startup, 30 s
    // later.
    tokio::task::spawn_blocking(rustix::fs::sync).await?;
    let before = side.retry_counts().await?;
    let mut swaps = Vec::new();
    for _ in 0..CHANGES {
        swaps.push(side.swap_endpoint().await?);
    }
    let after = side.retry_counts().await?;
    let listed: Vec<_> = swaps.iter().map(|swap| swap.since_listed).collect();
    let changed: Vec<_> = swaps.iter().map(|swap| swap.since_changed).collect();
    let format_ms = |times: &[Duration], q| format!("{:.0} ms", quantile(times, q));
    row(
        &format!(
            "time from listing a new endpoint to its first response{suffix}, p50 of {CHANGES}"
        ),
        &format_ms(&listed, 0.5),
        "20 ms",
        "16 to 26 ms",
    );
    row("  p99", &format_ms(&listed, 0.99), "60 ms", "");
    note(&slowest(&swaps));
    note(&format!(
        "in total, {} requests were retried and {} xDS streams reconnected",
        after.retries - before.retries,
        after.streams - before.streams,
    ));
    row(
        &format!(
            "  measured from the change itself, p50 (p99 {})",
            format_ms(&changed, 0.99)
        ),
        &format_ms(&changed, 0.5),
        "",
        "",
    );
    Ok(())
}

/// Describes the slowest change, to distinguish a late update, a slow connection and a busy
/// machine.
fn slowest(swaps: &[EndpointSwap]) -> String {
    let slowest = (1..).zip(swaps).max_by_key(|(_, swap)| swap.since_listed);
    let Some((number, swap)) = slowest else {
        return String::new();
    };
    let (latency, before) = (swap.first.latency, swap.first.longest_before);
    let stalled = match swap.stalled {
        Some([cpu, disk]) => {
            format!("; tasks stalled for {cpu:.0?} on CPU and {disk:.0?} on I/O")
        }
        None => String::new(),
    };
    let mut cpu_by_program: Vec<_> = swap.cpu_used.iter().collect();
    cpu_by_program.sort_by_key(|(_, time)| Reverse(**time));
    let cpu_by_program = cpu_by_program.iter().take(BUSIEST);
    let cpu_by_program: Vec<_> = cpu_by_program
        .map(|(program, time)| format!("{program} {time:.0?}"))
        .collect();
    let (passed_over, cpu_by_program) = (swap.missed_calls, cpu_by_program.join(", "));
    format!(
        "the slowest was change {number}: its first request took {latency:.0?}, the slowest \
         earlier request took {before:.0?}, and other endpoints served {passed_over} requests \
         after it was listed{stalled}; most CPU time was used by {cpu_by_program}"
    )
}

/// Measures the overhead of two sidecars per request.
pub(crate) async fn request_overhead(
    plain: &mut Testbed,
    meshed: &mut Testbed,
) -> anyhow::Result<()> {
    let mut medians = [Vec::new(), Vec::new()];
    let mut cpu = Duration::ZERO;
    let mut requests = 0;
    for _ in 0..ROUNDS {
        medians[0].push(quantile(&request_latencies(plain).await?, 0.5));
        let before = meshed.cpu()?;
        let times = request_latencies(meshed).await?;
        // The sum can shrink, because it omits threads that have exited.
        cpu += meshed.cpu()?.saturating_sub(before);
        requests += times.len();
        medians[1].push(quantile(&times, 0.5));
    }
    let [plain, meshed] = medians.map(|mut values| {
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    });
    row(
        &format!(
            "latency added by both sidecars at {RATE} requests/s ({plain:.2} ms without), p50"
        ),
        &format!("{:.2} ms", meshed - plain),
        "0.6 ms",
        "1.1 ms",
    );
    row(
        "  CPU time of both sidecars per request",
        &format!("{:.2} ms", cpu.as_secs_f64() * 1e3 / requests as f64),
        "",
        "0.98 ms",
    );
    Ok(())
}

/// Sends the load and returns the latency of each request.
pub(crate) async fn request_latencies(side: &mut Testbed) -> anyhow::Result<Vec<Duration>> {
    let mut tick = tokio::time::interval(Duration::from_secs(1) / RATE);
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < LOAD_DURATION {
        tick.tick().await;
        let sent = Instant::now();
        side.caller.call().await?;
        times.push(sent.elapsed());
    }
    Ok(times)
}
