//! Decides whether a response is compressed and how, and adjusts its headers.

use super::content_length;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, VARY,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use proxy_rules::snapshot::{Compression, ContentCoding};
use proxy_wire::h1_syntax::{Verbatim, has_token, tokens};
use proxy_wire::http::{Body, CompressedBody, ERROR_HEADER, Encoder};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The responses that a process compresses at once. Each has an encoder of up to about 1 MiB.
const MAX_ENCODERS: usize = 256;
/// The prefixes of the media types that frame their own messages, and compress those themselves.
const RPC_TYPES: [&str; 2] = ["application/grpc", "application/connect+"];
/// The headers that hold a hash of the uncompressed content.
const DIGESTS: [&str; 4] = ["content-digest", "content-md5", "digest", "repr-digest"];

/// The process's limit on encoders.
#[derive(Debug)]
pub(in crate::gateway) struct EncoderPermits(Arc<Semaphore>);

impl Default for EncoderPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_ENCODERS)))
    }
}

/// A response stays uncompressed, because no encoder is available.
pub(super) struct NoEncoder;

/// Returns the coding with the client's highest weight (RFC 9110 §12.5.3). Ties go to the first.
pub(super) fn negotiate(offered: &[ContentCoding], request: &HeaderMap) -> Option<ContentCoding> {
    let weight_of = |name: &str| {
        tokens(request, ACCEPT_ENCODING).find_map(|element| {
            let (listed, weight) = element.split_once(';').unwrap_or((element, "q=1"));
            let weight = weight
                .trim()
                .strip_prefix(['q', 'Q'])
                .and_then(|it| it.strip_prefix('='));
            let weight = weight.and_then(|it| it.parse::<f32>().ok()).unwrap_or(0.0);
            listed.trim().eq_ignore_ascii_case(name).then_some(weight)
        })
    };
    let weighted = offered.iter().rev().filter_map(|coding| {
        let weight = weight_of(coding.token()).or_else(|| weight_of("*"))?;
        (weight > 0.0).then_some((weight, *coding))
    });
    let (weight, coding) = weighted.max_by(|left, right| left.0.total_cmp(&right.0))?;
    weight_of("identity")
        .is_none_or(|it| it <= weight)
        .then_some(coding)
}

/// Returns whether the response is compressed for the clients that accept it.
pub(super) fn is_compressible(settings: &Compression, response: &Response<Body>) -> bool {
    let headers = response.headers();
    let Some(content_type) = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()) else {
        return false;
    };
    let media_type = content_type.split(';').next().unwrap_or_default();
    let media_type = media_type.trim().to_ascii_lowercase();
    let verbatim = response.extensions().get::<Verbatim>();
    !settings.codings.is_empty()
        && settings
            .content_types
            .iter()
            .any(|it| it.matches(&media_type))
        && !RPC_TYPES.iter().any(|it| media_type.starts_with(it))
        && content_length(headers).is_none_or(|it| it >= settings.min_bytes)
        && !matches!(
            response.status(),
            StatusCode::NO_CONTENT | StatusCode::PARTIAL_CONTENT
        )
        && ![CONTENT_ENCODING, CONTENT_RANGE, ERROR_HEADER]
            .iter()
            .any(|it| headers.contains_key(it))
        && !has_token(headers, CACHE_CONTROL, "no-transform")
        && !verbatim.is_some_and(Verbatim::has_transfer_coding)
}

/// Compresses a response with `coding`. Without one, it only tells caches that others may get one.
pub(super) fn compress(
    response: &mut Response<Body>,
    coding: Option<ContentCoding>,
    permits: &EncoderPermits,
) -> Result<(), NoEncoder> {
    let has_content =
        !response.body().is_end_stream() && response.status() != StatusCode::NOT_MODIFIED;
    let headers = response.headers_mut();
    if !has_token(headers, VARY, "accept-encoding") && !has_token(headers, VARY, "*") {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    let Some(coding) = coding.filter(|_| has_content) else {
        return Ok(());
    };
    let permit = permits
        .0
        .clone()
        .try_acquire_owned()
        .map_err(|_| NoEncoder)?;
    let encoder = Encoder::new(coding).map_err(|_| NoEncoder)?;
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.token()));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    for name in DIGESTS {
        headers.remove(name);
    }
    // A strong validator promises the same bytes (RFC 9110 §8.8.1).
    if let Some(tag) = headers
        .get_mut(ETAG)
        .filter(|it| !it.as_bytes().starts_with(b"W/"))
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        *tag = weak;
    }
    response
        .body_mut()
        .adapt(|body| CompressedBody::new(body, encoder, permit));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_weights_come_before_the_policys_order() {
        let check = |accepted: &'static str, expected: &str| {
            let headers =
                HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(accepted))]);
            let coding = negotiate(&ContentCoding::ALL, &headers);
            assert_eq!(
                coding.map_or("", ContentCoding::token),
                expected,
                "{accepted}"
            );
        };
        check("gzip, deflate, br, zstd", "zstd");
        check("GZIP, br;q=0.9", "gzip");
        check("*, zstd ; q=0", "br");
        check("gzip;q=0.5, identity", "");
        check("gzip;q=NaN, br;q=x, deflate", "");
        check("", "");
    }

    #[test]
    fn a_response_beyond_the_limit_stays_uncompressed_until_another_ends() {
        let permits = EncoderPermits(Arc::new(Semaphore::new(1)));
        let respond = || {
            let mut response = Response::new(Body::full("text".into()));
            let result = compress(&mut response, Some(ContentCoding::Gzip), &permits);
            assert_eq!(
                result.is_ok(),
                response.headers().contains_key(CONTENT_ENCODING)
            );
            result.ok().map(|()| response)
        };
        let first = respond();
        assert!(first.is_some() && respond().is_none());
        drop(first);
        assert!(respond().is_some());
    }
}
