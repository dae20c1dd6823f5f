//! Chooses the windows for a program that is not Maille. No IO.
//!
//! Credit is never taken back from such a program. Tomcat, Jetty, OkHttp and Go send the frames
//! that they had prepared after they have acknowledged a smaller window. RFC 9113 §6.9.3 allows
//! that, but `h2` resets the stream.
//!
//! Every stream has a fixed window, which the memory plan covers. A distant sender gets more, if
//! the budget can reserve it for each open stream. `h2` can raise only the window of all streams,
//! including later ones, so those need a bound too:
//!
//! - As a client, the proxy opens a stream on another connection if it cannot reserve for it.
//! - As a server it has no such choice. The connection's window then bounds the memory, and a
//!   GOAWAY moves later streams away from the stalled ones that fill it.

use super::backlog::Backlog;
use super::budget::{Reservation, WindowBudget};
use super::{MAX_STREAM_WINDOW, connection_window};

/// The largest window for each byte that the longest stream has carried. Many short streams
/// together have a high demand, but no window limits any of them.
const MAX_GROWTH: usize = 4;
/// A window this many times above the demand is no longer worth its reservation.
const MAX_SURPLUS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Fixed,
    Raised,
    /// The connection takes no new streams. Closing it is the only way to end its credit.
    Retired,
}

/// The credit that one connection gives to a program that is not Maille.
#[derive(Debug)]
pub(in crate::transport) struct ForeignCredit {
    phase: Phase,
    fixed: usize,
    /// The stream window beyond `fixed`. Only [`Self::raise`] changes it.
    extra: usize,
    /// Shrinks only with the streams of a retired connection. Until then, a new one gets credit.
    reservation: Reservation,
    /// The streams that this proxy has opened, of which some may still await their response.
    opened: usize,
    /// The streams that could receive data at the last update.
    streams: usize,
}

impl ForeignCredit {
    pub(super) fn new(budget: &'static WindowBudget, fixed: usize) -> Self {
        Self {
            phase: Phase::Fixed,
            fixed,
            extra: 0,
            reservation: Reservation::new(budget),
            opened: 0,
            streams: 0,
        }
    }

    pub(super) fn fixed_window(&self) -> usize {
        self.fixed
    }

    pub(super) fn stream_window(&self) -> u32 {
        (self.fixed + self.extra) as u32
    }

    /// A lower value than before takes nothing back: `h2` only withholds WINDOW_UPDATE frames.
    pub(super) fn connection_window(&self) -> u32 {
        connection_window(self.streams.max(1), self.fixed, self.reservation.bytes())
    }

    pub(super) fn is_retired(&self) -> bool {
        self.phase == Phase::Retired
    }

    /// Returns whether only new input can change the phase or the reservation.
    pub(super) fn is_at_rest(&self) -> bool {
        self.reservation.bytes() == 0
    }

    /// Counts a stream that this proxy opens. Returns false if it must use another connection.
    pub(in crate::transport) fn try_open_stream(&mut self) -> bool {
        let is_allowed = match self.phase {
            Phase::Fixed => true,
            Phase::Raised => self.try_reserve(self.opened + 1),
            Phase::Retired => false,
        };
        self.opened += usize::from(is_allowed);
        is_allowed
    }

    pub(in crate::transport) fn close_stream(&mut self) {
        self.opened -= 1;
    }

    /// `demand` is the window that recent traffic needs.
    pub(super) fn update(&mut self, demand: usize, is_distant: bool, backlog: &Backlog) {
        self.streams = self.opened.max(backlog.streams);
        let has_stalled = backlog.stalled_streams > 0;
        if self.phase == Phase::Raised {
            let may_block = !self.try_reserve(self.streams) && has_stalled;
            let is_unused = demand * MAX_SURPLUS < self.fixed + self.extra;
            let is_in_the_way = self.streams == 0 && self.reservation.is_budget_short();
            if may_block || is_unused || is_in_the_way {
                tracing::debug!(may_block, "retiring a connection with a raised window");
                self.phase = Phase::Retired;
            }
        }
        if self.phase == Phase::Retired {
            let needed = self.streams * self.extra;
            self.reservation.set(needed.min(self.reservation.bytes()));
        }
        // A sender may use a larger window just before it acknowledges it. `h2` would reset a
        // stream that has filled the old one.
        if is_distant && !has_stalled && self.phase != Phase::Retired {
            self.raise(demand.min(MAX_GROWTH * backlog.longest_stream));
        }
    }

    /// Raises the stream window towards `wanted`, as far as the budget covers all open streams.
    fn raise(&mut self, wanted: usize) {
        let streams = self.streams.max(1);
        let affordable = self.fixed + self.reservation.headroom().lasting / streams;
        let wanted = wanted.next_power_of_two().min(MAX_STREAM_WINDOW);
        // A power of two, so that small changes cause no SETTINGS frame.
        let window: usize = 1 << wanted.min(affordable).ilog2();
        if window > self.fixed + self.extra {
            self.extra = window - self.fixed;
            self.reservation.raise_to(streams * self.extra);
            self.phase = Phase::Raised;
        }
    }

    /// Reserves the raised window for this many streams. Returns false if the budget lacks that.
    fn try_reserve(&mut self, streams: usize) -> bool {
        let needed = streams * self.extra;
        if needed <= self.reservation.headroom().lasting {
            self.reservation.raise_to(needed);
        }
        needed <= self.reservation.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BUDGET: usize = 20 << 20;
    const FIXED: usize = 64 << 10;
    const CONNECTIONS: usize = 6;

    fn backlog(streams: usize, stalled_streams: usize, longest_stream: usize) -> Backlog {
        Backlog {
            streams,
            stalled_streams,
            longest_stream,
            ..Backlog::default()
        }
    }

    #[derive(Debug, Clone)]
    enum Event {
        Open(usize),
        CloseAll,
        Check {
            demand: usize,
            accepted: usize,
            has_stalled: bool,
        },
    }

    fn event() -> impl Strategy<Value = Event> {
        let check = (10..26_u32, 0..8_u32, prop::bool::weighted(0.2));
        let check = check.prop_map(|(demand, accepted, has_stalled)| Event::Check {
            demand: 1 << demand,
            accepted: (1 << accepted) - 1,
            has_stalled,
        });
        prop_oneof![
            (1..20_usize).prop_map(Event::Open),
            Just(Event::CloseAll),
            check
        ]
    }

    proptest! {
        #[test]
        fn credit_only_grows_and_only_within_reserved_memory(
            events in prop::collection::vec((0..CONNECTIONS, event()), 0..200),
        ) {
            static SHARED: WindowBudget = WindowBudget::new(BUDGET);
            let mut all = [(); CONNECTIONS].map(|()| ForeignCredit::new(&SHARED, FIXED));
            for (index, event) in events {
                let credit = &mut all[index];
                let before = credit.stream_window();
                // The first connection has a nearby peer.
                let is_distant = index > 0;
                match event {
                    Event::Open(count) => (0..count).for_each(|_| _ = credit.try_open_stream()),
                    Event::CloseAll => (0..credit.opened).for_each(|_| credit.close_stream()),
                    Event::Check { demand, accepted, has_stalled } => {
                        let backlog = backlog(accepted, has_stalled.into(), demand);
                        credit.update(demand, is_distant, &backlog);
                        let most_unread = accepted * credit.stream_window() as usize;
                        let is_open = credit.connection_window() as usize > most_unread;
                        prop_assert!(is_open || !has_stalled || credit.is_retired());
                    }
                }
                prop_assert!(credit.stream_window() >= before);
                prop_assert!(is_distant || credit.stream_window() as usize == FIXED);
                prop_assert!(credit.opened * credit.extra <= credit.reservation.bytes());
                let reserved: usize = all.iter().map(|credit| credit.reservation.bytes()).sum();
                prop_assert!(reserved <= BUDGET * 3 / 4);
            }
        }
    }

    #[test]
    fn finished_transfers_leave_the_budget_to_the_next() {
        static SHARED: WindowBudget = WindowBudget::new(BUDGET);
        let mut finished = Vec::new();
        for _ in 0..20 {
            let mut credit = ForeignCredit::new(&SHARED, FIXED);
            credit.update(BUDGET, true, &backlog(1, 0, BUDGET));
            assert!(credit.stream_window() as usize >= MAX_STREAM_WINDOW / 2);
            finished.push(credit);
            for credit in &mut finished {
                credit.update(BUDGET, true, &backlog(0, 0, 0));
            }
        }
    }

    #[test]
    fn a_long_transfer_gets_a_connection_of_its_own_until_the_demand_ends() {
        static SHARED: WindowBudget = WindowBudget::new(BUDGET);
        let mut credit = ForeignCredit::new(&SHARED, FIXED);
        assert!(credit.try_open_stream());
        credit.update(BUDGET, true, &backlog(1, 0, 10_000));
        assert_eq!(credit.stream_window() as usize, FIXED, "a short stream");
        credit.update(BUDGET, true, &backlog(1, 0, BUDGET));
        assert_eq!(credit.stream_window() as usize, MAX_STREAM_WINDOW);
        assert!(!credit.try_open_stream());
        credit.close_stream();
        assert!(credit.try_open_stream());
        credit.update(0, true, &backlog(1, 0, 0));
        assert!(credit.is_retired());
    }
}
