//! Opens streams to the server, directly or through proxies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Context, bail};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use maille_tests::mesh::HOST;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use super::http1::{self, SocketWriter};
use super::http2::{self, CONNECTION_WINDOW, DATA_FRAME_BUDGET, FrameReader, FrameWriter};
use super::progress::Progress;
use super::stream::{Cursor, Reader, Writer};
use super::{CreditLog, Direction, ENDLESS, Listeners, Pipe, Protocol, Server, Stream, socket_for};

static NEXT_STREAM: AtomicUsize = AtomicUsize::new(0);

/// The ends of an upload, and those of its download.
type Ends = [(Writer, Reader); 2];

pub(crate) struct Client {
    pub(crate) progress: Progress,
    /// The credit for HTTP/2 uploads.
    pub(crate) credit: CreditLog,
    server: Arc<Server>,
    listeners: Listeners,
    /// Runs in the network namespace of `listeners`.
    runtime: Handle,
    streams_per_connection: usize,
    /// One handle for each stream that the newest HTTP/2 connection may still open.
    http2_slots: Mutex<Vec<SendRequest<Bytes>>>,
}

impl Client {
    pub(crate) fn new(
        server: Arc<Server>,
        listeners: Listeners,
        runtime: Handle,
        streams_per_connection: usize,
    ) -> Self {
        Self {
            progress: Progress::default(),
            credit: CreditLog::default(),
            server,
            listeners,
            runtime,
            streams_per_connection,
            http2_slots: Mutex::default(),
        }
    }

    /// Returns the credit for the server's HTTP/2 responses.
    pub(crate) fn server_credit(&self) -> &CreditLog {
        &self.server.credit
    }

    /// Makes the next HTTP/2 stream open a new connection, as after a GOAWAY.
    pub(crate) async fn abandon_http2_connection(&self) {
        self.http2_slots.lock().await.clear();
    }

    /// Opens a stream for an upload and a download of these sizes. Returns once the server has it.
    pub(crate) async fn open(
        &self,
        protocol: Protocol,
        sizes: [usize; 2],
    ) -> anyhow::Result<Stream> {
        let id = NEXT_STREAM.fetch_add(1, Relaxed);
        let path = format!("/flow.Test/Stream{id}");
        let opened = self.progress.unless_blocked(async {
            match protocol {
                Protocol::Http2 | Protocol::Grpc => self.open_http2(protocol, &path).await,
                _ => self.open_socket(protocol, &path, sizes).await,
            }
        });
        let [upload, download] = opened
            .await
            .with_context(|| format!("opening {protocol:?}"))?;
        self.progress.record();
        let pipe = |(writer, reader), index: usize| {
            let cursor = Cursor::new(2 * id + index, sizes[index], self.progress.clone());
            Pipe::new(writer, reader, cursor)
        };
        Ok(Stream {
            upload: pipe(upload, 0),
            download: pipe(download, 1),
        })
    }

    /// Opens a stream that is ready for endless data in one direction.
    pub(crate) async fn open_endless(
        &self,
        protocol: Protocol,
        direction: Direction,
    ) -> anyhow::Result<Stream> {
        if direction == Direction::Upload {
            return self.open(protocol, [ENDLESS, 0]).await;
        }
        let mut stream = self.open(protocol, [0, ENDLESS]).await?;
        self.progress.unless_blocked(stream.upload.finish()).await?;
        Ok(stream)
    }

    /// Uploads and then downloads `size` bytes on a new stream.
    pub(crate) async fn exchange(&self, protocol: Protocol, size: usize) -> anyhow::Result<()> {
        let mut stream = self.open(protocol, [size; 2]).await?;
        for direction in Direction::BOTH {
            let finished = self
                .progress
                .unless_blocked(stream.pipe(direction).finish());
            finished
                .await
                .with_context(|| format!("a new {protocol:?} {direction:?}"))?;
        }
        Ok(())
    }

    async fn open_socket(
        &self,
        protocol: Protocol,
        path: &str,
        [upload_size, download_size]: [usize; 2],
    ) -> anyhow::Result<Ends> {
        let (address, method, status) = match protocol {
            Protocol::Tcp => (self.listeners.tcp, "POST", "200 OK"),
            Protocol::Upgrade => (self.listeners.http1, "GET", "101 Switching Protocols"),
            _ => (self.listeners.http1, "POST", "200 OK\r\nconnection: close"),
        };
        let arrival = self.server.sockets.subscribe(path).await;
        let (mut client_reader, socket) = http1::split(self.connect(address).await?);
        let start = format!("{method} {path} HTTP/1.1\r\nhost: {HOST}");
        let mut client_writer = SocketWriter::new(socket, protocol, &start, upload_size);
        client_writer.send_head().await?;

        let (server_reader, socket) = tokio::select! {
            end = arrival => end?,
            response = client_reader.peek() => bail!("rejected: {response}"),
        };
        let start = format!("HTTP/1.1 {status}");
        let mut server_writer = SocketWriter::new(socket, protocol, &start, download_size);
        if protocol == Protocol::Upgrade {
            server_writer.send_head().await?;
            client_reader.receive_head().await?;
        }
        Ok([
            (Writer::Socket(client_writer), Reader::Socket(server_reader)),
            (Writer::Socket(server_writer), Reader::Socket(client_reader)),
        ])
    }

    async fn open_http2(&self, protocol: Protocol, path: &str) -> anyhow::Result<Ends> {
        let arrival = self.server.streams.subscribe(path).await;
        let request = Request::post(format!("http://{HOST}{path}"))
            .header("content-type", http2::content_type(protocol))
            .header("te", "trailers")
            .body(())?;
        let mut slot = self.http2_slot().await?.ready().await?;
        let (mut response, sent) = slot.send_request(request, false)?;
        let (received, respond) = tokio::select! {
            end = arrival => end?,
            response = &mut response => bail!("rejected: {:?}", response?.into_parts().0),
        };
        let upload = (
            FrameWriter::Body(sent, None),
            FrameReader::Body(received, None),
        );
        let download = (
            FrameWriter::Head(respond, protocol),
            FrameReader::Head(response, protocol),
        );
        Ok([upload, download]
            .map(|(writer, reader)| (Writer::Frames(writer), Reader::Frames(reader))))
    }

    async fn http2_slot(&self) -> anyhow::Result<SendRequest<Bytes>> {
        let mut slots = self.http2_slots.lock().await;
        if let Some(slot) = slots.pop() {
            return Ok(slot);
        }
        let socket = self.connect(self.listeners.http2).await?;
        let (slot, connection) = h2::client::Builder::new()
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(DATA_FRAME_BUDGET)
            .handshake(self.credit.observe(socket, 0))
            .await?;
        tokio::spawn(connection);
        slots.resize(self.streams_per_connection - 1, slot.clone());
        Ok(slot)
    }

    async fn connect(&self, address: SocketAddr) -> anyhow::Result<TcpStream> {
        let connect = async move { socket_for(address)?.connect(address).await };
        Ok(self.runtime.spawn(connect).await??)
    }
}
