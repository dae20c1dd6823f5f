//! Accepts streams, and passes each to the task that opened it. The path identifies a stream.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Mutex, oneshot};

use super::credit::{CreditLog, PREFACE};
use super::http1::{self, SocketReader};
use super::http2::{CONNECTION_WINDOW, DATA_FRAME_BUDGET};
use super::{Listeners, socket_for};

/// Enough for all streams of a test at once.
const BACKLOG: u32 = 1_024;

/// The streams that have been opened, but have not reached the server. `T` is the server's end.
pub(super) struct Arrivals<T>(Mutex<HashMap<String, oneshot::Sender<T>>>);

impl<T> Arrivals<T> {
    pub(super) async fn subscribe(&self, path: &str) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().await.insert(path.to_owned(), sender);
        receiver
    }

    async fn deliver(&self, path: &str, end: T) {
        if let Some(sender) = self.0.lock().await.remove(path) {
            sender.send(end).ok();
        }
    }
}

/// A server that runs as long as its runtime.
pub(crate) struct Server {
    listeners: Listeners,
    pub(super) credit: CreditLog,
    pub(super) sockets: Arrivals<(SocketReader, OwnedWriteHalf)>,
    pub(super) streams: Arrivals<(RecvStream, SendResponse<Bytes>)>,
}

impl Server {
    pub(crate) fn start(listeners: Listeners) -> anyhow::Result<Arc<Self>> {
        let server = Arc::new(Self {
            listeners,
            credit: CreditLog::default(),
            sockets: Arrivals(Mutex::default()),
            streams: Arrivals(Mutex::default()),
        });
        for address in [listeners.http1, listeners.http2, listeners.tcp] {
            server
                .clone()
                .listen(address)
                .with_context(|| format!("listening on {address}"))?;
        }
        Ok(server)
    }

    fn listen(self: Arc<Self>, address: SocketAddr) -> anyhow::Result<()> {
        let socket = socket_for(address)?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                if address == self.listeners.http2 {
                    tokio::spawn(self.clone().serve_http2(socket));
                } else {
                    tokio::spawn(self.clone().serve_socket(socket));
                }
            }
        });
        Ok(())
    }

    /// Serves HTTP/1, or opaque TCP, which starts with a head too.
    async fn serve_socket(self: Arc<Self>, socket: TcpStream) -> anyhow::Result<()> {
        let (mut reader, writer) = http1::split(socket);
        let path = reader.read_head().await?;
        self.sockets.deliver(&path, (reader, writer)).await;
        Ok(())
    }

    async fn serve_http2(self: Arc<Self>, socket: TcpStream) -> anyhow::Result<()> {
        let mut connection = h2::server::Builder::new()
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(DATA_FRAME_BUDGET)
            .handshake(self.credit.observe(socket, PREFACE))
            .await?;
        while let Some((request, respond)) = connection.accept().await.transpose()? {
            let (head, body) = request.into_parts();
            self.streams.deliver(head.uri.path(), (body, respond)).await;
        }
        Ok(())
    }
}
