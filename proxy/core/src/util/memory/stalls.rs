//! Counts stalled streams by destination, and decides which destinations get new streams.
//!
//! One destination may need the whole limit, so there are no quotas. Beyond the limit there is a
//! small reserve, and a destination may hold as many stalled streams as that has room for. Those
//! that hold most are thus refused first, and one without a stalled stream never is.

use super::PLAN;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// The reserve is this part of the limit: 64 streams at 128 MiB.
const RESERVE_DIVISOR: usize = 16;

static TOTAL: StallCounts = StallCounts::new();
/// The streams without a destination, such as those that wait for an authorizer.
static UNCHARGED: StallCounts = StallCounts::new();
/// The accounts that are in use, so that all workers share them.
static ACCOUNTS: Mutex<BTreeMap<Arc<str>, Weak<Account>>> = Mutex::new(BTreeMap::new());

/// One direction of an HTTP/2 stream.
#[derive(Debug, Clone, Copy)]
pub enum StreamHalf {
    /// Stalls when its data waits for the peer.
    Sending,
    /// Stalls when the peer's data waits for a reader.
    Receiving,
}

impl StreamHalf {
    const BOTH: [Self; 2] = [Self::Sending, Self::Receiving];
}

/// A number of stalled streams for each [`StreamHalf`]. One request may count in both.
#[derive(Debug)]
struct StallCounts([AtomicUsize; 2]);

impl StallCounts {
    const fn new() -> Self {
        Self([const { AtomicUsize::new(0) }; 2])
    }

    fn of(&self, half: StreamHalf) -> &AtomicUsize {
        &self.0[half as usize]
    }
}

/// The stalled streams of one destination. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StallAccount(Arc<Account>);

#[derive(Debug)]
struct Account {
    name: Arc<str>,
    counts: StallCounts,
}

impl StallAccount {
    /// Returns the account of the destination with this name.
    pub fn named(name: &str) -> Self {
        let mut accounts = ACCOUNTS.lock();
        if let Some(account) = accounts.get(name).and_then(Weak::upgrade) {
            return Self(account);
        }
        let account = Arc::new(Account {
            name: name.into(),
            counts: StallCounts::new(),
        });
        accounts.insert(account.name.clone(), Arc::downgrade(&account));
        Self(account)
    }

    /// Returns whether the destination may get a new stream.
    pub fn has_room(&self) -> bool {
        let Some(plan) = *PLAN else { return true };
        StreamHalf::BOTH.into_iter().all(|half| {
            let stalled = StalledStreams {
                total: TOTAL.of(half).load(Relaxed),
                uncharged: UNCHARGED.of(half).load(Relaxed),
                own: self.0.counts.of(half).load(Relaxed),
            };
            stalled.leave_room(plan.max_stalled)
        })
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = ACCOUNTS.lock();
        // Another thread may have replaced the entry already.
        let is_unused = |entry: &Weak<Self>| entry.strong_count() == 0;
        if accounts.get(&self.name).is_some_and(is_unused) {
            accounts.remove(&self.name);
        }
    }
}

/// The counts by which one destination is admitted.
#[derive(Debug, Clone, Copy)]
struct StalledStreams {
    total: usize,
    uncharged: usize,
    own: usize,
}

impl StalledStreams {
    fn leave_room(self, limit: usize) -> bool {
        if self.total <= limit {
            return true;
        }
        let free_reserve = (limit + limit / RESERVE_DIVISOR).saturating_sub(self.total);
        // Any destination may be the cause of the streams that are charged to none.
        self.own <= free_reserve && self.uncharged <= limit
    }
}

/// Returns whether stalled streams exceed the limit, so that some destinations have no room.
pub fn is_full() -> bool {
    PLAN.is_some_and(|plan| {
        let is_over = |half| TOTAL.of(half).load(Relaxed) > plan.max_stalled;
        StreamHalf::BOTH.into_iter().any(is_over)
    })
}

/// A guard that counts a stream as stalled.
#[derive(Debug)]
pub struct StallGuard {
    half: StreamHalf,
    account: Option<StallAccount>,
}

impl StallGuard {
    /// Starts counting. `account` is the stream's destination, if that is known.
    pub fn new(half: StreamHalf, account: Option<StallAccount>) -> Self {
        let guard = Self { half, account };
        for count in guard.counts() {
            count.fetch_add(1, Relaxed);
        }
        guard
    }

    fn counts(&self) -> [&AtomicUsize; 2] {
        let account = self.account.as_ref();
        let charged = account.map_or(&UNCHARGED, |account| &account.0.counts);
        [TOTAL.of(self.half), charged.of(self.half)]
    }
}

impl Drop for StallGuard {
    fn drop(&mut self) {
        for count in self.counts() {
            count.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    const LIMIT: usize = 1_024;

    fn has_room(total: usize, own: usize) -> bool {
        let stalled = StalledStreams {
            total,
            uncharged: 0,
            own,
        };
        stalled.leave_room(LIMIT)
    }

    #[test]
    fn any_hung_destinations_stay_within_the_reserve_and_leave_room_for_others() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut held = vec![0; random.random_range(1..100)];
            let mut total = 0;
            for _ in 0..5 * LIMIT {
                // The first destinations get most of the streams.
                let last = random.random_range(0..held.len());
                let index = random.random_range(0..=last);
                if has_room(total, held[index]) {
                    held[index] += 1;
                    total += 1;
                }
                assert!(has_room(total, 0), "seed {seed}");
            }
            // Each destination may get one stream beyond the reserve.
            let most = LIMIT + LIMIT / RESERVE_DIVISOR + held.len();
            assert!((LIMIT..=most).contains(&total), "seed {seed}: {held:?}");
        }
    }

    #[test]
    fn workers_share_an_account_until_its_last_use() {
        let guard = StallGuard::new(StreamHalf::Sending, Some(StallAccount::named("shared")));
        let account = StallAccount::named("shared");
        assert_eq!(account.0.counts.of(StreamHalf::Sending).load(Relaxed), 1);
        drop((guard, account));
        assert!(!ACCOUNTS.lock().contains_key("shared"));
    }
}
