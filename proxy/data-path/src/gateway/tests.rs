//! Tests of the edge's pure steps. The tests in `tests/` cover the gateway as a whole.
#![allow(clippy::unwrap_used)]

use super::bindings::origin;
use super::flood::FloodDetector;
use super::forwarded::{ForwardedHeaders, TrustedProxies};
use super::headers::sanitize_response;
use super::limits::ConnectionLimiter;
use super::path::{LenientPath, normalize_target, preserved_target};
use super::proxy_protocol::{self, ProxyHeader};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use http_body_util::BodyExt;
use proxy_wire::http::{Failure, ResponseStyle};
use std::sync::Arc;

#[test]
fn targets_are_normalized_or_rejected() {
    let cases = [
        ("/a/b?q=/../%61", Some("/a/b?q=/../%61")),
        ("http://a.example/b?q", Some("/b?q")),
        ("http://a.example?q", Some("/?q")),
        ("//a///b/", Some("/a/b/")),
        ("/a/./b/../c?q", Some("/a/c?q")),
        ("/../..", Some("/")),
        ("/a/b/..", Some("/a/")),
        ("/.well-known/a", Some("/.well-known/a")),
        ("/a/%2e%2E/%61dmin", Some("/admin")),
        ("/a%2fb%20%252e", Some("/a%2Fb%20%252e")),
        ("/%%32%65", None),
        ("/a%00", None),
        ("/a\\b", None),
        ("*", None),
    ];
    for (target, expected) in cases {
        let uri = Uri::try_from(target).unwrap();
        let normalized = normalize_target(&uri).map(|uri| uri.to_string());
        assert_eq!(normalized.as_deref(), expected, "{target}");
    }
}

#[test]
fn lenient_servers_split_at_encoded_slashes_and_drop_parameters() {
    let other = |path: &str| LenientPath::Other(path.to_owned());
    let cases = [
        ("/a%20b", LenientPath::Same),
        ("/admin%2Fkeys", other("/admin/keys")),
        ("/%5Cadmin;v=1/keys/", other("/admin/keys/")),
        ("/public/..%2Fadmin", LenientPath::Traversal),
        ("/public/..;/admin", LenientPath::Traversal),
    ];
    for (path, expected) in cases {
        assert_eq!(LenientPath::of(path), expected, "{path}");
    }
}

#[test]
fn hosts_are_normalized_or_rejected() {
    let cases = [
        ("Shop.Example.:8443", Some("shop.example:8443")),
        ("10.0.0.1:", Some("10.0.0.1")),
        ("[::1]:80", Some("[::1]:80")),
        ("[::1]", Some("[::1]")),
        ("", None),
        ("a..example", None),
        ("user@a.example", None),
        ("*.example", None),
        ("a.example:65536", None),
    ];
    for (authority, expected) in cases {
        let host = super::host::normalize(authority.as_bytes());
        let header = host.as_ref().map(|host| host.header.to_str().unwrap());
        assert_eq!(header, expected, "{authority}");
    }
}

/// Checks the headers that a backend gets, as sorted `name: value` lines.
#[track_caller]
fn check_forwarded(hops: u32, networks: &[&str], expected: &[&str]) {
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("x-forwarded-for", "192.0.2.66, 192.0.2.7"),
        ("x-forwarded-proto", "https"),
        ("x_forwarded_for", "192.0.2.66"),
        ("forwarded", "for=192.0.2.66"),
        ("x-forwarded-client-cert", "URI=spiffe://forged"),
        ("l5d-dst-override", "vault"),
        ("maille_port", "22"),
        ("proxy", "http://192.0.2.66"),
    ] {
        let name = HeaderName::from_static(name);
        headers.insert(name, HeaderValue::from_static(value));
    }
    let host = HeaderValue::from_static("a.example");
    let forwarded = ForwardedHeaders::new([10, 0, 0, 1].into(), origin(80, false), &host);
    let networks: Vec<_> = networks.iter().map(|it| it.parse().unwrap()).collect();
    forwarded.apply(
        &mut headers,
        TrustedProxies {
            hops,
            networks: &networks,
        },
    );
    let lines = headers.iter();
    let lines = lines.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    assert_eq!(lines, expected);
}

#[test]
fn only_trusted_proxies_can_name_the_client() {
    let untrusted = [
        "forwarded: for=10.0.0.1;host=\"a.example\";proto=http",
        "x-forwarded-for: 10.0.0.1",
        "x-forwarded-host: a.example",
        "x-forwarded-port: 80",
        "x-forwarded-proto: http",
    ];
    let trusted = [
        "forwarded: for=192.0.2.7;host=\"a.example\";proto=https",
        "x-forwarded-for: 192.0.2.7, 10.0.0.1",
        "x-forwarded-host: a.example",
        "x-forwarded-port: 443",
        "x-forwarded-proto: https",
    ];
    check_forwarded(0, &[], &untrusted);
    check_forwarded(1, &[], &trusted);
    check_forwarded(3, &[], &untrusted);
    check_forwarded(0, &["10.0.0.0/8"], &trusted);
    check_forwarded(1, &["10.0.0.0/8", "192.0.2.7/32"], &trusted);
    check_forwarded(1, &["192.0.2.0/24"], &untrusted);
    let mut two_proxies = trusted;
    two_proxies[0] = "forwarded: for=192.0.2.66;host=\"a.example\";proto=https";
    two_proxies[1] = "x-forwarded-for: 192.0.2.66, 192.0.2.7, 10.0.0.1";
    check_forwarded(0, &["10.0.0.0/8", "192.0.2.7/32"], &two_proxies);
}

#[test]
fn only_a_path_that_selects_the_same_handler_is_preserved() {
    for (target, is_preserved) in [
        ("/bucket//key?q", true),
        ("/bucket/a%7eb%2f", true),
        ("/admin/../public", false),
        ("/admin/%2e%2E/public", false),
        ("//public/admin", false),
    ] {
        let uri = Uri::try_from(target).unwrap();
        let preserved = preserved_target(&uri, &normalize_target(&uri).unwrap());
        let original = preserved.map(|it| it.original.to_string());
        assert_eq!(original.as_deref(), is_preserved.then_some(target));
    }
}

#[tokio::test]
async fn a_failure_reveals_only_its_status() {
    let mut response = Failure::NoEndpoint.response(ResponseStyle::default());
    sanitize_response(&mut response);
    assert!(!response.headers().contains_key("maille-error"));
    assert_eq!(response.headers()["content-length"], "20");
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body, "Service Unavailable\n");
}

#[test]
fn proxy_headers_are_parsed_only_when_complete() {
    let v1: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 4000 443\r\n";
    let v2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x0a\0\0\x01\x0f\xa0\x01\xbb";
    for header in [v1, v2] {
        for length in 1..header.len() {
            assert_eq!(proxy_protocol::parse(&header[..length]), None, "{length}");
        }
        let expected = ProxyHeader::Valid {
            source: "192.0.2.7:4000".parse().ok(),
            length: header.len(),
        };
        let connection = [header, b"GET /".as_slice()].concat();
        assert_eq!(proxy_protocol::parse(&connection), Some(expected));
    }
    for request in ["GET / HTTP/1.1\r\n", "POST / HTTP/1.1\r\n"] {
        let parsed = proxy_protocol::parse(request.as_bytes());
        assert_eq!(parsed, Some(ProxyHeader::Invalid), "{request}");
    }
}

#[test]
fn control_frames_are_a_flood_unless_responses_earn_them() {
    let reset = [0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8];
    let floods = |responses_per_reset: u32| {
        let mut detector = FloodDetector::new();
        detector.is_flood(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 0);
        (0..5_000_u32).any(|count| detector.is_flood(&reset, count * responses_per_reset))
    };
    assert!(floods(0));
    assert!(!floods(1));
}

#[test]
fn connections_are_limited_in_total_and_for_each_network() {
    let limiter = Arc::new(ConnectionLimiter::default());
    let (mut first, mut second) = (limiter.acquire(2).unwrap(), limiter.acquire(2).unwrap());
    assert!(limiter.acquire(2).is_none());
    assert!(first.assign("2001:db8::1".parse().unwrap(), 1));
    assert!(!second.assign("2001:db8::2".parse().unwrap(), 1));
    drop((first, second));
    let mut third = limiter.acquire(1).unwrap();
    assert!(third.assign("2001:db8::3".parse().unwrap(), 1));
}
