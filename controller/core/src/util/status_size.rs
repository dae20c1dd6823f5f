//! Keeps a gRPC status within the client's limit for headers.
//!
//! A status travels in headers or trailers, and its text may quote input of any length. hyper
//! accepts 16 KiB of headers. Beyond that, a client sees only a protocol error, and takes the
//! controller for unreachable.

use http::HeaderMap;
use http_body_util::BodyExt;
use tonic::Status;
use tonic::body::Body;

/// The limit on a status's message, after percent-encoding.
const MAX_MESSAGE_BYTES: usize = 4 << 10;
/// The limit on a status's details, before base64. With the message, they leave 1 KiB for the other
/// headers.
pub const MAX_DETAILS_BYTES: usize = 8 << 10;

const MESSAGE_HEADER: &str = "grpc-message";
const DETAILS_HEADER: &str = "grpc-status-details-bin";
const ELLIPSIS: char = '…';

/// Shortens a response's status, in its headers or in the trailers of its stream.
pub(crate) fn limit_status(mut response: http::Response<Body>) -> http::Response<Body> {
    limit_headers(response.headers_mut());
    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                limit_headers(trailers);
            }
            frame
        }))
    })
}

fn limit_headers(headers: &mut HeaderMap) {
    let length = |name: &str| headers.get(name).map_or(0, |value| value.len());
    let has_long_message = length(MESSAGE_HEADER) > MAX_MESSAGE_BYTES;
    // A part of the details could not be decoded.
    if length(DETAILS_HEADER) > MAX_DETAILS_BYTES.div_ceil(3) * 4 {
        headers.remove(DETAILS_HEADER);
    }
    if has_long_message && let Some(status) = Status::from_header_map(headers) {
        let shorter = Status::new(status.code(), shorten_message(status.message()));
        // A percent-encoded text is always a valid header value.
        drop(shorter.add_header(headers));
    }
}

/// Cuts the middle out of an overlong message, which keeps the advice at its end.
pub fn shorten_message(message: &str) -> String {
    if message.chars().map(encoded_length).sum::<usize>() <= MAX_MESSAGE_BYTES {
        return message.to_owned();
    }
    let half = (MAX_MESSAGE_BYTES - encoded_length(ELLIPSIS)) / 2;
    let head = &message[..fitting_bytes(message.chars(), half)];
    let tail = &message[message.len() - fitting_bytes(message.chars().rev(), half)..];
    format!("{head}{ELLIPSIS}{tail}")
}

/// Returns the UTF-8 length of the first characters whose encoding fits a limit.
fn fitting_bytes(characters: impl Iterator<Item = char>, limit: usize) -> usize {
    let mut encoded = 0;
    let mut bytes = 0;
    for character in characters {
        encoded += encoded_length(character);
        if encoded > limit {
            break;
        }
        bytes += character.len_utf8();
    }
    bytes
}

/// Returns the most bytes that percent-encoding makes of a character.
fn encoded_length(character: char) -> usize {
    if character.is_ascii_alphanumeric() {
        1
    } else {
        3 * character.len_utf8()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tonic::Code;

    use super::*;

    /// Sends a status in headers and in trailers, and returns what a client reads.
    async fn receive(status: Status) -> [Status; 2] {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        let frame = Ok::<Frame<bytes::Bytes>, Status>(Frame::trailers(trailers));
        let body = Body::new(StreamBody::new(futures_util::stream::iter([frame])));
        let stream = limit_status(http::Response::new(body)).into_body();
        let stream = stream.collect().await.unwrap();
        let unary = limit_status(status.into_http());
        [unary.headers(), stream.trailers().unwrap()].map(|headers| {
            // As RFC 9113, section 6.5.2, counts them.
            let sizes = headers
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len() + 32);
            assert!(sizes.sum::<usize>() < 15 << 10);
            Status::from_header_map(headers).unwrap()
        })
    }

    #[tokio::test]
    async fn a_status_of_any_size_keeps_its_code_its_start_and_its_advice() {
        for filler in ["x", " ", "é", "🦀"] {
            for (details, expected) in [(MAX_DETAILS_BYTES, MAX_DETAILS_BYTES), (1 << 20, 0)] {
                let message = format!("there is no {}; list them", filler.repeat(100_000));
                let status = Status::with_details(Code::NotFound, message, vec![0; details].into());
                for received in receive(status).await {
                    assert_eq!(received.code(), Code::NotFound);
                    assert!(received.message().starts_with("there is no "));
                    assert!(received.message().ends_with("; list them"));
                    assert_eq!(received.details().len(), expected);
                }
            }
        }
        for received in receive(Status::not_found("there is no é")).await {
            assert_eq!(received.message(), "there is no é");
        }
    }
}
