//! Admission control (backpressure) for HTTP/2 clients, across all their connections.
//!
//! The stream limit bounds one connection, but a client can open many. So each connection reserves
//! a few slots for requests that await a response, and shares the rest with all others. A request
//! without a slot waits, which costs little memory.
//!
//! One connection may carry the requests of several routes. Once all slots are taken, each route
//! gets a few of its own, so that a hung one cannot starve the others.

use super::failure::Failure;
use foldhash::fast::FixedState;
use http::Uri;
use parking_lot::Mutex;
use proxy_core::config::HttpLimits;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The slots of each connection, so that a hung server cannot starve the requests to others. This
/// is the smallest stream limit that RFC 9113 §6.5.2 recommends.
const RESERVED_SLOTS: usize = 100;
/// The shared slots suffice for this many connections at their stream limit.
const FULL_CONNECTIONS: usize = 2;
/// The slots of each route, which are plenty for a server that responds.
const ROUTE_SLOTS: usize = 10;
/// The routes of a connection that have such slots at once. Together they double its reserve.
const MAX_ROUTES: usize = RESERVED_SLOTS / ROUTE_SLOTS;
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

/// An estimate of a request's route, which is selected only after admission: the host, and the
/// first segment of the path. In gRPC, that segment is the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RouteKey(u64);

impl RouteKey {
    pub(super) fn new(uri: &Uri) -> Self {
        let segment = uri.path().split('/').nth(1);
        Self(FixedState::default().hash_one((uri.host(), segment)))
    }
}

/// The slot of one request, which is released on drop.
#[derive(Debug)]
pub(super) enum Slot<'a> {
    Common { _permit: SemaphorePermit<'a> },
    Route { _permit: OwnedSemaphorePermit },
}

/// The slots that one connection can use.
#[derive(Debug)]
pub(super) struct Admission {
    reserved: Semaphore,
    shared: SharedSlots,
    routes: Mutex<Vec<(RouteKey, Arc<Semaphore>)>>,
}

impl Admission {
    pub(super) fn new(shared: SharedSlots) -> Self {
        Self {
            reserved: Semaphore::new(RESERVED_SLOTS),
            shared,
            routes: Mutex::default(),
        }
    }

    /// Takes a slot if one is free.
    pub(super) fn try_admit(&self) -> Option<Slot<'_>> {
        let reserved = self.reserved.try_acquire();
        let permit = reserved.or_else(|_| self.shared.0.try_acquire()).ok()?;
        Some(Slot::Common { _permit: permit })
    }

    /// Waits for a slot.
    pub(super) async fn admit(&self, route: RouteKey) -> Result<Slot<'_>, Failure> {
        let of_route = async { self.route_slots(route)?.acquire_owned().await.ok() };
        tokio::select! {
            biased;
            Ok(permit) = self.reserved.acquire() => Ok(Slot::Common { _permit: permit }),
            Ok(permit) = self.shared.0.acquire() => Ok(Slot::Common { _permit: permit }),
            Some(permit) = of_route => Ok(Slot::Route { _permit: permit }),
            () = tokio::time::sleep(WAIT_TIMEOUT) => Err(Failure::OutOfCapacity),
        }
    }

    /// Returns the slots of a route, or `None` if too many other routes have some.
    fn route_slots(&self, route: RouteKey) -> Option<Arc<Semaphore>> {
        let mut routes = self.routes.lock();
        // Each request that holds or awaits a slot has a reference.
        routes.retain(|(_, slots)| Arc::strong_count(slots) > 1);
        if let Some((_, slots)) = routes.iter().find(|(key, _)| *key == route) {
            return Some(slots.clone());
        }
        if routes.len() == MAX_ROUTES {
            return None;
        }
        let slots = Arc::new(Semaphore::new(ROUTE_SLOTS));
        routes.push((route, slots.clone()));
        Some(slots)
    }
}
