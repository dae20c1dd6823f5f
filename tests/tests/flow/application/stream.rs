//! Both ends of a stream of any protocol. Receivers verify every byte.

use std::sync::LazyLock;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::net::tcp::OwnedWriteHalf;

use super::http1::{SocketReader, SocketWriter};
use super::http2::{FrameReader, FrameWriter};
use super::progress::Progress;
use crate::{KIB, MIB};

/// A size that no test reaches.
pub(crate) const ENDLESS: usize = 1 << 40;
pub(crate) const MAX_MESSAGE: usize = 4 * MIB;
const DEFAULT_MESSAGE: usize = 32 * KIB;
/// A prime, so that a lost or repeated buffer shifts the payload.
const PERIOD: usize = 1_000_003;

/// Repeated random bytes, with room for a message at any offset in the first period.
static PAYLOAD: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut period = vec![0; PERIOD];
    StdRng::seed_from_u64(0).fill_bytes(&mut period);
    period.repeat(1 + MAX_MESSAGE.div_ceil(PERIOD))
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Upload,
    Download,
}

impl Direction {
    pub(crate) const BOTH: [Self; 2] = [Self::Upload, Self::Download];
}

pub(crate) struct Stream {
    pub(crate) upload: Pipe,
    pub(crate) download: Pipe,
}

impl Stream {
    pub(crate) fn pipe(&mut self, direction: Direction) -> &mut Pipe {
        match direction {
            Direction::Upload => &mut self.upload,
            Direction::Download => &mut self.download,
        }
    }
}

/// One direction of a stream.
pub(crate) struct Pipe {
    pub(crate) sender: Sender,
    pub(crate) receiver: Receiver,
}

impl Pipe {
    pub(super) fn new(writer: Writer, reader: Reader, cursor: Cursor) -> Self {
        Self {
            sender: Sender {
                writer,
                cursor: cursor.clone(),
                message_size: DEFAULT_MESSAGE,
            },
            receiver: Receiver { reader, cursor },
        }
    }

    /// Transfers the bytes up to `position` at full speed.
    pub(crate) async fn advance_to(&mut self, position: usize) -> anyhow::Result<()> {
        tokio::try_join!(
            self.sender.send_to(position),
            self.receiver.receive_to(position)
        )
        .map(drop)
    }

    /// Transfers the remaining bytes and the end at full speed.
    pub(crate) async fn finish(&mut self) -> anyhow::Result<()> {
        tokio::try_join!(self.sender.finish(), self.receiver.finish()).map(drop)
    }
}

/// A position in the payload of a pipe.
#[derive(Clone)]
pub(super) struct Cursor {
    offset: usize,
    position: usize,
    size: usize,
    progress: Progress,
}

impl Cursor {
    /// Starts a payload of `size` bytes. Each `offset` gives different bytes.
    pub(super) fn new(offset: usize, size: usize, progress: Progress) -> Self {
        Self {
            offset,
            position: 0,
            size,
            progress,
        }
    }

    fn take(&mut self, length: usize) -> &'static [u8] {
        let start = (self.offset + self.position) % PERIOD;
        self.position += length;
        self.progress.record();
        &PAYLOAD[start..start + length]
    }
}

pub(super) enum Writer {
    Socket(SocketWriter),
    Frames(FrameWriter),
}

pub(crate) struct Sender {
    /// The size of each write, chunk or run of DATA frames. At most [`MAX_MESSAGE`].
    pub(crate) message_size: usize,
    writer: Writer,
    cursor: Cursor,
}

impl Sender {
    /// Splits each message of [`Protocol::Chunked`](super::Protocol::Chunked) into chunks.
    pub(crate) fn set_chunk_size(&mut self, size: usize) -> anyhow::Result<()> {
        let Writer::Socket(writer) = &mut self.writer else {
            bail!("HTTP/2 has no chunks");
        };
        writer.chunk_size = size;
        Ok(())
    }

    /// Sends the bytes up to `position`.
    pub(crate) async fn send_to(&mut self, position: usize) -> anyhow::Result<()> {
        while self.cursor.position < position {
            let start = self.cursor.position;
            let data = self.cursor.take(self.message_size.min(position - start));
            let sent = match &mut self.writer {
                Writer::Socket(writer) => writer.send(data).await,
                Writer::Frames(writer) => writer.send(data.into(), false).await,
            };
            sent.with_context(|| format!("sending byte {start}"))?;
        }
        Ok(())
    }

    /// Sends the remaining bytes and the end.
    pub(crate) async fn finish(&mut self) -> anyhow::Result<()> {
        self.send_to(self.cursor.size).await?;
        let sent = match &mut self.writer {
            Writer::Socket(writer) => writer.finish().await,
            Writer::Frames(writer) => writer.send(Bytes::new(), true).await,
        };
        sent.context("sending the end")
    }

    /// Returns the socket, after the head has been sent. Fails for HTTP/2.
    pub(crate) async fn into_socket(self) -> anyhow::Result<OwnedWriteHalf> {
        let Writer::Socket(mut writer) = self.writer else {
            bail!("HTTP/2 streams share their socket");
        };
        writer.send_head().await?;
        Ok(writer.socket)
    }
}

pub(super) enum Reader {
    Socket(SocketReader),
    Frames(FrameReader),
}

pub(crate) struct Receiver {
    reader: Reader,
    cursor: Cursor,
}

impl Receiver {
    /// Receives only the head of a successful response. Fails for HTTP/2.
    pub(crate) async fn receive_head(&mut self) -> anyhow::Result<()> {
        let Reader::Socket(reader) = &mut self.reader else {
            bail!("an HTTP/2 head is read with the first data");
        };
        reader.receive_head().await
    }

    /// Receives at least the bytes up to `position`.
    pub(crate) async fn receive_to(&mut self, position: usize) -> anyhow::Result<()> {
        while self.cursor.position < position {
            ensure!(
                self.receive().await?,
                "ended at byte {}",
                self.cursor.position
            );
        }
        Ok(())
    }

    /// Receives the remaining bytes and the end.
    pub(crate) async fn finish(&mut self) -> anyhow::Result<()> {
        while self.receive().await? {}
        let Cursor { position, size, .. } = self.cursor;
        ensure!(position == size, "received {position} of {size} bytes");
        Ok(())
    }

    /// Verifies the next bytes. Returns `false` at the end.
    async fn receive(&mut self) -> anyhow::Result<bool> {
        let start = self.cursor.position;
        let received = match &mut self.reader {
            Reader::Socket(reader) => reader.receive().await,
            Reader::Frames(reader) => reader.receive().await,
        };
        let Some(data) = received.with_context(|| format!("receiving byte {start}"))? else {
            return Ok(false);
        };
        ensure!(
            data == self.cursor.take(data.len()),
            "wrong data after byte {start}"
        );
        Ok(true)
    }
}
