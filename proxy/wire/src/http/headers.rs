//! Header manipulation: hop-by-hop headers, forged client identities and gRPC headers.

use crate::h1_syntax::tokens;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use xds_api::other_meshes::linkerd::CLIENT_ID_HEADER;

const XFCC: &str = "x-forwarded-client-cert";
/// The client's identity from its verified certificate (Envoy's XFCC).
pub const FORWARDED_CLIENT_CERT: HeaderName = HeaderName::from_static(XFCC);
/// The client's identity in Linkerd's format. Applications that ran in Linkerd authorize by it.
pub const LINKERD_CLIENT_ID: HeaderName = HeaderName::from_static(CLIENT_ID_HEADER);
pub(super) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");
const TRAILERS: HeaderValue = HeaderValue::from_static("trailers");

/// Removes hop-by-hop headers (RFC 9110 §7.6.1). Keeps `te: trailers`, which signals that the
/// client accepts trailers.
pub fn strip_hop_by_hop(headers: &mut HeaderMap) {
    // Most messages have none, and one scan costs less than a lookup for each.
    if !headers.iter().any(is_hop_by_hop) {
        return;
    }
    if headers.contains_key(CONNECTION) {
        strip_connection_options(headers);
    }
    if headers.remove(TRANSFER_ENCODING).is_some() {
        // `Transfer-Encoding` overrides the length, which may be wrong (RFC 9112 §6.3).
        headers.remove(CONTENT_LENGTH);
    }
    headers.remove(UPGRADE);
    headers.remove(KEEP_ALIVE);
    headers.remove(PROXY_CONNECTION);
    if let Some(te) = headers.get(TE)
        && te != TRAILERS
    {
        let trailers = te.to_str().is_ok_and(|te| {
            te.split(',')
                .any(|token| token.trim().eq_ignore_ascii_case("trailers"))
        });
        headers.remove(TE);
        if trailers {
            headers.insert(TE, TRAILERS);
        }
    }
}

fn is_hop_by_hop((name, value): (&HeaderName, &HeaderValue)) -> bool {
    match name.as_str() {
        "connection" | "transfer-encoding" | "upgrade" | "keep-alive" | "proxy-connection" => true,
        "te" => value != "trailers",
        _ => false,
    }
}

/// Removes client-supplied identity headers, and a `Trailer` header that announces one. Some
/// servers merge trailers into headers.
pub fn strip_identity_headers(headers: &mut HeaderMap) {
    let forged = headers.keys().filter(|name| is_identity_header(name));
    let forged: Vec<HeaderName> = forged.cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    if listed_names(headers, TRAILER).any(|name| is_identity_header(&name)) {
        headers.remove(TRAILER);
    }
}

/// Matches every spelling of an identity header. CGI-style servers (WSGI, Rack) treat `_` in a name
/// as `-`, and lighttpd does so for every non-alphanumeric character.
fn is_identity_header(name: &HeaderName) -> bool {
    let normalize = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            byte
        } else {
            b'-'
        }
    };
    let name = name.as_str();
    let spells = |expected: &str| {
        name.len() == expected.len() && name.bytes().map(normalize).eq(expected.bytes())
    };
    spells(XFCC) || spells(CLIENT_ID_HEADER)
}

/// Removes hop-by-hop headers from a response. A 101 keeps its `Upgrade` header.
pub fn strip_response_hop_by_hop<B>(response: &mut Response<B>) {
    let protocol = (response.status() == StatusCode::SWITCHING_PROTOCOLS)
        .then(|| response.headers_mut().remove(UPGRADE))
        .flatten();
    strip_hop_by_hop(response.headers_mut());
    if let Some(protocol) = protocol {
        response.headers_mut().insert(UPGRADE, protocol);
    }
}

fn strip_connection_options(headers: &mut HeaderMap) {
    let names: Vec<HeaderName> = listed_names(headers, CONNECTION)
        // HTTP/1 sends `te: trailers` with `Connection: te`, and it must be forwarded.
        .filter(|name| *name != TE)
        .collect();
    for name in names {
        headers.remove(name);
    }
    headers.remove(CONNECTION);
}

/// Returns the header names that the `list` header contains.
fn listed_names(headers: &HeaderMap, list: HeaderName) -> impl Iterator<Item = HeaderName> {
    tokens(headers, list).filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok())
}

/// Joins the fields into which HTTP/2 may split a `Cookie` header (RFC 9113 §8.2.3).
pub(super) fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(headers, COOKIE, b"; ");
    }
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let values = headers.get_all(&name).iter().map(HeaderValue::as_bytes);
    if let Ok(joined) = HeaderValue::from_bytes(&values.collect::<Vec<_>>().join(separator)) {
        headers.insert(name, joined);
    }
}

/// Returns whether the content type is gRPC, in which case errors are reported as gRPC statuses.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| {
        let rest = value.as_bytes().strip_prefix(b"application/grpc");
        rest.is_some_and(|rest| rest.first().is_none_or(|next| matches!(next, b'+' | b';')))
    })
}

/// Parses the gRPC status in headers or trailers.
pub fn grpc_status(headers: &HeaderMap) -> Option<u32> {
    headers.get(GRPC_STATUS)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| {
            (
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            )
        };
        let mut map = HeaderMap::new();
        for (name, value) in lines.iter().map(parse) {
            map.append(name, value);
        }
        map
    }

    #[track_caller]
    fn check(before: &[(&str, &str)], after: &[(&str, &str)]) {
        let mut map = headers(before);
        strip_hop_by_hop(&mut map);
        assert_eq!(map, headers(after));
    }

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        check(
            &[("host", "a"), ("accept", "*/*")],
            &[("host", "a"), ("accept", "*/*")],
        );
        check(
            &[
                ("connection", "keep-alive, X-Hop"),
                ("x-hop", "1"),
                ("x-end", "2"),
            ],
            &[("x-end", "2")],
        );
        check(
            &[("connection", "close"), ("connection", "x-a"), ("x-a", "1")],
            &[],
        );
        check(
            &[("transfer-encoding", "chunked"), ("trailer", "x")],
            &[("trailer", "x")],
        );
        check(
            &[("content-length", "9"), ("transfer-encoding", "chunked")],
            &[],
        );
        check(&[("connection", "upgrade"), ("upgrade", "websocket")], &[]);
        check(
            &[("keep-alive", "timeout=5"), ("proxy-connection", "close")],
            &[],
        );
        check(&[("te", "trailers")], &[("te", "trailers")]);
        check(&[("connection", "te"), ("te", "gzip, Trailers;q=0.5")], &[]);
        check(
            &[("connection", "te"), ("te", "gzip, trailers")],
            &[("te", "trailers")],
        );
    }

    #[test]
    fn forged_identity_headers_are_stripped() {
        let mut map = headers(&[
            ("x-forwarded-client-cert", "URI=a"),
            ("X_Forwarded_Client_Cert", "URI=b"),
            ("x-forwarded_client-cert", "URI=c"),
            ("x.forwarded.client!cert", "URI=d"),
            ("l5d-client-id", "a"),
            ("l5d-client-id", "b"),
            ("L5d_Client.Id", "c"),
            ("x-forwarded-client-certs", "kept"),
            ("x-forwarded-for", "kept"),
        ]);
        strip_identity_headers(&mut map);
        let retained = [
            ("x-forwarded-client-certs", "kept"),
            ("x-forwarded-for", "kept"),
        ];
        assert_eq!(map, headers(&retained));
    }

    #[test]
    fn announced_identity_trailer_is_stripped() {
        let check = |announced: &str, retained: bool| {
            let mut map = headers(&[("trailer", "x-sum"), ("trailer", announced)]);
            strip_identity_headers(&mut map);
            assert_eq!(map.contains_key(TRAILER), retained, "{announced}");
        };
        check("x-time, X-Forwarded_Client-Cert", false);
        check("l5d_client_id", false);
        check("x-time, x-forwarded-for", true);
    }

    #[test]
    fn grpc_is_detected_by_content_type() {
        let grpc = |value: &str| is_grpc(&headers(&[("content-type", value)]));
        assert!(
            grpc("application/grpc")
                && grpc("application/grpc+proto")
                && grpc("application/grpc;x")
        );
        assert!(
            !grpc("application/grpc-web") && !grpc("text/plain") && !is_grpc(&HeaderMap::new())
        );
    }
}
