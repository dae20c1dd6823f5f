//! Changes the window of a connection's streams with SETTINGS frames, one at a time.

use crate::transport::peer::DISTANT_ROUND_TRIP;
use bytes::Buf;
use std::task::Context;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// The round trips that are timed at least. A single one may be long because a process was busy.
const MIN_SAMPLES: u32 = 3;

/// The flow control settings of an HTTP/2 client or server connection.
pub(in crate::transport) trait WindowControl {
    /// Sets the connection window.
    fn set_connection_window(&mut self, size: u32);
    /// Sets the window of every stream. Fails until the peer has acknowledged the last change.
    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error>;
}

impl<I, B> WindowControl for h2::client::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection_window(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

impl<I, B> WindowControl for h2::server::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection_window(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

/// `SETTINGS_INITIAL_WINDOW_SIZE`, on its way to the peer.
#[derive(Debug)]
pub(super) struct StreamWindow {
    acknowledged: u32,
    /// A value that the peer has yet to acknowledge, and when it was sent.
    sent: Option<(u32, Instant)>,
    unsent: Option<u32>,
    /// The shortest time to an acknowledgement. Unlike TCP's, it includes gateways on the way.
    round_trip: Option<Duration>,
    samples: u32,
}

impl StreamWindow {
    pub(super) fn new(size: u32) -> Self {
        Self {
            acknowledged: size,
            sent: None,
            unsent: None,
            round_trip: None,
            samples: 0,
        }
    }

    fn advertised(&self) -> u32 {
        self.sent.map_or(self.acknowledged, |(size, _)| size)
    }

    pub(super) fn target(&self) -> u32 {
        self.unsent.unwrap_or(self.advertised())
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Returns whether the peer may still use a window above the target.
    pub(super) fn is_shrinking(&self) -> bool {
        self.target() < self.acknowledged.max(self.advertised())
    }

    pub(super) fn is_peer_distant(&self) -> bool {
        self.samples >= MIN_SAMPLES && self.round_trip >= Some(DISTANT_ROUND_TRIP)
    }

    /// Returns whether a frame waits for [`Self::synchronize`].
    pub(super) fn is_due(&self) -> bool {
        self.unsent.is_some()
    }

    /// Makes a frame due if `size` is new. The first one always is, to measure the round trip.
    pub(super) fn set_target(&mut self, size: u32) {
        let is_first = self.round_trip.is_none() && self.sent.is_none();
        if is_first || size != self.target() {
            self.unsent = Some(size);
        }
    }

    /// Sends the target if possible. Returns whether the peer has just acknowledged a value.
    pub(super) fn synchronize(
        &mut self,
        connection: &mut impl WindowControl,
        context: &Context<'_>,
    ) -> bool {
        // `h2` reports an acknowledgement only by accepting another value, which may be the same.
        let is_settled = self.sent.is_none() && self.unsent.is_none();
        if is_settled || connection.set_stream_window(self.target()).is_err() {
            return false;
        }
        // The frame is sent when the connection is polled next.
        context.waker().wake_by_ref();
        let now = Instant::now();
        let size = self.target();
        let is_change = self.unsent.take().is_some();
        let acknowledged = self.sent.take();
        if let Some((size, sent_at)) = acknowledged {
            self.acknowledged = size;
            self.round_trip = Some(self.round_trip.unwrap_or(Duration::MAX).min(now - sent_at));
            self.samples = self.samples.saturating_add(1);
        }
        if is_change || self.samples < MIN_SAMPLES {
            self.sent = Some((size, now));
        }
        acknowledged.is_some()
    }

    pub(super) fn resend(&self, connection: &mut impl WindowControl) {
        // An error means that the last SETTINGS are still unacknowledged, and serve as the probe.
        connection.set_stream_window(self.advertised()).ok();
    }
}
