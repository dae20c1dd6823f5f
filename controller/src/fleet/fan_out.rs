//! Fan-out: makes the same unary or streaming RPC to every other controller concurrently.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use tonic::Status;

use controller_raft::{PeerLink, Raft};

/// The interval at which new members' streams are opened, and failed ones are opened again.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);

/// A controller's name, and its response or the reason why there is none.
pub(crate) type PeerResult<T> = (String, Result<T, Status>);
type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// Calls every other member and returns one result for each. A member that does not respond within
/// `timeout`, which includes connecting, yields `DEADLINE_EXCEEDED`.
pub(crate) async fn unary<T, F>(
    raft: &Raft,
    timeout: Duration,
    call: impl Fn(PeerLink) -> F,
) -> Vec<PeerResult<T>>
where
    F: Future<Output = Result<T, Status>>,
{
    unary_to(raft, |_| true, timeout, call).await
}

/// Like [`unary`], but calls only the members whose names are selected.
pub(crate) async fn unary_to<T, F>(
    raft: &Raft,
    is_selected: impl Fn(&str) -> bool,
    timeout: Duration,
    call: impl Fn(PeerLink) -> F,
) -> Vec<PeerResult<T>>
where
    F: Future<Output = Result<T, Status>>,
{
    let links = raft.unary_links().into_iter();
    let calls = links
        .filter(|(name, _)| is_selected(name))
        .map(|(name, link)| {
            let call = link.map(&call);
            async move { (name, finish_within(timeout, call).await) }
        });
    join_all(calls).await
}

/// Opens a stream to every other member and merges the messages fairly, as they arrive.
///
/// A member whose stream fails, or does not open within `timeout`, yields one error. Its stream is
/// then opened again until that works, so that a restarted member rejoins. There is no task and no
/// queue, so HTTP/2 flow control bounds what a slow reader leaves buffered, and dropping the merged
/// stream cancels every RPC.
pub(crate) fn streaming<T, S, F>(
    raft: &Raft,
    timeout: Duration,
    open: impl Fn(PeerLink) -> F + Send + Sync + 'static,
) -> BoxStream<'static, PeerResult<T>>
where
    T: Send + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
    F: Future<Output = Result<S, Status>> + Send + 'static,
{
    let open = Arc::new(move |link: Result<PeerLink, Status>| {
        let opening = finish_within(timeout, link.map(&open));
        end_after_error(stream::once(opening).try_flatten().boxed()).boxed()
    });
    let (owned, mut known) = (raft.clone(), BTreeSet::new());
    let mut new_members = move || {
        let links = owned.streaming_links().into_iter();
        let new = links.filter(|(name, _)| known.insert(name.clone()));
        let follow = |(name, link)| reopening(owned.clone(), name, open(link), open.clone());
        new.map(follow).collect::<Vec<_>>()
    };
    let current = stream::select_all(new_members());
    // A controller that has just started knows no members yet.
    let later = ticks().flat_map(move |()| stream::iter(new_members()));
    stream::select(current, later.flatten_unordered(None)).boxed()
}

/// Continues a member's stream with new ones. Yields only the first of consecutive errors.
fn reopening<T: Send + 'static>(
    raft: Raft,
    member: String,
    first: Messages<T>,
    open: Arc<impl Fn(Result<PeerLink, Status>) -> Messages<T> + Send + Sync + 'static>,
) -> BoxStream<'static, PeerResult<T>> {
    let (name, mut is_failing) = (member.clone(), false);
    let later = ticks().flat_map(move |()| {
        let mut links = raft.streaming_links().into_iter();
        let link = links.find(|(name, _)| *name == member);
        link.map_or_else(|| stream::empty().boxed(), |(_, link)| open(link))
    });
    let messages = first.chain(later).filter(move |result| {
        let was_failing = std::mem::replace(&mut is_failing, result.is_err());
        ready(!(was_failing && is_failing))
    });
    messages.map(move |result| (name.clone(), result)).boxed()
}

fn ticks() -> BoxStream<'static, ()> {
    stream::repeat(())
        .then(|()| tokio::time::sleep(REOPEN_INTERVAL))
        .boxed()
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
