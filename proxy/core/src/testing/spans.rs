//! Test helpers for tracing.

use super::OUT;
use proxy_rules::snapshot::MILLION;
use proxy_rules::snapshot::TracingConfig;
use xds_api::opentelemetry::proto::common::v1::any_value::Value;
use xds_api::opentelemetry::proto::trace::v1::Span;

/// Returns a config that samples every request, with the fixture's service as the collector.
pub fn tracing_config() -> TracingConfig {
    TracingConfig {
        authority: "collector.test".to_owned(),
        http_path: None,
        headers_id: None,
        collector: OUT.into(),
        sampled_per_million: MILLION,
        resource: [("service.name".to_owned(), "web".to_owned())].into(),
    }
}

/// Returns an attribute of a span as text, which is empty if the span lacks it.
pub fn attribute(span: &Span, key: &str) -> String {
    let found = span.attributes.iter().find(|it| it.key == key);
    match found.and_then(|it| it.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        None => String::new(),
    }
}
