//! The request or connection that a prediction follows.

use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, Uri};
use serde_json::{Map, Value};
use xds_api::maille::v1::{WhyHeader, WhyRequest};

use crate::error::PredictionError;
use crate::tokens::Verifications;
use crate::unknowns::{ASSUMED_TOKEN, Unknowns};
use controller_model::Name;

/// The limit on a query's headers and claims, as in a proxy by default.
const MAX_HEAD_BYTES: usize = 64 << 10;
const MAX_HEADERS: usize = 256;
/// The headers that a proxy removes before any rule sees them.
const REMOVED_HEADERS: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
    "x-forwarded-client-cert",
    "l5d-client-id",
];

/// The longest DNS name.
pub(crate) const MAX_HOST_BYTES: usize = 253;

/// A request or a connection, with its destination.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probe {
    /// In lower case, without brackets and without a final dot.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether the client starts TLS, with `host` as the server name.
    pub(crate) is_tls: bool,
    /// `None` for a connection that carries no HTTP.
    pub(crate) head: Option<Parts>,
    /// The claims of the assumed token.
    pub(crate) claims: Option<Map<String, Value>>,
    pub(crate) unknowns: Unknowns,
    pub(crate) gateway: Option<Name>,
    /// The Service, if it is known without the host.
    pub(crate) service: Option<Name>,
    /// Whether the host is known to be outside the mesh, even if it looks like a Service's.
    pub(crate) is_external: bool,
    /// Whether the steps name the nearest rule or route of traffic that is denied or not routed.
    pub(crate) lists_differences: bool,
    /// Whether a backend without a usable endpoint uses its registered ones, ready or not.
    pub(crate) assumes_ready: bool,
    /// The verifications that an unknown token is assumed to pass.
    pub(crate) assumed_valid: Verifications,
}

impl Probe {
    pub(crate) fn parse(request: &WhyRequest) -> Result<Self, PredictionError> {
        Self::read(request).map_err(PredictionError::Invalid)
    }

    fn read(request: &WhyRequest) -> Result<Self, String> {
        let sizes = request
            .headers
            .iter()
            .map(|it| it.name.len() + it.value().len());
        let size = sizes.sum::<usize>() + request.claims.len() + request.url.len();
        if size > MAX_HEAD_BYTES || request.headers.len() > MAX_HEADERS {
            return Err(format!(
                "a request may have {MAX_HEADERS} headers and {MAX_HEAD_BYTES} bytes at most"
            ));
        }
        let invalid = || {
            format!(
                "`{}` is no URL; use one such as http://api.shop/orders or tcp://db.shop:5432",
                request.url
            )
        };
        let url: Uri = request.url.parse().map_err(|_| invalid())?;
        let (scheme, authority) = url.scheme_str().zip(url.authority()).ok_or_else(invalid)?;
        let has_port = authority.as_str().len() > authority.host().len();
        if authority.as_str().contains('@') || (has_port && url.port_u16().is_none_or(|it| it == 0))
        {
            return Err(invalid());
        }
        let scheme = scheme.to_ascii_lowercase();
        let (default_port, is_tls, is_http) = match &*scheme {
            "http" | "grpc" => (Some(80), false, true),
            "https" => (Some(443), true, true),
            "tls" => (Some(443), true, false),
            "tcp" => (None, false, false),
            _ => {
                return Err(format!(
                    "unknown scheme `{scheme}`; use http, https, grpc, tcp or tls"
                ));
            }
        };
        let host = authority
            .host()
            .trim_matches(['[', ']'])
            .trim_end_matches('.');
        if host.len() > MAX_HOST_BYTES {
            return Err(format!("the host is longer than {MAX_HOST_BYTES} bytes"));
        }
        let mut probe = Self {
            host: host.to_ascii_lowercase(),
            port: url
                .port_u16()
                .or(default_port)
                .ok_or("add the port, as in tcp://db.shop:5432")?,
            is_tls,
            lists_differences: true,
            ..Self::default()
        };
        if !request.gateway.is_empty() {
            let parts = request.gateway.split_once('/');
            let (namespace, name) = parts.ok_or("name the Gateway as NAMESPACE/NAME")?;
            probe.gateway = Some(Name::new(namespace, name));
        }
        let has_details =
            !(request.method.is_empty() && request.headers.is_empty() && request.claims.is_empty());
        if is_http {
            probe.read_request(request, &url, scheme == "grpc")?;
        } else if has_details {
            return Err(format!(
                "a {scheme} connection has no method, headers or claims; use an http URL"
            ));
        }
        Ok(probe)
    }

    fn read_request(
        &mut self,
        request: &WhyRequest,
        url: &Uri,
        is_grpc: bool,
    ) -> Result<(), String> {
        let method = match &*request.method {
            "" if is_grpc => Method::POST,
            "" => Method::GET,
            name => name
                .parse()
                .map_err(|_| format!("`{name}` is no HTTP method"))?,
        };
        let query = url.query().map(|it| format!("?{it}")).unwrap_or_default();
        let head = new_head(method, &format!("{}{query}", url.path()), is_grpc);
        let mut head = head.ok_or("the URL's path is invalid")?;
        for WhyHeader { name, value } in &request.headers {
            let invalid = || format!("the header `{name}` is invalid; write it as `Name: value`");
            let parsed: HeaderName = name.parse().map_err(|_| invalid())?;
            match value {
                _ if REMOVED_HEADERS.contains(&parsed.as_str()) && request.is_tapped => {}
                _ if REMOVED_HEADERS.contains(&parsed.as_str()) => {
                    return Err(format!("proxies remove the header `{name}`; leave it out"));
                }
                None if parsed == HOST || (parsed == CONTENT_TYPE && is_grpc) => {}
                None => self.unknowns.headers.push(parsed.to_string()),
                Some(value) => {
                    let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
                    if parsed == CONTENT_TYPE {
                        head.headers.remove(CONTENT_TYPE);
                    }
                    head.headers.append(parsed, value);
                }
            }
        }
        if let Some(Ok(authority)) = url.authority().map(|it| it.as_str().parse()) {
            head.headers.entry(HOST).or_insert(authority);
        }
        if !request.claims.is_empty() {
            let claims = serde_json::from_str(&request.claims);
            self.claims = Some(claims.map_err(|_| "the claims must be a JSON object")?);
            if head
                .headers
                .insert(http::header::AUTHORIZATION, ASSUMED_TOKEN)
                .is_some()
            {
                return Err("give either claims or the header Authorization, not both".to_owned());
            }
        }
        self.unknowns.token = request.is_tapped && !self.unknowns.headers.is_empty();
        self.unknowns.query = request.is_tapped && query.contains('*');
        self.head = Some(head);
        Ok(())
    }
}

/// Builds the head of a request, or returns `None` if the target is invalid.
pub(crate) fn new_head(method: Method, target: &str, is_grpc: bool) -> Option<Parts> {
    let mut request = Request::builder().method(method).uri(target);
    if is_grpc {
        request = request.header(CONTENT_TYPE, "application/grpc");
    }
    Some(request.body(()).ok()?.into_parts().0)
}
