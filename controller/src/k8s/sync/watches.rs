//! The watches of one term, read all the time. A connection hands over one event when it is asked, and fetches the next only then: whoever looked just between
//! two proposals would find one each time, however many the API server has sent.

use std::pin::pin;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio_stream::StreamMap;

use crate::k8s::pending::Watched;
use crate::k8s::watch::Sight;

/// Sights that wait to be taken: the changes of some thousand pods, and as many kilobytes. Where no proposal comes through, the rest waits at the API server.
const AHEAD: usize = 8_192;

/// One watch for each kind.
#[derive(Default)]
pub(super) struct Watches {
    streams: StreamMap<Watched, BoxStream<'static, Vec<Sight>>>,
    /// In the order in which they were read.
    heard: Vec<Sight>,
}

impl Watches {
    /// Begins to watch a kind, in place of the watch that it had.
    pub(super) fn insert(&mut self, kind: Watched, watch: BoxStream<'static, Vec<Sight>>) {
        self.streams.insert(kind, watch);
    }

    /// All that they have said since the last time, or else what they say next. None: all have ended. Nothing is lost where it is given up.
    pub(super) async fn next(&mut self) -> Option<Vec<Sight>> {
        if self.heard.is_empty() {
            self.read().await?;
        }
        while self.has_room() && self.read().now_or_never().flatten().is_some() {}
        Some(std::mem::take(&mut self.heard))
    }

    /// Reads on for as long as some work takes.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let has_room = self.has_room();
            tokio::select! {
                biased;
                done = &mut work => return done,
                Some(()) = self.read(), if has_room => {}
            }
        }
    }

    async fn read(&mut self) -> Option<()> {
        let (_, sights) = self.streams.next().await?;
        self.heard.extend(sights);
        Some(())
    }

    fn has_room(&self) -> bool {
        self.heard.len() < AHEAD
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn no_more_is_read_ahead_than_there_is_room_for() {
        let mut watches = Watches::default();
        let says = stream::repeat_with(|| vec![Sight::NoKind(Watched::Pods)]);
        watches.insert(Watched::Pods, says.take(AHEAD + 1).boxed());
        let stuck = watches.during(std::future::pending::<()>());
        assert!(stuck.now_or_never().is_none());
        for expected in [Some(AHEAD), Some(1), None] {
            assert_eq!(watches.next().await.map(|sights| sights.len()), expected);
        }
    }
}
