//! The outcome of a span, and whether OpenTelemetry's conventions make it an error.

use super::attributes::SpanAttributes;
use crate::telemetry::metrics::is_grpc_server_error;
use http::StatusCode;
use xds_api::traffic::grpc_status_name;

/// How a request or one of its attempts ended.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpanOutcome {
    /// The HTTP status. `None` if there was no response.
    pub status: Option<StatusCode>,
    /// The gRPC status.
    pub grpc_status: Option<u32>,
    /// Why the exchange did not complete normally, as in the access log.
    pub reason: Option<&'static str>,
    /// Whether that reason is that the client did not wait.
    pub is_cancelled: bool,
}

impl SpanOutcome {
    /// Adds the outcome's attributes, and returns whether it is an error.
    pub(super) fn describe(&self, is_server: bool, attributes: &mut SpanAttributes) -> bool {
        if let Some(status) = self.status {
            attributes.add_number("http.response.status_code", status.as_u16());
        }
        if let Some(status) = self.grpc_status {
            attributes.add_text("rpc.response.status_code", grpc_status_name(status));
        }
        attributes.add_text("maille.reason", self.reason.unwrap_or_default());
        let error = self.error_type(is_server);
        attributes.add_text("error.type", error.unwrap_or_default());
        error.is_some()
    }

    /// Returns `error.type`. A status that blames the client is an error only on a client span, and
    /// a cancellation before the deadline on neither.
    fn error_type(&self, is_server: bool) -> Option<&str> {
        let is_error = |status: &&StatusCode| status.is_client_error() || status.is_server_error();
        let http = self.status.as_ref().filter(is_error);
        let is_failure = |&it: &u32| it != 0 && (!self.is_cancelled || is_grpc_server_error(it));
        let grpc = self.grpc_status.filter(is_failure);
        let blames_client = http.is_some_and(StatusCode::is_client_error)
            || grpc.is_some_and(|status| !is_grpc_server_error(status));
        if is_server && blames_client {
            return None;
        }
        let reason = self.reason.filter(|_| !self.is_cancelled);
        let named: Option<&str> = reason.or(grpc.map(grpc_status_name));
        named.or(http.map(StatusCode::as_str))
    }
}
