//! Room for questions. Whoever reaches the port can ask, and what is a few bytes on the wire may be hundreds in memory.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::review::{self, Request};

/// An object is at most 3 MiB at the API server, and a question may hold it twice.
const BODY: usize = 8 << 20;
/// From a question's first byte to its last. The API server itself waits for ten seconds at most.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Nearly every question is smaller: one about a pod has some 20 KiB.
const SMALL: u64 = 64 << 10;
/// Larger ones that are read at once. Who sends one slowly keeps only others like it waiting.
const LARGE_AT_ONCE: usize = 8;
/// JSON values in all questions that are answered at once. Each takes up to 700 bytes, and a pod has a thousand.
const VALUES: u32 = 200_000;

/// A question that has no answer, and the status that says so.
pub(super) type Failure = (StatusCode, String);

/// What is left.
#[derive(Debug)]
pub(super) struct Room {
    large: Semaphore,
    values: Semaphore,
}

impl Room {
    pub(super) fn new() -> Self {
        Self {
            large: Semaphore::new(LARGE_AT_ONCE),
            values: Semaphore::new(VALUES as usize),
        }
    }

    /// Reads a question once there is room. It has that until the second value is dropped.
    pub(super) async fn read<B>(&self, body: B) -> Result<(Request, SemaphorePermit<'_>), Failure>
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let size = body.size_hint().upper();
        let _turn = match size.is_some_and(|size| size <= SMALL) {
            true => None,
            false => Some(self.large.acquire().await.expect("it is never closed")),
        };
        let body = Limited::new(body, BODY).collect();
        let body = tokio::time::timeout(BODY_TIMEOUT, body).await;
        let body = body.map_err(|_| {
            (
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body".to_owned(),
            )
        })?;
        let body = body.map_err(|error| (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()))?;
        let body = body.to_bytes();
        let count = u32::try_from(values(&body)).unwrap_or(u32::MAX);
        if count > VALUES {
            let text = format!("the request has {count} JSON values; the limit is {VALUES}");
            return Err((StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        let room = self.values.acquire_many(count).await;
        let room = room.expect("it is never closed");
        let asked = review::read(&body).map_err(|text| (StatusCode::BAD_REQUEST, text))?;
        Ok((asked, room))
    }
}

/// How many values a JSON text has at most: the first of each list or map stands behind its beginning, the others behind commas.
fn values(text: &[u8]) -> usize {
    let before = text
        .iter()
        .filter(|byte| matches!(byte, b'[' | b'{' | b','));
    before.count()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::FutureExt;
    use http_body_util::Full;

    use super::*;

    /// About an object with so many fields that are lists.
    fn question(values: usize) -> Full<Bytes> {
        let lists = vec!["[]"; values / 2].join(",");
        let request = format!(r#"{{"uid": "u", "object": {{"all": [{lists}]}}}}"#);
        let text = format!(r#"{{"apiVersion": "admission.k8s.io/v1", "request": {request}}}"#);
        Full::new(text.into())
    }

    #[tokio::test]
    async fn what_would_take_more_memory_than_there_is_room_waits_or_is_refused() {
        let (room, all) = (Room::new(), VALUES as usize);
        let (status, _) = room.read(question(all + 10)).await.unwrap_err();
        assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
        let (_, most) = room.read(question(all - 1_000)).await.unwrap();
        assert!(room.read(question(500)).now_or_never().is_some());
        assert!(room.read(question(2_000)).now_or_never().is_none());
        drop(most);
        assert!(room.read(question(2_000)).now_or_never().is_some());
    }
}
