//! On-demand xDS subscriptions, bounded by LRU eviction.

use parking_lot::{Mutex, MutexGuard};
use proxy_rules::snapshot::{INSTANCES_PREFIX, InUse};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The native dialect's limit on on-demand subscriptions per proxy. A workload that cycles through
/// more destinations resubscribes to the evicted ones.
pub(super) const MAX_SUBSCRIPTIONS: usize = 2_048;
/// The limit on subscriptions to nonexistent names (negative caching). Every address outside the
/// mesh and every directly dialled pod IP is looked up too. Over weeks, thousands of them would use
/// controller memory and evict destinations that are called once a day.
const MAX_MISSING: usize = 256;
/// The part of [`MAX_SUBSCRIPTIONS`] that lists of instances may take.
const MAX_INSTANCE_LISTS: usize = 1_024;
/// The minimum time between revalidations of a name. Without it, every request to a service with
/// only dead endpoints would trigger one.
const REVALIDATE_COOLDOWN: Duration = Duration::from_millis(250);

/// The `last_used` of a name that was preloaded or restored. The clock starts after it.
const UNUSED: u64 = 0;

/// Other hosts choose the lists of instances through DNS, so those never evict a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Destination,
    Instances,
}

impl Class {
    fn of(name: &str) -> Self {
        if name.starts_with(INSTANCES_PREFIX) {
            Self::Instances
        } else {
            Self::Destination
        }
    }
}

/// The result of subscribing to a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SubscriptionState {
    /// The subscription is new, so the caller must wake the client task.
    New,
    /// The subscription exists, and awaits a response.
    Pending,
    /// The control plane reported that the name does not exist.
    Missing,
    /// The table is full. Nothing is evicted while disconnected, as it could not be fetched again.
    Full,
}

/// Whether a name's config matches what the data path observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Freshness {
    Fresh,
    /// The config looks stale, and has been requested again.
    Revalidating,
    /// The server resent the config at this time.
    Revalidated(Instant),
}

#[derive(Debug)]
struct Entry {
    /// [`UNUSED`] until this process has looked the name up.
    last_used: u64,
    /// Shared with every open connection to this destination.
    in_use: InUse,
    missing: bool,
    freshness: Freshness,
}

impl Entry {
    /// Returns a sort key. Lower keys are evicted first.
    fn eviction_order(&self) -> (bool, u64) {
        (Arc::strong_count(&self.in_use) > 1, self.last_used)
    }

    fn new(last_used: u64) -> Self {
        Self {
            last_used,
            in_use: InUse::default(),
            missing: false,
            freshness: Freshness::Fresh,
        }
    }
}

#[derive(Debug, Default)]
struct Inner {
    entries: HashMap<Arc<str>, Entry>,
    /// The explicit upstreams, which are never evicted.
    pinned: HashSet<Arc<str>>,
    /// The names that are fetched before their first use. Until then, they are evicted first.
    preloaded: HashSet<Arc<str>>,
    /// A logical clock that advances on each use.
    clock: u64,
    connected: bool,
    /// When the last stream closed or the process started. `None` while connected.
    disconnected_at: Option<Instant>,
    added: Vec<Arc<str>>,
    removed: Vec<Arc<str>>,
}

/// The names to subscribe to and to unsubscribe from.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SubscriptionChanges {
    pub(super) added: Vec<Arc<str>>,
    pub(super) removed: Vec<Arc<str>>,
}

/// The subscription table, shared by lookups and the client task.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    inner: Mutex<Inner>,
}

impl Subscriptions {
    fn locked(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Marks a name as recently used.
    pub(super) fn touch(&self, name: &str) {
        self.locked().touch(name);
    }

    /// Returns a guard. While it lives, other names are evicted first.
    pub(super) fn hold(&self, name: &str) -> InUse {
        let inner = self.locked();
        let entry = inner.entries.get(name);
        entry.map(|entry| entry.in_use.clone()).unwrap_or_default()
    }

    /// Subscribes to a name, unless it is already subscribed.
    pub(super) fn subscribe(&self, name: &str) -> SubscriptionState {
        let mut inner = self.locked();
        if let Some(entry) = inner.touch(name) {
            return if entry.missing {
                SubscriptionState::Missing
            } else {
                SubscriptionState::Pending
            };
        }
        let has_room = match Class::of(name) {
            Class::Destination => {
                inner.entries.len() < MAX_SUBSCRIPTIONS
                    || inner.evict_one(Class::Instances)
                    || inner.evict_one(Class::Destination)
            }
            Class::Instances => {
                let count = inner.unpinned(Class::Instances).count();
                (inner.entries.len() < MAX_SUBSCRIPTIONS && count < MAX_INSTANCE_LISTS)
                    || inner.evict_one(Class::Instances)
            }
        };
        if !has_room {
            return SubscriptionState::Full;
        }
        inner.insert(name.into());
        SubscriptionState::New
    }

    /// Subscribes to a name that the server has pushed. An update is no use of a known name.
    pub(super) fn adopt(&self, name: &str) {
        let is_known = self.locked().entries.contains_key(name);
        if !is_known {
            self.subscribe(name);
        }
    }

    /// Subscribes to these names as far as there is space. Unsubscribes from those of the previous
    /// call that are no longer wanted, and were never used.
    pub(super) fn preload(&self, names: HashSet<Arc<str>>) {
        let mut guard = self.locked();
        let inner = &mut *guard;
        for name in inner.preloaded.difference(&names) {
            let is_unused = inner
                .entries
                .get(name)
                .is_some_and(|it| it.last_used == UNUSED);
            if is_unused && !inner.pinned.contains(name) {
                inner.entries.remove(name);
                inner.removed.push(name.clone());
            }
        }
        for name in &names {
            if inner.entries.len() < MAX_SUBSCRIPTIONS && !inner.entries.contains_key(name) {
                inner.entries.insert(name.clone(), Entry::new(UNUSED));
                inner.added.push(name.clone());
            }
        }
        inner.preloaded = names;
    }

    /// Adds names from the config cache. They go in the initial request, not through
    /// `take_changes`.
    pub(super) fn restore(&self, names: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.locked();
        for name in names.into_iter().take(MAX_SUBSCRIPTIONS) {
            inner.entries.insert(name, Entry::new(UNUSED));
        }
    }

    /// Subscribes to these names and exempts them from eviction. Replaces the pinned set.
    pub(super) fn pin(&self, names: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.locked();
        inner.pinned = names.into_iter().take(MAX_SUBSCRIPTIONS).collect();
        let missing = |name: &&Arc<str>| !inner.entries.contains_key(*name);
        let new_names: Vec<_> = inner.pinned.iter().filter(missing).cloned().collect();
        for name in new_names {
            inner.clock += 1;
            inner.insert(name);
        }
    }

    /// Records that a response reported these names as found or missing.
    pub(super) fn record_response(&self, names: &[Arc<str>], missing: bool, now: Instant) {
        let mut inner = self.locked();
        for name in names {
            if let Some(entry) = inner.entries.get_mut(name) {
                entry.missing = missing;
                if entry.freshness == Freshness::Revalidating {
                    entry.freshness = Freshness::Revalidated(now);
                }
            }
        }
        if missing && !names.is_empty() {
            inner.evict_missing();
        }
    }

    /// Requests a subscribed name again. Returns whether the caller must wake the client task.
    pub(super) fn revalidate(&self, name: &str, now: Instant) -> bool {
        let mut inner = self.locked();
        let Some(entry) = inner.entries.get_mut(name) else {
            return false;
        };
        let skip = match entry.freshness {
            Freshness::Fresh => false,
            Freshness::Revalidating => true,
            Freshness::Revalidated(at) => now < at + REVALIDATE_COOLDOWN,
        };
        if skip {
            return false;
        }
        entry.freshness = Freshness::Revalidating;
        inner.added.push(name.into());
        true
    }

    /// Returns whether a revalidation of the name awaits its response.
    pub(super) fn is_revalidating(&self, name: &str) -> bool {
        let inner = self.locked();
        let entry = inner.entries.get(name);
        entry.is_some_and(|entry| entry.freshness == Freshness::Revalidating)
    }

    /// Returns whether any revalidation awaits its response.
    pub(super) fn any_revalidating(&self) -> bool {
        let inner = self.locked();
        let mut entries = inner.entries.values();
        entries.any(|entry| entry.freshness == Freshness::Revalidating)
    }

    /// Records the connection state. A new stream repeats the pending revalidations.
    pub(super) fn set_connected(&self, connected: bool) {
        let mut inner = self.locked();
        inner.connected = connected;
        if !connected {
            inner.disconnected_at.get_or_insert_with(Instant::now);
        } else {
            inner.disconnected_at = None;
            let stale =
                |(_, entry): &(&Arc<str>, &Entry)| entry.freshness == Freshness::Revalidating;
            let stale = inner.entries.iter().filter(stale);
            let stale: Vec<_> = stale.map(|(name, _)| Arc::clone(name)).collect();
            inner.added.extend(stale);
        }
    }

    /// Returns the time since which there has been no stream, or `None` while connected.
    pub(super) fn disconnected_since(&self) -> Option<Instant> {
        self.locked().disconnected_at
    }

    /// Returns the changes since the last call.
    pub(super) fn take_changes(&self) -> SubscriptionChanges {
        let mut inner = self.locked();
        let mut added = std::mem::take(&mut inner.added);
        let mut removed = std::mem::take(&mut inner.removed);
        // A name may have been evicted and added again since the last call, or the reverse.
        added.retain(|name| inner.entries.contains_key(name));
        removed.retain(|name| !inner.entries.contains_key(name));
        SubscriptionChanges { added, removed }
    }

    /// Returns the number of subscriptions.
    pub(super) fn count(&self) -> usize {
        self.locked().entries.len()
    }
}

impl Inner {
    /// Advances the clock, and marks the name as used now if it is subscribed.
    fn touch(&mut self, name: &str) -> Option<&Entry> {
        self.clock += 1;
        let entry = self.entries.get_mut(name)?;
        entry.last_used = self.clock;
        Some(entry)
    }

    fn insert(&mut self, name: Arc<str>) {
        self.entries.insert(name.clone(), Entry::new(self.clock));
        self.added.push(name);
    }

    fn unpinned(&self, class: Class) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let entries = self.entries.iter();
        entries.filter(move |(name, _)| Class::of(name) == class && !self.pinned.contains(*name))
    }

    /// Evicts the least recently used name of a class, preferring those without connections.
    /// This is a linear scan, but it runs only at the limit.
    fn evict_one(&mut self, class: Class) -> bool {
        if !self.connected {
            return false;
        }
        let unpinned = self.unpinned(class);
        let Some(oldest) = unpinned.min_by_key(|(_, entry)| entry.eviction_order()) else {
            return false;
        };
        let name = Arc::clone(oldest.0);
        self.entries.remove(&name);
        self.removed.push(name);
        true
    }

    /// Evicts the least recently used nonexistent names beyond their limit.
    fn evict_missing(&mut self) {
        let mut missing: Vec<_> = self
            .unpinned(Class::Destination)
            .filter(|(_, entry)| entry.missing)
            .map(|(name, entry)| (entry.eviction_order(), Arc::clone(name)))
            .collect();
        let surplus = missing.len().saturating_sub(MAX_MISSING);
        missing.sort_unstable();
        for (_, name) in missing.into_iter().take(surplus) {
            self.entries.remove(&name);
            self.removed.push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Subscriptions {
        let names = Subscriptions::default();
        names.set_connected(true);
        for number in 0..MAX_SUBSCRIPTIONS {
            assert_eq!(
                names.subscribe(&format!("out/{number}")),
                SubscriptionState::New
            );
        }
        assert_eq!(names.take_changes().added.len(), MAX_SUBSCRIPTIONS);
        names
    }

    #[test]
    fn evicts_the_least_recently_used_name() {
        let names = full();
        names.touch("out/0");
        assert_eq!(names.subscribe("out/new"), SubscriptionState::New);
        let changes = SubscriptionChanges {
            added: vec!["out/new".into()],
            removed: vec!["out/1".into()],
        };
        assert_eq!(names.take_changes(), changes);
        assert_eq!(names.subscribe("out/0"), SubscriptionState::Pending);
        assert_eq!(names.count(), MAX_SUBSCRIPTIONS);
    }

    #[test]
    fn a_name_with_a_connection_is_evicted_last() {
        let names = full();
        let held = names.hold("out/0");
        assert_eq!(names.subscribe("out/new"), SubscriptionState::New);
        assert_eq!(names.take_changes().removed, ["out/1".into()]);
        drop(held);
        assert_eq!(names.subscribe("out/newer"), SubscriptionState::New);
        assert_eq!(names.take_changes().removed, ["out/0".into()]);
    }

    #[test]
    fn only_the_most_recent_missing_names_are_retained() {
        let names = Subscriptions::default();
        names.subscribe("out/here");
        for number in 0..=MAX_MISSING {
            let name: Arc<str> = format!("out/{number}").into();
            assert_eq!(names.subscribe(&name), SubscriptionState::New);
            names.record_response(&[name], true, Instant::now());
        }
        assert_eq!(names.take_changes().removed, ["out/0".into()]);
        assert_eq!(names.subscribe("out/1"), SubscriptionState::Missing);
        assert_eq!(names.count(), MAX_MISSING + 1);
    }

    #[test]
    fn nothing_is_evicted_while_disconnected() {
        let names = full();
        names.set_connected(false);
        assert_eq!(names.subscribe("out/new"), SubscriptionState::Full);
        assert_eq!(names.subscribe("out/0"), SubscriptionState::Pending);
        assert_eq!(names.take_changes(), SubscriptionChanges::default());
    }

    #[test]
    fn a_preloaded_name_stays_only_if_it_is_wanted_or_was_used() {
        let names = Subscriptions::default();
        names.preload(["out/used".into(), "out/idle".into(), "out/kept".into()].into());
        assert_eq!(names.take_changes().added.len(), 3);
        names.touch("out/used");
        names.adopt("out/idle");
        names.preload(["out/kept".into()].into());
        assert_eq!(names.take_changes().removed, ["out/idle".into()]);
    }

    #[test]
    fn a_preloaded_name_evicts_nothing_and_is_evicted_first() {
        let names = full();
        names.preload(["out/idle".into()].into());
        assert_eq!(names.take_changes(), SubscriptionChanges::default());

        let names = Subscriptions::default();
        names.set_connected(true);
        for number in 1..MAX_SUBSCRIPTIONS {
            names.subscribe(&format!("out/{number}"));
        }
        names.preload(["out/idle".into()].into());
        names.subscribe("out/new");
        assert_eq!(names.take_changes().removed, ["out/idle".into()]);
    }

    #[test]
    fn pinned_names_are_never_evicted() {
        let names = full();
        names.pin(["out/0".into()]);
        assert_eq!(names.subscribe("out/new"), SubscriptionState::New);
        assert_eq!(names.take_changes().removed, ["out/1".into()]);
    }

    #[test]
    fn a_name_that_is_evicted_and_added_again_stays_subscribed() {
        let names = full();
        names.subscribe("out/new");
        names.subscribe("out/0");
        let changes = names.take_changes();
        assert_eq!(changes.removed, ["out/1".into()]);
        assert!(changes.added.contains(&"out/0".into()));
    }

    #[test]
    fn a_revalidation_stays_pending_until_the_response() {
        let (names, now) = (Subscriptions::default(), Instant::now());
        assert!(!names.revalidate("out/a", now), "not subscribed");
        names.subscribe("out/a");
        names.record_response(&["out/a".into()], false, now);
        names.take_changes();
        assert!(names.revalidate("out/a", now));
        assert!(!names.revalidate("out/a", now), "already pending");
        assert_eq!(names.take_changes().added, ["out/a".into()]);
        names.set_connected(false);
        names.set_connected(true);
        assert_eq!(names.take_changes().added, ["out/a".into()], "a new stream");
        assert!(names.is_revalidating("out/a") && names.any_revalidating());
        names.record_response(&["out/a".into()], false, now);
        assert!(!names.is_revalidating("out/a") && !names.any_revalidating());
        assert!(!names.revalidate("out/a", now), "within the cooldown");
        assert!(names.revalidate("out/a", now + REVALIDATE_COOLDOWN));
    }

    #[test]
    fn remembers_whether_a_name_exists() {
        let (names, now) = (Subscriptions::default(), Instant::now());
        assert_eq!(names.subscribe("out/a"), SubscriptionState::New);
        names.record_response(&["out/a".into()], true, now);
        assert_eq!(names.subscribe("out/a"), SubscriptionState::Missing);
        names.record_response(&["out/a".into()], false, now);
        assert_eq!(names.subscribe("out/a"), SubscriptionState::Pending);
    }
}
