//! HTTP/1 connection pool: the idle connections to one server.

use super::listen_queue::{KeptHistory, ListenQueue, Retention};
use crate::http::h1::Connection;
use crate::transport::ConnectionLifetime;
use parking_lot::{Mutex, MutexGuard};
use proxy_core::util::supervise::Tasks;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// More idle connections than a busy sidecar needs, but few enough not to burden an application.
const CAPACITY: usize = 256;

/// A connection, and the certificate that it was opened with.
pub(in crate::http) type Pooled = (Connection, Option<Arc<ConnectionLifetime>>);

#[derive(Debug)]
pub(in crate::http) struct Http1Pool {
    /// How long a connection may be idle and still take a request.
    idle_timeout: Duration,
    pub(super) listen_queue: Arc<ListenQueue>,
    tasks: Tasks,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The most recently used connection is the last.
    idle: Vec<IdleConnection>,
    /// Wakes the task that closes unusable connections. It runs while there are idle ones.
    sweeper: Option<Waker>,
}

#[derive(Debug)]
struct IdleConnection {
    pooled: Pooled,
    history: KeptHistory,
}

impl Http1Pool {
    pub(super) fn new(
        idle_timeout: Duration,
        listen_queue: Arc<ListenQueue>,
        tasks: Tasks,
    ) -> Arc<Self> {
        Arc::new(Self {
            idle_timeout,
            listen_queue,
            tasks,
            state: Mutex::default(),
        })
    }

    /// Takes the most recently used connection that is still open.
    pub(in crate::http) fn take(&self) -> Option<Pooled> {
        loop {
            let IdleConnection { pooled, history } = self.state().idle.pop()?;
            let now = Instant::now();
            if now - history.idle_since < self.idle_timeout && pooled.0.is_usable() {
                pooled.0.times().begin(now);
                return Some(pooled);
            }
        }
    }

    /// Keeps a connection for another request, unless a new connection needs its worker.
    pub(in crate::http) fn put(self: &Arc<Self>, pooled: Pooled) {
        let now = Instant::now();
        let history = pooled.0.times().end(now);
        let retention = self.listen_queue.offer(history, now);
        if retention == Retention::Close {
            return;
        }
        let mut state = self.state();
        let sweeper = state.sweeper.get_or_insert_with(|| {
            self.tasks.spawn(self.clone().sweep());
            // The new task polls all connections when it starts.
            Waker::noop().clone()
        });
        if retention != Retention::Keep {
            sweeper.wake_by_ref();
        }
        let is_open = pooled.0.poll_unusable(&mut Context::from_waker(sweeper));
        if is_open.is_pending() && state.idle.len() < CAPACITY {
            state.idle.push(IdleConnection { pooled, history });
        }
    }

    /// Closes idle connections when they expire, or when a new connection is overdue. Also closes
    /// one as soon as its server does, because some servers wait for that.
    async fn sweep(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.idle_timeout / 2);
        let mut overdue = pin!(tokio::time::sleep(self.idle_timeout));
        let sweeping = poll_fn(|context| {
            while ticks.poll_tick(context).is_ready() {}
            let mut state = self.state();
            if let Some(next) = self.close_unwanted(&mut state.idle, context) {
                overdue.as_mut().reset(next);
                if overdue.as_mut().poll(context).is_ready() {
                    context.waker().wake_by_ref();
                }
            }
            state.sweeper = (!state.idle.is_empty()).then(|| context.waker().clone());
            match state.sweeper {
                Some(_) => Poll::Pending,
                None => Poll::Ready(()),
            }
        });
        self.tasks.stopping().run_until_cancelled(sweeping).await;
    }

    /// Returns when a new connection will be overdue, if one is waiting.
    fn close_unwanted(
        &self,
        idle: &mut Vec<IdleConnection>,
        context: &mut Context<'_>,
    ) -> Option<Instant> {
        let now = Instant::now();
        let mut next: Option<Instant> = None;
        idle.retain(|idle| {
            let has_expired = now - idle.history.idle_since >= self.idle_timeout;
            if has_expired || idle.pooled.0.poll_unusable(context).is_ready() {
                return false;
            }
            let retention = self.listen_queue.offer(idle.history, now);
            if let Retention::KeepUntil(until) = retention {
                next = Some(next.map_or(until, |next| next.min(until)));
            }
            retention != Retention::Close
        });
        next
    }

    #[cfg(test)]
    pub(in crate::http) fn is_empty(&self) -> bool {
        self.state().idle.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }
}
