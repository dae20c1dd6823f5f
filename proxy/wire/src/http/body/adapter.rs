//! Replaces the content of a body by something that is derived from it. Only the bodies that a
//! policy changes pay for the box and the dynamic dispatch.

use super::{Body, BodyError, Source};
use bytes::Bytes;
use std::fmt::Debug;

/// The content of an adapted body.
pub trait BodyAdapter:
    http_body::Body<Data = Bytes, Error = BodyError> + Debug + Send + Unpin
{
}

impl<T> BodyAdapter for T where
    T: http_body::Body<Data = Bytes, Error = BodyError> + Debug + Send + Unpin
{
}

impl Body {
    /// Passes the content through an adapter. The guard and the counters observe its output.
    pub fn adapt<A: BodyAdapter + 'static>(&mut self, adapter: impl FnOnce(Body) -> A) {
        let content = Body::from(std::mem::replace(&mut self.source, Source::Empty));
        let inbox = content.inbox();
        self.source = Source::Adapted(Box::new(adapter(content)), inbox);
    }
}
