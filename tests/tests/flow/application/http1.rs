//! HTTP/1.1 messages and opaque bytes on a socket. A library would add buffers of its own, and
//! would hide the socket from tests that reset it.

use anyhow::{Context, ensure};
use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::{Protocol, SOCKET_BUFFER};

pub(super) fn split(socket: TcpStream) -> (SocketReader, OwnedWriteHalf) {
    let (read, write) = socket.into_split();
    let reader = SocketReader {
        socket: BufReader::with_capacity(SOCKET_BUFFER as usize, read),
        framing: None,
        remaining: 0,
    };
    (reader, write)
}

/// The sending side of one message.
pub(super) struct SocketWriter {
    pub(super) socket: OwnedWriteHalf,
    /// The most data in one chunk.
    pub(super) chunk_size: usize,
    protocol: Protocol,
    unsent_head: Option<String>,
}

impl SocketWriter {
    /// Prepares a message of `size` bytes, whose head starts with the lines in `start`.
    pub(super) fn new(
        socket: OwnedWriteHalf,
        protocol: Protocol,
        start: &str,
        size: usize,
    ) -> Self {
        let framing = match protocol {
            Protocol::Http1 => &format!("content-length: {size}\r\n"),
            Protocol::Chunked => "transfer-encoding: chunked\r\n",
            Protocol::Upgrade => "connection: upgrade\r\nupgrade: websocket\r\n",
            _ => "",
        };
        let unsent_head = Some(format!("{start}\r\n{framing}\r\n"));
        Self {
            socket,
            chunk_size: usize::MAX,
            protocol,
            unsent_head,
        }
    }

    pub(super) async fn send_head(&mut self) -> anyhow::Result<()> {
        if let Some(head) = self.unsent_head.take() {
            self.socket.write_all(head.as_bytes()).await?;
        }
        Ok(())
    }

    pub(super) async fn send(&mut self, data: &[u8]) -> anyhow::Result<()> {
        self.send_head().await?;
        if self.protocol != Protocol::Chunked {
            return Ok(self.socket.write_all(data).await?);
        }
        let mut chunks = Vec::new();
        for chunk in data.chunks(self.chunk_size) {
            chunks.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
            chunks.extend_from_slice(chunk);
            chunks.extend_from_slice(b"\r\n");
        }
        Ok(self.socket.write_all(&chunks).await?)
    }

    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        self.send_head().await?;
        if self.protocol == Protocol::Chunked {
            self.socket.write_all(b"0\r\n\r\n").await?;
        } else if self.protocol.is_duplex() {
            self.socket.shutdown().await?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    Length,
    Chunks,
    UntilClosed,
}

/// The receiving side of one message.
pub(super) struct SocketReader {
    socket: BufReader<OwnedReadHalf>,
    /// `None` before the head.
    framing: Option<Framing>,
    /// The unread bytes of the body, or of the current chunk.
    remaining: usize,
}

impl SocketReader {
    /// Waits for data, the end or an error, and describes it. Is cancel safe.
    pub(super) async fn peek(&mut self) -> String {
        format!(
            "{:?}",
            self.socket.fill_buf().await.map(String::from_utf8_lossy)
        )
    }

    /// Reads a head, and returns the path of a request or the status of a response.
    pub(super) async fn read_head(&mut self) -> anyhow::Result<String> {
        let start = self.read_line().await?;
        let (mut framing, mut remaining) = (Framing::UntilClosed, usize::MAX);
        while let Some(field) = self.read_line().await?.to_lowercase().split_once(": ") {
            (framing, remaining) = match field {
                ("content-length", length) => (Framing::Length, length.parse()?),
                ("transfer-encoding", _) => (Framing::Chunks, 0),
                _ => continue,
            };
        }
        (self.framing, self.remaining) = (Some(framing), remaining);
        Ok(start.split(' ').nth(1).context("invalid head")?.to_owned())
    }

    /// Reads the head of a successful response, unless a head has been read.
    pub(super) async fn receive_head(&mut self) -> anyhow::Result<()> {
        if self.framing.is_none() {
            let status = self.read_head().await?;
            ensure!(status == "200" || status == "101", "status {status}");
        }
        Ok(())
    }

    /// Returns the next bytes of the body, or `None` at its end.
    pub(super) async fn receive(&mut self) -> anyhow::Result<Option<Bytes>> {
        self.receive_head().await?;
        let is_chunked = self.framing == Some(Framing::Chunks);
        if is_chunked && self.remaining == 0 {
            self.remaining = usize::from_str_radix(&self.read_line().await?, 16)?;
        }
        if self.remaining == 0 {
            return Ok(None);
        }
        let buffered = self.socket.fill_buf().await?;
        if buffered.is_empty() {
            ensure!(
                self.framing == Some(Framing::UntilClosed),
                "the body broke off"
            );
            return Ok(None);
        }
        let data = Bytes::copy_from_slice(&buffered[..buffered.len().min(self.remaining)]);
        self.socket.consume(data.len());
        self.remaining -= data.len();
        if is_chunked && self.remaining == 0 {
            ensure!(self.read_line().await?.is_empty(), "a chunk is too long");
        }
        Ok(Some(data))
    }

    async fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.socket.read_line(&mut line).await?;
        Ok(line
            .strip_suffix("\r\n")
            .context("the connection closed")?
            .to_owned())
    }
}
