//! All that one workload has reported: its recent history, a coarse archive of the last day, and
//! the same for the copies of periods that other controllers received first. Pure: time is an
//! argument.

use std::collections::VecDeque;

use xds_api::maille::v1::Party;
use xds_api::traffic::{HISTORY_SECONDS, WINDOW_SECONDS};

use super::history::{ErrorRuns, Flows, History};
use super::series::Fold;
use super::slot::Millis;
use controller_model::heap::allocated;

/// How long reports keep every detail.
pub(super) const RECENT: Millis = *WINDOW_SECONDS.end() as Millis * 1_000;
const RETENTION: Millis = *HISTORY_SECONDS.end() as Millis * 1_000;
/// Each reconnect adds one set of copies for each controller that the proxy has used recently.
const MAX_COPIES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct WorkloadTraffic {
    pub(super) own: Tiers,
    /// Oldest first, each with the tables that received its periods earlier.
    copies: VecDeque<(Vec<u64>, Tiers)>,
    /// The memory of the workload's entry in the table.
    entry_bytes: usize,
    /// When the table's limit last cost the stored series a detail.
    folded_at: Option<Millis>,
}

/// The memory of a workload, by the budget that it counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkloadBytes {
    pub(super) recent: usize,
    pub(super) archive: usize,
}

impl WorkloadBytes {
    pub(super) fn total(self) -> usize {
        self.recent + self.archive
    }
}

/// A history, and the archive into which its periods expire.
#[derive(Debug)]
pub(super) struct Tiers {
    pub(super) recent: History,
    archive: History,
}

impl Default for Tiers {
    fn default() -> Self {
        Self {
            recent: History::default(),
            archive: History::archive(),
        }
    }
}

impl Tiers {
    pub(super) fn set_party(&mut self, party: Party) {
        // A deleted pod's last report must not erase its owner.
        let known = self.recent.party();
        if party != *known && (party.mesh != 0 || known.mesh == 0) {
            self.archive.set_party(party.clone());
            self.recent.set_party(party);
        }
    }

    fn expire(&mut self, now: Millis, archive_bytes: usize) {
        for (flows, period) in self.recent.expire(now - RECENT) {
            let has_capacity = self.archive.bytes() <= archive_bytes;
            self.archive.record(coarsen(flows), period, has_capacity);
            // The margin leaves room for new series.
            self.archive.shrink(archive_bytes / 8 * 7, now);
        }
        self.archive.expire(now - RETENTION);
        self.archive.shrink(archive_bytes, now);
    }
}

/// Drops the details that make series numerous and slots large.
fn coarsen(mut flows: Flows) -> Flows {
    for (series, stats) in &mut flows {
        series.fold(Fold::Archive);
        stats.take_gauges();
        stats.latency = stats.latency.take().map(|latency| latency.coarsened());
    }
    flows
}

impl WorkloadTraffic {
    /// Creates the histories of a workload whose entry in the table takes `entry_bytes`.
    pub(super) fn new(entry_bytes: usize) -> Self {
        Self {
            entry_bytes,
            ..Self::default()
        }
    }

    /// Returns the place for copies of the periods that `holders` have received.
    pub(super) fn copy_of(&mut self, holders: Vec<u64>) -> &mut Tiers {
        let index = self.copies.iter().position(|(known, _)| *known == holders);
        let index = index.unwrap_or_else(|| {
            if self.copies.len() >= MAX_COPIES {
                self.copies.pop_front();
            }
            // Few workloads have a second copy, and an entry is large.
            self.copies.reserve_exact(1);
            self.copies.push_back((holders, Tiers::default()));
            self.copies.len() - 1
        });
        &mut self.copies[index].1
    }

    /// Moves old periods into an archive of at most `archive_bytes`, and evicts the oldest.
    pub(super) fn expire(&mut self, now: Millis, archive_bytes: usize) {
        self.own.expire(now, archive_bytes);
        // A copy covers about a quarter of an hour, so it needs far less.
        self.copies.retain_mut(|(_, copy)| {
            copy.expire(now, archive_bytes / MAX_COPIES);
            !(copy.recent.is_unused() && copy.archive.is_unused())
        });
        self.copies.shrink_to_fit();
    }

    /// Returns the histories that a query over `length` reads: without `live_tables` the workload's
    /// own, and otherwise the copies that none of those tables holds.
    pub(super) fn histories(&self, length: Millis, live_tables: &[u64]) -> Vec<&History> {
        let is_orphaned = |holders: &[u64]| {
            !live_tables.is_empty() && !holders.iter().any(|it| live_tables.contains(it))
        };
        let copies = self
            .copies
            .iter()
            .filter(|(holders, _)| is_orphaned(holders));
        let own = live_tables.is_empty().then_some(&self.own);
        let tiers = copies.map(|(_, copy)| copy).chain(own);
        let histories =
            tiers.flat_map(|it| [Some(&it.recent), (length > RECENT).then_some(&it.archive)]);
        histories.flatten().collect()
    }

    /// Returns the runs of errors that may continue in another of this workload's histories.
    pub(super) fn error_runs(&self) -> ErrorRuns {
        let mut runs = ErrorRuns::new();
        if self.has_copies() {
            for tiers in self.tiers() {
                tiers.recent.collect_error_runs(&mut runs);
            }
        }
        runs
    }

    pub(super) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Merges the slots of each history, in proportion, until the workload takes about `bytes`.
    pub(super) fn shrink(&mut self, bytes: usize, now: Millis) {
        let fixed = self.fixed_bytes();
        let allowed = bytes.saturating_sub(fixed);
        let used = (self.bytes().total() - fixed).max(1);
        for history in self.histories_mut() {
            history.shrink(history.bytes() * allowed / used, now);
        }
    }

    /// Drops a detail of all stored series. Returns the number of those that merged with another.
    pub(super) fn fold(&mut self, step: Fold, now: Millis) -> u64 {
        let before = self.bytes().total();
        let histories = self.histories_mut();
        let merged = histories.map(|history| history.fold_stored(step)).sum();
        if self.bytes().total() < before {
            self.folded_at = Some(now);
        }
        merged
    }

    /// Returns whether new series must wait, because they would only be folded again.
    pub(super) fn is_folded(&self, now: Millis) -> bool {
        self.folded_at.is_some_and(|time| now - time < RECENT)
    }

    /// Drops all counts.
    pub(super) fn clear(&mut self) {
        self.copies = VecDeque::new();
        self.histories_mut().for_each(History::clear);
    }

    /// Returns the memory in use.
    pub(super) fn bytes(&self) -> WorkloadBytes {
        let mut bytes = WorkloadBytes {
            recent: self.tiers().map(|tiers| tiers.recent.bytes()).sum(),
            archive: self.tiers().map(|tiers| tiers.archive.bytes()).sum(),
        };
        // Only its archive keeps a departed workload in the table.
        if self.is_active() {
            bytes.recent += self.fixed_bytes();
        } else {
            bytes.archive += self.fixed_bytes();
        }
        bytes
    }

    /// Returns the memory that does not depend on the traffic. With one flow, that is most of it.
    fn fixed_bytes(&self) -> usize {
        let mut bytes = self.entry_bytes;
        bytes += allocated(self.copies.capacity() * size_of::<(Vec<u64>, Tiers)>());
        for (holders, _) in &self.copies {
            bytes += allocated(holders.capacity() * size_of::<u64>());
        }
        for tiers in self.tiers() {
            bytes += tiers.recent.party_bytes() + tiers.archive.party_bytes();
        }
        bytes
    }

    /// Returns whether the workload has a reporting stream.
    pub(super) fn is_connected(&self) -> bool {
        self.own.recent.streams > 0
    }

    /// Returns whether the workload is connected, or has recent traffic.
    pub(super) fn is_active(&self) -> bool {
        self.tiers().any(|it| !it.recent.is_unused())
    }

    /// Returns the end of the last recent period, if the workload has one but no stream.
    pub(super) fn disconnected_since(&self) -> Option<Millis> {
        if self.is_connected() {
            return None;
        }
        let last_slots = self.tiers().filter_map(|it| it.recent.slots().last());
        last_slots.map(|slot| slot.end).max()
    }

    /// Returns the end of the last archived period.
    pub(super) fn last_archived(&self) -> Option<Millis> {
        let slots = self.tiers().flat_map(|it| it.archive.slots());
        slots.map(|slot| slot.end).max()
    }

    fn tiers(&self) -> impl Iterator<Item = &Tiers> {
        self.copies.iter().map(|(_, copy)| copy).chain([&self.own])
    }

    fn histories_mut(&mut self) -> impl Iterator<Item = &mut History> {
        let copies = self.copies.iter_mut().map(|(_, copy)| copy);
        let tiers = copies.chain([&mut self.own]);
        tiers.flat_map(|tiers| [&mut tiers.recent, &mut tiers.archive])
    }
}
