//! Per-workload memory quota for xDS streams. A stream is charged for its subscribed names and for
//! a buffer the size of its largest request. The workload is identified by certificate, because a
//! client chooses its own node ID.

use parking_lot::{Mutex, MutexGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use controller_core::util::quota::{Quota, QuotaExceeded, QuotaPermit};

/// The quota for all streams of one workload. An Envoy with 100,000 subscriptions uses a third of
/// it when it reconnects before its old stream is detected as dead. A load generator's 10,000
/// streams use half.
pub(super) const MAX_WORKLOAD_BYTES: usize = 256 << 20;
/// The memory of a stream without subscriptions.
const STREAM_OVERHEAD: usize = 8 << 10;
/// Names are recounted once the bytes received reach their last size, and at least this many.
/// Recounting then costs no more than reading.
const MIN_RECOUNT_BYTES: usize = 4 << 10;

/// One stream's share of its workload's quota, released on drop.
#[derive(Debug)]
pub(super) struct StreamMemory(Mutex<MemoryUsage>);

/// A stream's memory use, in bytes.
#[derive(Debug)]
struct MemoryUsage {
    permit: QuotaPermit,
    /// The bytes received of the current request.
    request: usize,
    /// The largest request so far. Parts of it may be retained, such as the node.
    buffer: usize,
    /// The size of all subscribed names at the last count.
    names: usize,
    /// The bytes received since that count.
    since_recount: usize,
}

impl StreamMemory {
    /// Charges a new stream to `workload`. Fails if the quota is exhausted.
    pub(super) fn new(quota: &Arc<Quota>, workload: String) -> Result<Arc<Self>, Status> {
        let permit = quota.acquire(workload, STREAM_OVERHEAD);
        Ok(Arc::new(Self(Mutex::new(MemoryUsage {
            permit: permit.map_err(to_status)?,
            request: 0,
            buffer: 0,
            names: 0,
            // Force a count at once: an Envoy's first request may be an empty wildcard
            // subscription.
            since_recount: MIN_RECOUNT_BYTES,
        }))))
    }

    /// Wraps a request body to count its bytes as they arrive.
    pub(super) fn meter(self: &Arc<Self>, body: Body) -> MeteredBody {
        MeteredBody {
            body,
            memory: self.clone(),
        }
    }

    fn on_data(&self, bytes: usize) -> Result<(), Status> {
        let usage = &mut *self.usage();
        usage.since_recount += bytes;
        usage.request += bytes;
        if usage.request > usage.buffer {
            let resized = usage.permit.resize(usage.buffer, usage.request);
            resized.map_err(to_status)?;
            usage.buffer = usage.request;
        }
        Ok(())
    }

    /// Records a processed request. `names` returns the current size of all subscribed names. Fails
    /// if that exceeds the quota.
    pub(super) fn on_request(&self, names: impl FnOnce() -> usize) -> Result<(), Status> {
        let usage = &mut *self.usage();
        usage.request = 0;
        if usage.since_recount < usage.names.max(MIN_RECOUNT_BYTES) {
            return Ok(());
        }
        let names = names();
        usage.permit.resize(usage.names, names).map_err(to_status)?;
        (usage.names, usage.since_recount) = (names, 0);
        Ok(())
    }

    fn usage(&self) -> MutexGuard<'_, MemoryUsage> {
        self.0.lock()
    }
}

fn to_status(error: QuotaExceeded) -> Status {
    Status::resource_exhausted(format!(
        "{error}; subscribe to fewer resources or open fewer streams"
    ))
}

/// A request body that fails once the quota is exceeded.
#[derive(Debug)]
pub(super) struct MeteredBody {
    body: Body,
    memory: Arc<StreamMemory>,
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.memory.on_data(data.len())?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn open_stream(quota: &Arc<Quota>) -> Arc<StreamMemory> {
        StreamMemory::new(quota, "one".to_owned()).unwrap()
    }

    #[test]
    fn ten_thousand_load_generator_streams_use_half_the_quota() {
        let quota = Quota::new("bytes", MAX_WORKLOAD_BYTES);
        let streams = (0..10_000).map(|_| {
            let memory = open_stream(&quota);
            memory.on_data(MIN_RECOUNT_BYTES / 2).unwrap();
            memory.on_request(|| MIN_RECOUNT_BYTES / 2).unwrap();
            memory
        });
        let _streams: Vec<_> = streams.collect();
        open_stream(&quota)
            .on_request(|| MAX_WORKLOAD_BYTES / 2)
            .unwrap();
        open_stream(&quota)
            .on_request(|| MAX_WORKLOAD_BYTES)
            .unwrap_err();
    }

    #[test]
    fn request_is_charged_while_read_and_its_buffer_afterwards() {
        let quota = Quota::new("bytes", MAX_WORKLOAD_BYTES);
        let stream = open_stream(&quota);
        stream.on_data(MAX_WORKLOAD_BYTES / 2).unwrap();
        open_stream(&quota)
            .on_data(MAX_WORKLOAD_BYTES / 2)
            .unwrap_err();
        stream.on_request(|| 0).unwrap();
        open_stream(&quota)
            .on_data(MAX_WORKLOAD_BYTES / 2)
            .unwrap_err();
        // The next request reuses the buffer.
        stream.on_data(MAX_WORKLOAD_BYTES / 2).unwrap();
        drop(stream);
        open_stream(&quota).on_data(MAX_WORKLOAD_BYTES / 2).unwrap();
    }
}
