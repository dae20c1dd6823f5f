//! Chooses among the connections to a distant sidecar, to avoid head-of-line blocking.
//!
//! A stream cannot move, and its size is unknown when it opens. Requests therefore share one
//! connection, and later ones avoid it while it carries a bulk transfer. Sharing also lets TCP
//! detect a loss by the next packet, instead of by a timeout. A tunnel lives long, so it prefers a
//! connection of its own.

use super::bulk::BulkState;
use std::time::Duration;
use tokio::time::Instant;

/// A server is reported silent four seconds after a probe. Another connection that has received
/// data this close to that report shows that the server is alive.
const ALIVE_MARGIN: Duration = Duration::from_secs(2);

/// The purpose of a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamUse {
    Request,
    Tunnel,
}

/// The current use of one connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionUsage {
    pub(super) accepts_streams: bool,
    pub(super) streams: u32,
    pub(super) bulk: BulkState,
    /// When the server last sent data, to within a second.
    pub(super) received_at: Instant,
    pub(super) silent_since: Option<Instant>,
}

/// The connection for a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) index: usize,
    /// Whether a new connection would be better.
    pub(super) is_contended: bool,
}

/// Chooses a connection, or returns `None` if none is usable.
pub(super) fn place(connections: &[ConnectionUsage], stream: StreamUse) -> Option<Placement> {
    // Otherwise, streams would wait for a dead server on each of its connections in turn.
    let silent_since = connections.iter().filter_map(|it| it.silent_since).max();
    let is_usable = |usage: &ConnectionUsage| {
        usage.accepts_streams && Some(usage.received_at + ALIVE_MARGIN) > silent_since
    };
    let cost = |usage: &ConnectionUsage| {
        let has_bulk = usage.bulk == BulkState::Active;
        let avoids_others = has_bulk || stream == StreamUse::Tunnel;
        (has_bulk, if avoids_others { usage.streams } else { 0 })
    };
    let usable = (0..).zip(connections).filter(|(_, usage)| is_usable(usage));
    // A transfer that has paused may be the first sign of a broken path, so it breaks a tie.
    let ranked = usable.map(|(index, usage)| (cost(usage), usage.bulk, index));
    let (cost, _, index) = ranked.min()?;
    Some(Placement {
        index,
        is_contended: cost != (false, 0),
    })
}

#[cfg(test)]
mod tests {
    use super::StreamUse::{Request, Tunnel};
    use super::*;

    fn usage(streams: u32, bulk: BulkState) -> ConnectionUsage {
        ConnectionUsage {
            accepts_streams: true,
            streams,
            bulk,
            received_at: Instant::now(),
            silent_since: None,
        }
    }

    #[track_caller]
    fn check(all: &[ConnectionUsage], stream: StreamUse, expected: Option<(usize, bool)>) {
        let placement = place(all, stream).map(|it| (it.index, it.is_contended));
        assert_eq!(placement, expected);
    }

    #[test]
    fn requests_share_and_tunnels_spread_and_both_avoid_bulk_transfers() {
        let (idle, busy, bulk) = (
            usage(0, BulkState::None),
            usage(9, BulkState::None),
            usage(1, BulkState::Active),
        );
        check(&[bulk, busy, idle], Request, Some((1, false)));
        check(
            &[usage(2, BulkState::Active), bulk],
            Request,
            Some((1, true)),
        );
        check(&[bulk, busy, idle], Tunnel, Some((2, false)));
        check(&[bulk, busy], Tunnel, Some((1, true)));
    }

    #[test]
    fn requests_avoid_a_paused_transfer_without_adding_a_connection() {
        let (paused, busy) = (usage(1, BulkState::Paused), usage(9, BulkState::None));
        check(&[paused, busy], Request, Some((1, false)));
        check(&[paused], Request, Some((0, false)));
    }

    #[test]
    fn after_a_silence_only_connections_that_still_receive_are_used() {
        let [mut silent, idle, mut alive] = [usage(0, BulkState::None); 3];
        let later = idle.received_at + Duration::from_secs(4);
        (silent.accepts_streams, silent.silent_since) = (false, Some(later));
        alive.received_at = later;
        check(&[silent, idle], Request, None);
        check(&[silent, idle, alive], Request, Some((2, false)));
    }
}
