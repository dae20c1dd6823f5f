//! Failover of a relayed RPC until its first response. gRPC libraries fail the application's calls
//! if an xDS stream closes before then, so the RPC is replayed to another controller.

use super::copy::RequestBody;
use super::replay::{ReplayBody, ReplayBuffer};
use super::upstream::{ControllerConnection, RECONNECT_BACKOFF, RelayUpstream};
use ::http::request::Parts;
use ::http::uri::{PathAndQuery, Scheme};
use ::http::{Request, Response, Uri};
use hyper::body::Incoming;
use maille_process::logging::error_chain;
use proxy_control::identity::Identity;
use proxy_core::config::HostPort;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};
use tracing::debug;
use xds_api::backoff::Backoff;

/// How long failover continues after the first failure. A restarting controller is back by then. It
/// must be under 15 s, after which clients assume that a resource does not exist.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The failover timeout for a client that already has config. Failing its RPC would grow its
/// backoff, up to two minutes in gRPC libraries, and delay updates. After this timeout it
/// reconnects within seconds.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Records whether a client has received a response on any of its connections.
#[derive(Debug, Clone, Default)]
pub(super) struct ClientHistory(Arc<AtomicBool>);

impl ClientHistory {
    fn failover_timeout(&self) -> Duration {
        if self.0.load(Ordering::Relaxed) {
            OUTAGE_TIMEOUT
        } else {
            FAILOVER_TIMEOUT
        }
    }
}

/// A relayed RPC that has no response yet.
#[derive(Debug)]
pub(super) struct PendingCall {
    upstream: Arc<RelayUpstream>,
    identity: Identity,
    client: ClientHistory,
    head: Parts,
    replay: ReplayBuffer,
    backoff: Backoff,
    /// When failover stops. Set at the first failure.
    deadline: Option<Instant>,
}

/// A response whose headers have arrived without a gRPC status.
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
        request: Request<RequestBody>,
    ) -> Self {
        let (head, body) = request.into_parts();
        Self {
            upstream,
            identity,
            client,
            head,
            replay: ReplayBuffer::new(body),
            backoff: RECONNECT_BACKOFF,
            deadline: None,
        }
    }

    /// Tries one controller after another. The error is the RPC's final status.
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

    /// Abandons a connection that gave no response and tries other controllers.
    pub(super) async fn fail_over(
        mut self,
        failed: ControllerConnection,
    ) -> Result<StartedResponse, Status> {
        self.upstream.evict(&failed).await;
        tokio::time::sleep(self.backoff.next_delay()).await;
        self.send().await
    }

    /// Ends the current attempt. Returns whether time remains and the request can be replayed in
    /// full.
    pub(super) fn prepare_retry(&mut self) -> bool {
        let now = Instant::now();
        let timeout = self.client.failover_timeout();
        let deadline = *self.deadline.get_or_insert(now + timeout);
        now < deadline && self.replay.end_attempt()
    }

    /// Disables failover, because part of the response has been forwarded.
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
            Status::unavailable(format!(
                "no controller is reachable: {}",
                error_chain(&error)
            ))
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
                    let message = format!("{}: {}", connection.close_reason(), error_chain(&error));
                    Status::unavailable(message)
                }
            },
        };
        if status.code() == Code::Unavailable {
            self.upstream.evict(&connection).await;
        }
        Err(status)
    }

    /// Builds the request for a controller, with the original path.
    fn build_request(&self, controller: &HostPort) -> Request<ReplayBody> {
        let mut request = Request::from_parts(self.head.clone(), self.replay.start_attempt());
        let path = self.head.uri.path_and_query().cloned();
        let uri = Uri::builder()
            .scheme(Scheme::HTTPS)
            .authority(controller.to_string())
            .path_and_query(path.unwrap_or(PathAndQuery::from_static("/")))
            .build();
        // Only an invalid host name fails to parse, and connecting to it would already have failed.
        if let Ok(uri) = uri {
            *request.uri_mut() = uri;
        }
        request
    }
}
