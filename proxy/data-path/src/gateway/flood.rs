//! Detects floods of HTTP/2 frames that cause work but no response: resets, pings, settings and
//! priorities. `h2` itself bounds CONTINUATION frames, empty DATA frames and queued replies. No IO.

use proxy_wire::transport::FrameScanner;
use std::time::Duration;
use tokio::time::Instant;

/// The frames that a client may send at once: enough to cancel all its streams several times.
const BURST: u32 = 1_000;
/// The time in which a client earns one more frame.
const REFILL_INTERVAL: Duration = Duration::from_millis(10);
/// The frames that each response head or frame earns. gRPC pings when data arrives, and may reset
/// a stream after its response.
const FRAMES_PER_RESPONSE: u32 = 2;

const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
const WINDOW_UPDATE: u8 = 0x8;
const CONTINUATION: u8 = 0x9;

/// A token bucket for the control frames of one connection.
#[derive(Debug)]
pub(super) struct FloodDetector {
    scanner: FrameScanner,
    tokens: u32,
    /// The time and the value of `served` at the last refill.
    refilled: (Instant, u32),
}

impl FloodDetector {
    pub(super) fn new() -> Self {
        Self {
            scanner: FrameScanner::of_client(),
            tokens: BURST,
            refilled: (Instant::now(), 0),
        }
    }

    /// Scans the next bytes from the client, and returns whether they exceed the limit. `served` is
    /// a wrapping count of response heads and frames.
    pub(super) fn is_flood(&mut self, bytes: &[u8], served: u32) -> bool {
        let frames = self.scanner.count(bytes, |frame| {
            !matches!(frame.kind, DATA | HEADERS | WINDOW_UPDATE | CONTINUATION)
        });
        // The refill is lazy, so that ordinary reads do not need the clock.
        if frames > self.tokens {
            let now = Instant::now();
            let (then, served_then) = std::mem::replace(&mut self.refilled, (now, served));
            let by_time = (now - then).as_millis() / REFILL_INTERVAL.as_millis();
            let responses = served.wrapping_sub(served_then);
            let earned = by_time + u128::from(responses) * u128::from(FRAMES_PER_RESPONSE);
            let earned = u32::try_from(earned).unwrap_or(BURST).min(BURST);
            self.tokens = (self.tokens + earned).min(BURST);
        }
        let is_flood = frames > self.tokens;
        self.tokens = self.tokens.saturating_sub(frames);
        is_flood
    }
}
