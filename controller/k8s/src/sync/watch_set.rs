//! Read-ahead for the watches of one term. A connection fetches an event only after the previous
//! one is taken, so polling only between proposals would yield one event per batch, whatever the
//! backlog.

use std::pin::pin;

use futures_util::{FutureExt, StreamExt};
use tokio_stream::StreamMap;

use super::sources::{EventStream, WatchEvent};
use crate::client::watch::WatchedKind;

/// Buffered events: changes to several thousand pods, at about 1 KB each. While proposals fail,
/// further events wait at the API server.
const MAX_READ_AHEAD: usize = 8_192;

/// One watch for each kind.
#[derive(Default)]
pub(super) struct WatchSet {
    streams: StreamMap<WatchedKind, EventStream>,
    /// Events in the order received.
    buffer: Vec<WatchEvent>,
}

impl WatchSet {
    /// Starts watching a kind, replacing its previous watch.
    pub(super) fn insert(&mut self, kind: WatchedKind, watch: EventStream) {
        self.streams.insert(kind, watch);
    }

    /// Returns all buffered events, or waits for the next. `None` once all watches have ended.
    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Vec<WatchEvent>> {
        if self.buffer.is_empty() {
            self.read().await?;
        }
        while self.has_capacity() && self.read().now_or_never().flatten().is_some() {}
        Some(std::mem::take(&mut self.buffer))
    }

    /// Keeps reading events while `work` runs.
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
