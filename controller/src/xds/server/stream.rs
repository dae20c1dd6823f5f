//! One stream at work, as the body of its response: whenever the connection can take more, requests are read, and what there is to say is said. So there
//! is no task, no queue and no timer a stream, and what a slow client does not take waits in the session, where changes coalesce.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use http::HeaderMap;
use http_body::{Body, Frame};
use tokio::sync::watch;
use tonic::{Code, Status, Streaming};
use tracing::{debug, info, warn};
use xds_api::delta::{Response, Verdict};
use xds_api::envoy::config::core::v3::ControlPlane;
use xds_api::services::Service;
use xds_api::type_url::TypeUrl;

use super::Shared;
use super::auth::not_revoked;
use super::frames::frames;
use super::memory_quota::Burden;
use super::metrics::Labels;
use super::partition::Isolation;
use super::query::{Questions, Respondent};
use super::request::Asked;
use crate::tls::Link;
use crate::xds::cache::Published;
use crate::xds::clients::Entry;
use crate::xds::scope::Dialect;
use crate::xds::session::Session;

/// An idle client hears this often that its view is still the newest, as far as this controller can know.
pub(super) const BEAT: Duration = Duration::from_secs(10);
/// A client that takes or answers nothing for this long is gone or stuck; it comes back with what it has.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// What a stream needs to run.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) session: Session,
    /// The service that was called.
    pub(super) service: Service,
    pub(super) shared: Arc<Shared>,
    pub(super) published: watch::Receiver<Arc<Published>>,
    pub(super) questions: Questions,
    pub(super) requests: Streaming<Asked>,
    pub(super) burden: Arc<Burden>,
    pub(super) entry: Entry,
    /// The connection that it came by.
    pub(super) link: Link,
    /// The end of the client's certificate.
    pub(super) expires: Instant,
    /// When the client last said something.
    pub(super) heard: Instant,
    /// When it is time for a sign of life.
    pub(super) beat_at: Instant,
    pub(super) oddities: Oddities,
    /// What is left of the response that is going out.
    pub(super) pieces: VecDeque<Bytes>,
    /// Why it is to end before anything else happens.
    pub(super) ended: Option<Ended>,
}

/// What is odd about a client and was logged. Once a stream is enough: it may say it again with every request.
#[derive(Debug, Default)]
pub(super) struct Oddities {
    unknown_type: bool,
    other_node: bool,
}

/// Why a stream is over.
#[derive(Debug)]
pub(super) enum Ended {
    /// The client has gone; there is nobody to tell.
    ByClient,
    /// With a status that the client is told.
    With(Status),
}

impl From<Status> for Ended {
    fn from(status: Status) -> Self {
        Self::With(status)
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let now = Instant::now();
        while self.pieces.is_empty() {
            let stepped = match self.ended.take() {
                Some(ended) => Err(ended),
                None => self.step(context, now),
            };
            match stepped {
                Ok(Some(response)) => self.send(&response, now),
                Ok(None) => return Poll::Pending,
                Err(ended) => return Poll::Ready(self.last(ended).map(Ok)),
            }
        }
        self.entry.gives(now);
        Poll::Ready(self.pieces.pop_front().map(Frame::data).map(Ok))
    }
}

impl Stream {
    /// Takes in what has happened; answers what there is to say now.
    fn step(&mut self, context: &mut Context<'_>, now: Instant) -> Result<Option<Response>, Ended> {
        // First: whoever calls after this wakes the stream.
        if self.entry.is_called(context.waker()) {
            self.look_around()?;
        }
        // A client's requests come in bursts: all that are there are taken before anything is answered.
        while let Poll::Ready(request) = self.requests.poll_next_unpin(context) {
            self.take(request.transpose(), now)?;
        }
        if now >= self.expires {
            let text = "the client certificate of this stream has expired; renew it and reconnect";
            return Err(Status::unauthenticated(text).into());
        }
        let response = match self.next() {
            None if now >= self.beat_at => self.beat(now)?,
            response => response,
        };
        if response.is_none() {
            let look_at = self.beat_at.min(self.expires);
            self.entry.update(&self.session, now, look_at);
        }
        Ok(response)
    }

    /// Looks at what there is for every stream.
    fn look_around(&mut self) -> Result<(), Ended> {
        if self.link.is_leaving() {
            return Err(self.leaving().into());
        }
        if matches!(self.published.has_changed(), Ok(true)) {
            let published = self.published.borrow_and_update().clone();
            not_revoked(&published.mesh, self.session.own())?;
            self.session.advance(&self.shared.cache, published);
        }
        if matches!(self.questions.has_changed(), Ok(true)) {
            self.answer();
        }
        Ok(())
    }

    /// Answers what every stream is asked, where anybody still wants to know.
    fn answer(&mut self) {
        let question = self.questions.borrow_and_update().clone();
        if let Some(question) = question.and_then(|one| one.upgrade()) {
            question.put_to(Respondent {
                cache: &self.shared.cache,
                session: &self.session,
                entry: &self.entry,
                alone: self.service.kind.is_some(),
            });
        }
    }

    fn next(&mut self) -> Option<Response> {
        match self.service.kind {
            None => self.session.next(&self.shared.cache),
            Some(_) => self.session.next_alone(&self.shared.cache),
        }
    }

    fn take(&mut self, request: Result<Option<Asked>, Status>, now: Instant) -> Result<(), Ended> {
        match request {
            Ok(Some(request)) => self.request(request, now),
            Err(status) if is_own_fault(&status) => Err(status.into()),
            // The client has closed its half, or the connection is gone: either way it wants no more.
            Ok(None) | Err(_) => Err(Ended::ByClient),
        }
    }

    /// Takes a request.
    pub(super) fn request(&mut self, mut request: Asked, now: Instant) -> Result<(), Ended> {
        self.heard = now;
        request.imply(&self.service)?;
        self.note(&request);
        let kind = TypeUrl::parse(request.type_url());
        let cache = &self.shared.cache;
        let taken = match request {
            Asked::Delta(request) => self.session.request(cache, request),
            Asked::State(request) => self.session.request_state(cache, request),
        };
        let refused =
            |refusal: xds_api::delta::Refusal| Status::invalid_argument(refusal.to_string());
        let verdict = taken.map_err(refused)?;
        if let (Some(kind), Some(Verdict::Rejected(reason))) = (kind, verdict) {
            warn!(
                node = self.entry.node(),
                kind = kind.short(),
                reason,
                "client rejected a config update (NACK)"
            );
            let nacks = &self.shared.metrics.nacks;
            nacks.get_or_create(&Labels::of(kind)).inc();
        }
        self.burden.taken(|| self.session.size())?;
        Ok(())
    }

    /// Logs what is odd about a request and no reason to end the stream.
    fn note(&mut self, request: &Asked) {
        let (node, url) = (self.entry.node(), request.type_url());
        if !url.is_empty() && TypeUrl::parse(url).is_none() && !self.oddities.unknown_type {
            self.oddities.unknown_type = true;
            info!(
                node,
                url, "ignoring a request for an unsupported resource type"
            );
        }
        let other = request.node().filter(|other| other.id != node);
        if let Some(other) = other.filter(|_| !self.oddities.other_node) {
            self.oddities.other_node = true;
            warn!(
                node,
                other = other.id,
                "ignoring a different node ID in a later request on the stream"
            );
        }
    }

    fn send(&mut self, response: &Response, now: Instant) {
        let bodies = response.resources.iter().map(|one| one.body().len() as u64);
        let bytes = bodies.sum();
        self.pieces = frames(response, self.session.version(), self.doubt()).into();
        let metrics = &self.shared.metrics;
        metrics.responses(response.kind).inc();
        metrics.resource_bytes.inc_by(bytes);
        self.entry.sent(bytes);
        self.beat_at = now + BEAT;
    }

    /// What a native client is told with every response while this controller is cut off: there may be something newer. Not an Envoy, which would go on showing it
    /// when that is over.
    fn doubt(&self) -> Option<ControlPlane> {
        let is_native = self.session.own().dialect == Dialect::Native;
        let is_told = is_native && self.shared.isolation().is_some();
        is_told.then(|| ControlPlane {
            identifier: format!(
                "{} is partitioned from the other controllers, so its config may be stale; run `maille check`",
                self.shared.controller
            ),
        })
    }

    /// A sign of life, where nothing else was one.
    fn beat(&mut self, now: Instant) -> Result<Option<Response>, Ended> {
        if self.session.is_idle() {
            // Who owes nothing is waited for from now on.
            self.heard = now;
        }
        if now > self.heard + PATIENCE {
            self.shared.metrics.stuck.inc();
            // With the stream goes its connection: what a client does not read would stay in its buffers.
            self.link.leave();
            return Err(stuck("acknowledged").into());
        }
        self.beat_at = now + BEAT;
        let isolated = self.shared.isolation();
        match isolated.as_ref().is_some_and(Isolation::others_know_more) {
            // A client that hears nothing goes elsewhere by itself.
            true => Ok(None),
            false => Ok(self.session.beat()),
        }
    }

    fn leaving(&self) -> Status {
        let why = match self.shared.stopping.is_cancelled() {
            true => "is shutting down",
            false if self.shared.isolation().is_some() => {
                "is partitioned from the other controllers"
            }
            false => "has more than its share of clients",
        };
        Status::unavailable(format!(
            "this controller {why}; connect to another controller"
        ))
    }

    /// The end of the response: its status, where there is somebody to tell.
    fn last(&self, ended: Ended) -> Option<Frame<Bytes>> {
        let node = self.entry.node();
        let status = match ended {
            Ended::ByClient => {
                debug!(node, "xDS stream closed by the client");
                return None;
            }
            Ended::With(status) => status,
        };
        info!(node, code = ?status.code(), reason = status.message(), "closing xDS stream");
        let mut trailers = HeaderMap::new();
        let written = status.add_header(&mut trailers);
        written.ok().map(|()| Frame::trailers(trailers))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shared.metrics.streams.dec();
    }
}

/// What a client did not do for too long.
pub(super) fn stuck(what: &str) -> Status {
    Status::unavailable(format!(
        "the client has not {what} any response for {PATIENCE:?}; reconnect"
    ))
}

/// Whether a request was one that no client may send: too large, not a message, compressed. What else fails is the connection.
fn is_own_fault(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented
    )
}
