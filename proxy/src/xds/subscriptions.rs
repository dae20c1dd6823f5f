//! Which names are asked for on demand: those that are in use, up to a limit, least recently used first to go.

use crate::snapshot::InUse;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// On-demand names that one proxy holds (the dialect's limit). A workload that calls more destinations than this in turn
/// asks again for those that it has not called for longest.
pub(super) const LIMIT: usize = 2_048;
/// So many of them may be of what does not exist. Every address outside the mesh is asked for, too, and every pod's own by whoever calls it so: in weeks that would
/// be thousands, each a subscription that a controller remembers, and they would drive out what the workload calls once a day.
const MISSING: usize = 256;
/// What the control plane has just said again is not doubted: a service whose endpoints are all dead would have it repeat itself
/// with every request.
const CERTAIN: Duration = Duration::from_millis(250);

/// What is known of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asked {
    /// It was not asked for before; whoever talks to the control plane must be woken.
    Now,
    /// It was asked for and there is no answer yet.
    Before,
    /// The control plane said that it does not exist.
    Missing,
    /// There is no room, and nothing is let go while nobody could bring it back.
    Full,
}

/// Whether what was told of a name fits what its callers see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Word {
    Good,
    /// It does not, and was asked for again.
    Doubted,
    /// It was said again at that time.
    Repeated(Instant),
}

#[derive(Debug)]
struct Entry {
    used: u64,
    /// Shared with whoever has a connection to it.
    held: InUse,
    missing: bool,
    word: Word,
}

impl Entry {
    /// Less is let go sooner.
    fn age(&self) -> (bool, u64) {
        (Arc::strong_count(&self.held) > 1, self.used)
    }

    fn new(used: u64) -> Self {
        Self {
            used,
            held: InUse::default(),
            missing: false,
            word: Word::Good,
        }
    }
}

#[derive(Debug, Default)]
struct Inner {
    entries: HashMap<Arc<str>, Entry>,
    /// Never let go: the explicit upstreams.
    pinned: HashSet<Arc<str>>,
    /// Counts uses; larger is later.
    clock: u64,
    connected: bool,
    /// When the last stream ended, or the process began. None: there is one.
    lost: Option<Instant>,
    wanted: Vec<Arc<str>>,
    dropped: Vec<Arc<str>>,
}

/// What is to be asked and what is not any more.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) wanted: Vec<Arc<str>>,
    pub(super) dropped: Vec<Arc<str>>,
}

/// The names, shared by whoever asks and the task that talks to the control plane.
#[derive(Debug, Default)]
pub(super) struct Names {
    inner: Mutex<Inner>,
}

impl Names {
    fn locked(&self) -> MutexGuard<'_, Inner> {
        self.inner
            .lock()
            .expect("no code panics while it holds the names")
    }

    /// Notes a use of a name that is known.
    pub(super) fn touch(&self, name: &str) {
        let mut inner = self.locked();
        inner.clock += 1;
        let used = inner.clock;
        if let Some(entry) = inner.entries.get_mut(name) {
            entry.used = used;
        }
    }

    /// While what it gives lives, others are let go first.
    pub(super) fn hold(&self, name: &str) -> InUse {
        let inner = self.locked();
        let entry = inner.entries.get(name);
        entry.map(|entry| entry.held.clone()).unwrap_or_default()
    }

    /// Asks for a name, if it was not asked for yet.
    pub(super) fn ask(&self, name: &str) -> Asked {
        let mut inner = self.locked();
        inner.clock += 1;
        let used = inner.clock;
        if let Some(entry) = inner.entries.get_mut(name) {
            entry.used = used;
            return match entry.missing {
                true => Asked::Missing,
                false => Asked::Before,
            };
        }
        if inner.entries.len() >= LIMIT && !inner.drop_one() {
            return Asked::Full;
        }
        inner.insert(name.into(), used);
        Asked::Now
    }

    /// Names that an earlier life of the process held. They are asked for with the first request, not by `changes`.
    pub(super) fn restore(&self, names: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.locked();
        for name in names.into_iter().take(LIMIT) {
            inner.entries.insert(name, Entry::new(0));
        }
    }

    /// These are held from now on whether they are used or not; those pinned before may go again.
    pub(super) fn pin(&self, names: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.locked();
        inner.pinned = names.into_iter().take(LIMIT).collect();
        let missing = |name: &&Arc<str>| !inner.entries.contains_key(*name);
        let fresh: Vec<_> = inner.pinned.iter().filter(missing).cloned().collect();
        for name in fresh {
            inner.clock += 1;
            let used = inner.clock;
            inner.insert(name, used);
        }
    }

    /// Notes what the control plane said of names.
    pub(super) fn told(&self, names: &[Arc<str>], missing: bool, now: Instant) {
        let mut inner = self.locked();
        for name in names {
            if let Some(entry) = inner.entries.get_mut(name) {
                entry.missing = missing;
                if entry.word == Word::Doubted {
                    entry.word = Word::Repeated(now);
                }
            }
        }
        if missing && !names.is_empty() {
            inner.drop_missing();
        }
    }

    /// Asks again for a name that is known. Whether whoever talks to the control plane must be woken.
    pub(super) fn doubt(&self, name: &str, now: Instant) -> bool {
        let mut inner = self.locked();
        let Some((name, entry)) = inner.entries.get_key_value(name) else {
            return false;
        };
        let is_certain = match entry.word {
            Word::Good => false,
            Word::Doubted => true,
            Word::Repeated(at) => now < at + CERTAIN,
        };
        if is_certain {
            return false;
        }
        let name = Arc::clone(name);
        if let Some(entry) = inner.entries.get_mut(&name) {
            entry.word = Word::Doubted;
        }
        inner.wanted.push(name);
        true
    }

    /// Whether it was asked for again, and nothing was said yet.
    pub(super) fn is_doubted(&self, name: &str) -> bool {
        let inner = self.locked();
        let entry = inner.entries.get(name);
        entry.is_some_and(|entry| entry.word == Word::Doubted)
    }

    /// Whether any is.
    pub(super) fn are_doubted(&self) -> bool {
        let inner = self.locked();
        let mut entries = inner.entries.values();
        entries.any(|entry| entry.word == Word::Doubted)
    }

    /// Notes that there is a stream, which is asked whatever the last one owed, or that there is none.
    pub(super) fn set_connected(&self, connected: bool) {
        let mut inner = self.locked();
        inner.connected = connected;
        if !connected {
            inner.lost.get_or_insert_with(Instant::now);
        } else {
            inner.lost = None;
            let doubted = |(_, entry): &(&Arc<str>, &Entry)| entry.word == Word::Doubted;
            let doubted = inner.entries.iter().filter(doubted);
            let doubted: Vec<_> = doubted.map(|(name, _)| Arc::clone(name)).collect();
            inner.wanted.extend(doubted);
        }
    }

    /// Since when there has been no stream. None: there is one.
    pub(super) fn lost_since(&self) -> Option<Instant> {
        self.locked().lost
    }

    /// What has changed since the last call.
    pub(super) fn changes(&self) -> Changes {
        let mut inner = self.locked();
        let wanted = std::mem::take(&mut inner.wanted);
        let dropped = std::mem::take(&mut inner.dropped);
        // A name may have gone and come back meanwhile, or come and gone.
        let held = |name: &Arc<str>| inner.entries.contains_key(name);
        Changes {
            wanted: wanted.into_iter().filter(held).collect(),
            dropped: dropped.into_iter().filter(|name| !held(name)).collect(),
        }
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.locked().entries.len()
    }
}

impl Inner {
    fn insert(&mut self, name: Arc<str>, used: u64) {
        self.entries.insert(name.clone(), Entry::new(used));
        self.wanted.push(name);
    }

    /// Lets go of the least recently used name, of those that nobody has a connection to, if there are any. A walk over all of
    /// them, and only beyond the limit.
    fn drop_one(&mut self) -> bool {
        if !self.connected {
            return false;
        }
        let loose = self
            .entries
            .iter()
            .filter(|(name, _)| !self.pinned.contains(*name));
        let Some(oldest) = loose.min_by_key(|(_, entry)| entry.age()) else {
            return false;
        };
        let name = Arc::clone(oldest.0);
        self.entries.remove(&name);
        self.dropped.push(name);
        true
    }

    /// Lets go of what does not exist and was not used for longest, where that is too much.
    fn drop_missing(&mut self) {
        let missing = self.entries.iter().filter(|(_, entry)| entry.missing);
        let mut missing: Vec<_> = missing
            .filter(|(name, _)| !self.pinned.contains(*name))
            .map(|(name, entry)| (entry.age(), Arc::clone(name)))
            .collect();
        let surplus = missing.len().saturating_sub(MISSING);
        missing.sort_unstable();
        for (_, name) in missing.into_iter().take(surplus) {
            self.entries.remove(&name);
            self.dropped.push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Names {
        let names = Names::default();
        names.set_connected(true);
        for number in 0..LIMIT {
            assert_eq!(names.ask(&format!("out/{number}")), Asked::Now);
        }
        assert_eq!(names.changes().wanted.len(), LIMIT);
        names
    }

    #[test]
    fn the_least_recently_used_name_goes_first() {
        let names = full();
        names.touch("out/0");
        assert_eq!(names.ask("out/new"), Asked::Now);
        let changes = Changes {
            wanted: vec!["out/new".into()],
            dropped: vec!["out/1".into()],
        };
        assert_eq!(names.changes(), changes);
        assert_eq!(names.ask("out/0"), Asked::Before);
        assert_eq!(names.count(), LIMIT);
    }

    #[test]
    fn what_has_a_connection_goes_last() {
        let names = full();
        let held = names.hold("out/0");
        assert_eq!(names.ask("out/new"), Asked::Now);
        assert_eq!(names.changes().dropped, ["out/1".into()]);
        drop(held);
        assert_eq!(names.ask("out/newer"), Asked::Now);
        assert_eq!(names.changes().dropped, ["out/0".into()]);
    }

    #[test]
    fn of_what_does_not_exist_only_the_latest_is_kept() {
        let names = Names::default();
        names.ask("out/here");
        for number in 0..=MISSING {
            let name: Arc<str> = format!("out/{number}").into();
            assert_eq!(names.ask(&name), Asked::Now);
            names.told(&[name], true, Instant::now());
        }
        assert_eq!(names.changes().dropped, ["out/0".into()]);
        assert_eq!(names.ask("out/1"), Asked::Missing);
        assert_eq!(names.count(), MISSING + 1);
    }

    #[test]
    fn nothing_is_let_go_while_disconnected() {
        let names = full();
        names.set_connected(false);
        assert_eq!(names.ask("out/new"), Asked::Full);
        assert_eq!(names.ask("out/0"), Asked::Before);
        assert_eq!(names.changes(), Changes::default());
    }

    #[test]
    fn pinned_names_are_never_let_go() {
        let names = full();
        names.pin(["out/0".into()]);
        assert_eq!(names.ask("out/new"), Asked::Now);
        assert_eq!(names.changes().dropped, ["out/1".into()]);
    }

    #[test]
    fn a_name_that_came_back_before_it_was_reported_is_not_dropped() {
        let names = full();
        names.ask("out/new");
        names.ask("out/0");
        let changes = names.changes();
        assert_eq!(changes.dropped, ["out/1".into()]);
        assert!(changes.wanted.contains(&"out/0".into()));
    }

    #[test]
    fn what_is_doubted_is_asked_for_again_until_it_is_said_again() {
        let (names, now) = (Names::default(), Instant::now());
        assert!(!names.doubt("out/a", now), "nobody knows it");
        names.ask("out/a");
        names.told(&["out/a".into()], false, now);
        names.changes();
        assert!(names.doubt("out/a", now));
        assert!(!names.doubt("out/a", now), "it was asked for already");
        assert_eq!(names.changes().wanted, ["out/a".into()]);
        names.set_connected(false);
        names.set_connected(true);
        assert_eq!(names.changes().wanted, ["out/a".into()], "a new stream");
        assert!(names.is_doubted("out/a") && names.are_doubted());
        names.told(&["out/a".into()], false, now);
        assert!(!names.is_doubted("out/a") && !names.are_doubted());
        assert!(!names.doubt("out/a", now), "it was said just now");
        assert!(names.doubt("out/a", now + CERTAIN));
    }

    #[test]
    fn what_the_control_plane_says_of_a_name_is_remembered() {
        let (names, now) = (Names::default(), Instant::now());
        assert_eq!(names.ask("out/a"), Asked::Now);
        names.told(&["out/a".into()], true, now);
        assert_eq!(names.ask("out/a"), Asked::Missing);
        names.told(&["out/a".into()], false, now);
        assert_eq!(names.ask("out/a"), Asked::Before);
    }
}
