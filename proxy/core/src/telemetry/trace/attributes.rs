//! Span names and attributes, as OpenTelemetry's semantic conventions for HTTP and RPC define them.

use http::header::{HOST, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Version};
use xds_api::opentelemetry::proto::common::v1::{AnyValue, KeyValue, any_value::Value};

/// The length at which values are cut off. Clients choose paths and headers, and spans are queued.
const MAX_VALUE_BYTES: usize = 512;
/// The value for a method that is not well known, which keeps span names few.
const OTHER: &str = "_OTHER";
const KNOWN_METHODS: [&str; 10] = [
    "CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE",
];

/// Builds an attribute with a string value.
pub fn string_attribute(key: &str, text: &str) -> KeyValue {
    let text = &text[..text.floor_char_boundary(MAX_VALUE_BYTES)];
    attribute(key, Value::StringValue(text.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
    }
}

/// The attributes of a span.
#[derive(Debug, Clone, Default)]
pub(super) struct SpanAttributes(pub(super) Vec<KeyValue>);

impl SpanAttributes {
    /// Adds a string, unless it is empty.
    pub(super) fn add_text(&mut self, key: &str, text: &str) {
        if !text.is_empty() {
            self.0.push(string_attribute(key, text));
        }
    }

    pub(super) fn add_number(&mut self, key: &str, number: impl Into<i64>) {
        self.0.push(attribute(key, Value::IntValue(number.into())));
    }

    /// Adds the method, and returns the span's name.
    pub(super) fn add_method(&mut self, head: &Parts, is_grpc: bool) -> String {
        let method = known_method(&head.method);
        self.add_text("http.request.method", method.unwrap_or(OTHER));
        if method.is_none() {
            self.add_text("http.request.method_original", head.method.as_str());
        }
        if !is_grpc {
            return method.unwrap_or("HTTP").to_owned();
        }
        let method = grpc_method(head.uri.path());
        self.add_text("rpc.system.name", "grpc");
        self.add_text("rpc.method", method.unwrap_or(OTHER));
        method.unwrap_or("grpc").to_owned()
    }

    /// Adds the target of a server span, without the query, which may be secret.
    pub(super) fn add_server_target(&mut self, head: &Parts, is_tls: bool) {
        let (scheme, port) = if is_tls { ("https", 443) } else { ("http", 80) };
        self.add_authority(head, port);
        self.add_text("url.scheme", scheme);
        self.add_text("url.path", head.uri.path());
        if let Some(agent) = head.headers.get(USER_AGENT) {
            let agent = String::from_utf8_lossy(agent.as_bytes());
            self.add_text("user_agent.original", &agent);
        }
    }

    /// Adds the target of a client span, without the query and the user information.
    pub(super) fn add_client_target(&mut self, head: &Parts) {
        let authority = self.add_authority(head, 80);
        let host = authority.as_ref().map_or("", Authority::host);
        let port = authority.as_ref().and_then(Authority::port_u16);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        self.add_text(
            "url.full",
            &format!("http://{host}{port}{}", head.uri.path()),
        );
    }

    fn add_authority(&mut self, head: &Parts, default_port: u16) -> Option<Authority> {
        self.add_text("network.protocol.version", protocol_version(head.version));
        let authority = authority(head).filter(|it| !it.host().is_empty())?;
        self.add_text("server.address", authority.host().trim_matches(['[', ']']));
        self.add_number("server.port", authority.port_u16().unwrap_or(default_port));
        Some(authority)
    }
}

fn known_method(method: &Method) -> Option<&str> {
    Some(method.as_str()).filter(|name| KNOWN_METHODS.contains(name))
}

/// Returns `<service>/<method>` if the path has that form.
fn grpc_method(path: &str) -> Option<&str> {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.'))
    };
    let qualified = path.strip_prefix('/')?;
    let (service, method) = qualified.split_once('/')?;
    let is_valid = qualified.len() <= MAX_VALUE_BYTES && is_name(service) && is_name(method);
    is_valid.then_some(qualified)
}

fn authority(head: &Parts) -> Option<Authority> {
    let from_header = || Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok();
    head.uri.authority().cloned().or_else(from_header)
}

fn protocol_version(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    }
}
