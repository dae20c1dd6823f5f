//! Room for questions. Whoever reaches the port can ask, and what is a few bytes on the wire may be hundreds in memory.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::review::{self, AdmissionRequest};

/// An object is at most 3 MiB at the API server, and a question may hold it twice.
const MAX_BODY_BYTES: usize = 8 << 20;
/// From a question's first byte to its last. The API server itself waits for ten seconds at most.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Nearly every question is smaller: one about a pod has some 20 KiB.
const SMALL_BODY_BYTES: u64 = 64 << 10;
/// Larger ones that are read at once. Who sends one slowly keeps only others like it waiting.
const MAX_CONCURRENT_LARGE: usize = 8;
/// JSON values in all questions that are answered at once. Each takes up to 700 bytes, and a pod has a thousand.
const MAX_JSON_VALUES: u32 = 200_000;

/// A question that has no answer, and the status that says so.
pub(super) type HttpError = (StatusCode, String);

/// What is left.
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

    /// Reads a question once there is room. It has that until the second value is dropped.
    pub(super) async fn read<B>(
        &self,
        body: B,
    ) -> Result<(AdmissionRequest, SemaphorePermit<'_>), HttpError>
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let size = body.size_hint().upper();
        let _large_permit = match size.is_some_and(|size| size <= SMALL_BODY_BYTES) {
            true => None,
            false => Some(self.large.acquire().await.expect("it is never closed")),
        };
        let body = Limited::new(body, MAX_BODY_BYTES).collect();
        let body = tokio::time::timeout(BODY_TIMEOUT, body).await;
        let body = body.map_err(|_| {
            (
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body".to_owned(),
            )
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
        let permit = permit.expect("it is never closed");
        let request = review::parse(&body).map_err(|text| (StatusCode::BAD_REQUEST, text))?;
        Ok((request, permit))
    }
}

/// How many values a JSON text has at most: the first of each list or map stands behind its beginning, the others behind commas.
fn count_values(text: &[u8]) -> usize {
    let separators = text
        .iter()
        .filter(|byte| matches!(byte, b'[' | b'{' | b','));
    separators.count()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::FutureExt;
    use http_body_util::Full;

    use super::*;

    /// About an object with so many fields that are lists.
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
