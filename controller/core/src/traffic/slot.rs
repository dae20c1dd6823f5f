//! One period of a workload's traffic, encoded, because most periods are stored far longer than
//! they are read.

use std::collections::BTreeMap;

use prost::Message;
use xds_api::maille::v1::TrafficStats;

/// Milliseconds since the controller started. A period may have begun before that.
pub(super) type Millis = i64;

/// The counts of each series, by its ID.
pub(super) type Samples = BTreeMap<u32, TrafficStats>;

#[derive(Message)]
struct EncodedSamples {
    #[prost(btree_map = "uint32, message", tag = "1")]
    samples: Samples,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) start: Millis,
    pub(super) end: Millis,
    encoded: Box<[u8]>,
}

impl Slot {
    pub(super) fn new(start: Millis, end: Millis, samples: Samples) -> Self {
        let encoded = EncodedSamples { samples }.encode_to_vec().into();
        Self {
            start,
            end,
            encoded,
        }
    }

    pub(super) fn samples(&self) -> Samples {
        let decoded = EncodedSamples::decode(&*self.encoded);
        decoded.expect("the slot encoded these bytes").samples
    }

    /// Extends the slot by a later one.
    pub(super) fn append(&mut self, later: &Self) {
        let mut samples = self.samples();
        for stats in samples.values_mut() {
            stats.take_gauges();
        }
        for (id, stats) in later.samples() {
            samples.entry(id).or_default().merge(&stats);
        }
        *self = Self::new(self.start, later.end, samples);
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.encoded.len()
    }
}
