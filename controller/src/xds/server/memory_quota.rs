//! What a stream has this controller keep: the names that it asks for, and a buffer as large as its largest request. All streams of one workload have a quota,
//! and its certificate says whose a stream is: what a node calls itself is its own choice.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use crate::quota::{Part, Quota, TooMuch};

/// Bytes for all streams of one workload. An Envoy that asks for 100,000 names, and comes back while its last stream is not known to be gone, takes a third of
/// it; ten thousand streams of a load generator take half.
pub(super) const MOST: usize = 256 << 20;
/// What a stream takes that has asked for nothing yet.
const STREAM: usize = 8 << 10;
/// Names are counted again once as many bytes have come as they took the last time, and at least these: so that costs no more than to read them.
const STEP: usize = 4 << 10;

/// One stream's part of its workload's quota, given back when this is dropped.
#[derive(Debug)]
pub(super) struct Burden(Mutex<Sizes>);

/// In bytes.
#[derive(Debug)]
struct Sizes {
    part: Part,
    /// What has come of the request that is being read.
    request: usize,
    /// The largest request so far: what it was read into stays as large.
    buffer: usize,
    /// All names that are kept, when they were counted last.
    names: usize,
    /// What has come since then.
    come: usize,
}

impl Burden {
    /// A stream of this workload begins.
    ///
    /// # Errors
    /// Its others take all that it may have.
    pub(super) fn new(quota: &Arc<Quota>, workload: String) -> Result<Arc<Self>, Status> {
        let part = quota.take(workload, STREAM).map_err(refused)?;
        Ok(Arc::new(Self(Mutex::new(Sizes {
            part,
            request: 0,
            buffer: 0,
            names: 0,
            // An Envoy's first request may say nothing, and mean everything.
            come: STEP,
        }))))
    }

    /// A call's body, whose bytes are counted as they come.
    pub(super) fn reading(self: &Arc<Self>, body: Body) -> Reading {
        Reading {
            body,
            burden: self.clone(),
        }
    }

    fn read(&self, bytes: usize) -> Result<(), Status> {
        let sizes = &mut *self.sizes();
        sizes.come += bytes;
        sizes.request += bytes;
        if sizes.request > sizes.buffer {
            let changed = sizes.part.change(sizes.buffer, sizes.request);
            changed.map_err(refused)?;
            sizes.buffer = sizes.request;
        }
        Ok(())
    }

    /// A request was taken in. `names` tells how many bytes all that are kept take by now.
    ///
    /// # Errors
    /// That is too much.
    pub(super) fn taken(&self, names: impl FnOnce() -> usize) -> Result<(), Status> {
        let sizes = &mut *self.sizes();
        sizes.request = 0;
        if sizes.come < sizes.names.max(STEP) {
            return Ok(());
        }
        let names = names();
        sizes.part.change(sizes.names, names).map_err(refused)?;
        (sizes.names, sizes.come) = (names, 0);
        Ok(())
    }

    fn sizes(&self) -> MutexGuard<'_, Sizes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refused(refusal: TooMuch) -> Status {
    Status::resource_exhausted(format!(
        "{refusal}; subscribe to fewer resources or open fewer streams"
    ))
}

/// The body of a stream's requests. It breaks off where they are too much.
#[derive(Debug)]
pub(super) struct Reading {
    body: Body,
    burden: Arc<Burden>,
}

impl http_body::Body for Reading {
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
            self.burden.read(data.len())?;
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

    fn begin(quota: &Arc<Quota>) -> Arc<Burden> {
        Burden::new(quota, "one".to_owned()).unwrap()
    }

    #[test]
    fn ten_thousand_streams_of_a_load_generator_take_half() {
        let quota = Quota::new("bytes", MOST);
        let streams = (0..10_000).map(|_| {
            let burden = begin(&quota);
            burden.read(STEP / 2).unwrap();
            burden.taken(|| STEP / 2).unwrap();
            burden
        });
        let _streams: Vec<_> = streams.collect();
        begin(&quota).taken(|| MOST / 2).unwrap();
        begin(&quota).taken(|| MOST).unwrap_err();
    }

    #[test]
    fn a_request_counts_while_it_comes_and_its_buffer_after_that() {
        let quota = Quota::new("bytes", MOST);
        let one = begin(&quota);
        one.read(MOST / 2).unwrap();
        begin(&quota).read(MOST / 2).unwrap_err();
        one.taken(|| 0).unwrap();
        begin(&quota).read(MOST / 2).unwrap_err();
        // It goes into the same buffer.
        one.read(MOST / 2).unwrap();
        drop(one);
        begin(&quota).read(MOST / 2).unwrap();
    }
}
