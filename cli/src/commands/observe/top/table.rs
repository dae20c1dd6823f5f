//! The counts of `maille top` since it started.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use cli_core::traffic::{Figures, PartyView};
use serde::Serialize;
use xds_api::maille::v1::{Direction, Flow, ObservedFlow, Party, TapResponse, TrafficStats};

pub(super) const COLUMNS: [&str; 14] = [
    "dir",
    "client",
    "server",
    "request",
    "count",
    "success",
    "rps",
    "p50",
    "p95",
    "p99",
    "denied",
    "in_flight",
    "streams",
    "errors",
];
/// Beyond this many rows, new paths are counted together.
const MAX_ROWS: usize = 10_000;
/// A proxy reports its open requests twice a second, and stops when there are none.
const OPEN_LIFETIME: Duration = Duration::from_millis(1_200);

/// The column to sort by, highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Count,
    Errors,
    Latency,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
struct RowKey {
    direction: &'static str,
    client: PartyView,
    server: PartyView,
    /// Empty for opaque connections.
    operation: String,
}

#[derive(Debug, Serialize)]
pub(super) struct TopRow<'a> {
    #[serde(flatten)]
    key: &'a RowKey,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Debug)]
pub(super) struct TopTable {
    started: Instant,
    rows: BTreeMap<RowKey, Figures>,
    /// The last report of open requests from each proxy's flow, with its time.
    open: HashMap<(RowKey, Flow), (TrafficStats, Instant)>,
    warnings: BTreeSet<String>,
}

impl TopTable {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            rows: BTreeMap::new(),
            open: HashMap::new(),
            warnings: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, response: TapResponse) {
        self.warnings.extend(response.warnings);
        if response.dropped > 0 {
            let warning = "some counts were dropped because this terminal did not keep up";
            self.warnings.insert(warning.to_owned());
        }
        self.open
            .retain(|_, (_, time)| time.elapsed() < OPEN_LIFETIME);
        response.counts.into_iter().for_each(|it| self.count(it));
    }

    fn count(&mut self, observed: ObservedFlow) {
        let is_inbound = observed.direction() == Direction::Inbound;
        let flow = observed.flow.unwrap_or_default();
        let owner = |end: &Option<Party>| PartyView::owner_of(&end.clone().unwrap_or_default());
        let mut key = RowKey {
            direction: if is_inbound { "inbound" } else { "outbound" },
            client: owner(&flow.client),
            server: owner(&flow.server),
            operation: flow.operation.clone(),
        };
        if self.rows.len() >= MAX_ROWS && !self.rows.contains_key(&key) {
            (key.client, key.operation) = (PartyView::of(None), "(other)".to_owned());
        }
        let mut stats = observed.stats.unwrap_or_default();
        let open = stats.take_gauges();
        self.rows
            .entry(key.clone())
            .or_default()
            .add(&Figures::new(&flow.error, stats));
        if open != TrafficStats::default() {
            self.open.insert((key, flow), (open, Instant::now()));
        }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter()
    }

    pub(super) fn sorted(&self, order: Order) -> Vec<TopRow<'_>> {
        let mut figures: BTreeMap<_, _> = self
            .rows
            .iter()
            .map(|(key, it)| (key, it.clone()))
            .collect();
        for ((key, _), (open, time)) in &self.open {
            if let Some(figures) = figures
                .get_mut(key)
                .filter(|_| time.elapsed() < OPEN_LIFETIME)
            {
                figures.stats.merge(open);
            }
        }
        let rows = figures.into_iter().map(|(key, mut figures)| {
            figures.measured = self.started.elapsed();
            TopRow { key, figures }
        });
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_cached_key(|row| {
            let stats = &row.figures.stats;
            Reverse(match order {
                Order::Count => stats.total().into(),
                Order::Errors => {
                    let errors = row.figures.ranked_errors().into_iter();
                    errors.map(|(_, count)| u128::from(count)).sum()
                }
                Order::Latency => stats
                    .latency(0.99)
                    .unwrap_or_default()
                    .max(row.figures.oldest_in_flight())
                    .as_micros(),
            })
        });
        rows
    }
}

impl TopRow<'_> {
    pub(super) fn cells(&self) -> [String; COLUMNS.len()] {
        let (key, it) = (self.key, &self.figures);
        let request = match key.operation.as_str() {
            "" if it.has_http() => "(other)",
            "" => "TCP",
            operation => operation,
        };
        [
            key.direction.trim_end_matches("bound").to_owned(),
            key.client.to_string(),
            key.server.to_string(),
            request.to_owned(),
            it.stats.total().to_string(),
            it.success(),
            it.rate(),
            it.latency(0.5),
            it.latency(0.95),
            it.latency(0.99),
            it.denied(),
            it.in_flight(),
            it.streams(),
            it.error_summary(),
        ]
    }
}
