//! Properties of the OTLP export that the native proxy and Envoy's configuration share.

use std::time::Duration;

/// The `traceparent` of every export request. It is not sampled, so that the collector's sidecar
/// does not trace the export, which would produce more spans to export.
pub const EXPORT_TRACEPARENT: &str = "00-00000000000000000000000000000001-0000000000000001-00";

/// The timeout of an export request, which is OpenTelemetry's default.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
