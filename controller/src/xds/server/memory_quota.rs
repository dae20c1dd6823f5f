//! What a stream has this controller keep: the names that it asks for, and a buffer as large as its largest request. All streams of one workload have a quota,
//! and its certificate says whose a stream is: what a node calls itself is its own choice.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use crate::quota::{Quota, QuotaExceeded, QuotaPermit};

/// Bytes for all streams of one workload. An Envoy that asks for 100,000 names, and comes back while its last stream is not known to be gone, takes a third of
/// it; ten thousand streams of a load generator take half.
pub(super) const MAX_WORKLOAD_BYTES: usize = 256 << 20;
/// What a stream takes that has asked for nothing yet.
const STREAM_OVERHEAD: usize = 8 << 10;
/// Names are counted again once as many bytes have come as they took the last time, and at least these: so that costs no more than to read them.
const MIN_RECOUNT_BYTES: usize = 4 << 10;

/// One stream's part of its workload's quota, given back when this is dropped.
#[derive(Debug)]
pub(super) struct StreamMemory(Mutex<MemoryUsage>);

/// In bytes.
#[derive(Debug)]
struct MemoryUsage {
    permit: QuotaPermit,
    /// What has come of the request that is being read.
    request: usize,
    /// The largest request so far: what it was read into stays as large.
    buffer: usize,
    /// All names that are kept, when they were counted last.
    names: usize,
    /// What has come since then.
    since_recount: usize,
}

impl StreamMemory {
    /// A stream of this workload begins.
    ///
    /// # Errors
    /// Its others take all that it may have.
    pub(super) fn new(quota: &Arc<Quota>, workload: String) -> Result<Arc<Self>, Status> {
        let permit = quota
            .acquire(workload, STREAM_OVERHEAD)
            .map_err(to_status)?;
        Ok(Arc::new(Self(Mutex::new(MemoryUsage {
            permit,
            request: 0,
            buffer: 0,
            names: 0,
            // An Envoy's first request may say nothing, and mean everything.
            since_recount: MIN_RECOUNT_BYTES,
        }))))
    }

    /// A call's body, whose bytes are counted as they come.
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

    /// A request was taken in. `names` tells how many bytes all that are kept take by now.
    ///
    /// # Errors
    /// That is too much.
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn to_status(error: QuotaExceeded) -> Status {
    Status::resource_exhausted(format!(
        "{error}; subscribe to fewer resources or open fewer streams"
    ))
}

/// The body of a stream's requests. It breaks off where they are too much.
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
        // It goes into the same buffer.
        stream.on_data(MAX_WORKLOAD_BYTES / 2).unwrap();
        drop(stream);
        open_stream(&quota).on_data(MAX_WORKLOAD_BYTES / 2).unwrap();
    }
}
