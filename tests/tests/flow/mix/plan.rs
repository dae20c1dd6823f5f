//! Generates the streams of a mix from a seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::application::{MAX_MESSAGE, Protocol};
use crate::stalls::LARGE;
use crate::{KIB, MIB};

const STREAMS: usize = 1_000;
/// The first wave has the connections to itself, so its windows can grow before it stalls.
const FIRST_WAVE: usize = 6;
/// The share of large transfers in later waves. They take half of the CPU time.
const LARGE_PROBABILITY: f64 = 0.05;
/// Bounds the CPU time of a transfer with tiny messages.
const MAX_MESSAGES: usize = 2_000;
/// With these two, a slow side pauses for at most two seconds in total.
const MAX_STEPS: usize = 20;
const MAX_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub(super) struct StreamPlan {
    pub(super) protocol: Protocol,
    pub(super) upload: TransferPlan,
    pub(super) download: TransferPlan,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TransferPlan {
    pub(super) size: usize,
    pub(super) message_size: usize,
    pub(super) sender: Pace,
    pub(super) receiver: Pace,
}

/// The behaviour of one side of a transfer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Pace {
    #[default]
    Fast,
    /// Pauses after each of `steps` equal parts.
    Slow { steps: usize, pause: Duration },
    /// Runs at full speed up to a position, and stalls there.
    StallAt(usize),
}

impl StreamPlan {
    pub(super) fn stalls(&self) -> bool {
        let paces = [self.upload, self.download].map(|plan| [plan.sender, plan.receiver]);
        paces
            .as_flattened()
            .iter()
            .any(|pace| matches!(pace, Pace::StallAt(_)))
    }
}

/// Returns three waves of streams: a few large ones, the majority, and a tenth that starts late.
pub(super) fn generate(seed: u64) -> [Vec<StreamPlan>; 3] {
    let mut random = StdRng::seed_from_u64(seed);
    let mut generator = Generator {
        stall_probability: random.random_range(0.2..0.8),
        favourite: Protocol::ALL[random.random_range(0..Protocol::ALL.len())],
        random,
    };
    let late = STREAMS / 10;
    let waves = [
        (FIRST_WAVE, 1.0),
        (STREAMS - FIRST_WAVE - late, LARGE_PROBABILITY),
        (late, LARGE_PROBABILITY),
    ];
    waves.map(|(count, large_probability)| {
        (0..count)
            .map(|_| generator.stream(large_probability))
            .collect()
    })
}

struct Generator {
    random: StdRng,
    /// The protocol of over half of the streams, which thus fill their connections.
    favourite: Protocol,
    stall_probability: f64,
}

impl Generator {
    fn stream(&mut self, large_probability: f64) -> StreamPlan {
        let index = self.random.random_range(0..2 * Protocol::ALL.len());
        let protocol = *Protocol::ALL.get(index).unwrap_or(&self.favourite);
        let mut main = self.transfer(large_probability);
        if self.random.random_bool(self.stall_probability) {
            let position = self.random.random_range(0..=main.size / 2);
            match self.random.random_range(0..5) {
                0 => main.sender = Pace::StallAt(position),
                1 | 2 => main.receiver = Pace::StallAt(position),
                _ => main.receiver = Pace::StallAt(0),
            }
        }
        let reverse = if self.random.random_ratio(1, 3) {
            self.transfer(0.0)
        } else {
            TransferPlan::default()
        };
        let (upload, download) = if self.random.random() {
            (main, reverse)
        } else {
            (reverse, main)
        };
        StreamPlan {
            protocol,
            upload,
            download,
        }
    }

    fn transfer(&mut self, large_probability: f64) -> TransferPlan {
        let size = if self.random.random_bool(large_probability) {
            self.log_uniform(2 * MIB..=LARGE)
        } else if self.random.random() {
            // Around the sizes of windows and socket buffers.
            self.log_uniform(64 * KIB..=MIB)
        } else {
            self.log_uniform(1..=64 * KIB)
        };
        let message_size = self.log_uniform(size.div_ceil(MAX_MESSAGES)..=size);
        TransferPlan {
            size,
            message_size: message_size.clamp(1, MAX_MESSAGE),
            sender: self.pace(),
            receiver: self.pace(),
        }
    }

    fn pace(&mut self) -> Pace {
        if self.random.random_ratio(3, 4) {
            return Pace::Fast;
        }
        Pace::Slow {
            steps: self.random.random_range(1..=MAX_STEPS),
            pause: self.random.random_range(Duration::ZERO..=MAX_PAUSE),
        }
    }

    /// Returns a number of which every order of magnitude is equally likely.
    fn log_uniform(&mut self, range: RangeInclusive<usize>) -> usize {
        let [low, high] = [range.start(), range.end()].map(|bound| (*bound as f64).ln());
        self.random.random_range(low..=high).exp().round() as usize
    }
}
