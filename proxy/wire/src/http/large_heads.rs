//! Bounds the memory of large request heads.
//!
//! The size limits are generous for one request. A budget for the whole process keeps many such
//! requests together from exhausting its memory.

use super::failure::Failure;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use proxy_core::config::HttpLimits;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A head up to this size needs no reservation.
const MAX_UNRESERVED: usize = 64 * 1024;
/// Total bytes that all larger heads may use beyond that size. Each exists in about three copies.
const BUDGET: usize = 16 * 1024 * 1024;
/// Memory per field in a `HeaderMap`, besides its name and value. HPACK can send a field in one
/// byte.
const FIELD_OVERHEAD: usize = 128;

static AVAILABLE: Semaphore = Semaphore::const_new(BUDGET);

/// The share of the budget that one request holds until its response begins.
#[derive(Debug, Default)]
pub struct HeadReservation(Option<SemaphorePermit<'static>>);

impl HeadReservation {
    /// Checks an HTTP/2 request against the limits, as if it were HTTP/1, and reserves its size.
    pub fn for_http2(uri: &Uri, headers: &HeaderMap, limits: &HttpLimits) -> Result<Self, Failure> {
        let fields = headers.len();
        let target = uri.path_and_query().map_or(0, |it| it.as_str().len());
        let bytes = target + content_size(headers) + fields * ": \r\n".len();
        if !limits.allows(bytes, fields) {
            return Err(Failure::HeadersTooLarge);
        }
        let mut reservation = Self::default();
        reservation.grow_to(bytes, fields)?;
        Ok(reservation)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Extends the reservation to a head of this many `bytes` and `fields`.
    pub(super) fn grow_to(&mut self, bytes: usize, fields: usize) -> Result<(), Failure> {
        let held = self.0.as_ref().map_or(0, SemaphorePermit::num_permits);
        let missing = (bytes + fields * FIELD_OVERHEAD).saturating_sub(MAX_UNRESERVED + held);
        if missing == 0 {
            return Ok(());
        }
        let more = AVAILABLE.try_acquire_many(u32::try_from(missing).unwrap_or(u32::MAX));
        let more = more.map_err(|_| Failure::OutOfCapacity)?;
        match &mut self.0 {
            Some(held) => held.merge(more),
            None => self.0 = Some(more),
        }
        Ok(())
    }
}

/// Returns the total length of all names and values.
pub(super) fn content_size(headers: &HeaderMap) -> usize {
    let size = |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len();
    headers.iter().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_heads_count_against_the_budget() {
        let mut reservation = HeadReservation::default();
        assert_eq!(reservation.grow_to(MAX_UNRESERVED, 0), Ok(()));
        assert!(reservation.is_empty());
        assert_eq!(reservation.grow_to(MAX_UNRESERVED, 10), Ok(()));
        let held = reservation.0.as_ref().map(SemaphorePermit::num_permits);
        assert_eq!(held, Some(10 * FIELD_OVERHEAD));
        let over_budget = reservation.grow_to(MAX_UNRESERVED + BUDGET + 1, 0);
        assert_eq!(over_budget, Err(Failure::OutOfCapacity));
    }
}
