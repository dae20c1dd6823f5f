//! HTTP/2 flow control for received data.
//!
//! Bytes that wait for a reader do not count against their connection's window, so that no stream
//! blocks another. Stream windows bound the memory instead. Large ones, which a distant sender
//! needs, come from a budget of the process.
//!
//! `backlog` and `demand` measure. `sidecar` chooses the windows for another Maille proxy, and
//! `foreign` those for any other program, which never shrink. [`WindowTuner`] applies them.

mod backlog;
mod budget;
mod demand;
mod input;
mod settings;
mod sidecar;
mod foreign;

pub(super) use backlog::Inbox;
pub(crate) use backlog::{InboxRef, Inboxes};
pub(super) use budget::{EDGE_BUDGET, MESH_BUDGET};
pub(super) use foreign::ForeignCredit;
pub(super) use input::InputMeter;

use super::peer::TcpPath;
use budget::WindowBudget;
use demand::BdpEstimator;
use parking_lot::Mutex;
use proxy_core::util::memory;
use settings::{StreamWindow, WindowControl};
use sidecar::SidecarCredit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// The input after which the windows are checked. A stream that fills its first window causes that.
const CHECK_AFTER: usize = memory::MIN_STREAM_WINDOW;
/// Added to that for each stream, because a check visits them all.
const CHECK_AFTER_PER_STREAM: usize = 1024;
/// The part of a connection's window for the bytes that arrive between two checks.
const CHECK_MARGIN: usize = 256 * 1024;
/// The interval of checks without input. Readers resume, and other connections need the budget.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Twice Linux's largest default send buffer, so that TCP limits a transfer first.
const MAX_STREAM_WINDOW: usize = 8 * 1024 * 1024;
/// The connection window for a server that is not Maille, as in Go's client. It must never run out:
/// Node then resets a stream whose last, empty frame has to wait.
const FOREIGN_SERVER_WINDOW: u32 = 1 << 30;
/// RFC 9113 §6.9.1.
const MAX_WINDOW: usize = (1 << 31) - 1;

/// Returns a connection window that stays open while each of `streams` holds `per_stream` unread
/// bytes, and all together hold `borrowed` more.
fn connection_window(streams: usize, per_stream: usize, borrowed: usize) -> u32 {
    let window = streams * (per_stream + 2 * CHECK_AFTER_PER_STREAM) + borrowed + CHECK_MARGIN;
    window.min(MAX_WINDOW) as u32
}

/// The rules for the windows of a connection, by its peer.
#[derive(Debug)]
enum Credit {
    Sidecar(SidecarCredit),
    Foreign {
        /// Shared with the code that opens streams.
        credit: Arc<Mutex<ForeignCredit>>,
        /// Whether the peer is on this host, and so cannot be distant however slowly it responds.
        is_local: bool,
    },
}

/// Adjusts the windows of one connection.
#[derive(Debug)]
pub(super) struct WindowTuner {
    inboxes: Arc<Inboxes>,
    credit: Credit,
    demand: BdpEstimator,
    stream_window: StreamWindow,
    min_connection_window: u32,
    /// The input since the last check, and the amount that causes the next.
    received: usize,
    check_after: usize,
    /// An idle connection has no timer.
    recheck: Option<Pin<Box<Sleep>>>,
}

impl WindowTuner {
    /// Creates the tuner of a connection with another Maille proxy.
    pub(super) fn for_sidecar(inboxes: Arc<Inboxes>) -> Self {
        let credit = Credit::Sidecar(SidecarCredit::new(&MESH_BUDGET));
        Self::new(inboxes, credit, sidecar::INITIAL_STREAM_WINDOW)
    }

    /// Creates the tuner of a connection with any other program. `path` is `None` in a tunnel.
    pub(super) fn for_foreign(
        inboxes: Arc<Inboxes>,
        budget: &'static WindowBudget,
        window: usize,
        path: Option<TcpPath>,
    ) -> Self {
        let credit = Credit::Foreign {
            credit: Arc::new(Mutex::new(ForeignCredit::new(budget, window))),
            is_local: path.is_some_and(TcpPath::is_local),
        };
        Self::new(inboxes, credit, window)
    }

    /// Like [`Self::for_foreign`], for a server. Each stream's window is covered before the proxy
    /// opens it, so the connection's window need not bound the memory.
    pub(super) fn for_foreign_server(inboxes: Arc<Inboxes>, path: Option<TcpPath>) -> Self {
        Self {
            min_connection_window: FOREIGN_SERVER_WINDOW,
            ..Self::for_foreign(inboxes, &MESH_BUDGET, memory::stream_window(), path)
        }
    }

    fn new(inboxes: Arc<Inboxes>, credit: Credit, stream_window: usize) -> Self {
        Self {
            inboxes,
            credit,
            demand: BdpEstimator::new(Instant::now()),
            stream_window: StreamWindow::new(stream_window as u32),
            min_connection_window: 0,
            received: 0,
            check_after: CHECK_AFTER,
            recheck: None,
        }
    }

    /// Returns the window of each stream. The handshake must announce the first one.
    pub(super) fn stream_window(&self) -> u32 {
        self.stream_window.target()
    }

    /// Returns the connection's window, with which the handshake must start too.
    pub(super) fn connection_window(&self) -> u32 {
        let needed = match &self.credit {
            Credit::Sidecar(credit) => credit.connection_window(),
            Credit::Foreign { credit, .. } => credit.lock().connection_window(),
        };
        needed.max(self.min_connection_window)
    }

    /// Returns the credit in which a client must count its streams, unless the peer is a sidecar.
    pub(super) fn foreign_credit(&self) -> Option<Arc<Mutex<ForeignCredit>>> {
        match &self.credit {
            Credit::Sidecar(_) => None,
            Credit::Foreign { credit, .. } => Some(credit.clone()),
        }
    }

    /// Returns whether later streams must use another connection.
    pub(super) fn is_retired(&self) -> bool {
        matches!(&self.credit, Credit::Foreign { credit, .. } if credit.lock().is_retired())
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
        let has_expired = self.recheck.take_if(|timer| timer.is_elapsed()).is_some();
        if has_expired && let Credit::Sidecar(credit) = &mut self.credit {
            credit.allow_growth();
        }
        if is_acknowledged {
            self.inboxes.flush_window_updates();
        }
        if is_acknowledged || has_expired || self.received >= self.check_after {
            self.check(connection, context);
        }
    }

    fn check(&mut self, connection: &mut impl WindowControl, context: &mut Context<'_>) {
        let received = std::mem::take(&mut self.received);
        let window = &mut self.stream_window;
        let backlog = self.inboxes.sweep(match &self.credit {
            Credit::Sidecar(_) => window.target() as usize,
            // Streams can fill the connection long before any of them fills a raised window.
            Credit::Foreign { credit, .. } => credit.lock().fixed_window(),
        });
        self.check_after = CHECK_AFTER + backlog.streams * CHECK_AFTER_PER_STREAM;
        let round_trip = window.round_trip();
        let demand = self.demand.update(received, round_trip, Instant::now());

        let was_due = window.is_due();
        let is_at_rest = match &mut self.credit {
            Credit::Sidecar(credit) => {
                credit.update(window, demand, &backlog);
                credit.is_at_rest(window) && demand.is_none()
            }
            Credit::Foreign { credit, is_local } => {
                let mut credit = credit.lock();
                credit.update(demand.unwrap_or(0), window.is_peer_distant(), &backlog);
                if !*is_local {
                    window.set_target(credit.stream_window());
                }
                credit.is_at_rest()
            }
        };
        if window.is_due() && !was_due {
            tracing::debug!(
                window = window.target(),
                ?backlog,
                ?round_trip,
                "changing the stream window"
            );
            context.waker().wake_by_ref();
        }
        connection.set_connection_window(self.connection_window());

        if !is_at_rest || backlog.bytes > 0 {
            self.schedule_recheck(context);
        }
    }

    fn schedule_recheck(&mut self, context: &mut Context<'_>) {
        if self.recheck.is_some() {
            return;
        }
        let timer = Box::pin(tokio::time::sleep(RECHECK_INTERVAL));
        // One poll registers the task, which never changes. It must not be skipped for fairness.
        let mut timer = tokio::task::unconstrained(self.recheck.insert(timer));
        if Pin::new(&mut timer).poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
    }

    /// Repeats the current SETTINGS, which the peer must acknowledge. Unlike PING, this probe
    /// is not punished by gRPC servers (`too_many_pings`).
    pub(super) fn resend_settings(&self, connection: &mut impl WindowControl) {
        self.stream_window.resend(connection);
    }
}
