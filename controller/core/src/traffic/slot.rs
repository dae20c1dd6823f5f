//! One period of a workload's traffic, encoded, because most periods are stored far longer than
//! they are read.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use controller_model::heap::allocated;
use prost::Message;
use xds_api::maille::v1::TrafficStats;

/// Milliseconds since the controller started. A period may have begun before that.
pub(super) type Millis = i64;

/// The counts of each series, by its ID.
pub(super) type Samples = BTreeMap<u32, TrafficStats>;

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) start: Millis,
    pub(super) end: Millis,
    /// Each ID, followed by its length-delimited counts, so that a query can skip them.
    encoded: Box<[u8]>,
}

/// The counts of one series in a slot.
pub(super) struct EncodedStats<'a>(&'a [u8]);

impl EncodedStats<'_> {
    /// Overwrites `stats`, and reuses the memory of its histogram.
    pub(super) fn decode_into(&self, stats: &mut TrafficStats) {
        let mut latency = std::mem::take(stats).latency;
        if let Some(latency) = &mut latency {
            latency.clear();
        }
        stats.latency = latency;
        Message::merge(stats, self.0).expect("the slot encoded these bytes");
        stats.latency.take_if(|latency| latency.buckets.is_empty());
    }
}

impl Slot {
    pub(super) fn new(start: Millis, end: Millis, samples: Samples) -> Self {
        let mut encoded = Vec::new();
        for (id, stats) in samples {
            encoded.put_u32(id);
            stats
                .encode_length_delimited(&mut encoded)
                .expect("a vector grows as needed");
        }
        Self {
            start,
            end,
            encoded: encoded.into(),
        }
    }

    /// Iterates over the counts of each series, without decoding them.
    pub(super) fn encoded_samples(&self) -> impl Iterator<Item = (u32, EncodedStats<'_>)> {
        let mut rest = &*self.encoded;
        std::iter::from_fn(move || {
            let id = rest.try_get_u32().ok()?;
            let length = prost::decode_length_delimiter(&mut rest).ok()?;
            Some((id, EncodedStats(rest.split_off(..length)?)))
        })
    }

    pub(super) fn samples(&self) -> Samples {
        let mut samples = Samples::new();
        for (id, encoded) in self.encoded_samples() {
            encoded.decode_into(samples.entry(id).or_default());
        }
        samples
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

    /// Returns the memory of the counts.
    pub(super) fn heap_bytes(&self) -> usize {
        allocated(self.encoded.len())
    }
}
