//! Memory and concurrency limits for admission requests. The port is unauthenticated, and a few
//! bytes of JSON can take hundreds in memory.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::review::{self, AdmissionRequest};

/// The API server limits an object to 3 MiB, and a request may contain it twice.
const MAX_BODY_BYTES: usize = 8 << 20;
/// The time limit for reading a body. The API server itself waits at most ten seconds.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Nearly all requests are smaller: one for a pod has about 20 KiB.
const SMALL_BODY_BYTES: u64 = 64 << 10;
/// The number of larger bodies read concurrently. A slow sender delays only other large requests.
const MAX_CONCURRENT_LARGE: usize = 8;
/// The limit over all concurrent requests. A value takes up to 700 bytes, and a pod has about
/// 1,000.
const MAX_JSON_VALUES: u32 = 200_000;

/// An HTTP error status with its message.
pub(super) type HttpError = (StatusCode, String);

/// The remaining capacity for admission requests.
#[derive(Debug)]
pub(super) struct RequestLimiter {
    large: Semaphore,
    values: Semaphore,
}

impl RequestLimiter {
    pub(super) fn new() -> Self {
        Self {
            large: Semaphore::new(MAX_CONCURRENT_LARGE),
            values: Semaphore::new(MAX_JSON_VALUES as usize),
        }
    }

    /// Reads a request once there is capacity, which the returned permit holds until dropped.
    pub(super) async fn read<B>(
        &self,
        body: B,
    ) -> Result<(AdmissionRequest, SemaphorePermit<'_>), HttpError>
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let size = body.size_hint().upper();
        let _large_permit = if size.is_some_and(|size| size <= SMALL_BODY_BYTES) {
            None
        } else {
            let permit = self.large.acquire().await;
            Some(permit.expect("the semaphore is never closed"))
        };
        let body = Limited::new(body, MAX_BODY_BYTES).collect();
        let body = tokio::time::timeout(BODY_TIMEOUT, body).await;
        let body = body.map_err(|_| {
            let text = "timed out reading the request body".to_owned();
            (StatusCode::REQUEST_TIMEOUT, text)
        })?;
        let body = body.map_err(|error| (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()))?;
        let body = body.to_bytes();
        let count = u32::try_from(count_values(&body)).unwrap_or(u32::MAX);
        if count > MAX_JSON_VALUES {
            let text =
                format!("the request has {count} JSON values; the limit is {MAX_JSON_VALUES}");
            return Err((StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        let permit = self.values.acquire_many(count).await;
        let permit = permit.expect("the semaphore is never closed");
        let request = review::parse(&body).map_err(|text| (StatusCode::BAD_REQUEST, text))?;
        Ok((request, permit))
    }
}

/// Returns an upper bound on the values in a JSON text: each follows a `[`, a `{` or a comma.
fn count_values(text: &[u8]) -> usize {
    let is_separator = |byte: &&u8| matches!(byte, b'[' | b'{' | b',');
    text.iter().filter(is_separator).count()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::FutureExt;
    use http_body_util::Full;

    use super::*;

    /// Builds a review with about this many JSON values.
    fn review_body(values: usize) -> Full<Bytes> {
        let lists = vec!["[]"; values / 2].join(",");
        let request = format!(r#"{{"uid": "u", "object": {{"all": [{lists}]}}}}"#);
        let text = format!(r#"{{"apiVersion": "admission.k8s.io/v1", "request": {request}}}"#);
        Full::new(text.into())
    }

    #[tokio::test]
    async fn request_over_the_memory_limit_waits_or_is_rejected() {
        let (limiter, max) = (RequestLimiter::new(), MAX_JSON_VALUES as usize);
        let (status, _) = limiter.read(review_body(max + 10)).await.unwrap_err();
        assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
        let (_, permit) = limiter.read(review_body(max - 1_000)).await.unwrap();
        assert!(limiter.read(review_body(500)).now_or_never().is_some());
        assert!(limiter.read(review_body(2_000)).now_or_never().is_none());
        drop(permit);
        assert!(limiter.read(review_body(2_000)).now_or_never().is_some());
    }
}
