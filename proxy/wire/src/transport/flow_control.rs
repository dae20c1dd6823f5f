//! HTTP/2 flow control for received data.
//!
//! Bytes that wait for a reader never count against their connection's window, so no stream can
//! block another. Stream windows bound the memory instead. Every stream may hold a small minimum.
//! A connection borrows the rest, in flight or unread, from a budget of the process. Its stream
//! window grows with the bandwidth-delay product, within half of the budget that is still free.
//! The window shrinks again as readers stall, and to the minimum once the budget is used up.
//!
//! `backlog` measures, `windows` decides, and [`WindowTuner`] applies each decision.

mod backlog;
mod budget;
mod demand;
mod input;
mod settings;
mod windows;

pub(super) use backlog::Inbox;
pub(crate) use backlog::Inboxes;
pub(super) use budget::{EDGE_BUDGET, MESH_BUDGET};
pub(super) use input::InputMeter;
pub(super) use windows::Windows;

use budget::{Reservation, WindowBudget};
use demand::BdpEstimator;
use settings::{StreamWindow, WindowControl};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// The input after which the windows are checked. A stream that fills its first window causes that.
const CHECK_AFTER: usize = Windows::INITIAL.stream as usize;
/// Added to that for each stream, because a check visits them all.
const CHECK_AFTER_PER_STREAM: usize = 1024;
/// The interval of checks without input. Readers resume, and other connections need the budget.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Adjusts the windows of one connection.
#[derive(Debug)]
pub(super) struct WindowTuner {
    inboxes: Arc<Inboxes>,
    reservation: Reservation,
    demand: BdpEstimator,
    stream_window: StreamWindow,
    connection_window: u32,
    /// The input since the last check, and the amount that causes the next.
    received: usize,
    check_after: usize,
    /// False from a reduction until the next recheck, so that SETTINGS frames stay rare.
    may_grow: bool,
    /// An idle connection has no timer.
    recheck: Option<Pin<Box<Sleep>>>,
}

impl WindowTuner {
    /// Creates the tuner of a connection that has opened with [`Windows::INITIAL`].
    pub(super) fn new(budget: &'static WindowBudget, inboxes: Arc<Inboxes>) -> Self {
        Self {
            inboxes,
            reservation: Reservation::new(budget),
            demand: BdpEstimator::new(Instant::now()),
            stream_window: StreamWindow::new(Windows::INITIAL.stream),
            connection_window: Windows::INITIAL.connection,
            received: 0,
            check_after: CHECK_AFTER,
            may_grow: true,
            recheck: None,
        }
    }

    /// Call this after every poll of the connection.
    pub(super) fn adjust(
        &mut self,
        connection: &mut impl WindowControl,
        input: &mut InputMeter,
        context: &mut Context<'_>,
    ) {
        self.received += input.take_received();
        let is_acknowledged = self.stream_window.synchronize(connection, context);
        input.awaits_reduction = self.stream_window.has_sent_reduction();
        let has_expired = self.recheck.take_if(|timer| timer.is_elapsed()).is_some();
        self.may_grow |= has_expired;
        if is_acknowledged {
            self.inboxes.flush_window_updates();
        }
        if is_acknowledged || has_expired || self.received >= self.check_after {
            self.check(connection, context);
        }
    }

    fn check(&mut self, connection: &mut impl WindowControl, context: &mut Context<'_>) {
        let (received, current) = (
            std::mem::take(&mut self.received),
            self.stream_window.target(),
        );
        let backlog = self.inboxes.sweep(current);
        self.check_after = CHECK_AFTER + backlog.streams * CHECK_AFTER_PER_STREAM;
        let round_trip = self.stream_window.round_trip();
        let demand = self.demand.update(received, round_trip, Instant::now());
        let windows = Windows::choose(demand, &backlog, self.reservation.headroom());

        if windows.stream < current || self.may_grow {
            self.may_grow = windows.stream >= current;
            if self.stream_window.set_target(windows.stream) {
                tracing::debug!(
                    ?windows,
                    ?backlog,
                    ?round_trip,
                    "changing the stream window"
                );
                context.waker().wake_by_ref();
            }
        }
        if self.stream_window.is_shrinking() {
            // Until the peer applies the smaller window, only the connection's bounds the memory.
            self.connection_window = self.connection_window.min(windows.connection);
            self.reservation.raise_to(windows.borrowed);
        } else {
            self.connection_window = windows.connection;
            self.reservation.set(windows.borrowed);
        }
        connection.set_connection_window(self.connection_window);

        let is_initial = self.stream_window.target() == Windows::INITIAL.stream;
        let is_idle = is_initial && demand.is_none() && backlog.bytes == 0 && self.may_grow;
        if !is_idle && self.recheck.is_none() {
            let timer = self
                .recheck
                .insert(Box::pin(tokio::time::sleep(RECHECK_INTERVAL)));
            // One poll registers the task, which never changes. It must not be skipped for
            // fairness.
            let mut timer = tokio::task::unconstrained(timer);
            if Pin::new(&mut timer).poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
        }
    }

    /// Repeats the current SETTINGS, which the peer must acknowledge. Unlike PING, this probe
    /// is not punished by gRPC servers (`too_many_pings`).
    pub(super) fn resend_settings(&self, connection: &mut impl WindowControl) {
        self.stream_window.resend(connection);
    }
}
