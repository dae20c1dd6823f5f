//! Fits stalled streams into the memory limit of the proxy's cgroup, in which the kernel's socket
//! buffers count too. Without a limit, the kernel sizes those buffers, and no stream is refused.

mod stalls;

pub use stalls::{StallAccount, StallGuard, StreamHalf, is_full};

use std::path::Path;
use std::sync::LazyLock;

/// The stalled streams that every proxy admits. They fit into 128 MiB.
const MIN_STALLED_STREAMS: usize = 1_024;
/// A smaller socket buffer would no longer carry several hundred MB/s over loopback.
const MIN_SOCKET_BUFFER: usize = 32 * 1024;
/// A larger one would be no faster.
const MAX_SOCKET_BUFFER: usize = 256 * 1024;
/// HTTP/2's default, rounded up. A client may use that much before it has received any setting.
pub const MIN_STREAM_WINDOW: usize = 64 * 1024;
/// A stalled stream's task and last read.
const STREAM_OVERHEAD: usize = 48 * 1024;

static PLAN: LazyLock<Option<MemoryPlan>> = LazyLock::new(|| {
    let limit = xds_api::runtime::memory::limit(Path::new("/")).ok()??;
    Some(MemoryPlan::new(usize::try_from(limit).ok()?))
});

#[derive(Debug, Clone, Copy)]
struct MemoryPlan {
    socket_buffer: usize,
    stream_window: usize,
    max_stalled: usize,
}

impl MemoryPlan {
    fn new(limit: usize) -> Self {
        let socket_buffer =
            (limit / 4 / MIN_STALLED_STREAMS).clamp(MIN_SOCKET_BUFFER, MAX_SOCKET_BUFFER);
        let stream_window = socket_buffer.max(MIN_STREAM_WINDOW);
        // The costliest stream fills a window, and a socket's send queue of half a buffer.
        let stream = stream_window + socket_buffer / 2 + STREAM_OVERHEAD;
        Self {
            socket_buffer,
            stream_window,
            max_stalled: (limit / stream).max(MIN_STALLED_STREAMS),
        }
    }
}

/// Returns the bytes that a socket should buffer in one direction, if memory is limited.
pub(super) fn socket_buffer() -> Option<usize> {
    PLAN.map(|plan| plan.socket_buffer)
}

/// Returns the HTTP/2 window that every stream can fill without exceeding the plan.
pub fn stream_window() -> usize {
    PLAN.map_or(MAX_SOCKET_BUFFER, |plan| plan.stream_window)
}

/// Returns whether the proxy has a memory limit.
pub fn is_limited() -> bool {
    PLAN.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_memory_gives_larger_buffers_and_more_streams() {
        let plans = [64, 128, 512, 4_096].map(|mebibytes| {
            let plan = MemoryPlan::new(mebibytes << 20);
            (
                plan.socket_buffer >> 10,
                plan.stream_window >> 10,
                plan.max_stalled,
            )
        });
        assert_eq!(
            plans,
            [
                (32, 64, 1_024),
                (32, 64, 1_024),
                (128, 128, 2_184),
                (256, 256, 9_709)
            ]
        );
    }
}
