//! The client side of one HTTP/2 connection.

use super::batch::batch_writes;
use super::bulk::{BulkState, BulkTransfers, StreamMeter};
use super::driver::Driver;
use super::flow_control::{ForeignCredit, Inboxes, InputMeter, WindowTuner};
use super::keepalive::{ClientPings, PingWatch};
use super::liveness::{Activity, Silence};
use super::peer::{Peer, TcpPath};
use super::placement::ConnectionUsage;
use super::receive::RecvBody;
use super::{
    IDLE_TIMEOUT, MAX_APPLICATION_FRAME_SIZE, MAX_STREAMS, SMALL_FRAME_BUDGET, max_header_list_size,
};
use crate::delivery::Delivery;
use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use parking_lot::Mutex;
use proxy_core::config::HttpLimits;
use proxy_core::util::supervise::Tasks;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, SemaphorePermit, watch};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

/// The stream limit until the server's SETTINGS arrive. A server refuses streams over its limit,
/// which is rarely lower than this (RFC 9113 §6.5.2).
const INITIAL_MAX_STREAMS: usize = 100;

/// The kind of server on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    /// A sidecar.
    Proxy,
    /// An application, or an Envoy.
    Other,
}

/// One connection. Streams are opened through leases, which count them.
#[derive(Debug)]
pub struct Connection {
    send: SendRequest<Bytes>,
    server: ServerKind,
    state: Mutex<LoadState>,
    inboxes: Arc<Inboxes>,
    /// Set unless the server is a sidecar.
    credit: Option<Arc<Mutex<ForeignCredit>>>,
    reads: Arc<Reads>,
    /// Whether the server has sent its first bytes, which are its SETTINGS.
    greeted: watch::Receiver<bool>,
    /// Notified at each tick while the server is unresponsive.
    silence: Notify,
    /// The requests that wait for the head of their response.
    waiting: AtomicU32,
    /// Set if the connection's stream is tracked.
    pub delivery: OnceLock<Arc<Delivery>>,
    /// Set if the server is an endpoint's sidecar.
    pub(super) peer: OnceLock<Peer>,
    /// Set if that sidecar is distant.
    pub(super) bulk: OnceLock<Arc<BulkTransfers>>,
    /// Counts an optional connection against its limit, until its driver exits.
    pub(super) permit: Mutex<Option<SemaphorePermit<'static>>>,
}

#[derive(Debug)]
struct LoadState {
    streams: u32,
    /// No further stream may be opened.
    closed: bool,
    /// No stream may be opened until the server responds again.
    silence: Option<Silence>,
    silent_since: Option<Instant>,
    /// The last tick before which the server had sent data.
    received_at: Instant,
    idle_since: Instant,
    clients: PingWatch,
}

/// The fields of [`Activity`] that a read changes.
#[derive(Debug, Default)]
struct Reads {
    received: AtomicBool,
    awaits_server: AtomicBool,
}

/// A reservation of one stream on a connection, released on drop.
#[derive(Debug)]
pub struct StreamLease {
    connection: Arc<Connection>,
    pub(crate) meter: StreamMeter,
}

impl Connection {
    /// Performs the HTTP/2 handshake on `io`, and spawns the connection's driver task.
    pub async fn open<I>(
        io: I,
        server: ServerKind,
        limits: &HttpLimits,
        tasks: &Tasks,
    ) -> Result<Arc<Self>, h2::Error>
    where
        I: AsyncRead + AsyncWrite + Unpin + std::marker::Send + 'static,
    {
        Self::open_on_path(io, None, server, limits, tasks).await
    }

    /// Like [`Self::open`], with the frame size and the windows that suit `path`.
    pub(super) async fn open_on_path<I>(
        io: I,
        path: Option<TcpPath>,
        server: ServerKind,
        limits: &HttpLimits,
        tasks: &Tasks,
    ) -> Result<Arc<Self>, h2::Error>
    where
        I: AsyncRead + AsyncWrite + Unpin + std::marker::Send + 'static,
    {
        let (inboxes, reads) = (Arc::<Inboxes>::default(), Arc::<Reads>::default());
        let (greeting, greeted) = watch::channel(false);
        let io = InspectReader::new(io, {
            let reads = reads.clone();
            let mut greeting = Some(greeting);
            move |bytes: &[u8]| {
                if let Some(greeting) = greeting.take() {
                    greeting.send_replace(!bytes.is_empty());
                }
                reads.received.store(true, Ordering::Relaxed);
                reads.awaits_server.store(false, Ordering::Relaxed);
            }
        });
        let (io, flusher) = batch_writes(io, InputMeter::of_server());
        let windows = match server {
            ServerKind::Proxy => WindowTuner::for_sidecar(inboxes.clone()),
            ServerKind::Other => WindowTuner::for_foreign_server(inboxes.clone(), path),
        };
        let mut builder = h2::client::Builder::new();
        match server {
            ServerKind::Proxy => builder.max_frame_size(TcpPath::frame_size(path)),
            ServerKind::Other => builder
                .initial_max_send_streams(INITIAL_MAX_STREAMS)
                .max_frame_size(MAX_APPLICATION_FRAME_SIZE),
        };
        let (send, http2) = builder
            .initial_window_size(windows.stream_window())
            .initial_connection_window_size(windows.connection_window())
            .max_header_list_size(max_header_list_size(limits, server != ServerKind::Other))
            .data_frame_budget(SMALL_FRAME_BUDGET)
            // `h2` counts these resets over the connection's lifetime, which may be months.
            .max_local_error_reset_streams(None)
            .enable_push(false)
            .handshake(io)
            .await?;
        let connection = Arc::new(Self {
            send,
            server,
            state: Mutex::new(LoadState {
                streams: 0,
                closed: false,
                silence: None,
                silent_since: None,
                received_at: Instant::now(),
                idle_since: Instant::now(),
                clients: PingWatch::default(),
            }),
            inboxes,
            credit: windows.foreign_credit(),
            reads,
            greeted,
            silence: Notify::new(),
            waiting: AtomicU32::new(0),
            delivery: OnceLock::new(),
            peer: OnceLock::new(),
            bulk: OnceLock::new(),
            permit: Mutex::default(),
        });
        let driver = Driver::new(http2, Arc::downgrade(&connection), server, limits, windows);
        tasks.spawn(driver.run(flusher));
        Ok(connection)
    }

    /// Reserves a stream, unless the connection is full, closing or unresponsive.
    pub(crate) fn lease(self: &Arc<Self>) -> Option<StreamLease> {
        let mut state = self.state();
        if !self.accepts_streams(&state) {
            return None;
        }
        if let Some(credit) = &self.credit
            && !credit.lock().try_open_stream()
        {
            return None;
        }
        state.streams += 1;
        self.reads.awaits_server.store(true, Ordering::Relaxed);
        Some(StreamLease {
            connection: self.clone(),
            meter: self.bulk.get().map(StreamMeter::new).unwrap_or_default(),
        })
    }

    fn accepts_streams(&self, state: &LoadState) -> bool {
        let limit = usize::try_from(MAX_STREAMS)
            .unwrap_or(usize::MAX)
            .min(self.send.current_max_send_streams());
        let is_full = usize::try_from(state.streams).unwrap_or(usize::MAX) >= limit;
        // A read makes the connection usable again before the next tick.
        let is_silent = state.silence.is_some() && !self.reads.received.load(Ordering::Relaxed);
        !(state.closed || is_full || is_silent)
    }

    /// Waits for the server's first bytes. Returns false if it closes the connection instead.
    pub(super) async fn is_greeted(&self) -> bool {
        let mut greeted = self.greeted.clone();
        greeted.wait_for(|is_greeted| *is_greeted).await.is_ok()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.accepts_streams(&self.state())
    }

    pub(super) fn streams(&self) -> u32 {
        self.state().streams
    }

    pub(super) fn usage(&self, now: Instant) -> ConnectionUsage {
        let state = self.state();
        let has_received = self.reads.received.load(Ordering::Relaxed);
        ConnectionUsage {
            accepts_streams: self.accepts_streams(&state),
            streams: state.streams,
            bulk: self.bulk.get().map_or(BulkState::None, |it| it.state(now)),
            received_at: if has_received { now } else { state.received_at },
            silent_since: state.silent_since.filter(|_| !has_received),
        }
    }

    /// Stops new streams from being opened. Existing streams continue.
    pub(crate) fn close(&self) {
        self.state().closed = true;
    }

    /// Returns whether the connection is closed to new streams.
    pub(crate) fn closed(&self) -> bool {
        self.state().closed
    }

    /// Closes the connection if it has had no stream for a while, and returns whether it did.
    pub(super) fn close_if_idle(&self) -> bool {
        let mut state = self.state();
        let is_idle = state.streams == 0 && state.idle_since.elapsed() >= IDLE_TIMEOUT;
        state.closed |= is_idle;
        is_idle
    }

    pub(super) fn server(&self) -> ServerKind {
        self.server
    }

    /// Returns the activity since the last call.
    pub(super) fn take_activity(&self) -> Activity {
        let mut state = self.state();
        let awaits_sidecar = self.peer.get().is_some() && self.waiting.load(Ordering::Relaxed) > 0;
        let received = self.reads.received.swap(false, Ordering::Relaxed);
        if received {
            state.received_at = Instant::now();
        }
        Activity {
            received,
            awaits_server: awaits_sidecar || self.reads.awaits_server.load(Ordering::Relaxed),
            is_remote: self.peer.get().is_some_and(|it| it.is_remote),
            client_pinged: state.clients.take_pinged() && state.streams > 0,
        }
    }

    pub(super) fn set_silence(&self, silence: Option<Silence>) {
        let mut state = self.state();
        state.silence = silence;
        state.silent_since = silence.map(|_| state.silent_since.unwrap_or_else(Instant::now));
        drop(state);
        if silence.is_some() {
            self.silence.notify_waiters();
        }
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, LoadState> {
        self.state.lock()
    }
}

impl StreamLease {
    /// Returns the handle for opening the stream.
    pub(crate) fn send(&self) -> SendRequest<Bytes> {
        self.connection.send.clone()
    }

    /// Wraps the receiving half of the opened stream.
    pub(crate) fn receive(&self, stream: RecvStream) -> RecvBody {
        let mut body = RecvBody::new(stream, &self.connection.inboxes);
        body.meter = self.meter.clone();
        body
    }

    /// Returns the record of the writes that the server has read.
    pub(crate) fn delivery(&self) -> Option<&Delivery> {
        self.connection.delivery.get().map(|delivery| &**delivery)
    }

    /// Returns the kind of server.
    pub(crate) fn server(&self) -> ServerKind {
        self.connection.server
    }

    /// Makes the connection probe its server whenever this client pings.
    pub(crate) fn follow_pings(&self, client: &ClientPings) {
        self.connection.state().clients.insert(client);
    }

    /// Keeps a sidecar probed while a request waits for its response. Completes once the server is
    /// silent and `should_give_up`, which is then called every second, returns true.
    pub(crate) async fn given_up(&self, should_give_up: impl Fn(Silence) -> bool) {
        let _waiting = WaitingGuard::new(&self.connection.waiting);
        loop {
            self.connection.silence.notified().await;
            let silence = self.connection.state().silence;
            if silence.is_some_and(&should_give_up) {
                return;
            }
        }
    }

    /// Marks the connection as closing, so that other requests do not use it.
    pub(crate) fn close(&self) {
        self.connection.close();
    }
}

/// Counts one waiting request until it is dropped.
struct WaitingGuard<'a>(&'a AtomicU32);

impl<'a> WaitingGuard<'a> {
    fn new(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for StreamLease {
    fn drop(&mut self) {
        if let Some(credit) = &self.connection.credit {
            credit.lock().close_stream();
        }
        let mut state = self.connection.state();
        state.streams -= 1;
        if state.streams == 0 {
            state.idle_since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::eventually;
    use proxy_core::util::supervise;
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::{AsyncReadExt, DuplexStream, ReadBuf};

    /// Returns a lease on a new connection, and the server's side after the preface.
    async fn connect(server: ServerKind) -> (StreamLease, DuplexStream) {
        let (client_io, mut server_io) = tokio::io::duplex(64 * 1024);
        let (tasks, _) = supervise::tasks();
        let connection = Connection::open(client_io, server, &HttpLimits::default(), &tasks)
            .await
            .unwrap();
        server_io.read_exact(&mut [0; 24]).await.unwrap();
        (connection.lease().unwrap(), server_io)
    }

    #[tokio::test]
    async fn streams_are_limited_until_the_server_sends_settings() {
        let (first, _application) = connect(ServerKind::Other).await;
        let others = std::iter::from_fn(|| first.connection.lease());
        assert_eq!(others.collect::<Vec<_>>().len(), INITIAL_MAX_STREAMS - 1);
    }

    /// A reader that panics inside `h2`.
    struct Panicking;

    impl AsyncRead for Panicking {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            panic!("on purpose")
        }
    }

    #[tokio::test]
    async fn a_connection_is_closed_after_its_task_panics() {
        let io = tokio::io::join(Panicking, tokio::io::sink());
        let (tasks, _) = supervise::tasks();
        let connection = Connection::open(io, ServerKind::Other, &HttpLimits::default(), &tasks)
            .await
            .unwrap();
        let closed = || connection.closed().then_some(());
        eventually("the connection to close", closed).await;
        assert!(connection.lease().is_none());
    }
}
