//! The connection to a controller that relayed calls share: opened when it is needed, elsewhere when it has ended.

use super::executor::Supervised;
use super::relay::{STREAM_WINDOW, WINDOW};
use super::replay::Telling;
use crate::config::HostPort;
use crate::control_plane::{
    Backoff, Controllers, DialError, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_LIMIT, dial,
};
use crate::identity::Credentials;
use crate::registration::Standing;
use crate::supervise::Tasks;
use crate::telemetry::{Pace, describe};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Between rounds over all controllers; who calls meanwhile is told at once. Envoy itself tries again within a second.
pub(super) const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// How long the workload may take to be registered once controllers are there: the longest pause between two attempts (5 s), and the call.
const REGISTRATION: Duration = Duration::from_secs(7);

/// There is no connection to any controller.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreachable {
    /// This one could not be reached; none of the others either.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// What answers there does not speak HTTP/2.
    #[error("HTTP/2 handshake with controller {controller} failed")]
    Handshake {
        /// Which one.
        controller: HostPort,
        /// What it said.
        source: hyper::Error,
    },
    /// A round has just failed.
    #[error("waiting to retry; last error: {0}")]
    Paused(String),
    /// The agent is ending.
    #[error("the workload is withdrawn and the agent is shutting down")]
    Withdrawn,
}

/// One connection to one controller.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) controller: Arc<HostPort>,
    pub(super) sender: http2::SendRequest<Telling>,
    /// Cancelled when it is over: every call on it ends.
    pub(super) ended: CancellationToken,
    credentials: Arc<Credentials>,
}

impl Connection {
    /// What is said of it when it is over.
    pub(super) fn gone(&self) -> String {
        let controller = &self.controller;
        format!("the connection to controller {controller} was closed")
    }
}

/// Where calls go.
#[derive(Debug)]
pub(super) struct Upstream {
    controllers: Controllers,
    standing: watch::Receiver<Standing>,
    /// Cancelled once the workload is withdrawn, and with it every connection.
    withdrawn: CancellationToken,
    tasks: Tasks,
    state: Mutex<State>,
    /// Why controllers are not reached: each is tried every second.
    unreached: Pace<String>,
}

#[derive(Debug)]
struct State {
    connection: Option<Connection>,
    /// The controller of the connection before.
    last: Option<HostPort>,
    backoff: Backoff,
    /// Until when nothing is tried, and why.
    paused: Option<(Instant, String)>,
}

impl Upstream {
    pub(super) fn new(
        controllers: Controllers,
        standing: watch::Receiver<Standing>,
        tasks: Tasks,
    ) -> Self {
        let state = State {
            connection: None,
            last: None,
            backoff: Backoff::new(PAUSE.0, PAUSE.1),
            paused: None,
        };
        Self {
            controllers,
            standing,
            withdrawn: CancellationToken::new(),
            tasks,
            state: Mutex::new(state),
            unreached: Pace::default(),
        }
    }

    /// Waits until the workload is registered, or has had the time for it. To a program that returns before, controllers would say that all that is its own is gone.
    pub(super) async fn registered(&self) {
        let mut standing = self.standing.clone();
        let settled = standing.wait_for(|standing| *standing != Standing::Unsure);
        // One that takes longer may be refused; the program hears of the mesh all the same.
        drop(timeout(REGISTRATION, settled).await);
    }

    /// Ends every connection once the workload is withdrawn: the program is to serve with what it has, until its callers know.
    pub(super) async fn follow_withdrawal(&self) {
        let mut standing = self.standing.clone();
        let withdrawn = standing.wait_for(|standing| *standing == Standing::Withdrawn);
        if withdrawn.await.is_ok() {
            self.withdrawn.cancel();
        }
    }

    /// The connection in use if it is still good and made with this certificate, else one to the first controller that
    /// answers. One that was made with another certificate ends.
    pub(super) async fn connection(
        &self,
        credentials: &Arc<Credentials>,
    ) -> Result<Connection, Unreachable> {
        let mut state = self.state.lock().await;
        if self.withdrawn.is_cancelled() {
            return Err(Unreachable::Withdrawn);
        }
        if let Some(current) = &state.connection {
            let renewed = current.credentials.chain != credentials.chain;
            if !renewed && !current.ended.is_cancelled() && !current.sender.is_closed() {
                return Ok(current.clone());
            }
            if renewed {
                current.ended.cancel();
            }
            state.connection = None;
        }
        if let Some((until, why)) = &state.paused
            && Instant::now() < *until
        {
            return Err(Unreachable::Paused(why.clone()));
        }
        match self.open(credentials, state.last.as_ref()).await {
            Ok(connection) => {
                state.last = Some(HostPort::clone(&connection.controller));
                state.backoff.reset();
                state.paused = None;
                state.connection = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                let until = Instant::now() + state.backoff.pause();
                state.paused = Some((until, describe(&error)));
                Err(error)
            }
        }
    }

    /// A call has failed on it: the next one goes elsewhere. What else is under way on it may go on.
    pub(super) async fn forget(&self, connection: &Connection) {
        let mut state = self.state.lock().await;
        let current = state.connection.as_ref();
        if current.is_some_and(|current| Arc::ptr_eq(&current.controller, &connection.controller)) {
            state.connection = None;
        }
    }

    /// Ends the connection if it was made with another certificate than this.
    pub(super) async fn renewed(&self, credentials: &Credentials) {
        let mut state = self.state.lock().await;
        let old = |current: &mut Connection| current.credentials.chain != credentials.chain;
        if let Some(old) = state.connection.take_if(old) {
            info!(controller = %old.controller, "certificate renewed; reopening relayed streams");
            old.ended.cancel();
        }
    }

    async fn open(
        &self,
        credentials: &Arc<Credentials>,
        last: Option<&HostPort>,
    ) -> Result<Connection, Unreachable> {
        let mut failure = Unreachable::Paused("no controller is configured".to_owned());
        for controller in self.controllers.shuffled_after(last).await {
            match self.open_to(controller, credentials).await {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    if self.unreached.due(describe(&error), Instant::now()) {
                        let error_report = &error as &dyn std::error::Error;
                        warn!(error = error_report, "cannot reach controller");
                    }
                    failure = error;
                }
            }
        }
        Err(failure)
    }

    async fn open_to(
        &self,
        controller: HostPort,
        credentials: &Arc<Credentials>,
    ) -> Result<Connection, Unreachable> {
        let stream = dial(&controller, credentials.controller()).await?;
        let handshake = http2::Builder::new(Supervised(self.tasks.clone()))
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(WINDOW)
            .max_send_buf_size(STREAM_WINDOW as usize)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_LIMIT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, driving) = match handshake {
            Ok(opened) => opened,
            Err(source) => return Err(Unreachable::Handshake { controller, source }),
        };
        let ended = self.withdrawn.child_token();
        let guard = ended.clone().drop_guard();
        let until = ended.clone();
        self.tasks.spawn(async move {
            // However this ends, the calls hear of it.
            let _guard = guard;
            tokio::select! {
                () = until.cancelled() => {}
                _ = driving => {}
            }
        });
        info!(%controller, "connected to controller; relaying xDS");
        Ok(Connection {
            controller: Arc::new(controller),
            sender,
            ended,
            credentials: Arc::clone(credentials),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fakes::{Authority, spiffe};
    use crate::supervise::tasks;
    use crate::testing::Log;
    use crate::testing::pair::free;
    use tracing::Level;

    #[tokio::test]
    async fn the_log_says_once_that_a_controller_is_not_reached() {
        let log = Log::new(Level::INFO);
        let away = Controllers::new(vec![free().to_string().parse().unwrap()]);
        let (_registered, standing) = watch::channel(Standing::Registered);
        let upstream = Upstream::new(away, standing, tasks().0);
        let credentials = Authority::new().credentials(&spiffe("shop", "web"));
        for _ in 0..3 {
            assert!(upstream.open(&credentials, None).await.is_err());
        }
        let text = log.text();
        assert_eq!(text.matches("cannot reach controller").count(), 1, "{text}");
    }
}
