//! A call until a controller has answered it. Where one has no answer another is asked the same: a gRPC library lets its
//! program's calls fail when a stream ends before its first response.

use super::replay::{Said, Telling};
use super::upstream::{Connection, PAUSE, Upstream};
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
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// The same for a client that has been answered before, and goes on with what it has. Told that nobody is there it would stay away for longer each time, gRPC's
/// libraries for two minutes at last, and hear late of what has changed. After this it is back within seconds.
const OUTAGE: Duration = Duration::from_secs(600);

/// Whether a client has been answered on one of its connections.
#[derive(Debug, Clone, Default)]
pub(super) struct Acquaintance(Arc<AtomicBool>);

impl Acquaintance {
    fn patience(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            true => OUTAGE,
            false => PATIENCE,
        }
    }
}

/// What is asked, and where.
#[derive(Debug)]
pub(super) struct Question {
    upstream: Arc<Upstream>,
    identity: Identity,
    client: Acquaintance,
    head: Parts,
    said: Said,
    backoff: Backoff,
    /// Until when others are asked; set once a controller had no answer.
    until: Option<Instant>,
}

/// An answer that has begun, by a head without a status.
pub(super) struct Answer {
    pub(super) question: Question,
    pub(super) connection: Connection,
    pub(super) response: Response<Incoming>,
}

impl Question {
    pub(super) fn new(
        upstream: Arc<Upstream>,
        identity: Identity,
        client: Acquaintance,
        request: Request<Incoming>,
    ) -> Self {
        let (head, body) = request.into_parts();
        Self {
            upstream,
            identity,
            client,
            head,
            said: Said::new(body),
            backoff: Backoff::new(PAUSE.0, PAUSE.1),
            until: None,
        }
    }

    /// Asks one controller after another. The error is the status with which the call ends.
    pub(super) async fn ask(mut self) -> Result<Answer, Status> {
        loop {
            let asked = self.ask_one().await;
            let status = match asked {
                Ok((connection, response)) => {
                    return Ok(Answer {
                        question: self,
                        connection,
                        response,
                    });
                }
                Err(status) => status,
            };
            if status.code() != Code::Unavailable || !self.may_be_asked_again() {
                return Err(status);
            }
            debug!(
                why = status.message(),
                "control plane request failed; retrying"
            );
            tokio::time::sleep(self.backoff.pause()).await;
        }
    }

    /// Asks others than the one at the end of this connection, which has left it unanswered.
    pub(super) async fn ask_others(mut self, than: Connection) -> Result<Answer, Status> {
        self.upstream.forget(&than).await;
        tokio::time::sleep(self.backoff.pause()).await;
        self.ask().await
    }

    /// Whether there is time for others, and they can be told all that the client has said.
    pub(super) fn may_be_asked_again(&mut self) -> bool {
        let now = Instant::now();
        let until = *self.until.get_or_insert(now + self.client.patience());
        now < until && self.said.take_back()
    }

    /// Something of the answer is passed on: nobody else is asked.
    pub(super) fn settle(self) {
        self.client.0.store(true, Ordering::Relaxed);
        self.said.forget();
    }

    async fn ask_one(&self) -> Result<(Connection, Response<Incoming>), Status> {
        let Some(credentials) = self.identity.current() else {
            return Err(Status::unavailable("the agent has no certificate yet"));
        };
        let connection = self.upstream.connection(&credentials).await;
        let mut connection = connection.map_err(|error| {
            Status::unavailable(format!("no controller is reachable: {}", describe(&error)))
        })?;
        self.upstream.registered().await;
        let request = self.request(&connection.controller);
        let ended = connection.ended.clone();
        let asking = connection.sender.send_request(request);
        let status = tokio::select! {
            () = ended.cancelled() => Status::unavailable(connection.gone()),
            answer = asking => match answer {
                Ok(response) => match Status::from_header_map(response.headers()) {
                    None => return Ok((connection, response)),
                    Some(status) => status,
                },
                Err(error) => {
                    let why = format!("{}: {}", connection.gone(), describe(&error));
                    Status::unavailable(why)
                }
            },
        };
        if status.code() == Code::Unavailable {
            self.upstream.forget(&connection).await;
        }
        Err(status)
    }

    /// The same path at this controller.
    fn request(&self, controller: &HostPort) -> Request<Telling> {
        let mut request = Request::from_parts(self.head.clone(), self.said.tell());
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
