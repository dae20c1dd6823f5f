//! Chooses the window sizes of a connection. No IO.

use super::CHECK_AFTER_PER_STREAM;
use super::budget::Headroom;

/// The window that every stream keeps: one frame, or 16 MB/s at a 1 ms round trip.
const MIN_STREAM_WINDOW: usize = 16 * 1024;
/// The window of a new or idle connection's streams, which is about HTTP/2's default.
const INITIAL_STREAM_WINDOW: usize = 64 * 1024;
/// The window while memory is plentiful. It saves WINDOW_UPDATE frames, and absorbs bursts.
const PREFERRED_STREAM_WINDOW: usize = 1024 * 1024;
/// Twice Linux's largest default send buffer, so that TCP limits a transfer first.
const MAX_STREAM_WINDOW: usize = 8 * 1024 * 1024;
/// Each stalled stream halves the part of the headroom that the next may take, this many times.
const MAX_HALVINGS: usize = 5;
/// The part of a connection's window for the bytes that arrive between two checks.
const CHECK_MARGIN: usize = 256 * 1024;
/// RFC 9113 §6.9.1.
const MAX_WINDOW: usize = (1 << 31) - 1;

/// The unread data of a connection.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The streams that may receive data.
    pub(super) streams: usize,
    stalled_streams: usize,
    pub(super) bytes: usize,
    /// The bytes beyond each stream's minimum window.
    excess: usize,
}

impl Backlog {
    pub(super) fn add_stream(&mut self, unread: usize, is_stalled: bool) {
        self.streams += 1;
        self.stalled_streams += usize::from(is_stalled);
        self.bytes += unread;
        self.excess += unread.saturating_sub(MIN_STREAM_WINDOW);
    }
}

/// The window sizes of a connection, in bytes.
#[derive(Debug, Clone, Copy)]
pub(in crate::transport) struct Windows {
    pub(in crate::transport) stream: u32,
    /// Includes the unread bytes.
    pub(in crate::transport) connection: u32,
    /// The part that counts against the budget.
    pub(super) borrowed: usize,
}

impl Windows {
    pub(in crate::transport) const INITIAL: Self = Self {
        stream: INITIAL_STREAM_WINDOW as u32,
        connection: CHECK_MARGIN as u32,
        borrowed: 0,
    };

    /// `demand` is the window that recent traffic needs, or `None` if there was little.
    pub(super) fn choose(demand: Option<usize>, backlog: &Backlog, headroom: Headroom) -> Self {
        let preferred = PREFERRED_STREAM_WINDOW.min(headroom.spare / 2);
        // A smaller window would hide the progress of a slow reader from its sender.
        let demand = demand.or((backlog.excess > 0).then_some(0));
        let wanted = demand.map_or(0, |needed| needed.next_power_of_two().max(preferred));
        let wanted = wanted.clamp(INITIAL_STREAM_WINDOW, MAX_STREAM_WINDOW);
        let available = headroom.free.saturating_sub(backlog.excess) / 2;
        let affordable = available >> backlog.stalled_streams.min(MAX_HALVINGS);
        let is_exhausted = backlog.excess + INITIAL_STREAM_WINDOW > headroom.free;
        let floor = if is_exhausted {
            MIN_STREAM_WINDOW
        } else {
            INITIAL_STREAM_WINDOW
        };
        // A power of two, so that small changes cause no SETTINGS frame.
        let stream: usize = 1 << wanted.min(affordable).max(floor).ilog2();

        let in_flight = if stream > INITIAL_STREAM_WINDOW {
            available.min(2 * stream)
        } else {
            0
        };
        let borrowed = backlog.excess + in_flight;
        let per_stream = MIN_STREAM_WINDOW + 2 * CHECK_AFTER_PER_STREAM;
        let connection = borrowed + backlog.streams * per_stream + CHECK_MARGIN;
        Self {
            stream: stream as u32,
            connection: connection.min(MAX_WINDOW) as u32,
            borrowed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::budget::{Reservation, WindowBudget};
    use super::*;

    const BUDGET: usize = 20 << 20;

    #[test]
    fn streams_that_stall_in_turn_fit_the_budget_and_leave_the_connection_open() {
        static SHARED: WindowBudget = WindowBudget::new(BUDGET);
        for count in [1, 4, 100, 1_000] {
            let open = |_| (Reservation::new(&SHARED), Backlog::default());
            let mut connections = Vec::from_iter((0..count).map(open));
            for stream in 0..1_000 {
                let (reservation, backlog) = &mut connections[stream % count];
                let before = Windows::choose(Some(MAX_WINDOW), backlog, reservation.headroom());
                backlog.add_stream(before.stream as usize, true);
                let after = Windows::choose(Some(MAX_WINDOW), backlog, reservation.headroom());
                reservation.set(after.borrowed);
                let unchecked =
                    super::super::CHECK_AFTER + backlog.streams * CHECK_AFTER_PER_STREAM;
                assert!(after.connection as usize > backlog.bytes + unchecked);
            }
            let unread: usize = connections.iter().map(|(_, backlog)| backlog.bytes).sum();
            assert!(
                unread <= BUDGET + 1_000 * MIN_STREAM_WINDOW,
                "{count}: {unread}"
            );
        }
    }

    #[test]
    fn nearby_connections_and_idle_streams_leave_room_for_a_distant_transfer() {
        static SHARED: WindowBudget = WindowBudget::new(BUDGET);
        let mut backlog = Backlog::default();
        (0..200).for_each(|_| backlog.add_stream(0, false));
        let mut reservations = Vec::new();
        let mut open = |demand| {
            let mut reservation = Reservation::new(&SHARED);
            let windows = Windows::choose(demand, &backlog, reservation.headroom());
            reservation.set(windows.borrowed);
            reservations.push(reservation);
            windows.stream as usize
        };
        assert_eq!(open(None), INITIAL_STREAM_WINDOW);
        assert_eq!(open(Some(1_000)), PREFERRED_STREAM_WINDOW);
        assert!((0..1_000).all(|_| open(Some(1_000)) >= INITIAL_STREAM_WINDOW));
        assert_eq!(open(Some(10_000_000)), 4 << 20);
    }
}
