//! Interim responses (1xx), such as `100 Continue` and `103 Early Hints` (RFC 9110 §15.2).
//!
//! The proxy does not hold back a body for `Expect: 100-continue`. The client and the server
//! negotiate that between themselves, unless the proxy itself needs the body.

use super::headers::strip_hop_by_hop;
use futures_util::future::MaybeDone;
use http::header::{CONTENT_LENGTH, EXPECT};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Maximum number of interim responses queued for the client. Further ones are dropped, which the
/// client cannot distinguish from a server that sent fewer.
const MAX_QUEUED: usize = 32;

/// A request extension: the queue of interim responses for the client.
#[derive(Debug, Clone, Default)]
pub struct Interim(Arc<Mutex<VecDeque<Response<()>>>>);

/// The next response to a request.
#[derive(Debug)]
pub(super) enum NextResponse<T> {
    Interim(Response<()>),
    Final(T),
}

impl Interim {
    /// Detaches a copy of a request from the client of the original.
    pub fn detach(parts: &mut Parts) {
        parts.headers.remove(EXPECT);
        parts.extensions.remove::<Self>();
    }

    /// Sends `100 Continue` if the client waits for it. Call it only while handling the request.
    pub fn request_body(parts: &mut Parts) {
        if let Some(interim) = parts.extensions.get::<Self>()
            && expects_continue(&parts.headers)
        {
            let mut response = Response::new(());
            *response.status_mut() = StatusCode::CONTINUE;
            interim.push(response);
            parts.headers.remove(EXPECT);
        }
    }

    /// Queues a response. Call it only from the future that [`Self::poll_next`] polls.
    pub(super) fn push(&self, mut response: Response<()>) {
        strip_hop_by_hop(response.headers_mut());
        response.headers_mut().remove(CONTENT_LENGTH);
        let mut queue = self.queue();
        if queue.len() < MAX_QUEUED {
            queue.push_back(response);
        }
    }

    /// Polls `handling`, and returns the interim responses that it queues before its result.
    pub(super) fn poll_next<F: Future>(
        &self,
        mut handling: Pin<&mut MaybeDone<F>>,
        context: &mut Context<'_>,
    ) -> Poll<NextResponse<F::Output>> {
        let _ = handling.as_mut().poll(context);
        let interim = self.queue().pop_front().map(NextResponse::Interim);
        let next = interim.or_else(|| handling.take_output().map(NextResponse::Final));
        next.map_or(Poll::Pending, Poll::Ready)
    }

    fn queue(&self) -> MutexGuard<'_, VecDeque<Response<()>>> {
        self.0.lock()
    }
}

/// Returns whether the client waits for `100 Continue` before it sends the body.
pub(super) fn expects_continue(headers: &HeaderMap) -> bool {
    headers
        .get(EXPECT)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}
