//! A weighted rotation, whose order changes with each round. In a fixed order, clients would start
//! together, and alternating heavy and light requests would keep meeting the same endpoints.

use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

/// The chance that two neighbours change places between rounds. A full shuffle would give an
/// endpoint two turns in quick succession, and so lengthen its queue.
const SWAP_PROBABILITY: f64 = 0.1;

#[derive(Debug)]
pub(super) struct Rotation {
    slots: Vec<Slot>,
    /// The position of the next turn. `None` before the first round.
    next: Option<usize>,
    /// The largest share at the start of the round, which earns one turn in it.
    full_share: f64,
}

#[derive(Debug)]
struct Slot {
    endpoint: usize,
    /// The part of a turn that the endpoint has earned. Always below 1.
    earned: f64,
}

impl Rotation {
    pub(super) fn new(endpoints: &[usize]) -> Self {
        let slot = |&endpoint| Slot {
            endpoint,
            earned: 0.0,
        };
        Self {
            slots: endpoints.iter().map(slot).collect(),
            next: None,
            full_share: 0.0,
        }
    }

    /// Returns the endpoint whose turn is next, or `None` if all shares are zero.
    pub(super) fn next(
        &mut self,
        share: impl Fn(usize) -> f64,
        rng: &mut impl Rng,
    ) -> Option<usize> {
        self.continue_round(&share).or_else(|| {
            self.shuffle(rng);
            let shares = self.slots.iter().map(|slot| share(slot.endpoint));
            self.full_share = shares.fold(f64::MIN_POSITIVE, f64::max);
            self.next = Some(0);
            self.continue_round(&share)
        })
    }

    fn continue_round(&mut self, share: impl Fn(usize) -> f64) -> Option<usize> {
        let next = self.next.as_mut()?;
        while let Some(slot) = self.slots.get_mut(*next) {
            *next += 1;
            slot.earned += (share(slot.endpoint) / self.full_share).min(1.0);
            if slot.earned >= 1.0 {
                slot.earned -= 1.0;
                return Some(slot.endpoint);
            }
        }
        None
    }

    fn shuffle(&mut self, rng: &mut impl Rng) {
        if self.next.is_none() {
            self.slots.shuffle(rng);
            for slot in &mut self.slots {
                slot.earned = rng.random();
            }
        }
        for position in 1..self.slots.len() {
            if rng.random_bool(SWAP_PROBABILITY) {
                self.slots.swap(position - 1, position);
            }
        }
    }
}
