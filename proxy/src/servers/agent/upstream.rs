//! The controller connection that relayed RPCs share. It is opened on demand, and reopened to
//! another controller after it closes.

use super::relay::{CONNECTION_WINDOW, STREAM_WINDOW};
use super::replay::ReplayBody;
use crate::servers::executor::SupervisedExecutor;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use maille_process::logging::error_chain;
use proxy_control::controllers::{
    Controllers, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, SocketError, dial, urgent,
};
use proxy_control::identity::Credentials;
use proxy_control::registration::RegistrationState;
use proxy_core::config::HostPort;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::supervise::Tasks;
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use xds_api::backoff::Backoff;

/// Backoff between rounds over all controllers. Meanwhile, callers get an error immediately. Envoy
/// retries within a second.
pub(super) const RECONNECT_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(100), Duration::from_secs(1));

/// How long registration may take once controllers are reachable: its maximum backoff (5 s) plus
/// the RPC.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(7);

/// A failure to connect to any controller.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    /// No controller was reachable. Holds the last error.
    #[error(transparent)]
    Dial(#[from] SocketError),
    /// The peer does not speak HTTP/2.
    #[error("HTTP/2 handshake with controller {controller} failed")]
    Handshake {
        controller: HostPort,
        source: hyper::Error,
    },
    /// The last round failed, and its backoff has not elapsed.
    #[error("waiting to retry; last error: {0}")]
    BackingOff(String),
    /// The agent is shutting down.
    #[error("the workload is withdrawn and the agent is shutting down")]
    Withdrawn,
}

/// A connection to one controller.
#[derive(Debug, Clone)]
pub(super) struct ControllerConnection {
    pub(super) controller: Arc<HostPort>,
    pub(super) sender: http2::SendRequest<ReplayBody>,
    /// Cancelled when the connection closes, which ends all its RPCs.
    pub(super) closed: CancellationToken,
    credentials: Arc<Credentials>,
}

impl ControllerConnection {
    /// Returns the status message for RPCs that end because the connection closed.
    pub(super) fn close_reason(&self) -> String {
        let controller = &self.controller;
        format!("the connection to controller {controller} was closed")
    }
}

/// The manager of the shared controller connection.
#[derive(Debug)]
pub(super) struct RelayUpstream {
    controllers: Controllers,
    registration: watch::Receiver<RegistrationState>,
    /// Cancelled once the workload is withdrawn, which closes every connection.
    withdrawn: CancellationToken,
    tasks: Tasks,
    state: Mutex<UpstreamState>,
    /// Rate limit for connection failure logs, as each controller is retried every second.
    failure_log: LogThrottle<String>,
}

#[derive(Debug)]
struct UpstreamState {
    connection: Option<ControllerConnection>,
    /// The controller of the previous connection.
    last: Option<HostPort>,
    backoff: Backoff,
    /// When the current backoff ends, and the error that caused it.
    retry_at: Option<(Instant, String)>,
}

impl RelayUpstream {
    pub(super) fn new(
        controllers: Controllers,
        registration: watch::Receiver<RegistrationState>,
        tasks: Tasks,
    ) -> Self {
        let state = UpstreamState {
            connection: None,
            last: None,
            backoff: RECONNECT_BACKOFF,
            retry_at: None,
        };
        Self {
            controllers,
            registration,
            withdrawn: CancellationToken::new(),
            tasks,
            state: Mutex::new(state),
            failure_log: LogThrottle::default(),
        }
    }

    /// Waits, with a timeout, until the workload is registered. Before that, controllers would
    /// report a reconnecting app's per-workload resources as removed.
    pub(super) async fn wait_registered(&self) {
        let mut registration = self.registration.clone();
        let settled =
            registration.wait_for(|registration| *registration != RegistrationState::Unknown);
        // A slower registration may have been rejected. The app should still receive the mesh
        // config.
        drop(timeout(REGISTRATION_TIMEOUT, settled).await);
    }

    /// Closes every connection once the workload is withdrawn. The app then keeps serving with its
    /// current config until its clients learn of the withdrawal.
    pub(super) async fn follow_withdrawal(&self) {
        let mut registration = self.registration.clone();
        let withdrawn =
            registration.wait_for(|registration| *registration == RegistrationState::Withdrawn);
        if withdrawn.await.is_ok() {
            self.withdrawn.cancel();
        }
    }

    /// Returns the current connection if it is open and uses this certificate. Otherwise connects
    /// to the first reachable controller. Closes a connection that uses another certificate.
    pub(super) async fn connection(
        &self,
        credentials: &Arc<Credentials>,
    ) -> Result<ControllerConnection, UpstreamError> {
        let mut state = self.state.lock().await;
        if self.withdrawn.is_cancelled() {
            return Err(UpstreamError::Withdrawn);
        }
        if let Some(current) = &state.connection {
            let renewed = current.credentials.chain != credentials.chain;
            if !renewed && !current.closed.is_cancelled() && !current.sender.is_closed() {
                return Ok(current.clone());
            }
            if renewed {
                current.closed.cancel();
            }
            state.connection = None;
        }
        if let Some((until, reason)) = &state.retry_at
            && Instant::now() < *until
        {
            return Err(UpstreamError::BackingOff(reason.clone()));
        }
        match self.open(credentials, state.last.as_ref()).await {
            Ok(connection) => {
                state.last = Some(HostPort::clone(&connection.controller));
                state.backoff.reset();
                state.retry_at = None;
                state.connection = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                let until = Instant::now() + state.backoff.next_delay();
                state.retry_at = Some((until, error_chain(&error)));
                Err(error)
            }
        }
    }

    /// Stops using a connection for new RPCs after one has failed. RPCs in flight continue.
    pub(super) async fn evict(&self, connection: &ControllerConnection) {
        let mut state = self.state.lock().await;
        let current = state.connection.as_ref();
        if current.is_some_and(|current| Arc::ptr_eq(&current.controller, &connection.controller)) {
            state.connection = None;
        }
    }

    /// Closes the current connection if it uses a different certificate.
    pub(super) async fn close_if_outdated(&self, credentials: &Credentials) {
        let mut state = self.state.lock().await;
        let old =
            |current: &mut ControllerConnection| current.credentials.chain != credentials.chain;
        if let Some(old) = state.connection.take_if(old) {
            info!(controller = %old.controller, "certificate renewed; reopening relayed streams");
            old.closed.cancel();
        }
    }

    async fn open(
        &self,
        credentials: &Arc<Credentials>,
        last: Option<&HostPort>,
    ) -> Result<ControllerConnection, UpstreamError> {
        let mut failure = UpstreamError::BackingOff("no controller is configured".to_owned());
        let mut tls = credentials.controller_tls();
        if last.is_none() {
            tls = urgent(tls);
        }
        for controller in self.controllers.shuffled_after(last).await {
            match self
                .open_to(controller, credentials, Arc::clone(&tls))
                .await
            {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    let reason = error_chain(&error);
                    if self.failure_log.should_log(reason, Instant::now()) {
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
        tls: Arc<ClientConfig>,
    ) -> Result<ControllerConnection, UpstreamError> {
        let stream = dial(&controller, tls).await?;
        let handshake = http2::Builder::new(SupervisedExecutor(self.tasks.clone()))
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buf_size(STREAM_WINDOW as usize)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, connection) = match handshake {
            Ok(opened) => opened,
            Err(source) => return Err(UpstreamError::Handshake { controller, source }),
        };
        let closed = self.withdrawn.child_token();
        let guard = closed.clone().drop_guard();
        let on_close = closed.clone();
        self.tasks.spawn(async move {
            // Notify the RPCs however this task ends.
            let _guard = guard;
            tokio::select! {
                () = on_close.cancelled() => {}
                _ = connection => {}
            }
        });
        info!(%controller, "connected to controller; relaying xDS");
        Ok(ControllerConnection {
            controller: Arc::new(controller),
            sender,
            closed,
            credentials: Arc::clone(credentials),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_control::testing::TestCa;
    use proxy_core::testing::LogCapture;
    use proxy_core::testing::free_address;
    use proxy_core::util::supervise::tasks;
    use proxy_rules::testing::spiffe;
    use tracing::Level;

    #[tokio::test]
    async fn unreachable_controller_is_logged_once() {
        let log = LogCapture::new(Level::INFO);
        let unreachable = Controllers::new(vec![free_address().to_string().parse().unwrap()]);
        let (_registered, registration) = watch::channel(RegistrationState::Registered);
        let upstream = RelayUpstream::new(unreachable, registration, tasks().0);
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        for _ in 0..3 {
            assert!(upstream.open(&credentials, None).await.is_err());
        }
        let text = log.text();
        assert_eq!(text.matches("cannot reach controller").count(), 1, "{text}");
    }
}
