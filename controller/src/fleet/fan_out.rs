//! Fan-out: makes the same unary or streaming RPC to every other controller concurrently.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use tonic::Status;

use crate::raft::{PeerLink, Raft};

/// A controller's name, and its response or the reason why there is none.
pub type PeerResult<T> = (String, Result<T, Status>);

/// Calls every other member and returns one result for each. A member that does not respond within
/// `timeout`, which includes connecting, yields `DEADLINE_EXCEEDED`.
pub async fn unary<T, F>(
    raft: &Raft,
    timeout: Duration,
    call: impl Fn(PeerLink) -> F,
) -> Vec<PeerResult<T>>
where
    F: Future<Output = Result<T, Status>>,
{
    let calls = raft.unary_links().into_iter().map(|(name, link)| {
        let call = link.map(&call);
        async move { (name, finish_within(timeout, call).await) }
    });
    join_all(calls).await
}

/// Opens a stream to every other current member and merges the messages fairly, as they arrive.
///
/// A member whose stream fails, or does not open within `timeout`, yields one error and nothing
/// more. The merged stream ends with the last member's. There is no task and no queue, so HTTP/2
/// flow control bounds what a slow reader leaves buffered, and dropping it cancels every RPC.
pub fn streaming<T, S, F>(
    raft: &Raft,
    timeout: Duration,
    open: impl Fn(PeerLink) -> F,
) -> BoxStream<'static, PeerResult<T>>
where
    T: Send + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
    F: Future<Output = Result<S, Status>> + Send + 'static,
{
    let streams = raft.streaming_links().into_iter().map(|(name, link)| {
        let opening = finish_within(timeout, link.map(&open));
        let messages = end_after_error(stream::once(opening).try_flatten().boxed());
        messages.map(move |result| (name.clone(), result)).boxed()
    });
    stream::select_all(streams).boxed()
}

/// Awaits a call, unless it could not be made.
async fn finish_within<T>(
    timeout: Duration,
    call: Result<impl Future<Output = Result<T, Status>>, Status>,
) -> Result<T, Status> {
    let result = tokio::time::timeout(timeout, call?).await;
    result.map_err(|_| Status::deadline_exceeded(format!("no response within {timeout:?}")))?
}

fn end_after_error<S, T>(messages: S) -> impl Stream<Item = Result<T, Status>>
where
    S: Stream<Item = Result<T, Status>> + Unpin,
{
    stream::try_unfold(messages, |mut messages| async move {
        let message = messages.next().await.transpose()?;
        Ok(message.map(|message| (message, messages)))
    })
}
