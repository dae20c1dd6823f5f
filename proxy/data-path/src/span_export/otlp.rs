//! The request and the response of an export, in OTLP/gRPC and in OTLP/HTTP with protobuf.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::{BufMut, Bytes};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use jiff::Timestamp;
use prost::Message;
use proxy_core::telemetry::trace::{TRACEPARENT, string_attribute};
use proxy_rules::snapshot::TracingConfig;
use proxy_wire::http::{Body, BodyError, ERROR_HEADER, grpc_status};
use std::time::Duration;
use xds_api::google::rpc;
use xds_api::opentelemetry::proto::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use xds_api::opentelemetry::proto::common::v1::InstrumentationScope;
use xds_api::opentelemetry::proto::resource::v1::Resource;
use xds_api::opentelemetry::proto::trace::v1::{ResourceSpans, ScopeSpans, Span};
use xds_api::otlp::EXPORT_TRACEPARENT;

const EXPORT_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// The name of the instrumentation scope, and the user agent.
const PRODUCER: &str = "maille-proxy";
/// The compression flag and the length that precede a gRPC message.
pub(crate) const PREFIX_BYTES: usize = 5;
/// A response has at most a count and an error message. The rest of a longer one is ignored.
const MAX_RESPONSE_BYTES: usize = 16 * 1024;

/// The statuses that OTLP defines as retryable: CANCELLED, DEADLINE_EXCEEDED, ABORTED,
/// OUT_OF_RANGE, UNAVAILABLE and DATA_LOSS.
const RETRYABLE_STATUSES: [u32; 6] = [1, 4, 10, 11, 14, 15];
/// OTLP defines this status as retryable only with a [`RetryInfo`].
const RESOURCE_EXHAUSTED: u32 = 8;

/// `google.rpc.RetryInfo`, with which a gRPC collector throttles its clients.
#[derive(Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

/// The reason why spans did not reach the collector.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error("the Service or its port does not exist")]
    NoService,
    #[error("no controller has resolved the Service")]
    Unresolved,
    #[error("the port is opaque; set its appProtocol to grpc or http")]
    OpaquePort,
    #[error("no controller has sent the headers of `tracing.headersFrom` yet")]
    NoHeaders,
    #[error("the Service's name is not a valid host: {0}")]
    Request(#[from] http::Error),
    #[error("the export timed out")]
    Timeout,
    #[error("{0}")]
    Interrupted(#[from] BodyError),
    #[error(
        "the response has HTTP status {0} and no gRPC status; use the OTLP/gRPC port, or set `protocol: http`"
    )]
    NotGrpc(StatusCode),
    #[error("the response is a web page; check the collector's port, and `tracing.path`")]
    WebPage,
    #[error("HTTP status {status}{reason}")]
    HttpStatus {
        status: StatusCode,
        /// A proxy's reason in parentheses, or nothing.
        reason: String,
        retry_after: Duration,
    },
    #[error("gRPC status {status}: {message}")]
    Status {
        status: u32,
        message: String,
        /// The delay of the status's [`RetryInfo`], if it has one.
        retry_after: Option<Duration>,
    },
    #[error("the collector rejected spans: {message:?}")]
    Rejected { spans: usize, message: String },
}

impl ExportError {
    /// Returns whether the export should be repeated. After a timeout, the collector may still
    /// process the spans.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Unresolved | Self::NoHeaders | Self::Interrupted(_) => true,
            Self::Status {
                status: RESOURCE_EXHAUSTED,
                retry_after,
                ..
            } => retry_after.is_some(),
            Self::Status { status, .. } => RETRYABLE_STATUSES.contains(status),
            Self::NotGrpc(status) | Self::HttpStatus { status, .. } => {
                matches!(status.as_u16(), 429 | 502..=504)
            }
            _ => false,
        }
    }

    /// Returns the delay that the collector has asked for.
    pub(super) fn retry_after(&self) -> Duration {
        match self {
            Self::HttpStatus { retry_after, .. } => *retry_after,
            Self::Status { retry_after, .. } => retry_after.unwrap_or_default(),
            _ => Duration::ZERO,
        }
    }

    /// Returns how many spans of a batch were lost.
    pub(super) fn failed_spans(&self, batch: usize) -> usize {
        match self {
            Self::Rejected { spans, .. } => batch.min(*spans),
            _ => batch,
        }
    }
}

/// Builds the request that exports `spans`.
pub(super) fn request(
    config: &TracingConfig,
    spans: Vec<Span>,
) -> Result<Request<Body>, ExportError> {
    let resource = config.resource.iter();
    let attributes = resource.map(|(key, value)| string_attribute(key, value));
    let scope = InstrumentationScope {
        name: PRODUCER.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let message = ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(Resource {
                attributes: attributes.collect(),
            }),
            scope_spans: vec![ScopeSpans {
                scope: Some(scope),
                spans,
            }],
        }],
    };
    let request = Request::post("/")
        .header(USER_AGENT, PRODUCER)
        .header(TRACEPARENT, EXPORT_TRACEPARENT);
    let (request, body) = if let Some(path) = &config.http_path {
        let body = Bytes::from(message.encode_to_vec());
        let request = request
            .uri(path)
            .header(HOST, &config.authority)
            .header(CONTENT_TYPE, "application/x-protobuf")
            .header(CONTENT_LENGTH, body.len());
        (request, body)
    } else {
        let request = request
            .uri(format!("http://{}{EXPORT_PATH}", config.authority))
            .version(Version::HTTP_2)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers");
        (request, frame(&message))
    };
    Ok(request.body(Body::full(body))?)
}

/// Encodes an uncompressed gRPC message.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let encoded = message.encode_to_vec();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + encoded.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
    framed.put_slice(&encoded);
    framed.into()
}

/// Reads the response to its end, and fails unless the collector accepted all spans.
pub(super) async fn read_response(
    config: &TracingConfig,
    response: Response<Body>,
) -> Result<(), ExportError> {
    let (head, mut body) = response.into_parts();
    // An RPC that fails at once has its status in the headers.
    let (mut trailers, mut content) = (head.headers, Vec::<u8>::new());
    while let Some(frame) = body.frame().await {
        let frame = frame?;
        if let Some(data) = frame.data_ref() {
            let free = MAX_RESPONSE_BYTES - content.len();
            content.extend_from_slice(&data[..free.min(data.len())]);
        } else if let Ok(received) = frame.into_trailers() {
            trailers = received;
        }
    }
    if config.http_path.is_some() {
        check_http_status(head.status, &trailers)?;
        return check_partial_success(&content);
    }
    match grpc_status(&trailers) {
        None => Err(ExportError::NotGrpc(head.status)),
        Some(0) => check_partial_success(content.get(PREFIX_BYTES..).unwrap_or_default()),
        Some(status) => {
            let message = trailers.get("grpc-message");
            let message = message.and_then(|value| value.to_str().ok());
            let message = message.unwrap_or_default().to_owned();
            Err(ExportError::Status {
                status,
                message,
                retry_after: retry_delay(&trailers),
            })
        }
    }
}

/// Returns the delay of the [`RetryInfo`] among the details of a gRPC status.
fn retry_delay(trailers: &HeaderMap) -> Option<Duration> {
    let text = trailers.get("grpc-status-details-bin")?.to_str().ok()?;
    // The padding of gRPC's binary metadata is optional.
    let encoded = STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
    let status = rpc::Status::decode(&*encoded).ok()?;
    let mut details = status.details.iter();
    let detail = details.find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&*detail.value).ok()?.retry_delay;
    Some(
        delay
            .and_then(|delay| delay.try_into().ok())
            .unwrap_or_default(),
    )
}

fn check_http_status(status: StatusCode, headers: &HeaderMap) -> Result<(), ExportError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    if status.is_success() {
        let is_page = text(CONTENT_TYPE).is_some_and(|it| it.starts_with("text/html"));
        return if is_page {
            Err(ExportError::WebPage)
        } else {
            Ok(())
        };
    }
    let delay = xds_api::retry_after::delay(headers, Timestamp::now());
    Err(ExportError::HttpStatus {
        status,
        reason: text(ERROR_HEADER).map_or_else(String::new, |name| format!(" ({name})")),
        retry_after: delay.unwrap_or_default(),
    })
}

/// Fails if the response reports rejected spans. An unreadable response reports none.
fn check_partial_success(encoded: &[u8]) -> Result<(), ExportError> {
    let response = ExportTraceServiceResponse::decode(encoded).unwrap_or_default();
    let partial = response.partial_success.unwrap_or_default();
    match usize::try_from(partial.rejected_spans) {
        Ok(0) | Err(_) => Ok(()),
        Ok(spans) => Err(ExportError::Rejected {
            spans,
            message: partial.error_message,
        }),
    }
}
