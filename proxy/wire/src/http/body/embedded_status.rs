//! Finds the status of a gRPC-Web or Connect stream. Browsers cannot read trailers, so those
//! protocols respond with 200, and send the status in the last message of the body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use xds_api::traffic::GRPC_STATUS_NAMES;

/// The flags and the length that precede a message.
const PREFIX_BYTES: usize = 5;
/// The flags of an uncompressed last message.
const GRPC_WEB_TRAILERS: u8 = 0x80;
const CONNECT_END_STREAM: u8 = 0x02;
/// The size of a last message that is read. gRPC's default limit for trailers is the same.
const MAX_STATUS_BYTES: usize = 8 << 10;

/// The position in a body, which arrives in arbitrary pieces.
#[derive(Debug, Default)]
pub(super) struct EmbeddedStatus {
    /// For a body in base64: the characters of an incomplete group of four.
    text: Option<Vec<u8>>,
    /// The current message's prefix, and its content if it has the status.
    message: Vec<u8>,
    /// The bytes of the current message that have yet to arrive after its prefix.
    remaining: usize,
}

impl EmbeddedStatus {
    /// Returns a reader if the response has such a body.
    pub(super) fn for_response(headers: &HeaderMap) -> Option<Box<Self>> {
        let subtype = headers
            .get(CONTENT_TYPE)?
            .as_bytes()
            .strip_prefix(b"application/")?;
        let has_status = subtype.starts_with(b"grpc-web") || subtype.starts_with(b"connect+");
        (has_status && !headers.contains_key(CONTENT_ENCODING)).then(|| {
            Box::new(Self {
                text: subtype.starts_with(b"grpc-web-text").then(Vec::new),
                ..Self::default()
            })
        })
    }

    /// Reads the next piece, and returns the gRPC status if that completes it.
    pub(super) fn read(&mut self, data: &[u8]) -> Option<u32> {
        let Some(text) = &mut self.text else {
            return self.read_binary(data);
        };
        let mut pending = std::mem::take(text);
        pending.extend_from_slice(data);
        // A server may pad after each message, so each group is decoded by itself.
        let (groups, rest) = pending.as_chunks::<4>();
        text.extend_from_slice(rest);
        let mut status = None;
        for group in groups {
            let mut decoded = [0; 3];
            let length = STANDARD.decode_slice(group, &mut decoded).unwrap_or(0);
            status = self.read_binary(&decoded[..length]).or(status);
        }
        status
    }

    fn read_binary(&mut self, mut data: &[u8]) -> Option<u32> {
        let mut status = None;
        while !data.is_empty() {
            let missing = PREFIX_BYTES.saturating_sub(self.message.len());
            let wanted = if missing > 0 { missing } else { self.remaining };
            let part;
            (part, data) = data.split_at(wanted.min(data.len()));
            if missing > 0 {
                self.message.extend_from_slice(part);
                let [_, a, b, c, d] = self.message[..] else {
                    break;
                };
                self.remaining = u32::from_be_bytes([a, b, c, d]) as usize;
            } else {
                self.remaining -= part.len();
                if matches!(self.message[0], GRPC_WEB_TRAILERS | CONNECT_END_STREAM) {
                    let free = MAX_STATUS_BYTES - self.message.len();
                    self.message
                        .extend_from_slice(&part[..free.min(part.len())]);
                }
            }
            if self.remaining == 0 {
                status = parse(self.message[0], &self.message[PREFIX_BYTES..]).or(status);
                self.message.clear();
            }
        }
        status
    }
}

fn parse(flags: u8, content: &[u8]) -> Option<u32> {
    match flags {
        GRPC_WEB_TRAILERS => String::from_utf8_lossy(content).lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            let is_status = name.eq_ignore_ascii_case("grpc-status");
            value.trim().parse().ok().filter(|_| is_status)
        }),
        CONNECT_END_STREAM => {
            let end: serde_json::Value = serde_json::from_slice(content).ok()?;
            let name = match end["error"]["code"].as_str() {
                _ if end["error"].is_null() => "ok",
                Some("canceled") => "cancelled",
                name => name.unwrap_or_default(),
            };
            let mut codes = (0..).zip(GRPC_STATUS_NAMES);
            let found = codes.find(|(_, known)| known.eq_ignore_ascii_case(name));
            Some(found.map_or(
                proxy_core::telemetry::recorder::GRPC_UNKNOWN,
                |(code, _)| code,
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn message(flags: u8, content: &str) -> Vec<u8> {
        let length = u32::try_from(content.len()).unwrap().to_be_bytes();
        [&[flags], &length[..], content.as_bytes()].concat()
    }

    /// Reads the messages in pieces of every size.
    fn check(content_type: &str, messages: &[Vec<u8>], expected: Option<u32>) {
        let body = if content_type.contains("text") {
            let encoded = messages.iter().map(|it| STANDARD.encode(it));
            encoded.collect::<String>().into_bytes()
        } else {
            messages.concat()
        };
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, content_type.parse().unwrap())]);
        for size in 1..=body.len() {
            let mut reader = EmbeddedStatus::for_response(&headers).unwrap();
            let statuses: Vec<u32> = body.chunks(size).filter_map(|it| reader.read(it)).collect();
            assert_eq!(
                statuses,
                expected.as_slice(),
                "{content_type} in pieces of {size}"
            );
        }
    }

    #[test]
    fn the_last_message_has_the_status() {
        let decoy = || message(0, "grpc-status: 13");
        let trailers = message(0x80, "grpc-message: down\r\nGrpc-Status: 14\r\n");
        let web = [decoy(), message(0, ""), trailers];
        check("application/grpc-web+proto", &web, Some(14));
        check("application/grpc-web-text", &web, Some(14));
        check("application/grpc-web", &[decoy()], None);
        for (end, expected) in [("{}", 0), (r#"{"error":{"code":"data_loss"}}"#, 15)] {
            check(
                "application/connect+json",
                &[decoy(), message(2, end)],
                Some(expected),
            );
        }
    }
}
