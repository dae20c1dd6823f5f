//! Admission control (backpressure) for HTTP/2 clients, across all their connections.
//!
//! The stream limit bounds one connection, but a client can open many. So each connection reserves
//! a few slots for requests that await a response, and shares the rest with all others. A request
//! without a slot waits, which costs little memory.

use super::failure::Failure;
use proxy_core::config::HttpLimits;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The slots of each connection, so that a hung server cannot starve the requests to others. This
/// is the smallest stream limit that RFC 9113 §6.5.2 recommends.
const RESERVED_SLOTS: usize = 100;
/// The shared slots suffice for this many connections at their stream limit.
const FULL_CONNECTIONS: usize = 2;
/// How long a request may wait, in case the admitted ones never get a response.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The slots that the HTTP/2 connections of one workload and worker share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct SharedSlots(Arc<Semaphore>);

impl SharedSlots {
    /// Creates slots in proportion to the stream limit.
    pub fn new(limits: &HttpLimits) -> Self {
        let slots = FULL_CONNECTIONS * limits.max_concurrent_streams as usize;
        Self(Arc::new(Semaphore::new(slots)))
    }
}

/// The slots that one connection can use.
#[derive(Debug)]
pub(super) struct Admission {
    reserved: Semaphore,
    shared: SharedSlots,
}

impl Admission {
    pub(super) fn new(shared: SharedSlots) -> Self {
        Self {
            reserved: Semaphore::new(RESERVED_SLOTS),
            shared,
        }
    }

    /// Takes a slot if one is free.
    pub(super) fn try_admit(&self) -> Option<SemaphorePermit<'_>> {
        let reserved = self.reserved.try_acquire();
        reserved.or_else(|_| self.shared.0.try_acquire()).ok()
    }

    /// Waits for a slot.
    pub(super) async fn admit(&self) -> Result<SemaphorePermit<'_>, Failure> {
        tokio::select! {
            biased;
            Ok(slot) = self.reserved.acquire() => Ok(slot),
            Ok(slot) = self.shared.0.acquire() => Ok(slot),
            () = tokio::time::sleep(WAIT_TIMEOUT) => Err(Failure::OutOfCapacity),
        }
    }
}
