//! The client and the server of each kind of stream. They use bare sockets, to control chunks,
//! pacing and resets. Every exchange starts with HTTP/1 heads, even if the proxies treat it as TCP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

use crate::socket::{
    Socket, buffered, discard, read_head, read_slowly, reset_after_delivery, wait_for_loss,
    write_zeros,
};

/// Holds all connections that a client opens at once.
const BACKLOG: u32 = 1_024;
/// Outlasts a network pause, and the slow phase of a reader.
const LONG_POST_TIME: Duration = Duration::from_secs(12);
/// More than the kernel buffers for a connection, as is an export.
const UPLOAD_BYTES: usize = 8 << 20;
const UPLOAD_WORKERS: usize = 4;
/// An upload occupies a worker for at least this time, so that the CPU is not the limit.
const UPLOAD_TIME: Duration = Duration::from_millis(350);
const EXPORT_BYTES: usize = 7_500_000;
const ROW_BYTES: usize = 30;
const ROWS_PER_WRITE: usize = 1_000;
const BYTES_BEFORE_RESET: usize = 600_000;
/// Large enough that TCP's slow start is a small part of the transfer.
const DOWNLOAD_BYTES: usize = 200_000_000;

const EMPTY_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
const CHUNKED_HEAD: &[u8] =
    b"HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
const OPEN_ENDED_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

/// The traffic of one connection. Its name is the request's path.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(crate) enum Exchange {
    /// The server responds at once.
    Ping,
    /// The server responds after [`LONG_POST_TIME`].
    LongPost,
    /// The server reads a large body once it has a free worker.
    Upload,
    /// The server sends a chunk for each row, and the client reads slowly.
    Export,
    /// The server sends data and then a reset, and the client reads slowly.
    Reset,
    /// Both ends enable TCP keepalive. The exchange succeeds once both have lost the connection.
    Idle,
    /// The server sends [`DOWNLOAD_BYTES`] at full speed.
    Download,
}

impl Exchange {
    /// Runs the client's side, on a new connection that leads to `server`.
    pub(crate) async fn call(
        self,
        target: SocketAddr,
        server: Arc<ExchangeServer>,
    ) -> anyhow::Result<()> {
        let mut socket = buffered(TcpStream::connect(target).await?);
        let length = if self == Self::Upload {
            UPLOAD_BYTES
        } else {
            0
        };
        let head =
            format!("POST /{self:?} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n");
        socket.write_all(head.as_bytes()).await?;
        write_zeros(&mut socket, length).await?;
        let head = read_head(&mut socket).await?;
        ensure!(head.starts_with("HTTP/1.1 200"), "{head:?}");
        match self {
            Self::Ping | Self::LongPost | Self::Upload => Ok(()),
            Self::Export => read_slowly(&mut socket, EXPORT_BYTES).await,
            Self::Reset => read_slowly(&mut socket, BYTES_BEFORE_RESET).await,
            Self::Download => discard(&mut socket, DOWNLOAD_BYTES).await,
            Self::Idle => {
                wait_for_loss(&mut socket).await?;
                server.lost_client.notified().await;
                Ok(())
            }
        }
    }
}

pub(crate) struct ExchangeServer {
    workers: Semaphore,
    lost_client: Notify,
}

impl ExchangeServer {
    /// Serves until the runtime stops.
    pub(crate) async fn start(address: SocketAddr) -> anyhow::Result<Arc<Self>> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        let server = Arc::new(Self {
            workers: Semaphore::new(UPLOAD_WORKERS),
            lost_client: Notify::new(),
        });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                // The client counts the failures.
                tokio::spawn(Arc::clone(&shared).serve(buffered(socket)));
            }
        });
        Ok(server)
    }

    async fn serve(self: Arc<Self>, mut socket: Socket) -> anyhow::Result<()> {
        let head = read_head(&mut socket).await?;
        let name = head.split([' ', '/']).nth(2).context("expected a path")?;
        match serde_json::from_value(name.into())? {
            Exchange::Ping => socket.write_all(EMPTY_HEAD).await?,
            Exchange::LongPost => {
                sleep(LONG_POST_TIME).await;
                socket.write_all(EMPTY_HEAD).await?;
            }
            Exchange::Upload => {
                let _worker = self.workers.acquire().await?;
                tokio::join!(discard(&mut socket, UPLOAD_BYTES), sleep(UPLOAD_TIME)).0?;
                socket.write_all(EMPTY_HEAD).await?;
            }
            Exchange::Export => {
                socket.write_all(CHUNKED_HEAD).await?;
                let row = "\0".repeat(ROW_BYTES);
                let chunks = format!("{ROW_BYTES:x}\r\n{row}\r\n").repeat(ROWS_PER_WRITE);
                for _ in 0..EXPORT_BYTES.div_ceil(ROW_BYTES * ROWS_PER_WRITE) {
                    socket.write_all(chunks.as_bytes()).await?;
                }
                socket.write_all(b"0\r\n\r\n").await?;
            }
            Exchange::Reset => {
                socket.write_all(OPEN_ENDED_HEAD).await?;
                write_zeros(&mut socket, BYTES_BEFORE_RESET).await?;
                reset_after_delivery(socket).await?;
            }
            Exchange::Idle => {
                socket.write_all(OPEN_ENDED_HEAD).await?;
                wait_for_loss(&mut socket).await?;
                self.lost_client.notify_one();
            }
            Exchange::Download => {
                socket.write_all(OPEN_ENDED_HEAD).await?;
                write_zeros(&mut socket, DOWNLOAD_BYTES).await?;
            }
        }
        Ok(())
    }
}
