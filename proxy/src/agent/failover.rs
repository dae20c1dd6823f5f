//! A call until a controller has answered it. Where one has no answer another is asked the same: a gRPC library lets its
//! program's calls fail when a stream ends before its first response.

use super::replay::{ReplayBody, ReplayBuffer};
use super::upstream::{ControllerConnection, RECONNECT_BACKOFF, RelayUpstream};
use crate::config::HostPort;
use crate::control_plane::Backoff;
use crate::identity::Identity;
use crate::telemetry::describe;
use ::http::request::Parts;
use ::http::uri::{PathAndQuery, Scheme};
use ::http::{Request, Response, Uri};
use hyper::body::Incoming;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};
use tracing::debug;

/// How long others are asked after the first had no answer: a controller that is started anew is back by then. Clients take
/// what has not come after 15 s for something that does not exist, so they are told before.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a client that has been answered before, and goes on with what it has. Told that nobody is there it would stay away for longer each time, gRPC's
/// libraries for two minutes at last, and hear late of what has changed. After this it is back within seconds.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Whether a client has been answered on one of its connections.
#[derive(Debug, Clone, Default)]
pub(super) struct ClientHistory(Arc<AtomicBool>);

impl ClientHistory {
    fn failover_timeout(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            true => OUTAGE_TIMEOUT,
            false => FAILOVER_TIMEOUT,
        }
    }
}

/// What is asked, and where.
#[derive(Debug)]
pub(super) struct PendingCall {
    upstream: Arc<RelayUpstream>,
    identity: Identity,
    client: ClientHistory,
    head: Parts,
    replay: ReplayBuffer,
    backoff: Backoff,
    /// Until when others are asked; set once a controller had no answer.
    deadline: Option<Instant>,
}

/// An answer that has begun, by a head without a status.
pub(super) struct StartedResponse {
    pub(super) call: PendingCall,
    pub(super) connection: ControllerConnection,
    pub(super) response: Response<Incoming>,
}

impl PendingCall {
    pub(super) fn new(
        upstream: Arc<RelayUpstream>,
        identity: Identity,
        client: ClientHistory,
        request: Request<Incoming>,
    ) -> Self {
        let (head, body) = request.into_parts();
        Self {
            upstream,
            identity,
            client,
            head,
            replay: ReplayBuffer::new(body),
            backoff: Backoff::new(RECONNECT_BACKOFF.0, RECONNECT_BACKOFF.1),
            deadline: None,
        }
    }

    /// Asks one controller after another. The error is the status with which the call ends.
    pub(super) async fn send(mut self) -> Result<StartedResponse, Status> {
        loop {
            let result = self.attempt().await;
            let status = match result {
                Ok((connection, response)) => {
                    return Ok(StartedResponse {
                        call: self,
                        connection,
                        response,
                    });
                }
                Err(status) => status,
            };
            if status.code() != Code::Unavailable || !self.prepare_retry() {
                return Err(status);
            }
            debug!(
                why = status.message(),
                "control plane request failed; retrying"
            );
            tokio::time::sleep(self.backoff.next_delay()).await;
        }
    }

    /// Asks others than the one at the end of this connection, which has left it unanswered.
    pub(super) async fn fail_over(
        mut self,
        failed: ControllerConnection,
    ) -> Result<StartedResponse, Status> {
        self.upstream.evict(&failed).await;
        tokio::time::sleep(self.backoff.next_delay()).await;
        self.send().await
    }

    /// Whether there is time for others, and they can be told all that the client has said.
    pub(super) fn prepare_retry(&mut self) -> bool {
        let now = Instant::now();
        let deadline = *self
            .deadline
            .get_or_insert(now + self.client.failover_timeout());
        now < deadline && self.replay.end_attempt()
    }

    /// Something of the answer is passed on: nobody else is asked.
    pub(super) fn commit(self) {
        self.client.0.store(true, Ordering::Relaxed);
        self.replay.discard();
    }

    async fn attempt(&self) -> Result<(ControllerConnection, Response<Incoming>), Status> {
        let Some(credentials) = self.identity.current() else {
            return Err(Status::unavailable("the agent has no certificate yet"));
        };
        let connection = self.upstream.connection(&credentials).await;
        let mut connection = connection.map_err(|error| {
            Status::unavailable(format!("no controller is reachable: {}", describe(&error)))
        })?;
        self.upstream.wait_registered().await;
        let request = self.build_request(&connection.controller);
        let closed = connection.closed.clone();
        let sending = connection.sender.send_request(request);
        let status = tokio::select! {
            () = closed.cancelled() => Status::unavailable(connection.close_reason()),
            result = sending => match result {
                Ok(response) => match Status::from_header_map(response.headers()) {
                    None => return Ok((connection, response)),
                    Some(status) => status,
                },
                Err(error) => {
                    let message = format!("{}: {}", connection.close_reason(), describe(&error));
                    Status::unavailable(message)
                }
            },
        };
        if status.code() == Code::Unavailable {
            self.upstream.evict(&connection).await;
        }
        Err(status)
    }

    /// The same path at this controller.
    fn build_request(&self, controller: &HostPort) -> Request<ReplayBody> {
        let mut request = Request::from_parts(self.head.clone(), self.replay.start_attempt());
        let path = self.head.uri.path_and_query().cloned();
        let uri = Uri::builder()
            .scheme(Scheme::HTTPS)
            .authority(controller.to_string())
            .path_and_query(path.unwrap_or(PathAndQuery::from_static("/")))
            .build();
        // A controller's name may be no authority only where it is no name at all; then nothing was connected to.
        if let Ok(uri) = uri {
            *request.uri_mut() = uri;
        }
        request
    }
}
