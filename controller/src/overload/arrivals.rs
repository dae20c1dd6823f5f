//! Tells the return of a mesh from a queue of strangers.
//!
//! Any client can fill the queue of handshakes, and must not keep a dead host's lease alive by
//! that. Only proxies with a certificate can open streams.

use tracing::info;

/// The streams that a backlog must add before it counts as the arrival of a mesh.
const MIN_NEW_STREAMS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The number of xDS streams when the current backlog began.
    streams_at_start: Option<usize>,
}

impl Arrivals {
    /// Records a sample, and returns whether many proxies are arriving.
    pub(super) fn observe(&mut self, has_backlog: bool, streams: usize) -> bool {
        if !has_backlog {
            if self.streams_at_start.take().is_some() {
                info!(streams, "resuming statistics and statuses");
            }
            return false;
        }
        let at_start = *self.streams_at_start.get_or_insert_with(|| {
            info!(
                streams,
                "many connections wait for a handshake, so new statistics and statuses wait too"
            );
            streams
        });
        streams >= at_start + MIN_NEW_STREAMS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_counts_only_once_it_has_added_streams() {
        let mut arrivals = Arrivals::default();
        for (has_backlog, streams, expected) in [
            (false, 0, false),
            (false, 500, false),
            (true, 500, false),
            (true, 563, false),
            (true, 564, true),
            (false, 900, false),
            (true, 900, false),
        ] {
            assert_eq!(
                arrivals.observe(has_backlog, streams),
                expected,
                "{streams}"
            );
        }
    }
}
