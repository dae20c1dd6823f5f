//! The body of a message that is received over HTTP/1.

use super::connection::{BodyProgress, Connection, ReadError};
use crate::h1_syntax::{Decoded, Framing};
use crate::http::body::Body;
use crate::http::client::CheckIn;
use crate::http::headers::strip_hop_by_hop;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::task::{Context, Poll, Waker, ready};

/// Reads a body from its connection, and releases the connection at the end.
#[derive(Debug)]
pub(in crate::http) struct Incoming {
    /// `None` after the end, when the connection may carry another message.
    connection: Option<Connection>,
    remaining: Option<u64>,
}

impl Incoming {
    /// Returns the body that follows the last head. `check_in` gets the connection afterwards.
    pub(super) fn body(
        connection: Connection,
        framing: Framing,
        check_in: Option<CheckIn>,
    ) -> Body {
        let mut state = connection.lock();
        state.begin_body(framing);
        state.check_in = check_in;
        let (remaining, buffered) = (state.decoder.remaining(), state.stream.buffered().len());
        drop(state);
        let mut incoming = Self {
            connection: Some(connection),
            remaining,
        };
        if remaining.is_none_or(|length| length > buffered as u64) {
            return Body::http1(incoming);
        }
        // The whole body came with the head, so the connection is free at once.
        match incoming.poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(frame))) => Body::full(frame.into_data().unwrap_or_default()),
            _ => Body::empty(),
        }
    }

    pub(in crate::http) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReadError>>> {
        let Some(connection) = &self.connection else {
            return Poll::Ready(None);
        };
        let mut state = connection.lock();
        let part = ready!(state.poll_body(context));
        self.remaining = state.decoder.remaining();
        let progress = state.progress();
        drop(state);
        if progress == BodyProgress::Complete
            && let Some(connection) = self.connection.take()
        {
            connection.release();
        }
        Poll::Ready(part.transpose().map(|part| part.map(frame)))
    }

    pub(in crate::http) fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }

    pub(in crate::http) fn is_end_stream(&self) -> bool {
        self.remaining == Some(0)
    }
}

fn frame(part: Decoded) -> Frame<Bytes> {
    match part {
        Decoded::Data(data) => Frame::data(data),
        Decoded::Trailers(mut trailers) => {
            strip_hop_by_hop(&mut trailers);
            Frame::trailers(trailers)
        }
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            let mut state = connection.lock();
            if state.progress() == BodyProgress::Reading {
                state.set_progress(BodyProgress::Abandoned);
            }
        }
    }
}
