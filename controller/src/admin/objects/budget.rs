//! Bounds the memory that the manifests of all concurrent requests use together.

use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;
use xds_api::{
    maille::v1 as api,
    text::MAX_INPUT_BYTES,
    yaml::{Budget, MAX_MEMORY_BYTES},
};

use super::documents::{self, WritePlan};

/// The text of all requests that wait or are being parsed: four of the largest.
const QUEUED_BYTES: usize = 4 * MAX_INPUT_BYTES;
/// The memory of all parsed requests: the largest one, and room for small ones beside it.
const PARSED_BYTES: usize = MAX_MEMORY_BYTES + MAX_MEMORY_BYTES / 4;

/// An apply of this much text usually parses faster than a blocking thread wakes up.
const MAX_INLINE_BYTES: usize = 2 << 10;

/// The pool is static because it protects the memory of the process.
static POOL: MemoryPool = MemoryPool::new();

/// Free memory, with one permit for each byte.
struct MemoryPool {
    queued: Semaphore,
    parsed: Semaphore,
}

/// A request's share of the memory for parsing.
#[derive(Debug)]
pub(in crate::admin) struct Reservation {
    _queued: SemaphorePermit<'static>,
    parsed: SemaphorePermit<'static>,
}

/// Waits until there is memory for the most that these documents may expand to.
pub(in crate::admin) async fn reserve(documents: &[api::Document]) -> Result<Reservation, Status> {
    POOL.reserve(text_bytes(documents)).await
}

fn text_bytes(documents: &[api::Document]) -> usize {
    documents.iter().map(|document| document.text.len()).sum()
}

/// Parses the documents of an apply, within the budget.
pub(in crate::admin) async fn plan_puts(
    documents: Vec<api::Document>,
    namespace: String,
) -> Result<WritePlan, Status> {
    let memory = reserve(&documents).await?;
    let is_small = text_bytes(&documents) <= MAX_INLINE_BYTES;
    let build = move || documents::plan_puts(&documents, &namespace);
    if is_small {
        memory.plan_inline(build)
    } else {
        memory.plan(build).await
    }
}

impl MemoryPool {
    const fn new() -> Self {
        Self {
            queued: Semaphore::const_new(QUEUED_BYTES),
            parsed: Semaphore::const_new(PARSED_BYTES),
        }
    }

    async fn reserve(&'static self, bytes: usize) -> Result<Reservation, Status> {
        let permits = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let queued = self.queued.try_acquire_many(permits(bytes)).map_err(|_| {
            Status::resource_exhausted("the controller is busy with other large inputs; try again")
        })?;
        let limit = permits(Budget::for_input(bytes).limit());
        let parsed = self.parsed.acquire_many(limit).await;
        let parsed = parsed.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Reservation {
            _queued: queued,
            parsed,
        })
    }
}

impl Reservation {
    /// Builds a plan on a blocking thread, so that a large input cannot delay Raft's heartbeats.
    /// The plan holds the memory that it uses until it is dropped.
    pub(in crate::admin) async fn plan(
        self,
        build: impl FnOnce() -> Result<WritePlan, Status> + Send + 'static,
    ) -> Result<WritePlan, Status> {
        // The thread owns the reservation, because it continues if the request is cancelled.
        let joined = tokio::task::spawn_blocking(move || self.plan_inline(build)).await;
        joined.map_err(|error| Status::internal(format!("cannot read the documents: {error}")))?
    }

    fn plan_inline(
        mut self,
        build: impl FnOnce() -> Result<WritePlan, Status>,
    ) -> Result<WritePlan, Status> {
        let mut plan = build()?;
        plan.permit = self.parsed.split(plan.memory);
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn large_requests_wait_for_each_other_in_a_bounded_queue() {
        static POOL: MemoryPool = MemoryPool::new();
        let first = POOL.reserve(MAX_INPUT_BYTES).await.unwrap();
        let mut waiting = [(); 3].map(|()| POOL.reserve(MAX_INPUT_BYTES).boxed());
        for request in &mut waiting {
            assert!(request.now_or_never().is_none());
        }
        let rejected = POOL.reserve(1).now_or_never().unwrap().unwrap_err();
        assert_eq!(rejected.code(), tonic::Code::ResourceExhausted);
        drop(first);
        assert!((&mut waiting[0]).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_plan_holds_only_the_memory_that_it_uses() {
        static POOL: MemoryPool = MemoryPool::new();
        let document = api::Document {
            file: "a.yaml".to_owned(),
            text: "kind: Secret\napiVersion: v1".to_owned(),
        };
        let reservation = POOL.reserve(document.text.len()).await.unwrap();
        let plan = reservation
            .plan(|| documents::plan_puts(&[document], ""))
            .await
            .unwrap();
        assert!((1..1_000).contains(&plan.memory), "{}", plan.memory);
        assert_eq!(POOL.parsed.available_permits(), PARSED_BYTES - plan.memory);
        drop(plan);
        assert_eq!(POOL.parsed.available_permits(), PARSED_BYTES);
    }
}
