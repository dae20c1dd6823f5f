//! Access log line formats. Client input is escaped, so it cannot leave its field or line. A query
//! shows only the values of the `visible` parameters, if they are given.

use crate::telemetry::metrics::Direction;
use crate::telemetry::record::{EndReason, Record, RecordDetails, RequestHead};
use crate::telemetry::redact::{HIDDEN, redact_query};
use proxy_rules::snapshot::AccessLogConfig;
use serde::Serialize;
use std::borrow::Cow;
use std::io::Write;
use xds_api::traffic::JWT_PREFIX;

/// A buffer size that fits most lines.
const LINE_CAPACITY: usize = 512;
/// The placeholder for a missing value, as in Apache's logs.
const MISSING: &str = "-";

/// An incrementally written JSON object.
struct JsonObject<'a> {
    bytes: Vec<u8>,
    /// The only fields that [`Self::put`] writes. Empty means all.
    chosen: &'a [String],
}

impl JsonObject<'_> {
    fn put(&mut self, name: &str, value: impl Serialize) {
        if self.chosen.is_empty() || self.chosen.iter().any(|field| field == name) {
            self.write(name, value);
        }
    }

    fn write(&mut self, name: &str, value: impl Serialize) {
        if self.bytes.len() > 1 {
            self.bytes.push(b',');
        }
        // Serializing strings and numbers to memory cannot fail.
        serde_json::to_writer(&mut self.bytes, name).ok();
        self.bytes.push(b':');
        serde_json::to_writer(&mut self.bytes, &value).ok();
    }

    fn put_optional(&mut self, name: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.put(name, value);
        }
    }
}

fn redact<'a>(url: &'a str, visible: Option<&[String]>) -> Cow<'a, str> {
    visible.map_or(Cow::Borrowed(url), |visible| redact_query(url, visible))
}

/// Formats a record as one JSON object.
pub(super) fn json(record: &Record, details: &RecordDetails, config: &AccessLogConfig) -> Vec<u8> {
    let visible = config.logged_parameters.as_deref();
    let (client, request) = (&record.client, details.head.as_ref());
    let request_field =
        |field: fn(&RequestHead) -> &Option<Box<str>>| request.and_then(|r| field(r).as_ref());
    let mut line = JsonObject {
        bytes: Vec::with_capacity(LINE_CAPACITY),
        chosen: &config.fields,
    };
    line.bytes.push(b'{');
    line.put("time", format_args!("{:.3}", details.time));
    // A gateway's records are outbound too, but their peer is the client.
    let is_own_call = record.direction == Direction::Outbound && !record.is_ingress;
    if is_own_call {
        // Other fields mean the opposite end here, so no choice of fields omits this one.
        line.write("direction", "outbound");
    }
    line.put("service", &record.service);
    line.put("protocol", request.map_or("tcp", |r| r.protocol));
    line.put_optional("method", request.map(|r| &r.method));
    let path = request_field(|r| &r.path);
    line.put_optional("path", path.map(|path| redact(path, visible)));
    let host = request_field(|r| &r.host).map(|host| &**host);
    line.put_optional("host", host.or(record.host.as_deref()));
    line.put_optional("status", record.status.map(u16::from));
    line.put_optional("grpc_status", record.grpc_status);
    line.put_optional("reason", record.reason.map(EndReason::name));
    line.put_optional("route", record.route.as_ref());
    line.put_optional("backend", record.backend.as_ref());
    line.put_optional("policy", record.policy.as_ref());
    line.put_optional("audit", record.audit.as_ref());
    line.put_optional("client", client.address);
    let mut peer = client.identity.as_ref();
    if is_own_call {
        peer = record.server.identity.as_ref();
        // One unspecified address stands for all servers of an external service.
        let server = record.server.address.filter(|it| !it.ip().is_unspecified());
        line.put_optional("server", server);
        line.put("attempts", record.attempts);
    }
    line.put_optional("peer", peer);
    line.put("tls", peer.map_or("none", |_| "mesh"));
    line.put("bytes_in", details.received.get());
    line.put("bytes_out", details.sent.get());
    line.put("duration_ms", record.duration.as_millis());
    line.put_optional(
        "first_byte_ms",
        record.first_byte.map(|time| time.as_millis()),
    );
    line.put_optional("user_agent", request_field(|r| &r.user_agent));
    line.put_optional("request_id", request_field(|r| &r.request_id));
    line.put_optional("traceparent", request_field(|r| &r.traceparent));
    let values = request.iter().flat_map(|request| &request.logged_headers);
    for (header, value) in config.headers.iter().zip(values) {
        match value {
            Some(value) if header.is_hidden || value.contains(JWT_PREFIX) => {
                line.write(&header.field, HIDDEN)
            }
            // A value may be a URL, as in `referer`.
            Some(value) => line.write(&header.field, redact(value, visible)),
            None => {}
        }
    }
    line.bytes.extend(b"}\n");
    line.bytes
}

/// Formats a record in Apache's combined log format, with the client's identity as the user.
pub(super) fn apache(
    record: &Record,
    details: &RecordDetails,
    visible: Option<&[String]>,
) -> Vec<u8> {
    let (client, request) = (&record.client, details.head.as_ref());
    let mut line = Vec::with_capacity(LINE_CAPACITY);
    let peer = client.identity.as_deref().unwrap_or(MISSING);
    let time = details.time.strftime("%d/%b/%Y:%H:%M:%S +0000");
    // Writing to memory cannot fail.
    match client.address {
        Some(address) => write!(line, "{}", address.ip()).unwrap_or_default(),
        None => line.extend(MISSING.bytes()),
    }
    write!(line, " - {peer} [{time}] \"").ok();
    match request {
        Some(request) => {
            let path = request.path.as_deref().unwrap_or(MISSING);
            write!(line, "{} ", request.method).ok();
            push_escaped(&mut line, &redact(path, visible));
            write!(line, " {}\" ", request.protocol).ok();
        }
        None => write!(line, "CONNECT {} TCP\" ", record.service).unwrap_or_default(),
    }
    match record.status.map(u16::from) {
        Some(status) => write!(line, "{status} ").unwrap_or_default(),
        None => line.extend(b"- "),
    }
    write!(line, "{}", details.sent.get()).ok();
    let referer = request.and_then(|r| r.referer.as_deref());
    let referer = referer.map(|url| redact(url, visible));
    let user_agent = request.and_then(|r| r.user_agent.as_deref());
    for field in [referer.as_deref(), user_agent] {
        line.extend(b" \"");
        push_escaped(&mut line, field.unwrap_or(MISSING));
        line.push(b'"');
    }
    line.push(b'\n');
    line
}

/// Appends text, escaped for use inside double quotes.
fn push_escaped(line: &mut Vec<u8>, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => line.extend([b'\\', byte]),
            b'\t' => line.extend(b"\\t"),
            // Valid headers contain no other control characters, but do not rely on that.
            0..0x20 | 0x7f => write!(line, "\\x{byte:02x}").unwrap_or_default(),
            _ => line.push(byte),
        }
    }
}
