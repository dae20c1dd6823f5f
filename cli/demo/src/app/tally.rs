//! Client-side statistics: calls sent, failed and denied, by server and identity, with latencies.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::print_data;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Maximum number of error messages retained. The first ones are the most informative.
const MAX_ERRORS: usize = 8;
/// Maximum number of distinct servers or identities counted.
const MAX_NAMES: usize = 64;

/// One line of an application's output, about its calls to one destination.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TallyReport {
    /// The destination, as `host:port`.
    pub to: String,
    /// Totals since the start.
    pub tally: Tally,
    /// Latencies since the previous report.
    pub recent: Latency,
}

/// Counts since the start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Calls made, regardless of the result.
    pub sent: u64,
    pub ok: u64,
    /// Calls that got no response, or a wrong one.
    pub failed: u64,
    /// Calls that were denied (403, PERMISSION_DENIED).
    pub refused: u64,
    /// Connections opened.
    pub connections: u64,
    /// Responses by server.
    pub servers: BTreeMap<String, u64>,
    /// Responses by the client identity that the server saw (XFCC), `-` for none.
    pub identities: BTreeMap<String, u64>,
    /// The first errors, each with the milliseconds since the start.
    pub errors: Vec<String>,
    pub latency: Latency,
}

impl Tally {
    /// Returns the number of calls that failed or were denied.
    pub(crate) fn unsuccessful(&self) -> u64 {
        self.failed + self.refused
    }

    /// Summarizes the counts for a report.
    pub(crate) fn summary(&self) -> Value {
        json!({
            "sent": self.sent, "failed": self.unsuccessful(),
            "p50Micros": self.latency.p50, "p99Micros": self.latency.p99,
        })
    }

    /// Adds up tallies, without their identities and latencies.
    pub(crate) fn sum<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> Tally {
        let mut sum = Tally::default();
        for tally in tallies {
            sum.sent += tally.sent;
            sum.ok += tally.ok;
            sum.failed += tally.failed;
            sum.refused += tally.refused;
            sum.connections += tally.connections;
            for (server, count) in &tally.servers {
                *sum.servers.entry(server.clone()).or_default() += count;
            }
            sum.errors.extend(tally.errors.iter().cloned());
        }
        sum
    }
}

/// Latency quantiles in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub count: u64,
    pub p50: u64,
    pub p99: u64,
    pub max: u64,
}

/// The result of one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallResult {
    Ok { server: String, identity: String },
    Denied(String),
    Failed(String),
}

/// Accumulates a [`Tally`].
#[derive(Debug, Default)]
pub(crate) struct CallCounter {
    tally: Tally,
    all: LatencyHistogram,
    recent: LatencyHistogram,
}

impl CallCounter {
    /// Counts one call, with its result, end time and latency.
    pub(crate) fn count(&mut self, result: CallResult, since_start: Duration, latency: Duration) {
        self.tally.sent += 1;
        match result {
            CallResult::Ok { server, identity } => {
                self.tally.ok += 1;
                increment(&mut self.tally.servers, server);
                increment(&mut self.tally.identities, identity);
                self.all.add(latency);
                self.recent.add(latency);
            }
            CallResult::Denied(text) => {
                self.tally.refused += 1;
                self.record_error(text, since_start);
            }
            CallResult::Failed(text) => {
                self.tally.failed += 1;
                self.record_error(text, since_start);
            }
        }
    }

    /// Counts a connection.
    pub(crate) fn connected(&mut self) {
        self.tally.connections += 1;
    }

    /// Returns the counts so far, and resets the recent latencies.
    pub(crate) fn report(&mut self, to: &str) -> TallyReport {
        let recent = std::mem::take(&mut self.recent).quantiles();
        TallyReport {
            to: to.to_string(),
            tally: Tally {
                latency: self.all.quantiles(),
                ..self.tally.clone()
            },
            recent,
        }
    }

    /// Prints [`CallCounter::report`] as one line of JSON.
    pub(crate) fn print(&mut self, to: &str) -> Outcome {
        let line =
            serde_json::to_string(&self.report(to)).context("cannot print the request counts")?;
        print_data(&(line + "\n"))
    }

    fn record_error(&mut self, text: String, since_start: Duration) {
        if self.tally.errors.len() < MAX_ERRORS {
            self.tally
                .errors
                .push(format!("at {} ms: {text}", since_start.as_millis()));
        }
    }
}

fn increment(names: &mut BTreeMap<String, u64>, name: String) {
    if names.len() < MAX_NAMES || names.contains_key(&name) {
        *names.entry(name).or_default() += 1;
    } else {
        *names.entry("others".to_string()).or_default() += 1;
    }
}

/// Histogram resolution: quantiles are accurate to 6%.
const BUCKETS_PER_DOUBLING: u32 = 16;

/// A latency histogram with logarithmic buckets.
#[derive(Debug, Default)]
struct LatencyHistogram {
    counts: BTreeMap<u32, u64>,
    total: u64,
    max: u64,
}

impl LatencyHistogram {
    fn add(&mut self, latency: Duration) {
        let micros = (latency.as_micros() as u64).max(1);
        *self
            .counts
            .entry(((micros as f64).log2() * f64::from(BUCKETS_PER_DOUBLING)) as u32)
            .or_default() += 1;
        self.total += 1;
        self.max = self.max.max(micros);
    }

    fn quantiles(&self) -> Latency {
        Latency {
            count: self.total,
            p50: self.quantile(0.5),
            p99: self.quantile(0.99),
            max: self.max,
        }
    }

    fn quantile(&self, fraction: f64) -> u64 {
        let rank = (self.total as f64 * fraction).ceil() as u64;
        let mut cumulative = 0;
        for (bucket, count) in &self.counts {
            cumulative += count;
            if cumulative >= rank {
                return (f64::from(*bucket + 1) / f64::from(BUCKETS_PER_DOUBLING)).exp2() as u64;
            }
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_accurate_to_one_bucket() {
        let mut histogram = LatencyHistogram::default();
        (1..=1000).for_each(|micros| histogram.add(Duration::from_micros(micros)));
        let latency = histogram.quantiles();
        assert!((470..=540).contains(&latency.p50), "{latency:?}");
        assert!((930..=1060).contains(&latency.p99), "{latency:?}");
        assert_eq!((latency.count, latency.max), (1000, 1000));
    }

    #[test]
    fn every_call_is_counted_once() {
        let mut counter = CallCounter::default();
        let now = Duration::from_millis(5);
        counter.count(
            CallResult::Ok {
                server: "v1".into(),
                identity: "-".into(),
            },
            now,
            now,
        );
        counter.count(CallResult::Denied("403".into()), now, now);
        counter.count(CallResult::Failed("reset".into()), now, now);
        let tally = counter.report("x").tally;
        assert_eq!(
            (tally.sent, tally.ok, tally.refused, tally.failed),
            (3, 1, 1, 1)
        );
        assert_eq!(tally.errors, ["at 5 ms: 403", "at 5 ms: reset"]);
    }

    #[test]
    fn names_are_bounded() {
        let mut counter = CallCounter::default();
        for number in 0..1000 {
            counter.count(
                CallResult::Ok {
                    server: number.to_string(),
                    identity: "-".into(),
                },
                Duration::ZERO,
                Duration::ZERO,
            );
        }
        assert_eq!(counter.report("x").tally.servers.len(), MAX_NAMES + 1);
    }
}
