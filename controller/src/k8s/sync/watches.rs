//! The watches of one term, read all the time. A connection hands over one event when it is asked, and fetches the next only then: whoever looked just between
//! two proposals would find one each time, however many the API server has sent.

use std::pin::pin;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio_stream::StreamMap;

use crate::k8s::pending::WatchedKind;
use crate::k8s::watch::WatchEvent;

/// Sights that wait to be taken: the changes of some thousand pods, and as many kilobytes. Where no proposal comes through, the rest waits at the API server.
const MAX_READ_AHEAD: usize = 8_192;

/// One watch for each kind.
#[derive(Default)]
pub(super) struct WatchSet {
    streams: StreamMap<WatchedKind, BoxStream<'static, Vec<WatchEvent>>>,
    /// In the order in which they were read.
    buffer: Vec<WatchEvent>,
}

impl WatchSet {
    /// Begins to watch a kind, in place of the watch that it had.
    pub(super) fn insert(&mut self, kind: WatchedKind, watch: BoxStream<'static, Vec<WatchEvent>>) {
        self.streams.insert(kind, watch);
    }

    /// All that they have said since the last time, or else what they say next. None: all have ended. Nothing is lost where it is given up.
    pub(super) async fn next(&mut self) -> Option<Vec<WatchEvent>> {
        if self.buffer.is_empty() {
            self.read().await?;
        }
        while self.has_capacity() && self.read().now_or_never().flatten().is_some() {}
        Some(std::mem::take(&mut self.buffer))
    }

    /// Reads on for as long as some work takes.
    pub(super) async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let has_capacity = self.has_capacity();
            tokio::select! {
                biased;
                output = &mut work => return output,
                Some(()) = self.read(), if has_capacity => {}
            }
        }
    }

    async fn read(&mut self) -> Option<()> {
        let (_, events) = self.streams.next().await?;
        self.buffer.extend(events);
        Some(())
    }

    fn has_capacity(&self) -> bool {
        self.buffer.len() < MAX_READ_AHEAD
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn read_ahead_is_bounded() {
        let mut watches = WatchSet::default();
        let source = stream::repeat_with(|| vec![WatchEvent::KindNotServed(WatchedKind::Pods)]);
        watches.insert(WatchedKind::Pods, source.take(MAX_READ_AHEAD + 1).boxed());
        let stuck = watches.read_during(std::future::pending::<()>());
        assert!(stuck.now_or_never().is_none());
        for expected in [Some(MAX_READ_AHEAD), Some(1), None] {
            assert_eq!(watches.next().await.map(|events| events.len()), expected);
        }
    }
}
