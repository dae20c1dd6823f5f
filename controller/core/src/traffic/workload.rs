//! All that one workload has reported: its recent history, a coarse archive of the last day, and
//! the same for the copies of periods that other controllers received first. Pure: time is an
//! argument.

use std::collections::VecDeque;

use xds_api::maille::v1::Party;
use xds_api::traffic::{HISTORY_SECONDS, WINDOW_SECONDS};

use super::history::{Flows, History};
use super::series::Fold;
use super::slot::Millis;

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
        if party != self.recent.party && (party.mesh != 0 || self.recent.party.mesh == 0) {
            self.archive.party.clone_from(&party);
            self.recent.party = party;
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

    pub(super) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Estimates the memory of the recent histories, and that of the archives.
    pub(super) fn bytes(&self) -> [usize; 2] {
        let recent = self.tiers().map(|it| it.recent.bytes());
        // An archive may be all that keeps its entry in the table.
        let archives = self.tiers().filter(|it| !it.archive.is_unused());
        let archives = archives.map(|it| it.archive.bytes() + 2 * size_of::<Tiers>());
        [recent.sum(), archives.sum()]
    }

    /// Returns whether the workload is connected, or has recent traffic.
    pub(super) fn is_active(&self) -> bool {
        self.tiers().any(|it| !it.recent.is_unused())
    }

    /// Returns the end of the last recent period, if the workload has one but no stream.
    pub(super) fn disconnected_since(&self) -> Option<Millis> {
        let disconnected = self.tiers().filter(|_| self.own.recent.streams == 0);
        let last_slots = disconnected.filter_map(|it| it.recent.slots().last());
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
}
