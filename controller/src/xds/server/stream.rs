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

use super::XdsShared;
use super::auth::check_not_revoked;
use super::frames::frames;
use super::memory_quota::StreamMemory;
use super::metrics::TypeLabels;
use super::partition::PartitionState;
use super::query::{QueryReceiver, StreamContext};
use super::request::XdsRequest;
use crate::tls::DrainHandle;
use crate::xds::cache::MeshSnapshot;
use crate::xds::clients::StreamHandle;
use crate::xds::scope::Dialect;
use crate::xds::session::Session;

/// An idle client hears this often that its view is still the newest, as far as this controller can know.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A client that takes or answers nothing for this long is gone or stuck; it comes back with what it has.
pub(super) const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// What a stream needs to run.
#[derive(Debug)]
pub(super) struct XdsStream {
    pub(super) session: Session,
    /// The service that was called.
    pub(super) service: Service,
    pub(super) shared: Arc<XdsShared>,
    pub(super) published: watch::Receiver<Arc<MeshSnapshot>>,
    pub(super) queries: QueryReceiver,
    pub(super) requests: Streaming<XdsRequest>,
    pub(super) memory: Arc<StreamMemory>,
    pub(super) handle: StreamHandle,
    /// The connection that it came by.
    pub(super) drain: DrainHandle,
    /// The end of the client's certificate.
    pub(super) expires: Instant,
    /// When the client last said something.
    pub(super) last_request: Instant,
    /// When it is time for a sign of life.
    pub(super) next_heartbeat: Instant,
    pub(super) logged: LoggedAnomalies,
    /// What is left of the response that is going out.
    pub(super) pending_frames: VecDeque<Bytes>,
    /// Why it is to end before anything else happens.
    pub(super) close_reason: Option<CloseReason>,
}

/// What is odd about a client and was logged. Once a stream is enough: it may say it again with every request.
#[derive(Debug, Default)]
pub(super) struct LoggedAnomalies {
    unknown_type: bool,
    other_node: bool,
}

/// Why a stream is over.
#[derive(Debug)]
pub(super) enum CloseReason {
    /// The client has gone; there is nobody to tell.
    ByClient,
    /// With a status that the client is told.
    WithStatus(Status),
}

impl From<Status> for CloseReason {
    fn from(status: Status) -> Self {
        Self::WithStatus(status)
    }
}

impl Body for XdsStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let now = Instant::now();
        while self.pending_frames.is_empty() {
            let result = match self.close_reason.take() {
                Some(close_reason) => Err(close_reason),
                None => self.step(context, now),
            };
            match result {
                Ok(Some(response)) => self.send(&response, now),
                Ok(None) => return Poll::Pending,
                Err(close_reason) => return Poll::Ready(self.final_frame(close_reason).map(Ok)),
            }
        }
        self.handle.mark_sending(now);
        Poll::Ready(self.pending_frames.pop_front().map(Frame::data).map(Ok))
    }
}

impl XdsStream {
    /// Takes in what has happened; answers what there is to say now.
    fn step(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
    ) -> Result<Option<Response>, CloseReason> {
        // First: whoever calls after this wakes the stream.
        if self.handle.take_notified(context.waker()) {
            self.poll_shared()?;
        }
        // A client's requests come in bursts: all that are there are taken before anything is answered.
        while let Poll::Ready(request) = self.requests.poll_next_unpin(context) {
            self.on_message(request.transpose(), now)?;
        }
        if now >= self.expires {
            let text = "the client certificate of this stream has expired; renew it and reconnect";
            return Err(Status::unauthenticated(text).into());
        }
        let response = match self.next_response() {
            None if now >= self.next_heartbeat => self.heartbeat(now)?,
            response => response,
        };
        if response.is_none() {
            let wake_at = self.next_heartbeat.min(self.expires);
            self.handle.update(&self.session, now, wake_at);
        }
        Ok(response)
    }

    /// Looks at what there is for every stream.
    fn poll_shared(&mut self) -> Result<(), CloseReason> {
        if self.drain.is_draining() {
            return Err(self.draining_status().into());
        }
        if matches!(self.published.has_changed(), Ok(true)) {
            let published = self.published.borrow_and_update().clone();
            check_not_revoked(&published.mesh, self.session.client())?;
            self.session.advance(&self.shared.cache, published);
        }
        if matches!(self.queries.has_changed(), Ok(true)) {
            self.answer_query();
        }
        Ok(())
    }

    /// Answers what every stream is asked, where anybody still wants to know.
    fn answer_query(&mut self) {
        let query = self.queries.borrow_and_update().clone();
        if let Some(query) = query.and_then(|item| item.upgrade()) {
            query.respond(StreamContext {
                cache: &self.shared.cache,
                session: &self.session,
                handle: &self.handle,
                single_type: self.service.kind.is_some(),
            });
        }
    }

    fn next_response(&mut self) -> Option<Response> {
        match self.service.kind {
            None => self.session.next(&self.shared.cache),
            Some(_) => self.session.next_single_type(&self.shared.cache),
        }
    }

    fn on_message(
        &mut self,
        request: Result<Option<XdsRequest>, Status>,
        now: Instant,
    ) -> Result<(), CloseReason> {
        match request {
            Ok(Some(request)) => self.handle_request(request, now),
            Err(status) if is_invalid_request(&status) => Err(status.into()),
            // The client has closed its half, or the connection is gone: either way it wants no more.
            Ok(None) | Err(_) => Err(CloseReason::ByClient),
        }
    }

    /// Takes a request.
    pub(super) fn handle_request(
        &mut self,
        mut request: XdsRequest,
        now: Instant,
    ) -> Result<(), CloseReason> {
        self.last_request = now;
        request.fill_type_url(&self.service)?;
        self.log_anomalies(&request);
        let kind = TypeUrl::parse(request.type_url());
        let cache = &self.shared.cache;
        let result = match request {
            XdsRequest::Delta(request) => self.session.request(cache, request),
            XdsRequest::Sotw(request) => self.session.request_sotw(cache, request),
        };
        let to_status =
            |error: xds_api::delta::Refusal| Status::invalid_argument(error.to_string());
        let verdict = result.map_err(to_status)?;
        if let (Some(kind), Some(Verdict::Rejected(reason))) = (kind, verdict) {
            warn!(
                node = self.handle.node(),
                kind = kind.short(),
                reason,
                "client rejected a config update (NACK)"
            );
            let nacks = &self.shared.metrics.nacks;
            nacks.get_or_create(&TypeLabels::new(kind)).inc();
        }
        self.memory.on_request(|| self.session.size())?;
        Ok(())
    }

    /// Logs what is odd about a request and no reason to end the stream.
    fn log_anomalies(&mut self, request: &XdsRequest) {
        let (node, url) = (self.handle.node(), request.type_url());
        if !url.is_empty() && TypeUrl::parse(url).is_none() && !self.logged.unknown_type {
            self.logged.unknown_type = true;
            info!(
                node,
                url, "ignoring a request for an unsupported resource type"
            );
        }
        let other = request.node().filter(|other| other.id != node);
        if let Some(other) = other.filter(|_| !self.logged.other_node) {
            self.logged.other_node = true;
            warn!(
                node,
                other = other.id,
                "ignoring a different node ID in a later request on the stream"
            );
        }
    }

    fn send(&mut self, response: &Response, now: Instant) {
        let bodies = response
            .resources
            .iter()
            .map(|item| item.body().len() as u64);
        let bytes = bodies.sum();
        self.pending_frames =
            frames(response, self.session.version(), self.partition_notice()).into();
        let metrics = &self.shared.metrics;
        metrics.responses(response.kind).inc();
        metrics.resource_bytes.inc_by(bytes);
        self.handle.record_sent(bytes);
        self.next_heartbeat = now + HEARTBEAT_INTERVAL;
    }

    /// What a native client is told with every response while this controller is cut off: there may be something newer. Not an Envoy, which would go on showing it
    /// when that is over.
    fn partition_notice(&self) -> Option<ControlPlane> {
        let is_native = self.session.client().dialect == Dialect::Native;
        let should_notify = is_native && self.shared.partition().is_some();
        should_notify.then(|| ControlPlane {
            identifier: format!(
                "{} is partitioned from the other controllers, so its config may be stale; run `maille check`",
                self.shared.controller
            ),
        })
    }

    /// A sign of life, where nothing else was one.
    fn heartbeat(&mut self, now: Instant) -> Result<Option<Response>, CloseReason> {
        if self.session.is_idle() {
            // Who owes nothing is waited for from now on.
            self.last_request = now;
        }
        if now > self.last_request + STUCK_TIMEOUT {
            self.shared.metrics.stuck.inc();
            // With the stream goes its connection: what a client does not read would stay in its buffers.
            self.drain.start_drain();
            return Err(stuck_status("acknowledged").into());
        }
        self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        let partition = self.shared.partition();
        match partition
            .as_ref()
            .is_some_and(PartitionState::peers_are_healthier)
        {
            // A client that hears nothing goes elsewhere by itself.
            true => Ok(None),
            false => Ok(self.session.heartbeat()),
        }
    }

    fn draining_status(&self) -> Status {
        let reason = match self.shared.stopping.is_cancelled() {
            true => "is shutting down",
            false if self.shared.partition().is_some() => {
                "is partitioned from the other controllers"
            }
            false => "has more than its share of clients",
        };
        Status::unavailable(format!(
            "this controller {reason}; connect to another controller"
        ))
    }

    /// The end of the response: its status, where there is somebody to tell.
    fn final_frame(&self, close_reason: CloseReason) -> Option<Frame<Bytes>> {
        let node = self.handle.node();
        let status = match close_reason {
            CloseReason::ByClient => {
                debug!(node, "xDS stream closed by the client");
                return None;
            }
            CloseReason::WithStatus(status) => status,
        };
        info!(node, code = ?status.code(), reason = status.message(), "closing xDS stream");
        let mut trailers = HeaderMap::new();
        let written = status.add_header(&mut trailers);
        written.ok().map(|()| Frame::trailers(trailers))
    }
}

impl Drop for XdsStream {
    fn drop(&mut self) {
        self.shared.metrics.streams.dec();
    }
}

/// What a client did not do for too long.
pub(super) fn stuck_status(action: &str) -> Status {
    Status::unavailable(format!(
        "the client has not {action} any response for {STUCK_TIMEOUT:?}; reconnect"
    ))
}

/// Whether a request was one that no client may send: too large, not a message, compressed. What else fails is the connection.
fn is_invalid_request(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented
    )
}
