#![allow(clippy::unwrap_used)]

use super::*;
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, Version};
use proptest::prelude::*;
use proxy_core::config::HttpLimits;
use std::collections::VecDeque;

fn request(head: &[u8]) -> Result<Head<http::request::Parts>, SyntaxError> {
    parse_request(&Bytes::copy_from_slice(head), &HttpLimits::default())
}

fn response(head: &str) -> Result<Head<http::response::Parts>, SyntaxError> {
    let head = Bytes::copy_from_slice(head.as_bytes());
    parse_response(&head, &Method::GET, &HttpLimits::default())
}

/// Decodes a chunked body that arrives in parts of `size` bytes, and encodes it again.
fn rechunk(body: &[u8], size: usize) -> Result<Vec<u8>, SyntaxError> {
    let mut decoder = BodyDecoder::new(Framing::Chunked);
    let (mut content, mut trailers) = (Vec::new(), None);
    for part in body.chunks(size) {
        let mut part = Bytes::copy_from_slice(part);
        while let Some(decoded) = decoder.decode(&mut part)? {
            match decoded {
                Decoded::Data(data) => content.extend(data),
                Decoded::Trailers(fields) => trailers = Some(fields),
            }
        }
    }
    decoder.close()?;
    let (mut encoder, mut out) = (BodyEncoder::new(Framing::Chunked), VecDeque::new());
    encoder.data(content.into(), &mut out).unwrap();
    encoder.end(trailers, &mut out).unwrap();
    Ok(out.into_iter().flatten().collect())
}

#[test]
fn a_request_head_is_encoded_as_it_was_received() {
    for head in [
        &b"GET / HTTP/1.1\r\nHost: a\r\nSOAPAction: x\r\n\r\n"[..],
        b"GET / HTTP/1.0\r\n\r\n",
        b"GET / HTTP/1.1\r\nCookie: a\r\nX: \r\ncookie: b\r\nx: 2\r\nCOOKIE: c\r\n\r\n",
        b"get /caf\xe9/`a`?q={\"a\":1}&b=<5>#top HTTP/1.1\r\n\r\n",
        b"GET HTTP://A.example HTTP/1.1\r\n\r\n",
        b"CONNECT a.example:443 HTTP/1.1\r\n\r\n",
        b"OPTIONS * HTTP/1.1\r\n\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: gzip, Chunked\r\nX: \xff\r\n\r\n",
        b"POST / HTTP/1.1\r\nCONTENT-LENGTH: 0\r\n\r\n",
    ] {
        let encoded = encode_request(request(head).unwrap().parts, Some(0)).unwrap();
        assert_eq!(encoded.parts, head);
    }
}

#[test]
fn a_response_head_is_encoded_as_it_was_received() {
    for head in [
        "HTTP/1.1 200 OK\r\nETag: x\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n",
        "HTTP/1.1 404 Nowhere to be found\r\nContent-Length: 1\r\n\r\n",
        "HTTP/1.1 599 \r\nContent-Length: 1\r\n\r\n",
        "HTTP/1.0 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\n",
        "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n",
        "HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n",
    ] {
        let (parts, to) = (
            response(head).unwrap().parts,
            (&Method::GET, Version::HTTP_11),
        );
        assert_eq!(encode_response(parts, None, to, true).unwrap().parts, head);
    }
}

#[test]
fn a_repeated_chunked_is_forwarded_once() {
    for (received, expected) in [
        ("chunked\r\nTransfer-Encoding: chunked", "chunked"),
        ("chunked, chunked", "chunked"),
        ("gzip, chunked, chunked", "gzip, chunked"),
    ] {
        let head = |codings| format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: {codings}\r\n\r\n");
        let parts = response(&head(received)).unwrap().parts;
        let encoded = encode_response(parts, None, (&Method::GET, Version::HTTP_11), true);
        assert_eq!(encoded.unwrap().parts, head(expected));
    }
}

#[test]
fn the_original_form_never_overrides_what_policies_have_seen() {
    let mut parts = request(b"GET /a?\" HTTP/1.1\r\nX-Gone: 1\r\nX-Kept: 2\r\n\r\n")
        .unwrap()
        .parts;
    parts.uri = "/b".parse().unwrap();
    parts.headers.remove("x-gone");
    parts.headers.insert("x-new", HeaderValue::from(3));
    let encoded = encode_request(parts, Some(0)).unwrap().parts;
    assert_eq!(encoded, "GET /b HTTP/1.1\r\nX-Kept: 2\r\nx-new: 3\r\n\r\n");

    let mut parts = request(b"GET /a HTTP/1.1\r\n\r\n").unwrap().parts;
    let forged = HeaderValue::from_static("/a# HTTP/1.0");
    parts.extensions.get_mut::<Verbatim>().unwrap().line = Some(forged);
    let encoded = encode_request(parts, Some(0)).unwrap().parts;
    assert_eq!(encoded, "GET /a HTTP/1.1\r\n\r\n");

    let mut parts = response("HTTP/1.1 200 Fine\r\n\r\n").unwrap().parts;
    parts.status = StatusCode::NO_CONTENT;
    let encoded = encode_response(parts, None, (&Method::GET, Version::HTTP_11), true);
    assert_eq!(encoded.unwrap().parts, "HTTP/1.1 204 No Content\r\n\r\n");
}

#[test]
fn requests_that_enable_smuggling_are_rejected() {
    use SyntaxError::{Field, Framing, StartLine};
    for (fields, expected) in [
        ("Content-Length: 1\r\nContent-Length: 2", Framing),
        ("Content-Length: +1", Framing),
        ("Content-Length: 0x1", Framing),
        ("Content-Length: 1 1", Framing),
        ("Content-Length:", Framing),
        ("Content-Length: 18446744073709551617", Framing),
        ("Transfer-Encoding: identity", Framing),
        ("Transfer-Encoding: chunked, gzip", Framing),
        ("Transfer-Encoding: xchunked", Framing),
        ("Transfer-Encoding: cow, chunked", Framing),
        (
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
            Framing,
        ),
        ("Transfer-Encoding:", Framing),
        ("Transfer-Encoding: \x0bchunked", Field),
        ("Transfer-Encoding : chunked", Field),
        (" Transfer-Encoding: chunked", Field),
        ("Transfer-Encoding:\r\n chunked", Field),
        ("X: a\rTransfer-Encoding: chunked", Field),
        ("X: a\0", Field),
        (": a", Field),
    ] {
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n");
        assert_eq!(request(head.as_bytes()).unwrap_err(), expected, "{fields}");
    }
    for (head, expected) in [
        ("POST / HTTP/1.0\r\nTransfer-Encoding: chunked", Framing),
        ("GET /a b HTTP/1.1", StartLine),
        ("GET /a\rb HTTP/1.1", StartLine),
        ("GET /a#\rb HTTP/1.1", StartLine),
        ("GET / HTTP/1.1 x", StartLine),
        ("GET /", StartLine),
    ] {
        let found = request(format!("{head}\r\n\r\n").as_bytes()).unwrap_err();
        assert_eq!(found, expected, "{head}");
    }
}

#[test]
fn request_with_two_framings_drops_its_length_and_keep_alive() {
    let head = b"POST / HTTP/1.1\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n";
    let head = request(head).unwrap();
    assert_eq!((head.framing, head.keep_alive), (Framing::Chunked, false));
    let encoded = encode_request(head.parts, None).unwrap().parts;
    assert_eq!(
        encoded,
        "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
    );
}

#[test]
fn chunks_are_decoded_however_they_arrive() {
    let body = b"3;a=\"b\"\r\nabc\r\n0A \r\n0123456789\r\n0\r\nX-Sum: 1\r\nHost: b\r\n\r\n";
    for size in 1..=body.len() {
        let expected = b"d\r\nabc0123456789\r\n0\r\nX-Sum: 1\r\n\r\n";
        assert_eq!(rechunk(body, size).unwrap(), expected, "in parts of {size}");
    }
}

#[test]
fn ambiguous_chunks_are_rejected() {
    let long = format!("1;{}\r\na\r\n", "x".repeat(20_000));
    for chunk in [
        "1\na\r\n",
        "1;x\ny\r\na\r\n",
        "1\r\na\n",
        "1\r\nab\r\n",
        "0x1\r\na\r\n",
        "-1\r\na\r\n",
        " 1\r\na\r\n",
        "1 1\r\na\r\n",
        "\r\n",
        "10000000000000001\r\na\r\n",
        &long,
    ] {
        let found = rechunk(format!("{chunk}0\r\n\r\n").as_bytes(), 7);
        assert_eq!(found, Err(SyntaxError::Chunk), "{chunk}");
    }
    assert_eq!(rechunk(b"1\r\na\r\n0\r\n", 7), Err(SyntaxError::Incomplete));
}

#[test]
fn trailers_are_limited() {
    let body = |size| format!("0\r\nX: {}\r\n\r\n", "a".repeat(size));
    assert!(rechunk(body(32_000).as_bytes(), 1_000).is_ok());
    let large = rechunk(body(33_000).as_bytes(), 1_000);
    assert_eq!(large, Err(SyntaxError::TooLarge));
}

#[test]
fn a_body_must_match_its_length() {
    let (mut encoder, mut out) = (BodyEncoder::new(Framing::Length(2)), VecDeque::new());
    assert_eq!(encoder.data("abc".into(), &mut out), Err(LengthMismatch));
    assert_eq!(encoder.end(None, &mut out), Err(LengthMismatch));
    assert!(out.is_empty());
}

proptest! {
    #[test]
    fn fields_keep_their_order_and_spelling_when_others_are_removed_and_added(
        names in prop::collection::vec("[abAB]{1,2}", 0..8),
        removed in "[ab]{1,2}",
    ) {
        let mut received = "GET / HTTP/1.1\r\n".to_owned();
        let mut expected = received.clone();
        for (number, name) in names.iter().enumerate() {
            let line = format!("{name}: {number}\r\n");
            received += &line;
            if !name.eq_ignore_ascii_case(&removed) {
                expected += &line;
            }
        }
        let mut parts = request((received + "\r\n").as_bytes()).unwrap().parts;
        parts.headers.remove(removed);
        parts.headers.insert("c", HeaderValue::from(9));
        let encoded = encode_request(parts, Some(0)).unwrap().parts;
        prop_assert_eq!(encoded, expected + "c: 9\r\n\r\n");
    }

    #[test]
    fn a_section_ends_at_its_first_empty_line(text in "[a\r\n]{0,24}", size in 1..8_usize) {
        let expected = (1..=text.len()).map(|end| &text[..end]).find(|start| {
            let start = format!("\n{start}");
            start.ends_with("\n\n") || start.ends_with("\n\r\n")
        });
        let mut reader = SectionReader::default();
        let found = text.as_bytes().chunks(size).find_map(|part| {
            reader.read(&mut Bytes::copy_from_slice(part), &HttpLimits::default()).unwrap()
        });
        prop_assert_eq!(found.as_deref(), expected.map(str::as_bytes));
    }
}
