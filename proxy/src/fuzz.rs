//! Fuzz targets for the proxy's own parsers. Each panics if a parser does, or breaks an invariant.

use bytes::Bytes;
use http::{HeaderMap, Method, Version};
use proxy_core::config::HttpLimits;
use proxy_rules::password::Users;
use proxy_wire::detect;
use proxy_wire::h1_syntax::{
    BodyDecoder, BodyEncoder, Decoded, Framing, SectionReader, SyntaxError, encode_request,
    encode_response, parse_request, parse_response,
};
use proxy_wire::tcp::FirstLine;
use proxy_wire::transport::{FrameHeader, FrameScanner};
use std::collections::VecDeque;
use xds_api::htpasswd::PasswordHash;

/// A function that accepts any input.
pub type Target = fn(&[u8]);

/// The targets, by the names of their directories in `fuzz/seeds`.
pub const TARGETS: [(&str, Target); 8] = [
    ("http1_request", http1_request),
    ("http1_response", http1_response),
    ("detection", detection),
    ("dns", dns),
    ("envoy_stats", envoy_stats),
    ("trace_context", trace_context),
    ("htpasswd", htpasswd),
    ("hpack_repair", proxy_wire::transport::check_repair),
];

/// Small, so that the fuzzer reaches them.
const LIMITS: HttpLimits = HttpLimits {
    max_header_bytes: 1_000,
    max_headers: 30,
    max_concurrent_streams: 1,
    unreachable_timeout: None,
};

/// Checks that a forwarded request parses to the same request, with no trailing bytes.
fn http1_request(input: &[u8]) {
    let Some((section, rest)) = split_head(input, &LIMITS) else {
        return;
    };
    let Ok(head) = parse_request(&section, &LIMITS) else {
        return;
    };
    proxy_rules::matcher::RequestPath::parse(head.parts.uri.path());
    let encoded = encode_request(head.parts.clone(), Some(0));
    let encoded = encoded.expect("a request that was parsed can be encoded");
    let reparsed = parse_request(&complete_head(&encoded.parts), &HttpLimits::default());
    let (reparsed, parts) = (
        reparsed.expect("an encoded request can be parsed"),
        head.parts,
    );
    assert_eq!(reparsed.parts.method, parts.method);
    assert_eq!(reparsed.parts.uri, parts.uri);
    assert_eq!(reparsed.parts.headers, parts.headers);
    assert_eq!([reparsed.framing, encoded.framing], [head.framing; 2]);
    check_body(head.framing, &rest);
}

/// Checks that a forwarded response parses to the same status and framing.
fn http1_response(input: &[u8]) {
    let Some((section, rest)) = split_head(input, &LIMITS) else {
        return;
    };
    for method in [Method::GET, Method::HEAD, Method::CONNECT] {
        let Ok(head) = parse_response(&section, &method, &LIMITS) else {
            continue;
        };
        let encoded = encode_response(head.parts.clone(), None, (&method, Version::HTTP_11), true);
        let encoded = encoded.expect("a response that was parsed can be encoded");
        let reparsed = parse_response(
            &complete_head(&encoded.parts),
            &method,
            &HttpLimits::default(),
        );
        let reparsed = reparsed.expect("an encoded response can be parsed");
        assert_eq!(reparsed.parts.status, head.parts.status);
        assert_eq!([reparsed.framing, encoded.framing], [head.framing; 2]);
        check_body(head.framing, &rest);
    }
}

fn split_head(input: &[u8], limits: &HttpLimits) -> Option<(Bytes, Bytes)> {
    let mut input = Bytes::copy_from_slice(input);
    let section = SectionReader::default().read(&mut input, limits).ok()??;
    Some((section, input))
}

fn complete_head(encoded: &[u8]) -> Bytes {
    let split = split_head(encoded, &HttpLimits::default());
    let (section, rest) = split.expect("an encoded head ends with an empty line");
    assert!(rest.is_empty());
    section
}

/// Checks that decoding is independent of chunking, and that encoding preserves the content.
fn check_body(framing: Framing, input: &[u8]) {
    let unsplit = decode(framing, input, usize::MAX);
    assert_eq!(unsplit, decode(framing, input, 3));
    let Ok((content, trailers, _)) = unsplit else {
        return;
    };
    let (mut encoder, mut out) = (BodyEncoder::new(framing), VecDeque::new());
    assert_eq!(encoder.data(content.clone().into(), &mut out), Ok(()));
    assert_eq!(encoder.end(trailers, &mut out), Ok(()));
    let out: Vec<u8> = out.into_iter().flatten().collect();
    let reparsed = decode(framing, &out, usize::MAX);
    let reparsed = reparsed.map(|(content, _, unused)| (content, unused));
    assert_eq!(reparsed, Ok((content, 0)));
}

/// Returns the content, the trailers, and the number of bytes after the body.
fn decode(
    framing: Framing,
    input: &[u8],
    size: usize,
) -> Result<(Vec<u8>, Option<HeaderMap>, usize), SyntaxError> {
    let mut decoder = BodyDecoder::new(framing);
    let (mut content, mut trailers, mut unused) = (Vec::new(), None, 0);
    for part in input.chunks(size) {
        let mut part = Bytes::copy_from_slice(part);
        while let Some(decoded) = decoder.decode(&mut part)? {
            match decoded {
                Decoded::Data(data) => content.extend(data),
                Decoded::Trailers(fields) => trailers = Some(fields),
            }
        }
        unused += part.len();
    }
    decoder.close()?;
    Ok((content, trailers, unused))
}

/// Exercises every parser that inspects a connection's bytes without consuming them.
fn detection(input: &[u8]) {
    // Bytes that are forwarded before the protocol is known never contain a request line.
    if detect::detect(input).is_none() && detect::may_forward(input) {
        let mut line = FirstLine::EMPTY;
        assert!(line.check(input).is_ok());
    }
    detect::sni::parse_sni(input);
    let mut scanner = FrameScanner::of_client();
    let in_parts: u32 = input
        .chunks(5)
        .map(|part| scanner.count(part, FrameHeader::is_ping))
        .sum();
    assert_eq!(
        in_parts,
        FrameScanner::of_client().count(input, FrameHeader::is_ping)
    );
}

fn dns(input: &[u8]) {
    if let Ok(parsed) = crate::servers::dns::message::parse_query(input) {
        parsed.target();
    }
    let (query, response) = input.split_at(input.len() / 2);
    proxy_core::util::dns_client::is_response_to(query, response);
}

fn envoy_stats(input: &[u8]) {
    use proxy_core::telemetry::metrics::{Metrics, parse_envoy_stats};
    parse_envoy_stats(&String::from_utf8_lossy(input), &Metrics::new());
}

/// Checks that the trace context of a forwarded request is the one that the proxy intended.
fn trace_context(input: &[u8]) {
    let Some((section, _)) = split_head(input, &LIMITS) else {
        return;
    };
    if let Ok(head) = parse_request(&section, &LIMITS) {
        proxy_core::telemetry::trace::check_round_trip(head.parts.headers);
    }
}

/// Checks that each user of an accepted file has a line, and that a cheap hash can be verified.
fn htpasswd(input: &[u8]) {
    let Ok(hashes) = xds_api::htpasswd::parse(input) else {
        return;
    };
    assert!(
        hashes
            .keys()
            .all(|it| !it.is_empty() && !it.contains(&b':'))
    );
    let users = Users::parse(input).expect("a proxy accepts each file that a controller accepts");
    for (name, hash) in &hashes {
        if matches!(hash, PasswordHash::Md5 { .. } | PasswordHash::Sha1 { .. }) {
            assert!(!users.verify(name, b"a password of no seed"));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_target_accepts_its_seeds() {
        for (name, target) in TARGETS {
            let seeds = format!("{}/fuzz/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
            let seeds: Vec<_> = std::fs::read_dir(seeds).unwrap().collect();
            assert!(!seeds.is_empty(), "{name}");
            for seed in seeds {
                target(&std::fs::read(seed.unwrap().path()).unwrap());
            }
        }
    }
}
