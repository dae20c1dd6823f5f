//! The calling side of one HTTP/2 connection, and the task that drives it.

use super::receive::Receive;
use super::unread::{Following, Unread};
use super::{
    CONNECTION_WINDOW, FRAME, HEADERS, IDLE, PING_INTERVAL, PING_LIMIT, SEND_BUFFER, SMALL_FRAMES,
    STREAM_WINDOW, STREAMS,
};
use crate::supervise::Tasks;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong, RecvStream};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// Streams that a server is sent before it has said how many it takes; it refuses what is beyond. Few take less than this (RFC 9113
/// §6.5.2).
const FIRST_STREAMS: usize = 100;

/// Who is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// A sidecar: it is asked whether it lives.
    Proxy,
    /// Anybody else. gRPC's servers end a connection on which they are asked while they have nothing to say ("too_many_pings", gRFC A8).
    Other,
}

/// One connection. Streams are opened through leases, so that it is known how many there are.
#[derive(Debug)]
pub struct Connection {
    send: SendRequest<Bytes>,
    state: Mutex<State>,
    unread: Arc<Unread>,
}

#[derive(Debug)]
struct State {
    streams: u32,
    /// No further stream may be opened.
    closed: bool,
    since: Instant,
    /// How long there was no stream before those that there are.
    rested: Duration,
}

/// What a connection's task has of it. Closes it when that ends, by a panic, too: one of `h2`'s leaves a lock at which whoever asks for a stream would panic.
struct Driven(Weak<Connection>);

/// The right to open one stream, and the count of it until this is dropped.
#[derive(Debug)]
pub struct StreamLease {
    connection: Arc<Connection>,
}

impl Connection {
    /// Begins HTTP/2 on `io` and starts the task that drives it.
    pub async fn open<I>(io: I, server: Server, tasks: &Tasks) -> Result<Arc<Self>, h2::Error>
    where
        I: AsyncRead + AsyncWrite + Unpin + std::marker::Send + 'static,
    {
        let unread = Arc::new(Unread::default());
        let mut builder = h2::client::Builder::new();
        if server == Server::Other {
            builder.initial_max_send_streams(FIRST_STREAMS);
        }
        let (send, mut driver) = builder
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME)
            .max_header_list_size(HEADERS)
            .max_send_buffer_size(SEND_BUFFER)
            .data_frame_budget(SMALL_FRAMES)
            // They are counted over the whole life of a connection, and this one may live for months.
            .max_local_error_reset_streams(None)
            .enable_push(false)
            .handshake(unread.counting(io))
            .await?;
        let connection = Arc::new(Self {
            send,
            state: Mutex::new(State {
                streams: 0,
                closed: false,
                since: Instant::now(),
                rested: Duration::ZERO,
            }),
            unread: unread.clone(),
        });
        let pings = match server {
            Server::Proxy => driver.ping_pong(),
            Server::Other => None,
        };
        let mut following = Following::new(unread);
        let driven = Driven(Arc::downgrade(&connection));
        tasks.spawn(async move {
            let watch = watch(pings, || driven.connection());
            let driving = poll_fn(|context| {
                let ended = Pin::new(&mut driver).poll(context);
                following.look(&mut driver, context);
                ended
            });
            tokio::select! {
                ended = driving => if let Err(error) = ended {
                    tracing::debug!(%error, "HTTP/2 connection closed");
                },
                reason = pin!(watch) => tracing::debug!(reason, "closing HTTP/2 connection"),
            }
        });
        Ok(connection)
    }

    /// The right to one more stream. None: it is full, or closing.
    pub fn lease(self: &Arc<Self>) -> Option<StreamLease> {
        let mut state = self.state();
        let limit = usize::try_from(STREAMS)
            .unwrap_or(usize::MAX)
            .min(self.send.current_max_send_streams());
        if state.closed || usize::try_from(state.streams).unwrap_or(usize::MAX) >= limit {
            return None;
        }
        if state.streams == 0 {
            state.rested = state.since.elapsed();
        }
        state.streams += 1;
        Some(StreamLease {
            connection: self.clone(),
        })
    }

    /// Opens no further streams; those that are open go on.
    pub fn close(&self) {
        self.state().closed = true;
    }

    /// Whether it opens no further streams.
    pub fn closed(&self) -> bool {
        self.state().closed
    }

    /// Closes it if it has had no stream for a while.
    fn close_if_idle(&self) -> bool {
        let mut state = self.state();
        let idle = state.streams == 0 && state.since.elapsed() >= IDLE;
        state.closed |= idle;
        state.closed && state.streams == 0
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Driven {
    fn connection(&self) -> Option<Arc<Connection>> {
        self.0.upgrade()
    }
}

impl Drop for Driven {
    fn drop(&mut self) {
        if let Some(connection) = self.connection() {
            connection.close();
        }
    }
}

impl StreamLease {
    /// The handle to open the stream with.
    pub fn send(&self) -> SendRequest<Bytes> {
        self.connection.send.clone()
    }

    /// What comes on the stream that was opened.
    pub fn receive(&self, stream: RecvStream) -> Receive {
        Receive::new(stream, &self.connection.unread)
    }

    /// How long the connection had no stream before those that it has now.
    pub fn rested(&self) -> Duration {
        self.connection.state().rested
    }

    /// The connection turned out to be ending: others must not try it.
    pub fn close(&self) {
        self.connection.close();
    }
}

impl Drop for StreamLease {
    fn drop(&mut self) {
        let mut state = self.connection.state();
        state.streams -= 1;
        if state.streams == 0 {
            state.since = Instant::now();
        }
    }
}

/// Ends when a peer that is asked no longer answers, or when the connection is not needed any more.
async fn watch(
    mut pings: Option<PingPong>,
    connection: impl Fn() -> Option<Arc<Connection>>,
) -> &'static str {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        let Some(connection) = connection() else {
            return "no longer in use";
        };
        if connection.close_if_idle() {
            return "idle";
        }
        drop(connection);
        let Some(pings) = &mut pings else {
            continue;
        };
        match tokio::time::timeout(PING_LIMIT, pings.ping(Ping::opaque())).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return "closed by the peer",
            Err(_) => return "ping timed out",
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fakes::eventually;
    use crate::supervise;
    use crate::testing::frames::{PING, next};
    use std::io;
    use std::task::{Context, Poll};
    use tokio::io::{AsyncReadExt, DuplexStream, ReadBuf};

    /// A connection with a stream, and its server's end after the preface.
    async fn opened(server: Server) -> (StreamLease, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(64 * 1024);
        let (tasks, _) = supervise::tasks();
        let connection = Connection::open(near, server, &tasks).await.unwrap();
        far.read_exact(&mut [0; 24]).await.unwrap();
        (connection.lease().unwrap(), far)
    }

    #[tokio::test]
    async fn a_server_that_has_not_said_how_much_it_takes_gets_what_all_take() {
        let (first, _application) = opened(Server::Other).await;
        let others = std::iter::from_fn(|| first.connection.lease());
        assert_eq!(others.collect::<Vec<_>>().len(), FIRST_STREAMS - 1);
    }

    /// Panics where `h2` reads.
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
    async fn a_connection_whose_task_has_panicked_takes_no_further_stream() {
        let io = tokio::io::join(Panicking, tokio::io::sink());
        let (tasks, _) = supervise::tasks();
        let connection = Connection::open(io, Server::Other, &tasks).await.unwrap();
        let closed = || connection.closed().then_some(());
        eventually("its end", closed).await;
        assert!(connection.lease().is_none());
    }

    async fn pinged(far: &mut DuplexStream) {
        while next(far).await.unwrap().0 != PING {}
    }

    #[tokio::test]
    async fn only_sidecars_are_asked_whether_they_live() {
        let (_other, mut application) = opened(Server::Other).await;
        let (_proxy, mut sidecar) = opened(Server::Proxy).await;
        let limit = PING_INTERVAL + PING_LIMIT;
        let asked = async {
            tokio::select! {
                biased;
                () = pinged(&mut application) => panic!("an application was asked"),
                () = pinged(&mut sidecar) => {}
            }
        };
        tokio::time::timeout(limit, asked).await.unwrap();
    }
}
