//! A running xDS stream, implemented as its response body. Whenever the connection can accept more,
//! it reads requests and produces the next response. A stream therefore needs no task, queue or
//! timer, and updates for a slow client coalesce in the session.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame};
use tokio::sync::watch;
use tonic::{Code, Status};
use tracing::{debug, info, warn};
use xds_api::delta::{AckResult, Response};
use xds_api::envoy::config::core::v3::ControlPlane;
use xds_api::server::XdsVariant;
use xds_api::services::Service;
use xds_api::type_url::TypeUrl;

use super::XdsShared;
use super::auth::check_not_revoked;
use super::frames::frames;
use super::memory_quota::StreamMemory;
use super::message_reader::MessageReader;
use super::metrics::TypeLabels;
use super::partition::PartitionState;
use super::query::{QueryReceiver, StreamContext};
use super::request::XdsRequest;
use crate::cache::MeshSnapshot;
use crate::clients::StreamHandle;
use crate::scope::Dialect;
use crate::session::Session;
use controller_core::security::tls::DrainHandle;
use controller_core::util::analysis::run_in_place;

/// How often an idle client gets a heartbeat, which confirms that its config is current as far as
/// this controller knows.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A client that does not read or acknowledge for this long is dead or stuck. It can reconnect with
/// its current state.
pub(super) const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// How long routes wait for an Envoy's new clusters, which it may have rejected.
const WARMING_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests with more names take tens of milliseconds to process and to answer.
const MANY_NAMES: usize = 10_000;

/// The state of a running stream.
#[derive(Debug)]
pub(super) struct XdsStream {
    pub(super) session: Session,
    /// The discovery service that the client called.
    pub(super) service: Service,
    pub(super) variant: XdsVariant,
    pub(super) shared: Arc<XdsShared>,
    pub(super) published: watch::Receiver<Arc<MeshSnapshot>>,
    pub(super) queries: QueryReceiver,
    pub(super) requests: MessageReader,
    pub(super) memory: Arc<StreamMemory>,
    pub(super) handle: StreamHandle,
    /// The stream's connection.
    pub(super) drain: DrainHandle,
    /// When the client certificate expires.
    pub(super) expires: Instant,
    /// When the client last sent a request.
    pub(super) last_request: Instant,
    pub(super) next_heartbeat: Instant,
    /// When routes stop waiting for their clusters. Set while any are warming.
    pub(super) warming_deadline: Option<Instant>,
    pub(super) logged: LoggedAnomalies,
    /// The unsent frames of the current response.
    pub(super) pending_frames: VecDeque<Bytes>,
    /// Set if the stream must close on the next poll.
    pub(super) close_reason: Option<CloseReason>,
}

/// Client anomalies that were already logged. Each is logged once, as every request may repeat it.
#[derive(Debug, Default)]
pub(super) struct LoggedAnomalies {
    unknown_type: bool,
    other_node: bool,
}

/// Why a stream closed.
#[derive(Debug)]
pub(crate) enum CloseReason {
    /// The client disconnected, so no status is sent.
    ByClient,
    /// The server closes the stream with this status.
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
    /// Processes pending events and returns the next response, if any.
    fn step(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
    ) -> Result<Option<Response>, CloseReason> {
        // Register the waker first, so that no later notification is lost.
        let is_notified = self.handle.take_notified(context.waker());
        if is_notified && self.drain.is_draining() {
            return Err(self.draining_status().into());
        }
        self.catch_up()?;
        if is_notified && matches!(self.queries.has_changed(), Ok(true)) {
            self.answer_query();
        }
        // Requests come in bursts, so read all available ones before responding.
        let mut names = 0;
        while let Poll::Ready(message) = self.requests.poll_message(context) {
            let request = message.and_then(|message| {
                message
                    .map(|it| XdsRequest::decode(self.variant, &it))
                    .transpose()
            });
            if let Ok(Some(request)) = &request {
                names += request.name_count();
            }
            run_in_place(names > MANY_NAMES, || self.on_message(request, now))?;
        }
        if now >= self.expires {
            let text = "the client certificate of this stream has expired; renew it and reconnect";
            return Err(Status::unauthenticated(text).into());
        }
        if self
            .warming_deadline
            .take_if(|deadline| now >= *deadline)
            .is_some()
        {
            self.session.stop_warming();
        }
        let response = match run_in_place(names > MANY_NAMES, || self.next_response()) {
            None if now >= self.next_heartbeat => self.heartbeat(now)?,
            response => response,
        };
        self.warming_deadline = self
            .session
            .is_warming()
            .then(|| self.warming_deadline.unwrap_or(now + WARMING_TIMEOUT));
        if response.is_none() {
            let wake_at = self.next_heartbeat.min(self.expires);
            let wake_at = self.warming_deadline.map_or(wake_at, |it| it.min(wake_at));
            self.handle.pause(&self.session, now, wake_at);
        }
        Ok(response)
    }

    /// Advances to the published snapshot, so that every request is answered from it.
    fn catch_up(&mut self) -> Result<(), CloseReason> {
        self.handle.resume(&mut self.session);
        if matches!(self.published.has_changed(), Ok(true)) {
            let published = self.published.borrow_and_update().clone();
            check_not_revoked(&published.mesh, self.session.client())?;
            self.session.advance(&self.shared.cache, published);
        }
        Ok(())
    }

    /// Replies to the current query, if it is still running.
    fn answer_query(&mut self) {
        let query = self.queries.borrow_and_update().clone();
        if let Some(query) = query.and_then(|item| item.upgrade())
            && query.selects(self.handle.id(), self.handle.node())
        {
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
            // The client half-closed or the connection is gone. Either way it wants no more
            // responses.
            Ok(None) | Err(_) => Err(CloseReason::ByClient),
        }
    }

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
            |error: xds_api::delta::RequestError| Status::invalid_argument(error.to_string());
        let verdict = result.map_err(to_status)?;
        if let (Some(kind), Some(AckResult::Rejected(reason))) = (kind, verdict) {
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

    /// Logs request anomalies that do not justify closing the stream.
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

    /// Returns the stale-config warning that native clients get with each response during a
    /// partition. Envoy does not get it, because it would keep showing it after the partition ends.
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

    /// Returns a heartbeat for an idle stream. Closes the stream if the client is stuck.
    fn heartbeat(&mut self, now: Instant) -> Result<Option<Response>, CloseReason> {
        if self.session.is_idle() {
            // The timeout runs only while a response is unacknowledged.
            self.last_request = now;
        }
        if now > self.last_request + STUCK_TIMEOUT {
            self.shared.metrics.stuck.inc();
            // Close the connection too, or the unread data would stay in its buffers.
            self.drain.start_drain();
            return Err(stuck_status("acknowledged").into());
        }
        self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        let partition = self.shared.partition();
        if partition
            .as_ref()
            .is_some_and(PartitionState::peers_are_healthier)
        {
            // Without heartbeats, the client fails over to another controller.
            return Ok(None);
        }
        Ok(self.session.heartbeat())
    }

    fn draining_status(&self) -> Status {
        let reason = if self.shared.stopping.is_cancelled() {
            "is shutting down"
        } else if self.shared.partition().is_some() {
            "is partitioned from the other controllers"
        } else if self.shared.stream_limit.lock().is_some() {
            "is near its memory limit"
        } else {
            "has more than its share of clients"
        };
        Status::unavailable(format!(
            "this controller {reason}; connect to another controller"
        ))
    }

    /// Logs the close, and returns the trailers unless the client has disconnected.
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

/// Returns the status for a client that has not done `action` in time.
pub(super) fn stuck_status(action: &str) -> Status {
    Status::unavailable(format!(
        "the client has not {action} any response for {STUCK_TIMEOUT:?}; reconnect"
    ))
}

/// Returns whether the request was invalid: too large, malformed or compressed. Other errors come
/// from the connection.
fn is_invalid_request(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented
    )
}
