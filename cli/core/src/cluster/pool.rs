//! The connection to each controller, which all calls of a command share.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use xds_api::generated::maille::v1::admin_client::AdminClient;

use super::connect::{self, ControllerConnection};
use super::{Client, Endpoint, MAX_RESPONSE_SIZE, failover, is_retriable};

/// A connection without a response for this long is replaced. It may have broken unnoticed, as when
/// a laptop changes its network, and a request would then wait for the whole timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Dial = BoxFuture<'static, Result<ControllerConnection, Status>>;

/// An endpoint, with its connection.
#[derive(Debug)]
pub(super) struct PooledEndpoint {
    pub(super) endpoint: Endpoint,
    state: Mutex<PoolState>,
}

#[derive(Debug)]
enum PoolState {
    Closed,
    /// Concurrent calls wait for one handshake, which ends if they all give up.
    Connecting(WeakShared<Dial>),
    Open {
        connection: ControllerConnection,
        last_response: Instant,
    },
}

impl PooledEndpoint {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            state: Mutex::new(PoolState::Closed),
        }
    }

    /// Returns a client of the admin API. Connects unless a connection is open.
    pub(super) async fn connect(&self, deadline: Instant) -> Result<Client, Status> {
        let channel = self.channel(deadline).await?;
        Ok(AdminClient::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE))
    }

    /// Like [`Self::connect`], for any service.
    pub(super) async fn channel(&self, deadline: Instant) -> Result<Channel, Status> {
        if let Some(channel) = self.open_channel() {
            return Ok(channel);
        }
        let connection = self.exchange(deadline, self.dial()).await?;
        let channel = connection.channel.clone();
        *self.lock() = PoolState::Open {
            connection,
            last_response: Instant::now(),
        };
        Ok(channel)
    }

    /// Awaits a response until a deadline. Gives up the connection if its controller cannot serve
    /// the request, because the same address may lead to another controller next time.
    pub(super) async fn exchange<T>(
        &self,
        deadline: Instant,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let endpoint = &self.endpoint;
        let result = match tokio::time::timeout_at(deadline, request).await {
            Ok(response) => response.map_err(|status| failover::classify(endpoint, status)),
            Err(_) => Err(Status::deadline_exceeded(format!(
                "timed out waiting for {endpoint}"
            ))),
        };
        let is_unserved = |status: &Status| {
            is_retriable(status)
                || matches!(
                    status.code(),
                    Code::DeadlineExceeded | Code::Unauthenticated
                )
        };
        if result.as_ref().is_err_and(is_unserved) {
            self.disconnect();
        } else if let PoolState::Open { last_response, .. } = &mut *self.lock() {
            *last_response = Instant::now();
        }
        result
    }

    /// Makes the next call connect again. The requests in flight continue.
    pub(super) fn disconnect(&self) {
        *self.lock() = PoolState::Closed;
    }

    fn open_channel(&self) -> Option<Channel> {
        match &*self.lock() {
            PoolState::Open {
                connection,
                last_response,
            } if connection.is_open() && last_response.elapsed() < IDLE_TIMEOUT => {
                Some(connection.channel.clone())
            }
            _ => None,
        }
    }

    /// Joins the handshake in progress, or starts one.
    fn dial(&self) -> Shared<Dial> {
        let mut state = self.lock();
        if let PoolState::Connecting(pending) = &*state
            && let Some(dial) = pending.upgrade()
        {
            return dial;
        }
        let dial = connect::dial(self.endpoint.clone()).shared();
        if let Some(pending) = dial.downgrade() {
            *state = PoolState::Connecting(pending);
        }
        dial
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
