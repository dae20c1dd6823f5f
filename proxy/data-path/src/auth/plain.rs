//! The check of an HTTP authorizer, as ingress-nginx and Envoy send it, and its response. No IO.

use super::decision::{CheckError, Rejection};
use super::grant::Grant;
use super::readings::Reading;
use super::request::{CheckedRequest, is_spelling};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use proxy_rules::snapshot::{ExternalAuth, HeaderList};
use proxy_wire::h1_syntax::tokens;
use proxy_wire::http::{Body, grpc_status};
use xds_api::auth::{
    DEFAULT_HEADERS, IDENTITY_HEADER, METHOD_VARIABLE, expand_url, is_reserved_header,
};
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;

/// The header in which an authorizer lists the headers to remove from the request.
const HEADERS_TO_REMOVE: HeaderName = HeaderName::from_static("x-envoy-auth-headers-to-remove");

/// Builds the check. `body` is the part of the request's that is sent.
pub(super) fn check(
    config: &ExternalAuth,
    request: &CheckedRequest<'_>,
    reading: &Reading,
    body: Bytes,
) -> Result<Request<Body>, Rejection> {
    let (url, method) = (reading.url(), reading.method.as_str());
    let target = if config.is_fixed_path {
        config.path.clone()
    } else if may_leave_prefix(url.target.split('?').next().unwrap_or_default()) {
        return Err(Rejection::Invalid(StatusCode::BAD_REQUEST));
    } else {
        format!("{}{}", config.path, url.target)
    };
    let mut check = Request::builder()
        .method(config.method.as_deref().unwrap_or(method))
        .uri(target)
        .header(
            HOST,
            config.host.as_deref().unwrap_or(&reading.host).as_bytes(),
        )
        .header(CONTENT_LENGTH, body.len());
    let address = request.client.address.to_string();
    let full_url = format!("{}://{}{}", url.scheme, url.authority, url.target);
    let original = [
        ("x-original-url", full_url.as_str()),
        ("x-original-uri", url.target),
        ("x-original-method", method),
        ("x-forwarded-proto", url.scheme),
        ("x-forwarded-host", url.authority),
        ("x-forwarded-uri", url.target),
        ("x-forwarded-method", method),
        (
            "x-forwarded-for",
            request.forwarded("x-forwarded-for").unwrap_or(&address),
        ),
        ("x-real-ip", &address),
        ("x-auth-request-redirect", url.target),
        (IDENTITY_HEADER, request.client.peer.map_or("", |it| &it.id)),
    ];
    // Gateway API permits only `Authorization` and the listed headers.
    let is_wanted =
        |name: &str| !config.follows_gateway_api || config.allowed_headers.contains(name);
    for (name, value) in original {
        if !value.is_empty() && is_wanted(name) {
            check = check.header(name, value.as_bytes());
        }
    }
    for (name, value) in &request.head.headers {
        let text = name.as_str();
        let is_default =
            name == AUTHORIZATION || (DEFAULT_HEADERS.contains(&text) && is_wanted(text));
        let is_listed = is_default || config.allowed_headers.contains(text);
        let is_forged = || original.iter().any(|(it, _)| is_spelling(it, text));
        let describes_body = name == CONTENT_TYPE && !body.is_empty() && is_wanted(text);
        if describes_body || (is_listed && !is_reserved_header(text) && !is_forged()) {
            check = check.header(name, value);
        }
    }
    Ok(check.body(Body::full(body))?)
}

/// Returns whether an authorizer may resolve a path to one outside its prefix, such as that of its
/// health check.
fn may_leave_prefix(path: &str) -> bool {
    let mut decoded = path.to_ascii_lowercase();
    for (encoded, plain) in [("%2e", "."), ("%2f", "/"), ("%5c", "/"), ("%3b", ";")] {
        decoded = decoded.replace(encoded, plain);
    }
    let mut segments = decoded.split(['/', '\\']);
    !path.starts_with('/') || segments.any(|it| it.split(';').next() == Some(".."))
}

/// Applies the authorizer's response.
pub(super) fn decide(
    config: &ExternalAuth,
    request: &CheckedRequest<'_>,
    response: Response<Bytes>,
    grant: &mut Grant,
) -> Result<(), Rejection> {
    let (head, body) = response.into_parts();
    // A proxy fails a request that looks like gRPC with HTTP status 200.
    if let Some(status @ 1..) = grpc_status(&head.headers) {
        return Err(CheckError::GrpcStatus(status).into());
    }
    let cookies = head.headers.get_all(SET_COOKIE).iter();
    let cookies = cookies.map(|value| (SET_COOKIE, value.clone()));
    match (head.status.as_u16(), &config.sign_in_url) {
        // The client would take the authorizer's own response for a success.
        (201..300, _) if config.follows_gateway_api => {
            Err(Rejection::status(StatusCode::FORBIDDEN))
        }
        (200..300, _) => {
            let append = HeaderAppendAction::AppendIfExistsOrAdd;
            grant
                .response
                .extend(cookies.map(|(name, value)| (append, name, value)));
            let copied = head.headers.iter();
            let copied = copied.filter(|(name, _)| is_copied(config, name.as_str()));
            let copied = copied.map(|(name, value)| (name.clone(), value.clone()));
            // A whole map replaces the values of an earlier check.
            grant.request.extend(HeaderMap::from_iter(copied));
            for name in tokens(&head.headers, HEADERS_TO_REMOVE) {
                grant.remove(name);
            }
            Ok(())
        }
        (401, Some(template)) => {
            // A method is a token, which may have characters that a query must not.
            let name = request.head.method.as_str();
            let name = Some(name).filter(|it| it.bytes().all(|it| it.is_ascii_alphabetic()));
            let method = |it: &str| (it == METHOD_VARIABLE).then(|| name.unwrap_or_default());
            let url = expand_url(template, Reading::literal(request).url(), method);
            let url = url.map_err(|error| CheckError::Config(error.to_string()))?;
            let mut headers = HeaderMap::from_iter(cookies);
            headers.insert(
                LOCATION,
                HeaderValue::try_from(url.into_bytes()).map_err(http::Error::from)?,
            );
            Err(Rejection::denied(StatusCode::FOUND, headers, Bytes::new()))
        }
        (300..500, _) => Err(Rejection::denied(head.status, head.headers, body)),
        _ => Err(CheckError::HttpStatus(head.status).into()),
    }
}

/// Returns whether a header of the authorizer's response is copied to the request.
fn is_copied(config: &ExternalAuth, name: &str) -> bool {
    let describes_response = name.starts_with("content-")
        || matches!(name, "cache-control" | "date" | "server" | "set-cookie");
    let list = &config.response_headers;
    list.contains(name)
        && !is_reserved_header(name)
        && HEADERS_TO_REMOVE != name
        && !(describes_response && *list == HeaderList::All)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_parent_segment_reaches_the_authorizer() {
        for path in ["/../a", "/a/..", "/%2E%2e%2Fa", "/a\\..\\b", "/..;x/a", "*"] {
            assert!(may_leave_prefix(path), "{path}");
        }
        for path in ["/", "/a..b/..c", "/a%2Fb;c"] {
            assert!(!may_leave_prefix(path), "{path}");
        }
    }
}
