//! The `ExternalAuth` filter (GEP-1494), and the settings that `ExternalAuthPolicy` shares with it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xds_api::auth::{ALL_HEADERS, METHOD_VARIABLE, OriginalUrl, expand_url, is_reserved_header};

use super::Filter;
use crate::kinds::fields::validator::items;
use crate::kinds::{ObjectValidator, StringFormat, is_default, ordered, route::BackendRef};

/// Gateway API's limit on a list of headers.
const MAX_HEADERS: usize = 64;

/// A filter that forwards a request only if an authorizer allows it. Only gateways support it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ExternalAuth {
    /// The authorizer's protocol. Default: `HTTP`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: AuthProtocol,
    /// The authorizer. A Service in another namespace needs a ReferenceGrant.
    #[schemars(extend("omit" = ["weight", "filters"]))]
    pub backend_ref: BackendRef,
    /// The settings for the protocol `HTTP`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("omit" = ["checkPath", "method", "host", "signInUrl"]))]
    pub http: HttpAuth,
    /// The settings for the protocol `GRPC`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grpc: GrpcAuth,
    /// Sends the request's body to the authorizer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forward_body: ForwardBody,
}

/// The protocol of an authorizer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AuthProtocol {
    /// The check is an HTTP request. Status 200 allows the request, and in a policy any 2xx.
    #[default]
    #[serde(rename = "HTTP")]
    Http,
    /// The check is a call of Envoy's `envoy.service.auth.v3.Authorization/Check`.
    #[serde(rename = "GRPC")]
    Grpc,
}

/// The settings of an HTTP check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct HttpAuth {
    /// A prefix for the request's path, which together are the path of the check.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPrefix))]
    pub path: Option<String>,
    /// The path and query of every check, such as `/oauth2/auth`. Mutually exclusive with `path`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::FullPath))]
    pub check_path: Option<String>,
    /// The method of the check. Default: `GET` with `checkPath`, and else the request's.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub method: Option<String>,
    /// The `Host` of the check, with an optional port. Default: the request's, or the host of an
    /// ExternalService.
    #[serde(default, skip_serializing_if = "is_default")]
    pub host: Option<String>,
    /// The request headers to send besides `Authorization`, or `*` for all. A policy also sends
    /// `Cookie`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub allowed_headers: Vec<String>,
    /// The authorizer's response headers to copy to the request. A client cannot set these headers.
    /// Default: none in a policy, and all in a route's filter.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub allowed_response_headers: Vec<String>,
    /// The URL or path to which clients are redirected if the authorizer responds with 401. It gets
    /// the parameter `rd` with the original URL, unless it has one. It may contain `$scheme`,
    /// `$host`, `$http_host`, `$request_uri`, `$escaped_request_uri` and `$request_method`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sign_in_url: Option<String>,
}

/// The settings of a gRPC check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrpcAuth {
    /// The request headers to send. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub allowed_headers: Vec<String>,
}

/// The limit on a body that is sent to the authorizer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ForwardBody {
    /// The size of the largest body, in bytes. Larger requests get 413. With 0, no body is sent.
    /// Default: 0.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 65_535))]
    pub max_size: u32,
}

impl ExternalAuth {
    pub(super) fn validate(&self, at: &str, validator: &mut ObjectValidator<'_>) {
        validate_settings(self.protocol, &self.http, &self.grpc, at, validator);
    }
}

/// Returns a rule's `ExternalAuth` filter.
pub fn find_external_auth(filters: &[Filter]) -> Option<&ExternalAuth> {
    filters.iter().find_map(|filter| match filter {
        Filter::ExternalAuth { external_auth } => Some(&**external_auth),
        _ => None,
    })
}

/// Validates the fields `protocol`, `http` and `grpc` of the object at the path `at`.
pub(crate) fn validate_settings(
    protocol: AuthProtocol,
    http: &HttpAuth,
    grpc: &GrpcAuth,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let unused = match protocol {
        AuthProtocol::Http => (!is_default(grpc)).then_some("grpc"),
        AuthProtocol::Grpc => (!is_default(http)).then_some("http"),
    };
    if let Some(field) = unused {
        let name = field.to_uppercase();
        let message = format!("`{field}` needs `protocol: {name}`; set that, or remove `{field}`");
        validator.error(format!("{at}.{field}"), message);
    }
    for (field, list) in [
        ("http.allowedHeaders", &http.allowed_headers),
        (
            "http.allowedResponseHeaders",
            &http.allowed_response_headers,
        ),
        ("grpc.allowedHeaders", &grpc.allowed_headers),
    ] {
        if list.len() > MAX_HEADERS {
            let message = format!("the list can have at most {MAX_HEADERS} entries; remove some");
            validator.error(format!("{at}.{field}"), message);
        }
    }
    http.validate(&format!("{at}.http"), validator);
}

impl HttpAuth {
    fn validate(&self, at: &str, validator: &mut ObjectValidator<'_>) {
        if self.path.is_some() && self.check_path.is_some() {
            let message = "`path` and `checkPath` are mutually exclusive; remove one";
            validator.error(format!("{at}.checkPath"), message);
        }
        if self.method.as_deref() == Some("CONNECT") {
            validator.error(
                format!("{at}.method"),
                "a check cannot be a tunnel; use GET",
            );
        }
        if let Some(host) = &self.host {
            let split = host.rsplit_once(':');
            let split = split.filter(|(_, port)| port.parse::<u16>().is_ok());
            if StringFormat::Hostname
                .check(split.map_or(host, |it| it.0))
                .is_err()
            {
                let message = "use a host name in lower case, with an optional port and no scheme";
                validator.error(format!("{at}.host"), message);
            }
        }
        for (at, name) in items(at, "allowedResponseHeaders", &self.allowed_response_headers) {
            if name == ALL_HEADERS || is_reserved_header(&name.to_ascii_lowercase()) {
                let message =
                    format!("an authorizer cannot set `{name}`; list names such as `x-user`");
                validator.error(at, message);
            }
        }
        if let Some(url) = &self.sign_in_url {
            let starts = ["https://", "http://", "$scheme://", "${scheme}://", "/"];
            let method = |name: &str| (name == METHOD_VARIABLE).then_some("");
            let is_printable = url.bytes().all(|it| it.is_ascii_graphic() && it != b'#');
            if !is_printable || !starts.iter().any(|start| url.starts_with(start)) {
                let message = "use a URL such as `https://$host/oauth2/start`, or a path, without spaces or a fragment";
                validator.error(format!("{at}.signInUrl"), message);
            } else if let Err(error) = expand_url(url, OriginalUrl::default(), method) {
                validator.error(format!("{at}.signInUrl"), error.to_string());
            }
        }
    }
}
