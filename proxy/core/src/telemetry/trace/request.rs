//! The spans of one sampled request.

use super::attributes::SpanAttributes;
use super::context::SpanContext;
use super::id::{SpanId, TraceId};
use super::outcome::SpanOutcome;
use super::propagation::{inject, sample};
use super::queue::SpanQueue;
use super::w3c;
use http::HeaderMap;
use http::request::Parts;
use proxy_rules::snapshot::MILLION;
use proxy_rules::snapshot::TracingConfig;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;
use xds_api::opentelemetry::proto::trace::v1::{Span, Status, span::SpanKind, status::StatusCode};

/// The span flags that say whether the parent is known to be remote, and that it is.
const HAS_IS_REMOTE: u32 = 0x100;
const IS_REMOTE: u32 = 0x200;

/// The side of a request that a proxy traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanRole {
    /// The proxy passes the request to its application.
    Server,
    /// The proxy routes the request to endpoints.
    Client,
    /// The proxy serves an outside client, and routes its request to endpoints.
    Gateway {
        /// Whether the client uses HTTPS.
        is_tls: bool,
    },
}

/// The other end of a span: the client of a server span, or the endpoint of an attempt.
#[derive(Debug, Clone, Default)]
pub struct SpanPeer {
    /// The socket address, if it is known.
    pub address: Option<SocketAddr>,
    /// The SPIFFE ID, or `None` outside the mesh.
    pub identity: Option<Arc<str>>,
}

/// The facts about a completed request that its spans report.
#[derive(Debug, Default)]
pub struct RequestSummary<'a> {
    /// The client.
    pub client: SpanPeer,
    /// The name of the route that matched.
    pub route: Option<&'a str>,
    /// The backend that was selected.
    pub backend: Option<&'a str>,
    /// The authorization policy that decided.
    pub policy: Option<&'a str>,
    /// The outcome that the client saw.
    pub outcome: SpanOutcome,
    /// Whether the client got the server's response, rather than an error of the proxy.
    pub is_forwarded: bool,
}

/// A sampled request in flight. Always boxed, so that other requests pay only for a pointer.
#[derive(Debug)]
pub struct RequestTrace {
    queue: SpanQueue,
    role: SpanRole,
    /// The span that covers the whole request.
    context: SpanContext,
    trace_state: String,
    name: String,
    /// The attributes that all spans of the request share.
    attributes: SpanAttributes,
    /// The request's target, as a server span and as a client span describe it.
    server_target: SpanAttributes,
    client_target: SpanAttributes,
    /// The start of the trace, on the monotonic clock and since the Unix epoch.
    started: (Instant, Duration),
    attempts: Vec<AttemptSpan>,
}

#[derive(Debug)]
struct AttemptSpan {
    context: SpanContext,
    endpoint: SpanPeer,
    started: Instant,
    /// The response head or the failure, with its time. `None` while the attempt waits for either.
    result: Option<(SpanOutcome, Instant)>,
}

impl RequestTrace {
    /// Samples a request, and updates its trace context. Returns `None` if it is not traced.
    pub fn start(
        role: SpanRole,
        config: &TracingConfig,
        queue: &SpanQueue,
        head: &mut Parts,
        is_grpc: bool,
    ) -> Option<Box<Self>> {
        let draw = rand::random_range(0..MILLION);
        let context = sample(&mut head.headers, config.sampled_per_million, draw)?;
        let is_server = role != SpanRole::Client;
        // Each attempt writes its own context, but mirrored requests need the root's.
        if is_server || context.parent_id.is_none() {
            inject(&context, &mut head.headers);
        }
        let mut attributes = SpanAttributes::default();
        let name = attributes.add_method(head, is_grpc);
        let (mut server_target, mut client_target) = <(SpanAttributes, SpanAttributes)>::default();
        if is_server {
            server_target.add_server_target(head, role == SpanRole::Gateway { is_tls: true });
        }
        if role != SpanRole::Server {
            client_target.add_client_target(head);
        }
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Some(Box::new(Self {
            queue: queue.clone(),
            role,
            context,
            trace_state: w3c::state(&context, &head.headers),
            name,
            attributes,
            server_target,
            client_target,
            started: (Instant::now(), since_epoch),
            attempts: Vec::new(),
        }))
    }

    /// Returns the ID of the trace that the request belongs to.
    pub fn trace_id(&self) -> TraceId {
        self.context.trace_id
    }

    /// Starts the span of an attempt, and writes its context to the attempt's `headers`.
    pub fn start_attempt(&mut self, endpoint: SpanPeer, headers: &mut HeaderMap) {
        // A sidecar's attempts are children of the application's span, if there is one.
        let outer = self
            .context
            .parent_id
            .filter(|_| self.role == SpanRole::Client);
        let context = SpanContext {
            span_id: SpanId::random(),
            parent_id: outer.or(Some(self.context.span_id)),
            ..self.context
        };
        inject(&context, headers);
        self.attempts.push(AttemptSpan {
            context,
            endpoint,
            started: Instant::now(),
            result: None,
        });
    }

    /// Records the response head or the failure of the current attempt.
    pub fn end_attempt(&mut self, outcome: SpanOutcome) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.result = Some((outcome, Instant::now()));
        }
    }

    /// Ends all spans and enqueues them.
    pub fn finish(mut self, summary: &RequestSummary<'_>) {
        let now = Instant::now();
        for (key, value) in [
            ("maille.route", summary.route),
            ("maille.backend", summary.backend),
            ("maille.policy", summary.policy),
        ] {
            self.attributes.add_text(key, value.unwrap_or_default());
        }
        self.settle_last_attempt(summary, now);
        for (index, attempt) in (0_u32..).zip(&self.attempts) {
            let mut attributes = self.attributes.clone();
            attributes.0.extend_from_slice(&self.client_target.0);
            add_peer(&mut attributes, &attempt.endpoint);
            if index > 0 {
                attributes.add_number("http.request.resend_count", index);
            }
            let (outcome, ended) = attempt.result.unwrap_or((summary.outcome, now));
            let times = [attempt.started, ended];
            self.push_span(
                SpanKind::Client,
                &attempt.context,
                times,
                outcome,
                attributes,
            );
        }
        let mut attributes = std::mem::take(&mut self.attributes);
        attributes.0.append(match self.role {
            SpanRole::Server | SpanRole::Gateway { .. } => &mut self.server_target.0,
            SpanRole::Client => &mut self.client_target.0,
        });
        let kind = match self.role {
            SpanRole::Server | SpanRole::Gateway { .. } => {
                add_peer(&mut attributes, &summary.client);
                if let Some(address) = summary.client.address {
                    attributes.add_text("client.address", &address.ip().to_string());
                }
                SpanKind::Server
            }
            // The proxy responded by itself, for example because the service has no endpoints.
            SpanRole::Client if self.attempts.is_empty() => SpanKind::Client,
            // The trace starts here, and its attempts need a common root.
            SpanRole::Client if self.context.parent_id.is_none() => SpanKind::Internal,
            SpanRole::Client => return,
        };
        let times = [self.started.0, now];
        self.push_span(kind, &self.context, times, summary.outcome, attributes);
    }

    /// Ends the last attempt together with the request, unless it was already given up.
    fn settle_last_attempt(&mut self, summary: &RequestSummary<'_>, now: Instant) {
        let Some(last) = self.attempts.last_mut() else {
            return;
        };
        if summary.is_forwarded {
            last.result = Some((summary.outcome, now));
        } else if last.result.is_none() {
            // Any status is the proxy's own, not the endpoint's.
            let outcome = SpanOutcome {
                status: None,
                grpc_status: None,
                ..summary.outcome
            };
            last.result = Some((outcome, now));
        }
    }

    fn push_span(
        &self,
        kind: SpanKind,
        context: &SpanContext,
        [started, ended]: [Instant; 2],
        outcome: SpanOutcome,
        mut attributes: SpanAttributes,
    ) {
        let is_error = outcome.describe(kind == SpanKind::Server, &mut attributes);
        let is_remote = context
            .parent_id
            .is_some_and(|it| it != self.context.span_id);
        let remote = if is_remote { IS_REMOTE } else { 0 };
        self.queue.push(Span {
            trace_state: self.trace_state.clone(),
            flags: u32::from(w3c::flags(context)) | HAS_IS_REMOTE | remote,
            trace_id: context.trace_id.to_bytes(),
            span_id: context.span_id.to_bytes(),
            parent_span_id: context.parent_id.map(SpanId::to_bytes).unwrap_or_default(),
            name: self.name.clone(),
            kind: kind as i32,
            start_time_unix_nano: self.unix_nanos(started),
            end_time_unix_nano: self.unix_nanos(ended),
            attributes: attributes.0,
            status: is_error.then_some(Status {
                code: StatusCode::Error as i32,
            }),
        });
    }

    /// Converts an instant to wall-clock time. A clock step during the request has no effect.
    fn unix_nanos(&self, instant: Instant) -> u64 {
        let (started, since_epoch) = self.started;
        let time = since_epoch + instant.saturating_duration_since(started);
        u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
    }
}

fn add_peer(attributes: &mut SpanAttributes, peer: &SpanPeer) {
    // An address from `X-Forwarded-For` has no port, and is not the connection's peer.
    if let Some(address) = peer.address.filter(|address| address.port() != 0) {
        attributes.add_text("network.peer.address", &address.ip().to_string());
        attributes.add_number("network.peer.port", address.port());
    }
    attributes.add_text("maille.peer", peer.identity.as_deref().unwrap_or_default());
}
