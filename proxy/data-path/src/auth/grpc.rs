//! The request and the response of Envoy's `Authorization/Check`. No IO.

use super::decision::{CheckError, Rejection};
use super::grant::Grant;
use super::readings::{FORWARDED_HOST, Reading};
use super::request::CheckedRequest;
use crate::span_export::{PREFIX_BYTES, frame};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use jiff::Timestamp;
use prost::Message;
use proxy_rules::snapshot::ExternalAuth;
use proxy_wire::http::{Body, Upgrade, grpc_status};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use xds_api::auth::is_reserved_header;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::socket_address::PortSpecifier;
use xds_api::envoy::config::core::v3::{Address, HeaderValueOption, SocketAddress, address};
use xds_api::envoy::service::auth::v3::attribute_context::{self, HttpRequest, Peer};
use xds_api::envoy::service::auth::v3::check_response::HttpResponse;
use xds_api::envoy::service::auth::v3::{
    AttributeContext, CheckRequest, CheckResponse, OkHttpResponse,
};
use xds_api::gateway::GRPC_ROUTE_HEADER;
use xds_api::google::protobuf;

const CHECK_PATH: &str = "/envoy.service.auth.v3.Authorization/Check";
/// Tells the authorizer whether a forwarded body is truncated. A larger one is rejected instead.
const PARTIAL_BODY: &str = "x-envoy-auth-partial-body";

/// Builds the call. `body` is the part of the request's that is sent, and `identity` this
/// workload's.
pub(super) fn check(
    config: &ExternalAuth,
    request: &CheckedRequest<'_>,
    reading: &Reading,
    body: Bytes,
    identity: Option<Arc<str>>,
) -> Result<Request<Body>, Rejection> {
    let (client, now) = (request.client, Timestamp::now());
    let source = SocketAddr::new(client.address, request.client_port);
    let attributes = AttributeContext {
        source: Some(peer(source, client.peer.map(|it| &*it.id))),
        destination: Some(peer(request.destination, identity.as_deref())),
        request: Some(attribute_context::Request {
            time: Some(protobuf::Timestamp {
                seconds: now.as_second(),
                nanos: now.subsec_nanosecond(),
            }),
            http: Some(describe(config, request, reading, body)),
        }),
    };
    let message = CheckRequest {
        attributes: Some(attributes),
    };
    let mut call = Request::post(CHECK_PATH)
        .version(Version::HTTP_2)
        .header(
            HOST,
            config.host.as_deref().unwrap_or(request.host()).as_bytes(),
        )
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers");
    if request.routes.is_some() {
        // A gateway's router then uses HTTP/2, whatever the port's `appProtocol`.
        call = call.header(GRPC_ROUTE_HEADER, "1");
    }
    Ok(call.body(Body::full(frame(&message)))?)
}

fn peer(address: SocketAddr, identity: Option<&str>) -> Peer {
    let socket = SocketAddress {
        address: address.ip().to_canonical().to_string(),
        port_specifier: Some(PortSpecifier::PortValue(address.port().into())),
    };
    Peer {
        address: Some(Address {
            address: Some(address::Address::SocketAddress(socket)),
        }),
        principal: identity.unwrap_or_default().to_owned(),
    }
}

fn describe(
    config: &ExternalAuth,
    request: &CheckedRequest<'_>,
    reading: &Reading,
    body: Bytes,
) -> HttpRequest {
    let (head, url) = (&*request.head, reading.url());
    let pseudo = [
        (":authority", reading.host.as_str()),
        (":method", reading.method.as_str()),
        (":path", url.target),
        (":scheme", url.scheme),
    ];
    let mut headers = BTreeMap::from(pseudo.map(|(name, it)| (name.to_owned(), it.to_owned())));
    for name in head.headers.keys().filter(|name| **name != HOST) {
        let values = head.headers.get_all(name).iter();
        let values = Vec::from_iter(values.map(|it| String::from_utf8_lossy(it.as_bytes())));
        let separator = if name == COOKIE { "; " } else { "," };
        headers.insert(name.to_string(), values.join(separator));
    }
    if request.routes.is_some() || headers.contains_key(FORWARDED_HOST) {
        headers.insert(FORWARDED_HOST.to_owned(), url.authority.to_owned());
    }
    // These are hop-by-hop, so the request no longer has them.
    if let Some(Upgrade(Some(protocols))) = head.extensions.get::<Upgrade>() {
        let protocols = String::from_utf8_lossy(protocols.as_bytes());
        headers.insert("upgrade".to_owned(), protocols.into_owned());
        headers.insert("connection".to_owned(), "upgrade".to_owned());
    }
    headers.retain(|name, _| config.allowed_headers.contains(name) && name != PARTIAL_BODY);
    if !body.is_empty() {
        headers.insert(PARTIAL_BODY.to_owned(), "false".to_owned());
    }
    let length = request.header(CONTENT_LENGTH.as_str());
    // One invalid byte must not hide the body from an authorizer that reads only the text.
    let text = String::from_utf8_lossy(&body).into_owned();
    let raw_body = if text.as_bytes() == &body[..] {
        Bytes::new()
    } else {
        body
    };
    let protocol = match head.version {
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    };
    HttpRequest {
        id: rand::random::<u64>().to_string(),
        method: reading.method.to_string(),
        headers,
        path: url.target.to_owned(),
        host: reading.host.clone(),
        scheme: url.scheme.to_owned(),
        size: length.and_then(|it| it.parse().ok()).unwrap_or(-1),
        protocol: protocol.to_owned(),
        body: text,
        raw_body,
    }
}

/// Applies the authorizer's response.
pub(super) fn decide(response: &Response<Bytes>, grant: &mut Grant) -> Result<(), Rejection> {
    let message = decode(response)?;
    let is_allowed = message.status.is_none_or(|status| status.code == 0);
    match message.http_response {
        Some(HttpResponse::OkResponse(ok)) if is_allowed => apply_changes(ok, grant),
        None if is_allowed => Ok(()),
        Some(HttpResponse::DeniedResponse(denied)) => {
            let code = denied.status.and_then(|it| u16::try_from(it.code).ok());
            let status = code.filter(|code| (200..600).contains(code));
            let status = status.and_then(|code| StatusCode::from_u16(code).ok());
            let status = status.unwrap_or(StatusCode::FORBIDDEN);
            let mut headers = HeaderMap::new();
            for option in &denied.headers {
                if let Some((name, value)) = header(option)?
                    && !name.as_str().starts_with("maille-")
                {
                    headers.append(name, value);
                }
            }
            Err(Rejection::denied(status, headers, denied.body.into()))
        }
        Some(HttpResponse::ErrorResponse(_)) => {
            Err(CheckError::Config("the authorizer reports an error".to_owned()).into())
        }
        _ => Err(Rejection::status(StatusCode::FORBIDDEN)),
    }
}

fn decode(response: &Response<Bytes>) -> Result<CheckResponse, CheckError> {
    if let status @ 1.. = grpc_status(response.headers()).ok_or(CheckError::NotGrpc)? {
        return Err(CheckError::GrpcStatus(status));
    }
    let framed = response.body().split_at_checked(PREFIX_BYTES);
    let (prefix, encoded) = framed.ok_or(CheckError::NotGrpc)?;
    // A truncated message could lack its denial.
    let length = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    if prefix[0] != 0 || prefix[1..] != length.to_be_bytes() {
        return Err(CheckError::NotGrpc);
    }
    CheckResponse::decode(encoded).map_err(|_| CheckError::NotGrpc)
}

/// Records the changes of an OK response, with the precedence that they have in Envoy.
fn apply_changes(ok: OkHttpResponse, grant: &mut Grant) -> Result<(), Rejection> {
    for option in &ok.headers {
        let Some((name, value)) = header(option)? else {
            continue;
        };
        if name == HOST {
            grant.host = Some(value);
        } else if name == CONTENT_TYPE || !is_reserved_header(name.as_str()) {
            // Envoy ignores `append_action` here, whose default would keep the client's value.
            if option.append.is_some_and(|it| it.value) {
                grant.appended.append(name, value);
            } else {
                grant.request.insert(name, value);
            }
        }
    }
    for name in &ok.headers_to_remove {
        grant.remove(name);
    }
    let set = ok.query_parameters_to_set.into_iter();
    grant.query.extend(set.map(|it| (it.key, Some(it.value))));
    let removed = ok.query_parameters_to_remove.into_iter();
    grant.query.extend(removed.map(|name| (name, None)));
    for option in &ok.response_headers_to_add {
        let action = match option.append {
            Some(append) if append.value => HeaderAppendAction::AppendIfExistsOrAdd,
            Some(_) => HeaderAppendAction::OverwriteIfExistsOrAdd,
            None => HeaderAppendAction::try_from(option.append_action)
                .map_err(|_| CheckError::InvalidChange("`append_action`"))?,
        };
        if let Some((name, value)) = header(option)?
            && (name == CONTENT_TYPE || !is_reserved_header(name.as_str()))
        {
            grant.response.push((action, name, value));
        }
    }
    Ok(())
}

/// Fails for a pseudo-header, so that a change of the method or the path is not silently ignored.
fn header(option: &HeaderValueOption) -> Result<Option<(HeaderName, HeaderValue)>, http::Error> {
    let Some(header) = &option.header else {
        return Ok(None);
    };
    let value = if header.value.is_empty() {
        HeaderValue::from_bytes(&header.raw_value)?
    } else {
        HeaderValue::from_bytes(header.value.as_bytes())?
    };
    Ok(Some((HeaderName::try_from(&header.key)?, value)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::auth::request::with_request;
    use proxy_rules::snapshot::{Authorizer, HeaderList};
    use xds_api::envoy::config::core::v3 as base;
    use xds_api::google::rpc::Status;

    fn option(
        key: &str,
        value: &'static str,
        append: Option<bool>,
        append_action: i32,
    ) -> HeaderValueOption {
        HeaderValueOption {
            header: Some(base::HeaderValue {
                key: key.to_owned(),
                raw_value: value.into(),
                ..Default::default()
            }),
            append: append.map(|value| protobuf::BoolValue { value }),
            append_action,
        }
    }

    fn lines(headers: &HeaderMap) -> String {
        let line = |(name, value): (&HeaderName, &HeaderValue)| {
            format!("{name}={}", value.to_str().unwrap())
        };
        let mut lines = Vec::from_iter(headers.iter().map(line));
        lines.sort();
        lines.join(" ")
    }

    #[test]
    fn a_value_may_have_text_outside_ascii() {
        let mut user = option("x-user", "", None, 0);
        user.header.as_mut().unwrap().value = "Zoë".to_owned();
        assert_eq!(header(&user).unwrap().unwrap().1, "Zoë");
    }

    #[test]
    fn every_change_of_an_ok_response_applies() {
        let ok = OkHttpResponse {
            headers: vec![
                option("a", "1", None, 0),
                option("a", "2", None, 1),
                option("b", "1", Some(true), 0),
                option("c", "1", None, 0),
                option("host", "pinned", None, 0),
            ],
            headers_to_remove: ["C", "Content-Type", "host"].map(str::to_owned).into(),
            response_headers_to_add: vec![
                option("a", "1", None, 0),
                option("b", "1", None, 1),
                option("c", "1", None, 2),
                option("d", "1", Some(false), 0),
                option("e", "1", None, 3),
            ],
            ..Default::default()
        };
        let mut grant = Grant::default();
        apply_changes(ok, &mut grant).unwrap();
        let changes = with_request("GET /|host: 0|a: 0|b: 0|c: 0|content-type: 0", |it| {
            let changes = grant.apply(it.head, it.body).unwrap();
            assert_eq!(lines(&it.head.headers), "a=2 b=0,1 host=pinned");
            changes
        });
        let mut response = Response::new(Body::empty());
        for name in ["a", "b", "c", "d"] {
            response.headers_mut().insert(name, 0.into());
        }
        changes.add_to(&mut response);
        assert_eq!(lines(response.headers()), "a=0 a=1 b=0 c=1 d=1");

        let ok = OkHttpResponse {
            headers: vec![option(":path", "/other", None, 0)],
            ..Default::default()
        };
        assert!(apply_changes(ok, &mut Grant::default()).is_err());
    }

    #[test]
    fn a_client_cannot_hide_an_upgrade_a_body_or_a_header() {
        let config = ExternalAuth {
            authorizer: Authorizer::SameHost,
            is_grpc: true,
            timeout: std::time::Duration::ZERO,
            path: String::new(),
            is_fixed_path: false,
            method: None,
            host: None,
            allowed_headers: HeaderList::All,
            response_headers: HeaderList::All,
            sign_in_url: None,
            max_body_bytes: 9,
            follows_gateway_api: false,
        };
        let text = "GET /|x-a: 1|x_a: 2|x_b: 3|x_rewrite_url: /a|x-envoy-auth-partial-body: true";
        let described = with_request(text, |request| {
            request.remove_overrides(&config);
            let expected = "x-a=1 x-envoy-auth-partial-body=true x_b=3";
            assert_eq!(lines(&request.head.headers), expected);
            let upgrade = Upgrade(Some(HeaderValue::from_static("websocket")));
            request.head.extensions.insert(upgrade);
            let body = Bytes::from_static(b"drop\xff");
            describe(&config, request, &Reading::literal(request), body)
        });
        assert_eq!(described.headers["upgrade"], "websocket");
        assert_eq!(described.headers[PARTIAL_BODY], "false");
        assert!(described.body.starts_with("drop") && described.raw_body.len() == 5);
    }

    #[test]
    fn only_a_complete_message_with_status_ok_allows() {
        let allows = |call_status: Option<&str>, body: Bytes| {
            let mut response = Response::builder();
            if let Some(status) = call_status {
                response = response.header("grpc-status", status);
            }
            decide(&response.body(body).unwrap(), &mut Grant::default()).is_ok()
        };
        let message = |code| {
            frame(&CheckResponse {
                status: Some(Status {
                    code,
                    ..Status::default()
                }),
                http_response: None,
            })
        };
        assert!(allows(Some("0"), message(0)));
        assert!(!allows(Some("0"), message(7)));
        assert!(!allows(Some("0"), message(7).slice(..PREFIX_BYTES)));
        assert!(!allows(Some("0"), Bytes::new()));
        assert!(!allows(Some("14"), message(0)));
        assert!(!allows(None, message(0)));
    }
}
