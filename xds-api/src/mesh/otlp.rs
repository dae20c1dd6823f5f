//! Properties of the OTLP export that the native proxy and Envoy's configuration share.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::util::text;

/// The `traceparent` of every export request. It is not sampled, so that the collector's sidecar
/// does not trace the export, which would produce more spans to export.
pub const EXPORT_TRACEPARENT: &str = "00-00000000000000000000000000000001-0000000000000001-00";

/// The timeout of an export request, which is OpenTelemetry's default.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The start of a `Tracing.headers_id`, which tells it from the ID of a private key.
pub const HEADERS_ID_PREFIX: &str = "headers-";

/// The size limit of a list of headers. It fits several long tokens.
const MAX_HEADERS_BYTES: usize = 8 << 10;
/// The headers that the exporter or the connection sets.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "te",
    "traceparent",
    "transfer-encoding",
];

/// Parses headers in the format of `OTEL_EXPORTER_OTLP_HEADERS`: `name=value` pairs with
/// percent-encoded values, separated by commas or lines.
///
/// # Errors
///
/// Returns a constant message, which cannot quote a credential.
pub fn parse_headers(file: &[u8]) -> Result<HeaderMap, &'static str> {
    const INVALID: &str = "`otlp-headers` must hold `name=value` pairs, separated by commas";
    if file.len() > MAX_HEADERS_BYTES {
        return Err("`otlp-headers` is longer than 8 KiB; shorten it");
    }
    let text = text::decode(file).map_err(|_| "`otlp-headers` is not text; save it as UTF-8")?;
    let pairs = text.split([',', '\n']);
    let mut headers = HeaderMap::new();
    for pair in pairs.map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or(INVALID)?;
        let name = HeaderName::try_from(name.trim()).map_err(|_| INVALID)?;
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err("`otlp-headers` names a header that the exporter sets itself; remove it");
        }
        let value: Vec<u8> = percent_encoding::percent_decode_str(value.trim()).collect();
        let mut value = HeaderValue::try_from(value).map_err(|_| INVALID)?;
        value.set_sensitive(true);
        headers.append(name, value);
    }
    if headers.is_empty() {
        return Err(INVALID);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_people_write_them() {
        let check = |text: &str, expected: Option<&str>| {
            let actual = parse_headers(text.as_bytes()).ok().map(|headers| {
                let line = |(name, value): (&HeaderName, &HeaderValue)| {
                    format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))
                };
                headers.iter().map(line).collect::<Vec<_>>().join("; ")
            });
            assert_eq!(actual.as_deref(), expected, "{text:?}");
        };
        check(
            "Authorization=Basic%20YTpi==",
            Some("authorization: Basic YTpi=="),
        );
        check(
            "\u{feff}a = b c, d=e\r\nf=g\r\n",
            Some("a: b c; d: e; f: g"),
        );
        for invalid in ["", "a: b", "a=%0d%0ab", "host=a", &"a=b,".repeat(3_000)] {
            check(invalid, None);
        }
    }
}
