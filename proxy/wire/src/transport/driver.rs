//! The task that drives the client side of an HTTP/2 connection and checks its liveness.

use super::batch::{BatchFlusher, BatchedIo};
use super::connection::{Connection, ServerKind};
use super::flow_control::WindowTuner;
use super::liveness::{Liveness, LivenessAction, TICK};
use bytes::Bytes;
use h2::{Ping, PingPong};
use proxy_core::config::HttpLimits;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, MissedTickBehavior};

pub(super) struct Driver<I> {
    http2: h2::client::Connection<BatchedIo<I>, Bytes>,
    connection: CloseOnDrop,
    windows: WindowTuner,
    liveness: Liveness,
    /// Present if the server is a sidecar that passes a PING on to its application.
    pings: Option<PingPong>,
    is_ping_outstanding: bool,
}

/// Closes the connection when its task ends. After a panic in `h2`, a lock is poisoned, and every
/// request that used the connection would panic too.
struct CloseOnDrop(Weak<Connection>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(connection) = self.0.upgrade() {
            connection.close();
            *connection.permit.lock() = None;
        }
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> Driver<I> {
    pub(super) fn new(
        mut http2: h2::client::Connection<BatchedIo<I>, Bytes>,
        connection: Weak<Connection>,
        server: ServerKind,
        limits: &HttpLimits,
        windows: WindowTuner,
    ) -> Self {
        let forwards_pings = server == ServerKind::Proxy;
        Self {
            pings: http2.ping_pong().filter(|_| forwards_pings),
            is_ping_outstanding: false,
            http2,
            connection: CloseOnDrop(connection),
            windows,
            liveness: Liveness::new(limits.unreachable_timeout),
        }
    }

    pub(super) async fn run(mut self, flusher: BatchFlusher<I>) {
        let mut ticks = tokio::time::interval_at(Instant::now() + TICK, TICK);
        // A pause of this process must not count as the server being unresponsive.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let result = poll_fn(|context| {
            while ticks.poll_tick(context).is_ready() {
                if let Some(reason) = self.tick(context) {
                    tracing::debug!(reason, "closing HTTP/2 connection");
                    return Poll::Ready(Ok(()));
                }
            }
            let result = Pin::new(&mut self.http2).poll(context);
            self.windows
                .adjust(&mut self.http2, &mut flusher.input(), context);
            flusher.flush(context);
            result
        });
        if let Err(error) = result.await {
            return tracing::debug!(%error, "HTTP/2 connection closed");
        }
        drop(self);
        if let Some(lingering) = flusher.close() {
            lingering.await;
        }
    }

    /// Returns the reason to close the connection, if there is one.
    fn tick(&mut self, context: &mut Context<'_>) -> Option<&'static str> {
        // Without users, `h2` closes the connection once its last frames have left.
        let connection = self.connection.0.upgrade()?;
        if connection.close_if_idle() {
            return Some("idle");
        }
        if self.windows.is_retired() {
            connection.close();
        }
        let is_sidecar = connection.server() != ServerKind::Other;
        match self.liveness.tick(connection.take_activity(), is_sidecar) {
            Some(LivenessAction::Close) => return Some("a client's keepalive ping timed out"),
            Some(LivenessAction::Ping) if self.pings.is_some() => self.ping(context),
            Some(LivenessAction::Ping | LivenessAction::Probe) => {
                self.windows.resend_settings(&mut self.http2)
            }
            None => {}
        }
        let peer = connection.peer.get();
        let is_unacknowledged = || peer.is_some_and(|peer| peer.path.is_unreachable());
        let silence = self.liveness.silence(is_unacknowledged);
        connection.set_silence(silence);
        let is_lost = self.liveness.is_abandoned(silence?) && peer?.listing.is_withdrawn();
        is_lost.then_some("the endpoint is silent and withdrawn")
    }

    fn ping(&mut self, context: &mut Context<'_>) {
        let Some(pings) = &mut self.pings else { return };
        if !self.is_ping_outstanding || pings.poll_pong(context).is_ready() {
            self.is_ping_outstanding = pings.send_ping(Ping::opaque()).is_ok();
        }
    }
}
