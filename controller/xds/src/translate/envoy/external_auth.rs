//! The external authorization filter of one workload port, served by ECDS.
//!
//! Every port has the filter, so that a new policy also applies to open connections. Its config is
//! an RBAC filter that allows everything while there is no policy, and one that denies everything
//! if Envoy cannot send the check.

use std::sync::Arc;

use xds_api::auth::{ALL_HEADERS, DEFAULT_HEADERS, IDENTITY_HEADER};
use xds_api::envoy::config::core::v3::grpc_service::{EnvoyGrpc, TargetSpecifier};
use xds_api::envoy::config::core::v3::http_uri::HttpUpstreamType;
use xds_api::envoy::config::core::v3::{GrpcService, HeaderValue, HttpUri};
use xds_api::envoy::extensions::filters::http::ext_authz::v3::ext_authz::Services;
use xds_api::envoy::extensions::filters::http::ext_authz::v3::{
    AuthorizationRequest, AuthorizationResponse, ExtAuthz, HttpService,
};
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::http::upstream_codec::v3::UpstreamCodec;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::r#type::matcher::v3::{ListStringMatcher, StringMatcher};
use xds_api::envoy::r#type::v3::{HttpStatus, StatusCode};
use xds_api::google::protobuf::Duration;
use xds_api::maille::v1::{self, external_auth::Authorizer};

use super::{GRPC_CHECK_SUFFIX, HTTP_CHECK_SUFFIX, authorization, envoy_instance, http};
use crate::names::{AuthFilterName, ServicePortRef};
use crate::translate::authz::checks::external;
use crate::translate::authz::external::{
    AppliedAuthPolicy, CREDENTIAL_HEADERS, WorkloadAuthPolicies,
};
use crate::translate::messages::{self, duration, exact_matcher, extension, pack, regex_matcher};
use crate::translate::{TranslatedResource, cluster_links};
use controller_capabilities::routed_authorizer;
use controller_model::{Kind, Mesh, ObjectKey};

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

/// The script of an HTTP authorizer's cluster. Any change to it needs a new feature level.
const CHECK_SCRIPT: &str = include_str!("http_check.lua");
/// The headers that tell the script the check's method, and the `allowedResponseHeaders`.
const METHOD_HEADER: &str = "maille-check-method";
const GRANTED_HEADER: &str = "maille-check-granted";

/// Builds the upstream filters of an HTTP authorizer's cluster.
pub(super) fn http_check_filters() -> Vec<HttpFilter> {
    vec![
        messages::http_filter("any-success", http::lua(CHECK_SCRIPT.to_owned())),
        messages::http_filter("codec", pack(&UpstreamCodec {})),
    ]
}

/// Builds a filter that fetches its config by ECDS.
pub(super) fn http_filter(name: &AuthFilterName) -> HttpFilter {
    http::optional_filter::<ExtAuthz>(name.to_string())
}

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    translate_for(mesh, name, true)
}

/// Translates the filter for an Envoy before 1.40, which would ignore parts of a check's config.
pub(super) fn legacy(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    translate_for(mesh, name, false)
}

fn translate_for(mesh: &Mesh, name: Arc<str>, modern: bool) -> Option<TranslatedResource> {
    let AuthFilterName { workload, port } = AuthFilterName::parse(&name)?;
    envoy_instance(mesh, &workload)?.port(port)?;
    let policies = WorkloadAuthPolicies::new(mesh, &workload, &mesh.merged_labels(&workload));
    let policies = policies.for_port(port);
    let (config, cluster) = match config(mesh, &policies).filter(|_| modern) {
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
    let backend = spec.backend_ref.as_ref()?;
    let (service, port) = routed_authorizer(mesh, name, backend)?;
    let port = ServicePortRef { service, port };
    let timeout = duration(spec.timeout());
    let mut allowed = Vec::from_iter(check.allowed_headers.iter().map(String::as_str));
    let mut disallowed = None;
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
        let mut patterns =
            Vec::from(["content-type", "upgrade", "expect", IDENTITY_HEADER].map(exact_matcher));
        patterns.extend(forged_headers());
        let mut added = Vec::from(ORIGINAL_HEADERS.map(|(name, it)| (name, it.to_owned())));
        added.extend(script_headers(&check));
        disallowed = Some(ListStringMatcher { patterns });
        let cluster = format!("{port}{HTTP_CHECK_SUFFIX}");
        (
            http_service(&check, cluster.clone(), timeout, added),
            cluster,
        )
    };
    let config = ExtAuthz {
        services: Some(service),
        status_on_error: Some(HttpStatus {
            code: StatusCode::ServiceUnavailable as i32,
        }),
        allowed_headers: header_list(allowed),
        validate_mutations: true,
        disallowed_headers: disallowed,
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

/// Matches the headers that only the proxy may set in a check, in the spellings that an authorizer
/// may read as them.
fn forged_headers() -> impl Iterator<Item = StringMatcher> {
    let names = ORIGINAL_HEADERS.into_iter().map(|(name, _)| name);
    let spellings = names.map(|name| name.replace('-', "[^a-z0-9]"));
    spellings.chain(["maille-.*".to_owned()]).map(regex_matcher)
}

/// Returns the headers with which [`CHECK_SCRIPT`] learns the settings of a policy.
fn script_headers(check: &v1::ExternalAuth) -> impl Iterator<Item = (&'static str, String)> {
    // The rules deny a request that has any other of these headers.
    let granted = check.response_headers.iter().map(String::as_str);
    let granted = Vec::from_iter(granted.filter(|name| CREDENTIAL_HEADERS.contains(name)));
    let headers = [
        (METHOD_HEADER, check.method.clone()),
        (GRANTED_HEADER, granted.join(",")),
    ];
    headers.into_iter().filter(|(_, value)| !value.is_empty())
}

fn http_service(
    check: &v1::ExternalAuth,
    cluster: String,
    timeout: Duration,
    added: Vec<(&str, String)>,
) -> Services {
    let header = |(key, value): (&str, String)| HeaderValue {
        key: key.to_owned(),
        value,
        ..Default::default()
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
            headers_to_add: added.into_iter().map(header).collect(),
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
