//! The external authorization filter of one workload port, served by ECDS.
//!
//! Every port has the filter, so that a new policy also applies to open connections. Its config is
//! an RBAC filter that allows everything while there is no policy, and one that denies everything
//! if Envoy cannot send the check.

use std::sync::Arc;

use prost::Name as MessageName;
use xds_api::auth::{ALL_HEADERS, DEFAULT_HEADERS, IDENTITY_HEADER};
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::config::core::v3::grpc_service::{EnvoyGrpc, TargetSpecifier};
use xds_api::envoy::config::core::v3::http_uri::HttpUpstreamType;
use xds_api::envoy::config::core::v3::{DataSource, GrpcService, HeaderValue, HttpUri};
use xds_api::envoy::extensions::filters::http::ext_authz::v3::ext_authz::Services;
use xds_api::envoy::extensions::filters::http::ext_authz::v3::{
    AuthorizationRequest, AuthorizationResponse, ExtAuthz, HttpService,
};
use xds_api::envoy::extensions::filters::http::lua::v3::Lua;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::http::upstream_codec::v3::UpstreamCodec;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_filter::ConfigType;
use xds_api::envoy::r#type::matcher::v3::ListStringMatcher;
use xds_api::envoy::r#type::v3::{HttpStatus, StatusCode};
use xds_api::google::protobuf::Duration;
use xds_api::maille::v1::{self, external_auth::Authorizer};

use super::chain::ecds_source;
use super::{GRPC_CHECK_SUFFIX, HTTP_CHECK_SUFFIX, authorization, envoy_instance};
use crate::model::{Kind, Mesh, ObjectKey};
use crate::xds::names::{AuthFilterName, ServicePortRef};
use crate::xds::translate::authz::checks::external;
use crate::xds::translate::authz::external::{AppliedAuthPolicy, WorkloadAuthPolicies};
use crate::xds::translate::messages::{
    self, duration, exact_matcher, extension, pack, regex_matcher,
};
use crate::xds::translate::{TranslatedResource, cluster_links};

const ADDRESS: &str = "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%";
/// The headers that describe the request in an HTTP check, with their format strings.
const ORIGINAL_HEADERS: [(&str, &str); 11] = [
    (
        "x-original-url",
        "%REQ(:SCHEME)%://%REQ(:AUTHORITY)%%REQ(:PATH)%",
    ),
    ("x-original-uri", "%REQ(:PATH)%"),
    ("x-original-method", "%REQ(:METHOD)%"),
    ("x-forwarded-proto", "%REQ(:SCHEME)%"),
    ("x-forwarded-host", "%REQ(:AUTHORITY)%"),
    ("x-forwarded-uri", "%REQ(:PATH)%"),
    ("x-forwarded-method", "%REQ(:METHOD)%"),
    ("x-forwarded-for", ADDRESS),
    ("x-real-ip", ADDRESS),
    ("x-auth-request-redirect", "%REQ(:PATH)%"),
    (IDENTITY_HEADER, "%DOWNSTREAM_PEER_URI_SAN%"),
];

/// Envoy allows a request only after status 200, and would send oauth2-proxy's 202 to the client.
const ACCEPT_ANY_SUCCESS: &str = r#"function envoy_on_response(response)
  local headers = response:headers()
  if headers:get(":status"):sub(1, 1) == "2" then headers:replace(":status", "200") end
end"#;

/// Builds the upstream filters of an HTTP authorizer's cluster.
pub(super) fn http_check_filters() -> Vec<HttpFilter> {
    let script = Lua {
        default_source_code: Some(DataSource {
            specifier: Some(Specifier::InlineBytes(ACCEPT_ANY_SUCCESS.as_bytes().into())),
        }),
    };
    vec![
        messages::http_filter("any-success", pack(&script)),
        messages::http_filter("codec", pack(&UpstreamCodec {})),
    ]
}

/// Builds a filter that fetches its config by ECDS.
pub(super) fn http_filter(name: &AuthFilterName) -> HttpFilter {
    let mut source = ecds_source(ExtAuthz::type_url());
    source.type_urls.push(Rbac::type_url());
    HttpFilter {
        name: name.to_string(),
        config_type: Some(ConfigType::ConfigDiscovery(source)),
    }
}

/// Builds the filter for an Envoy before 1.40, which would ignore parts of the config.
pub(super) fn deny_filter() -> HttpFilter {
    messages::http_filter("external-auth", authorization::deny_all(true))
}

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    let AuthFilterName { workload, port } = AuthFilterName::parse(&name)?;
    envoy_instance(mesh, &workload)?.port(port)?;
    let policies = WorkloadAuthPolicies::new(mesh, &workload, &mesh.merged_labels(&workload));
    let policies = policies.for_port(port);
    let (config, cluster) = match config(mesh, &policies) {
        Some((config, cluster)) => (pack(&config), Some(cluster.into())),
        None if policies.is_empty() => (pack(&Rbac::default()), None),
        None => (authorization::deny_all(true), None),
    };
    let (config, links) = (extension(&name, config), cluster.into_iter().collect());
    Some(TranslatedResource::new(name, &config, cluster_links(links)))
}

/// Returns the filter's config and its cluster, if one check that Envoy can send serves all
/// policies.
fn config(mesh: &Mesh, policies: &[&AppliedAuthPolicy<'_>]) -> Option<(ExtAuthz, String)> {
    let AppliedAuthPolicy { name, spec, .. } = policies.first()?;
    let owner = ObjectKey::new(Kind::ExternalAuthPolicy, (*name).clone());
    let check = external(mesh, &owner, spec);
    if spec.native_only_field().is_some()
        || !matches!(check.authorizer, Some(Authorizer::Listener(_)))
        || policies.iter().any(|it| !it.spec.has_same_check(spec))
    {
        return None;
    }
    let port = ServicePortRef::of_backend(name, spec.backend_ref.as_ref()?);
    let timeout = duration(spec.timeout());
    let mut allowed = Vec::from_iter(check.allowed_headers.iter().map(String::as_str));
    let mut disallowed = Vec::new();
    let (service, cluster) = if check.is_grpc {
        // Without a list, Envoy also sends the pseudo-headers, which authorizers read.
        if allowed.contains(&ALL_HEADERS) {
            allowed.clear();
        }
        let cluster = format!("{port}{GRPC_CHECK_SUFFIX}");
        (grpc_service(&check, cluster.clone(), timeout), cluster)
    } else {
        allowed.extend(DEFAULT_HEADERS);
        // With gRPC's content type, the local failures of a proxy would have status 200.
        disallowed.extend(["content-type", "upgrade", "expect", IDENTITY_HEADER]);
        let cluster = format!("{port}{HTTP_CHECK_SUFFIX}");
        (http_service(&check, cluster.clone(), timeout), cluster)
    };
    let config = ExtAuthz {
        services: Some(service),
        status_on_error: Some(HttpStatus {
            code: StatusCode::ServiceUnavailable as i32,
        }),
        allowed_headers: header_list(allowed),
        validate_mutations: true,
        disallowed_headers: header_list(disallowed),
    };
    Some((config, cluster))
}

fn grpc_service(check: &v1::ExternalAuth, cluster: String, timeout: Duration) -> Services {
    Services::GrpcService(GrpcService {
        target_specifier: Some(TargetSpecifier::EnvoyGrpc(EnvoyGrpc {
            cluster_name: cluster,
            authority: check.host.clone(),
            retry_policy: None,
        })),
        timeout: Some(timeout),
        initial_metadata: Vec::new(),
    })
}

fn http_service(check: &v1::ExternalAuth, cluster: String, timeout: Duration) -> Services {
    let header = |(key, value): (&str, &str)| HeaderValue {
        key: key.to_owned(),
        value: value.to_owned(),
    };
    let (mut path_prefix, mut path_override) = (check.path.clone(), String::new());
    if check.is_fixed_path {
        std::mem::swap(&mut path_prefix, &mut path_override);
    }
    let copied = check.response_headers.iter().map(String::as_str);
    Services::HttpService(HttpService {
        server_uri: Some(HttpUri {
            // Envoy requires a value, and does not use it.
            uri: cluster.clone(),
            http_upstream_type: Some(HttpUpstreamType::Cluster(cluster)),
            timeout: Some(timeout),
        }),
        path_prefix,
        path_override,
        authorization_request: Some(AuthorizationRequest {
            headers_to_add: ORIGINAL_HEADERS.map(header).into(),
        }),
        authorization_response: Some(AuthorizationResponse {
            allowed_upstream_headers: header_list(copied.collect()),
            allowed_client_headers_on_success: header_list(vec!["set-cookie"]),
        }),
    })
}

/// Returns `None` for an empty list, which Envoy rejects.
fn header_list(names: Vec<&str>) -> Option<ListStringMatcher> {
    let matcher = |name: &str| match name {
        ALL_HEADERS => regex_matcher("[^:].*"),
        name => exact_matcher(name),
    };
    let patterns = Vec::from_iter(names.into_iter().map(matcher));
    (!patterns.is_empty()).then_some(ListStringMatcher { patterns })
}
