//! The gauge of the live heap. Resident memory also has the pages that the allocator retains, which
//! hide a leak or look like one.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use tikv_jemalloc_ctl::{epoch, stats};

#[derive(Debug)]
pub(super) struct HeapGauge;

impl Collector for HeapGauge {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        // The other metrics must not fail with this one.
        let Ok(bytes) = allocated_bytes() else {
            return Ok(());
        };
        let help = "Bytes that are allocated on the heap and not yet freed";
        let metric = encoder.encode_descriptor("heap_bytes", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX)).encode(metric)
    }
}

fn allocated_bytes() -> tikv_jemalloc_ctl::Result<usize> {
    // jemalloc refreshes its statistics only when their epoch advances.
    epoch::advance()?;
    stats::allocated::read()
}
