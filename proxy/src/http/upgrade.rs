//! Upgraded HTTP/1 connections as bodies.

use super::body::Body;
use bytes::{Bytes, BytesMut};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf};
use tokio::sync::oneshot;

/// Read at once from an upgraded connection: most WebSocket messages fit.
const READ: usize = 8 * 1024;

/// In a request's extensions: the exchange is to become something else. None: it is a CONNECT.
#[derive(Debug, Clone)]
pub struct Upgrade(pub Option<HeaderValue>);

impl Upgrade {
    /// Whether an HTTP/1 response with this status begins it. Whoever declines may well answer with 200.
    pub fn begins(&self, status: StatusCode) -> bool {
        match self.0 {
            Some(_) => status == StatusCode::SWITCHING_PROTOCOLS,
            None => status.is_success(),
        }
    }
}

/// What comes on a connection once it is upgraded; nothing, where it never is.
#[derive(Debug)]
pub(super) struct UpgradedRead {
    state: State,
    buffer: BytesMut,
    /// Told when reading fails: then there is nobody to write to, either.
    broken: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
enum State {
    Waiting(oneshot::Receiver<ReadHalf<TokioIo<Upgraded>>>),
    Reading(ReadHalf<TokioIo<Upgraded>>),
    Ended,
}

/// An upgrade that has not happened yet.
pub(super) struct Pending {
    upgrade: OnUpgrade,
    read: oneshot::Sender<ReadHalf<TokioIo<Upgraded>>>,
    broken: oneshot::Receiver<()>,
}

/// The parts of an upgrade to come: what will be read from it, and how to begin it.
pub(super) fn pending(upgrade: OnUpgrade) -> (Body, Pending) {
    let (sender, receiver) = oneshot::channel();
    let (breaking, broken) = oneshot::channel();
    let read = UpgradedRead {
        state: State::Waiting(receiver),
        buffer: BytesMut::new(),
        broken: Some(breaking),
    };
    let pending = Pending {
        upgrade,
        read: sender,
        broken,
    };
    (Body::upgraded(read), pending)
}

impl Pending {
    /// Waits for the upgrade, then writes `body` to it until that ends. Reading goes on apart.
    pub(super) async fn run(self, mut body: Body) {
        let io = match self.upgrade.await {
            Ok(io) => TokioIo::new(io),
            Err(error) => {
                tracing::debug!(%error, "HTTP upgrade failed");
                return;
            }
        };
        let (read, mut write) = tokio::io::split(io);
        // Whoever wanted to read may be gone: then only writing is left.
        self.read.send(read).ok();
        let broken = self.broken;
        let mut broken = pin!(async move {
            // Whoever has read to the end, or does not want to, says nothing.
            if broken.await.is_err() {
                std::future::pending::<()>().await;
            }
        });
        loop {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = broken.as_mut() => return,
            };
            let Some(frame) = frame else {
                break;
            };
            // Where it broke off the other side hears an end as well.
            let Ok(Ok(data)) = frame.map(http_body::Frame::into_data) else {
                break;
            };
            if write.write_all(&data).await.is_err() || write.flush().await.is_err() {
                return;
            }
        }
        if let Err(error) = write.shutdown().await {
            tracing::debug!(%error, "cannot shut down an upgraded connection");
        }
    }
}

impl UpgradedRead {
    pub(super) fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Bytes>>> {
        if let State::Waiting(receiver) = &mut self.state {
            self.state = match ready!(Pin::new(receiver).poll(context)) {
                Ok(read) => State::Reading(read),
                Err(_) => State::Ended,
            };
        }
        let State::Reading(read) = &mut self.state else {
            return Poll::Ready(Ok(None));
        };
        self.buffer.resize(READ, 0);
        let mut buffer = ReadBuf::new(&mut self.buffer);
        if let Err(error) = ready!(Pin::new(read).poll_read(context, &mut buffer)) {
            self.state = State::Ended;
            if let Some(broken) = self.broken.take() {
                // The writing side may have ended before.
                broken.send(()).ok();
            }
            return Poll::Ready(Err(error));
        }
        let count = buffer.filled().len();
        if count == 0 {
            self.state = State::Ended;
            return Poll::Ready(Ok(None));
        }
        Poll::Ready(Ok(Some(self.buffer.split_to(count).freeze())))
    }
}
