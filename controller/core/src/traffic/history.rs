//! The recent traffic of one workload, in time slots. Pure: time is an argument.

use std::collections::{HashMap, VecDeque};

use xds_api::maille::v1::{Party, TrafficStats};
use xds_api::traffic::is_error_status;

use super::names::NameSummary;
use super::series::{EncodedSeries, Fold, Series};
use super::slot::{Millis, Samples, Slot};
use controller_model::heap::{allocated, hash_table_bytes};

/// More frequent reports share a slot of this length: the usual interval, with a margin.
const SLOT_LENGTH: Millis = 10_500;
/// The slots of an archive start with this length.
const ARCHIVE_SLOT_LENGTH: Millis = 63_000;
/// Errors after a pause of this length are a new run.
const ERROR_PAUSE: Millis = 60_000;
/// The fewest slots that a lack of memory reduces a history to.
const MIN_SLOTS: usize = 4;
/// The requests in one report from which a flow is busy, and not one step of a crawl.
const BUSY_REQUESTS: u64 = 3;

/// Returns the number of series from which a new one loses each detail. The last places with a
/// path are reserved for busy and for failing flows.
fn folds(stats: &TrafficStats) -> [(usize, Fold); 3] {
    let with_operation = match stats {
        TrafficStats { failed: 1.., .. } => 448,
        TrafficStats {
            requests: BUSY_REQUESTS..,
            ..
        } => 352,
        _ => 256,
    };
    [
        (128, Fold::Peer),
        (with_operation, Fold::Operation),
        (512, Fold::Everything),
    ]
}

/// The counts of some series over one period.
pub(super) type Flows = Vec<(Series, TrafficStats)>;

/// The start and the end of the last run of errors of each series that has one.
pub(super) type ErrorRuns = HashMap<EncodedSeries, (Millis, Millis)>;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The workload itself.
    party: Party,
    /// The number of its open reporting streams.
    pub(super) streams: u32,
    is_archive: bool,
    /// The start of the first report and the end of the last.
    reported: Option<(Millis, Millis)>,
    series: HashMap<EncodedSeries, SeriesEntry>,
    /// Has at least the names in `party` and `series`.
    names: NameSummary,
    last_id: u32,
    /// Oldest first. Periods without traffic have no slot. Has no spare capacity, which would
    /// take the place of counts.
    slots: VecDeque<Slot>,
}

#[derive(Debug, Clone, Copy)]
struct SeriesEntry {
    id: u32,
    last_seen: Millis,
    /// The start and the end of the last run of periods with errors.
    errors: Option<(Millis, Millis)>,
}

/// The part of a history that a query covers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Window {
    /// A boundary between slots.
    pub(super) start: Millis,
    pub(super) end: Millis,
    /// The end of the slot whose open connections are current.
    pub(super) current: Option<Millis>,
}

impl History {
    /// Creates a history with longer slots, for the periods that have expired in another.
    pub(super) fn archive() -> Self {
        Self {
            is_archive: true,
            ..Self::default()
        }
    }

    /// Stores the counts of the period that ends now. Returns the number of flows that lost detail.
    /// Unless `has_capacity`, no new flow gets its own series.
    pub(super) fn record(
        &mut self,
        flows: Flows,
        (start, now): (Millis, Millis),
        has_capacity: bool,
    ) -> u64 {
        let start = self.slots.back().map_or(start, |last| start.max(last.end));
        // A proxy chooses the times of the periods that it resends.
        let now = now.max(start);
        self.reported = Some((self.reported.map_or(start, |(first, _)| first), now));
        let (mut samples, mut folded) = (Samples::new(), 0);
        for (mut series, stats) in flows {
            folded += u64::from(self.fold(&mut series, &stats, has_capacity));
            let entry = self.series.entry(series.encode()).or_insert_with(|| {
                self.names.insert_flow(&series.flow);
                self.last_id = self.last_id.wrapping_add(1);
                SeriesEntry {
                    id: self.last_id,
                    last_seen: now,
                    errors: None,
                }
            });
            entry.last_seen = now;
            if has_errors(&stats) {
                let run = entry.errors.filter(|(_, end)| start - end < ERROR_PAUSE);
                entry.errors = Some((run.map_or(start, |(since, _)| since), now));
            }
            samples.entry(entry.id).or_default().merge(&stats);
        }
        if !samples.is_empty() {
            let slot = Slot::new(start, now, samples);
            let length = if self.is_archive {
                ARCHIVE_SLOT_LENGTH
            } else {
                SLOT_LENGTH
            };
            match self.slots.back_mut() {
                Some(last) if now - last.start <= length => last.append(&slot),
                _ => {
                    self.slots.reserve_exact(1);
                    self.slots.push_back(slot);
                }
            }
        }
        folded
    }

    /// Adds this history's runs of errors to `runs`, unless that has a later one.
    pub(super) fn collect_error_runs(&self, runs: &mut ErrorRuns) {
        for (series, entry) in &self.series {
            if let Some(run) = entry.errors
                && runs.get(series).is_none_or(|(_, end)| *end < run.1)
            {
                runs.insert(series.clone(), run);
            }
        }
    }

    /// Corrects the start of the runs of errors that began in the period from `start`.
    ///
    /// Such a run may continue an `earlier` one, which the proxy reported to another controller.
    /// Otherwise it had begun by the period's last `interval`. No more is known of a period that a
    /// proxy has merged from several, and an earlier date could precede the errors' cause.
    pub(super) fn date_error_runs(&mut self, start: Millis, interval: Millis, earlier: &ErrorRuns) {
        for (series, entry) in &mut self.series {
            let Some((since, end)) = entry.errors.as_mut().filter(|(since, _)| *since >= start)
            else {
                continue;
            };
            *since = match earlier.get(series) {
                Some(&(began, ended)) if start - ended < ERROR_PAUSE => began,
                _ => (*end - interval).max(*since),
            };
        }
    }

    /// Drops details of a series until it is known or fits. Returns whether it had to.
    fn fold(&self, series: &mut Series, stats: &TrafficStats, has_capacity: bool) -> bool {
        let mut is_folded = false;
        for (limit, step) in folds(stats) {
            let fits = has_capacity && self.series.len() < limit;
            if fits || self.series.contains_key(&series.encode()) {
                break;
            }
            series.fold(step);
            is_folded = true;
        }
        is_folded
    }

    /// Evicts the slots that ended by `cutoff`, and returns each with its start and end.
    pub(super) fn expire(&mut self, cutoff: Millis) -> Vec<(Flows, (Millis, Millis))> {
        let count = self.slots.partition_point(|slot| slot.end <= cutoff);
        if count == 0 {
            return Vec::new();
        }
        let decode = |slot: Slot| {
            let mut samples = slot.samples();
            let flows = self.series.iter().filter_map(|(series, entry)| {
                samples
                    .remove(&entry.id)
                    .map(|stats| (series.decode(), stats))
            });
            (flows.collect(), (slot.start, slot.end))
        };
        let expired = self.slots.drain(..count).map(decode).collect();
        // A slot that ends later may still count a series, if it was merged from older ones.
        let oldest = self.slots.front().map_or(Millis::MAX, |slot| slot.start);
        let known = self.series.len();
        self.series.retain(|_, entry| entry.last_seen >= oldest);
        if self.series.len() < known {
            self.names = NameSummary::default();
            self.names.insert_party(&self.party);
            for series in self.series.keys() {
                self.names.insert_flow(&series.decode().flow);
            }
        }
        self.slots.shrink_to_fit();
        self.series.shrink_to(2 * self.series.len());
        expired
    }

    /// Merges slots until the history takes at most `bytes`. Old slots become the longest.
    pub(super) fn shrink(&mut self, bytes: usize, now: Millis) {
        while self.slots.len() > MIN_SLOTS && self.bytes() > bytes {
            let length_by_age = |index: &usize| {
                let (earlier, later) = (&self.slots[index - 1], &self.slots[*index]);
                (later.end - earlier.start) * 1_000 / (now - later.end + SLOT_LENGTH)
            };
            let index = (1..self.slots.len()).min_by_key(length_by_age).unwrap_or(1);
            if let Some(later) = self.slots.remove(index) {
                self.slots[index - 1].append(&later);
            }
            self.slots.shrink_to_fit();
        }
    }

    /// Drops a detail of all stored series. Returns the number of those that merged with another.
    pub(super) fn fold_stored(&mut self, step: Fold) -> u64 {
        let mut new_ids = HashMap::new();
        for (encoded, entry) in std::mem::take(&mut self.series) {
            let mut series = encoded.decode();
            series.fold(step);
            let merged = self.series.entry(series.encode()).or_insert(entry);
            merged.last_seen = merged.last_seen.max(entry.last_seen);
            let runs = merged.errors.into_iter().chain(entry.errors);
            merged.errors = runs.max_by_key(|(_, end)| *end);
            new_ids.insert(entry.id, merged.id);
        }
        for slot in &mut self.slots {
            let mut samples = Samples::new();
            for (id, stats) in slot.samples() {
                if let Some(new_id) = new_ids.get(&id) {
                    samples.entry(*new_id).or_default().merge(&stats);
                }
            }
            *slot = Slot::new(slot.start, slot.end, samples);
        }
        (new_ids.len() - self.series.len()) as u64
    }

    /// Drops all counts.
    pub(super) fn clear(&mut self) {
        self.slots = VecDeque::new();
        self.series = HashMap::new();
    }

    /// Returns the memory of the slots and the series.
    pub(super) fn bytes(&self) -> usize {
        let counts: usize = self.slots.iter().map(Slot::heap_bytes).sum();
        let flows: usize = self.series.keys().map(EncodedSeries::heap_bytes).sum();
        let slots = allocated(self.slots.capacity() * size_of::<Slot>());
        let series = hash_table_bytes::<(EncodedSeries, SeriesEntry)>(self.series.capacity());
        counts + flows + slots + series
    }

    /// Returns the memory of the workload's names.
    pub(super) fn party_bytes(&self) -> usize {
        let Party {
            namespace,
            name,
            owner_kind,
            owner_name,
            identity,
            address,
            kind: _,
            mesh: _,
        } = &self.party;
        let texts = [namespace, name, owner_kind, owner_name, identity, address];
        texts.iter().map(|text| allocated(text.capacity())).sum()
    }

    /// Returns whether there is neither a stream nor data.
    pub(super) fn is_unused(&self) -> bool {
        self.streams == 0 && self.slots.is_empty()
    }

    /// Returns the names of the workload and of its flows.
    pub(super) const fn names(&self) -> &NameSummary {
        &self.names
    }

    pub(super) const fn party(&self) -> &Party {
        &self.party
    }

    pub(super) fn set_party(&mut self, party: Party) {
        self.names.insert_party(&party);
        self.party = party;
    }

    /// Returns each series with its ID, and the start of its last run of errors.
    pub(super) fn series(&self) -> impl Iterator<Item = (Series, u32, Option<Millis>)> {
        let series = self.series.iter();
        series.map(|(series, it)| (series.decode(), it.id, it.errors.map(|(since, _)| since)))
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    /// Returns the window of about `length`, or `None` before the first report.
    ///
    /// For a connected workload it ends at the last report, or when one was last due, since idle
    /// gRPC clients skip reports. For a disconnected one it ends now.
    pub(super) fn window(&self, length: Millis, interval: Millis, now: Millis) -> Option<Window> {
        let (first, last) = self.reported?;
        let is_connected = self.streams > 0;
        let end = if is_connected {
            last.max(now - interval)
        } else {
            now
        };
        let cutoff = (end - length).max(first);
        let mut slots = self.slots.iter();
        let start = match slots.find(|slot| slot.start < cutoff && cutoff < slot.end) {
            Some(slot) if cutoff - slot.start < slot.end - cutoff || slot.end == last => slot.start,
            Some(slot) => slot.end,
            None => cutoff,
        };
        Some(Window {
            start,
            end,
            current: is_connected.then_some(last),
        })
    }
}

/// Returns whether anything failed, was denied, or got an error status.
pub(super) fn has_errors(stats: &TrafficStats) -> bool {
    stats.total_failed() > 0
        || stats.total_denied() > 0
        || stats.status_counts().any(|(code, _)| is_error_status(code))
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{Direction, Flow};

    use super::*;

    #[test]
    fn an_expired_history_releases_its_memory() {
        let mut history = History::default();
        for port in 0..20 {
            let flow = Flow {
                port,
                ..Flow::default()
            };
            let series = Series::native(Direction::Outbound, flow, false);
            let start = Millis::from(port) * SLOT_LENGTH;
            let flows = vec![(series, TrafficStats::default())];
            history.record(flows, (start, start + SLOT_LENGTH), true);
        }
        assert_eq!(history.expire(Millis::MAX).len(), 20);
        let capacity = (history.slots.capacity(), history.series.capacity());
        assert_eq!(capacity, (0, 0));
    }
}
