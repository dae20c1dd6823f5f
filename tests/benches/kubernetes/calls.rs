//! From a new endpoint until it is called, and what a request's way costs, with and without sidecars.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use crate::quantile;
use crate::table::{note, row};
use crate::testbed::{Side, Turn};

/// New endpoints that are waited for.
const CHANGES: usize = 50;
/// So many of the programs are named that used the processors most.
const BUSIEST: usize = 6;
/// Requests a second, and for how long.
const RATE: u32 = 200;
const LOAD: Duration = Duration::from_secs(10);
/// Both sides take turns.
const ROUNDS: usize = 3;

/// How soon new endpoints are called.
pub(crate) async fn changes(side: &mut Side, whose: &str) -> anyhow::Result<()> {
    // The controllers sync what they agree on, and etcd does not here. What was written when the pods began would go to the same disk half a minute later,
    // and a sync behind it takes a third of a second.
    tokio::task::spawn_blocking(rustix::fs::sync).await?;
    let before = side.troubles().await?;
    let mut turns = Vec::new();
    for _ in 0..CHANGES {
        turns.push(side.turn().await?);
    }
    let after = side.troubles().await?;
    let listed: Vec<_> = turns.iter().map(|turn| turn.since_listed).collect();
    let changed: Vec<_> = turns.iter().map(|turn| turn.since_changed).collect();
    let figure = |times: &[Duration], share| format!("{:.0} ms", quantile(times, share));
    row(
        &format!("a new endpoint answers once Kubernetes lists it{whose}, p50 of {CHANGES}"),
        &figure(&listed, 0.5),
        "20 ms",
        "16 to 26 ms",
    );
    row("  p99", &figure(&listed, 0.99), "60 ms", "");
    note(&slowest(&turns));
    note(&format!(
        "during all of them {} requests were sent once more, {} streams to controllers opened anew",
        after.repeated - before.repeated,
        after.streams - before.streams,
    ));
    row(
        &format!(
            "  since the change itself, p50 (p99 {})",
            figure(&changed, 0.99)
        ),
        &figure(&changed, 0.5),
        "",
        "",
    );
    Ok(())
}

/// What is known of the slowest one: late news, a slow connection and a busy machine look alike from afar.
fn slowest(turns: &[Turn]) -> String {
    let slowest = (1..).zip(turns).max_by_key(|(_, turn)| turn.since_listed);
    let Some((number, turn)) = slowest else {
        return String::new();
    };
    let (took, before) = (turn.first.took, turn.first.longest_before);
    let stalled = match turn.stalled {
        Some([cpu, disk]) => {
            format!(
                "; meanwhile somebody waited {cpu:.0?} for a processor and {disk:.0?} for a disk"
            )
        }
        None => String::new(),
    };
    let mut used: Vec<_> = turn.used.iter().collect();
    used.sort_by_key(|(_, time)| Reverse(**time));
    let used = used.iter().take(BUSIEST);
    let used: Vec<_> = used
        .map(|(program, time)| format!("{program} {time:.0?}"))
        .collect();
    let (passed_over, used) = (turn.passed_over, used.join(", "));
    format!(
        "the slowest was number {number}: its first call took {took:.0?}, the longest before {before:.0?}, and others had answered {passed_over} since it was \
         listed{stalled}; most CPU time was used by {used}"
    )
}

/// What two sidecars add to a request.
pub(crate) async fn load(plain: &mut Side, meshed: &mut Side) -> anyhow::Result<()> {
    let mut halves = [Vec::new(), Vec::new()];
    let mut cpu = Duration::ZERO;
    let mut requests = 0;
    for _ in 0..ROUNDS {
        halves[0].push(quantile(&requests_of(plain).await?, 0.5));
        let before = meshed.cpu()?;
        let times = requests_of(meshed).await?;
        // A thread that has ended since takes its time with it.
        cpu += meshed.cpu()?.saturating_sub(before);
        requests += times.len();
        halves[1].push(quantile(&times, 0.5));
    }
    let [plain, meshed] = halves.map(|mut all| {
        all.sort_by(f64::total_cmp);
        all[ROUNDS / 2]
    });
    row(
        &format!(
            "a request takes longer by two sidecars, {RATE} a second ({plain:.2} ms without), p50"
        ),
        &format!("{:.2} ms", meshed - plain),
        "0.6 ms",
        "1.1 ms",
    );
    row(
        "  CPU of both for one",
        &format!("{:.2} ms", cpu.as_secs_f64() * 1e3 / requests as f64),
        "",
        "0.98 ms",
    );
    Ok(())
}

/// How long each request took.
async fn requests_of(side: &mut Side) -> anyhow::Result<Vec<Duration>> {
    let mut tick = tokio::time::interval(Duration::from_secs(1) / RATE);
    let begun = Instant::now();
    let mut times = Vec::new();
    while begun.elapsed() < LOAD {
        tick.tick().await;
        let sent = Instant::now();
        side.caller.call().await?;
        times.push(sent.elapsed());
    }
    Ok(times)
}
