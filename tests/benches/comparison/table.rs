//! A table of results, with a row for each load and a column for each contender.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;

use super::settings;

/// The length of one contender's turn. Turns are short, because the machine's speed drifts.
pub(crate) const LOAD_DURATION: Duration = Duration::from_millis(500);
/// Reopens the upstream connections that a contender has closed while the others ran.
pub(crate) const WARM_UP: Duration = Duration::from_millis(100);
pub(crate) const CPU_TITLE: &str = "CPU µs per request";
/// The candidates for the best peer. The bare relay and Maille's baselines are only references.
const PEERS: [&str; 5] = ["envoy", "envoy-h2", "haproxy", "haproxy-h2", "nginx"];

/// The result of one contender's turn.
pub(crate) struct Sample {
    /// A CPU time or a latency.
    pub(crate) micros: f64,
    /// Requests a second.
    pub(crate) rate: f64,
}

/// The results of one load.
pub(crate) struct Row {
    pub(super) case: &'static str,
    /// The median of each contender's [`Sample::micros`].
    pub(super) medians: BTreeMap<&'static str, f64>,
}

pub(crate) struct Table {
    /// The contenders. The first is the build under test.
    names: Vec<&'static str>,
    rounds: usize,
}

impl Table {
    pub(crate) fn print_heading(title: &str, names: Vec<&'static str>) -> anyhow::Result<Table> {
        let rounds = settings::rounds()?;
        println!("\n{title} (requests a second), medians of {rounds} rounds");
        print!("{:14}", "");
        for name in &names {
            print!("{name:>18}");
        }
        for name in names[1..].iter().chain(&["best peer"]) {
            print!("{:>14}", format!("/ {name}"));
        }
        println!();
        Ok(Table { names, rounds })
    }

    /// Calls `measure` with each contender's index in each round. Prints the medians of the samples
    /// and of the rounds' ratios.
    pub(crate) async fn print_row(
        &self,
        case: &'static str,
        measure: impl AsyncFn(usize) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<Row> {
        let mut columns: Vec<Vec<Sample>> = self.names.iter().map(|_| Vec::new()).collect();
        let mut order = Vec::from_iter(0..self.names.len());
        for _ in 0..self.rounds {
            for &index in &order {
                let (name, sample) = (self.names[index], measure(index).await);
                columns[index].push(sample.with_context(|| format!("{name}, {case}"))?);
            }
            // Alternating the order cancels a drift of the machine's speed.
            order.reverse();
        }
        print!("{case:14}");
        let mut medians = BTreeMap::new();
        for (&name, samples) in self.names.iter().zip(&columns) {
            let micros = median(samples.iter().map(|it| it.micros));
            medians.insert(name, micros);
            let rate = median(samples.iter().map(|it| it.rate));
            print!("{:>18}", format!("{micros:.1} ({rate:.0})"));
        }
        let mut peer_ratios = Vec::new();
        for (name, samples) in self.names.iter().zip(&columns).skip(1) {
            let rounds = columns[0].iter().zip(samples);
            let ratio = median(rounds.map(|(maille, other)| maille.micros / other.micros));
            print!("{ratio:>14.2}");
            peer_ratios.extend(PEERS.contains(name).then_some(ratio));
        }
        match peer_ratios.into_iter().reduce(f64::max) {
            Some(ratio) => println!("{ratio:>14.2}"),
            None => println!("{:>14}", "-"),
        }
        Ok(Row { case, medians })
    }
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    quantile(values, 0.5)
}

/// Returns the `q` quantile (0 to 1) of the values.
pub(crate) fn quantile(values: impl IntoIterator<Item = f64>, q: f64) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * q).round() as usize]
}
