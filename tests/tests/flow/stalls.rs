//! A receiver that stalls stops only its own sender.

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use maille_tests::tier;
use tokio::task::JoinSet;

use crate::MIB;
use crate::application::{Client, Direction, Protocol, Stream};
use crate::testbed::{Entry, Setup, test_entries};

/// More than the windows and socket buffers on a stream's path can hold.
pub(crate) const LARGE: usize = 8 * MIB;

/// Streams that have endless data to send, and whose receivers do not read.
#[derive(Default)]
pub(crate) struct StalledStreams(JoinSet<anyhow::Result<()>>);

impl StalledStreams {
    pub(crate) fn add(&mut self, mut stream: Stream, direction: Direction) {
        self.0
            .spawn(async move { stream.pipe(direction).sender.finish().await });
    }

    /// Waits until the buffers are full. Checks that a new stream then completes, and that the
    /// stalled ones stay open.
    pub(crate) async fn check_isolation(
        &mut self,
        client: &Client,
        protocol: Protocol,
    ) -> anyhow::Result<()> {
        client.progress.await_backpressure().await?;
        client.exchange(protocol, LARGE).await?;
        self.ensure_open()
    }

    pub(crate) fn ensure_open(&mut self) -> anyhow::Result<()> {
        let ended = self.0.try_join_next();
        ensure!(ended.is_none(), "a stalled stream ended: {ended:?}");
        Ok(())
    }
}

test_entries!(
    queued_uploads_do_not_block_those_being_read,
    check_queued_uploads()
);

async fn check_queued_uploads(entry: Entry) -> anyhow::Result<()> {
    const UPLOADS: usize = 200;
    const WORKERS: usize = 4;
    let testbed = Setup::new(entry).start().await?;
    let client = &testbed.client;
    let uploads = (0..UPLOADS).map(|_| client.open(Protocol::Http1, [LARGE, 0]));
    let mut queue = Vec::new();
    for Stream { upload, download } in try_join_all(uploads).await? {
        let (mut sender, receiver) = (upload.sender, upload.receiver);
        // The task returns the sender, because dropping it would half-close the connection.
        let sent = tokio::spawn(async move { sender.finish().await.map(|()| sender) });
        queue.push((sent, receiver, download));
    }
    client.progress.await_backpressure().await?;

    // The first uploads have the most others waiting beside them.
    let served = &mut queue[..tier::short_or_full(2 * WORKERS, UPLOADS)];
    let work = stream::iter(served).map(Ok);
    let work = work.try_for_each_concurrent(WORKERS, |(sent, receiver, response)| async move {
        receiver.finish().await?;
        let _sender = sent.await??;
        response.finish().await
    });
    client.progress.unless_blocked(work).await
}

test_entries!(
    unread_small_chunks_do_not_end_other_streams,
    check_small_chunks()
);

async fn check_small_chunks(entry: Entry) -> anyhow::Result<()> {
    const EXPORTS: usize = 6;
    const ROW_SIZE: usize = 30;
    let testbed = Setup::new(entry).start().await?;
    let client = &testbed.client;
    let mut unrelated = client.open(Protocol::Http1, [0, 1]).await?;
    let mut exports = StalledStreams::default();
    for _ in 0..EXPORTS {
        let mut export = client
            .open_endless(Protocol::Chunked, Direction::Download)
            .await?;
        // Each row becomes a DATA frame. With a write for each, Linux would keep the window of the
        // proxy's socket ajar, and take minutes to fill its buffer.
        export.download.sender.set_chunk_size(ROW_SIZE)?;
        exports.add(export, Direction::Download);
    }
    exports.check_isolation(client, Protocol::Http1).await?;
    let response = client.progress.unless_blocked(unrelated.download.finish());
    response.await.context("the unrelated request")
}
