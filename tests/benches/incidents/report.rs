//! The table of results, in Markdown, and the check of Maille's bounds.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, timeout_at};

use crate::catalog::BASELINE;
use crate::comparison::table::quantile;
use crate::contender::Contender;
use crate::incident::{Bound, Incident, Traffic};

/// Two equal contenders' failure counts differ by more standard deviations once in 700 runs.
const FAILURE_NOISE: f64 = 3.0;
/// The noise of a p99: a fraction for queues and timers, and a few time slices of the scheduler.
const RELATIVE_NOISE: f64 = 0.1;
const NOISE_MILLIS: f64 = 10.0;
/// A run does not count if 1% of the direct requests start later, for lack of CPU time.
const MAX_LAG_MILLIS: f64 = 50.0;

/// The result of one request or stream.
pub(crate) struct Completion {
    /// The time by which the request started late.
    lag: Duration,
    latency: Duration,
    result: anyhow::Result<()>,
}

impl Completion {
    /// Runs a request that was due at `start`, and cancels it after `timeout`.
    pub(crate) async fn measure(
        start: Instant,
        timeout: Duration,
        request: impl Future<Output = anyhow::Result<()>>,
    ) -> Completion {
        let lag = start.elapsed();
        let result = timeout_at(start + timeout, request).await;
        Completion {
            lag,
            latency: start.elapsed(),
            result: result.unwrap_or_else(|elapsed| Err(elapsed.into())),
        }
    }
}

/// The results of one contender in one incident.
pub(crate) struct Outcome(pub(crate) Vec<Completion>);

impl Outcome {
    fn errors(&self) -> impl Iterator<Item = &anyhow::Error> {
        self.0
            .iter()
            .filter_map(|request| request.result.as_ref().err())
    }

    fn failed(&self) -> f64 {
        self.errors().count() as f64
    }

    /// Returns the p99 in milliseconds. It includes the time that failed requests took.
    fn p99(&self) -> f64 {
        self.p99_of(|request| request.latency)
    }

    fn p99_of(&self, time: fn(&Completion) -> Duration) -> f64 {
        let seconds = self.0.iter().map(|request| time(request).as_secs_f64());
        quantile(seconds, 0.99) * 1e3
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (failed, p99) = (self.failed(), self.p99());
        if p99 < 1e3 {
            write!(f, "{failed} ({p99:.0} ms)")
        } else {
            write!(f, "{failed} ({:.1} s)", p99 / 1e3)
        }
    }
}

#[derive(Default)]
pub(crate) struct Report {
    /// The milliseconds that Maille adds to the p99 of the baseline.
    overhead: f64,
    misses: Vec<String>,
}

impl Report {
    pub(crate) fn print_heading() -> Report {
        let titles = Contender::ALL.map(Contender::title);
        println!("\nFailed requests (p99 latency)\n");
        println!("| Case | Incident | Requests | {} |", titles.join(" | "));
        println!("|---|---|---|{}", "---|".repeat(titles.len()));
        Report::default()
    }

    /// Prints the outcomes of [`Contender::ALL`], and records the bounds that Maille has missed.
    pub(crate) fn print_row(&mut self, incident: &Incident, outcomes: &[Outcome]) {
        let Incident { name, title, .. } = *incident;
        let direct = &outcomes[Contender::Direct as usize];
        let maille = &outcomes[Contender::Maille as usize];
        let cells = Vec::from_iter(outcomes.iter().map(Outcome::to_string)).join(" | ");
        println!("| `{name}` | {title} | {} | {cells} |", direct.0.len());

        let lag = direct.p99_of(|request| request.lag);
        // Streams all start at once, so they wait for each other.
        if matches!(incident.traffic, Traffic::Requests(_)) && lag > MAX_LAG_MILLIS {
            let miss = format!("{name}: requests started {lag:.0} ms late; use an idle machine");
            self.misses.push(miss);
        }
        let (failed, p99) = (maille.failed(), maille.p99());
        if name == BASELINE {
            self.overhead = (p99 - direct.p99()).max(0.0);
        }
        let limit = max_failed(incident.bound, direct).floor();
        if failed > limit
            && let Some(error) = maille.errors().last()
        {
            let miss = format!("{name}: {failed} failed, above {limit}; last error: {error:#}");
            self.misses.push(miss);
        }
        let limit = self.max_p99(incident.bound, direct);
        if p99 > limit {
            let miss = format!("{name}: the p99 is {p99:.0} ms, above {limit:.0} ms");
            self.misses.push(miss);
        }
    }

    fn max_p99(&self, bound: Bound, direct: &Outcome) -> f64 {
        match bound {
            Bound::NoWorse | Bound::Tenth => {
                direct.p99() * (1.0 + RELATIVE_NOISE) + NOISE_MILLIS + self.overhead
            }
            Bound::Completes => f64::INFINITY,
            Bound::Speed(fraction) => direct.p99() / fraction,
        }
    }

    /// Fails if Maille has missed a bound.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let misses = self.misses.join("\n");
        ensure!(misses.is_empty(), "these bounds were missed:\n{misses}");
        println!("\nMaille met every bound.");
        Ok(())
    }
}

fn max_failed(bound: Bound, direct: &Outcome) -> f64 {
    let failed = direct.failed();
    match bound {
        Bound::NoWorse => {
            // The variance of the difference between two binomial counts.
            let variance = 2.0 * failed * (1.0 - failed / direct.0.len() as f64);
            failed + FAILURE_NOISE * variance.sqrt()
        }
        Bound::Tenth => failed / 10.0,
        Bound::Completes | Bound::Speed(_) => 0.0,
    }
}
