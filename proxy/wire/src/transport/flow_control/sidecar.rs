//! Chooses the windows for another Maille proxy, which obeys a smaller window at once. No IO.
//!
//! Every stream may hold a small minimum. A connection borrows the rest, in flight or unread, from
//! the budget. Its stream window grows with the bandwidth-delay product, within half of the budget
//! that is still free. The window shrinks again as readers stall, and to the minimum once the
//! budget is used up.

use super::backlog::{Backlog, MIN_STREAM_WINDOW};
use super::budget::{Headroom, Reservation, WindowBudget};
use super::settings::StreamWindow;
use super::{MAX_STREAM_WINDOW, connection_window};

/// The window of a new or idle connection's streams, which is about HTTP/2's default.
pub(super) const INITIAL_STREAM_WINDOW: usize = 64 * 1024;
/// The window while memory is plentiful. It saves WINDOW_UPDATE frames, and absorbs bursts.
const PREFERRED_STREAM_WINDOW: usize = 1024 * 1024;
/// Each stalled stream halves the part of the headroom that the next may take, this many times.
const MAX_HALVINGS: usize = 5;

/// The credit that one connection gives to a sidecar.
#[derive(Debug)]
pub(super) struct SidecarCredit {
    reservation: Reservation,
    connection_window: u32,
    /// False from a reduction until the next recheck, so that SETTINGS frames stay rare.
    may_grow: bool,
}

impl SidecarCredit {
    pub(super) fn new(budget: &'static WindowBudget) -> Self {
        Self {
            reservation: Reservation::new(budget),
            connection_window: connection_window(0, MIN_STREAM_WINDOW, 0),
            may_grow: true,
        }
    }

    pub(super) fn connection_window(&self) -> u32 {
        self.connection_window
    }

    pub(super) fn allow_growth(&mut self) {
        self.may_grow = true;
    }

    /// Returns whether the window is that of a new connection.
    pub(super) fn is_at_rest(&self, window: &StreamWindow) -> bool {
        self.may_grow && window.target() as usize == INITIAL_STREAM_WINDOW
    }

    /// Sets the target of `window`, and borrows what it needs.
    pub(super) fn update(
        &mut self,
        window: &mut StreamWindow,
        demand: Option<usize>,
        backlog: &Backlog,
    ) {
        let chosen = Windows::choose(demand, backlog, self.reservation.headroom());
        if chosen.stream < window.target() || self.may_grow {
            self.may_grow = chosen.stream >= window.target();
            window.set_target(chosen.stream);
        }
        if window.is_shrinking() {
            // Until the peer applies the smaller window, only the connection's bounds the memory.
            self.connection_window = self.connection_window.min(chosen.connection);
            self.reservation.raise_to(chosen.borrowed);
        } else {
            self.connection_window = chosen.connection;
            self.reservation.set(chosen.borrowed);
        }
    }
}

/// The window sizes of a connection, in bytes.
#[derive(Debug, Clone, Copy)]
struct Windows {
    stream: u32,
    /// Includes the unread bytes.
    connection: u32,
    /// The part that counts against the budget.
    borrowed: usize,
}

impl Windows {
    /// `demand` is the window that recent traffic needs, or `None` if there was little.
    fn choose(demand: Option<usize>, backlog: &Backlog, headroom: Headroom) -> Self {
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
        Self {
            stream: stream as u32,
            connection: connection_window(backlog.streams, MIN_STREAM_WINDOW, borrowed),
            borrowed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CHECK_AFTER, CHECK_AFTER_PER_STREAM, MAX_WINDOW};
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
                let unchecked = CHECK_AFTER + backlog.streams * CHECK_AFTER_PER_STREAM;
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
