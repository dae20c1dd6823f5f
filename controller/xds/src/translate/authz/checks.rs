//! Translates external and basic authentication to the native dialect's checks.

use xds_api::auth::ALL_HEADERS;
use xds_api::maille::v1::{self, auth_check, external_auth::Authorizer};

use super::jwt::missing_token;
use crate::translate::route::server_side::RequestPattern;
use controller_model::gateway::GatewayPolicies;
use controller_model::kinds::jwt_policy::JwtExemption;
use controller_model::kinds::route::http::external_auth::{AuthProtocol, ExternalAuth};
use controller_model::kinds::{BasicAuthPolicySpec, ExternalAuthPolicySpec};
use controller_model::{Kind, Mesh, Name, ObjectKey};

const DEFAULT_REALM: &str = "Restricted";

/// Returns the checks of a gateway's listener or rule. Passwords are first, because they are local.
pub(crate) fn gateway_checks(mesh: &Mesh, policies: &GatewayPolicies<'_>) -> Vec<v1::AuthCheck> {
    let all = [RequestPattern::default()];
    let basic = policies.basic_auth.map(|it| basic_check(mesh, it.0, it.1));
    let external = policies.external_auth;
    let external = external.map(|(name, spec)| policy_check(mesh, name, spec, &all));
    let filter = policies
        .auth_filter
        .map(|it| filter_check(mesh, it.0, it.1));
    [basic, external, filter].into_iter().flatten().collect()
}

/// Builds the check of an `ExternalAuthPolicy` for the requests that match any of `patterns`.
pub(super) fn policy_check(
    mesh: &Mesh,
    name: &Name,
    spec: &ExternalAuthPolicySpec,
    patterns: &[RequestPattern],
) -> v1::AuthCheck {
    let owner = ObjectKey::new(Kind::ExternalAuthPolicy, name.clone());
    let method = auth_check::Method::External(external(mesh, &owner, spec));
    check(name, patterns, &spec.exempt, method)
}

fn filter_check(mesh: &Mesh, route: &ObjectKey, filter: &ExternalAuth) -> v1::AuthCheck {
    let spec = ExternalAuthPolicySpec {
        backend_ref: Some(filter.backend_ref.clone()),
        protocol: filter.protocol,
        http: filter.http.clone(),
        grpc: filter.grpc.clone(),
        ..Default::default()
    };
    let mut message = external(mesh, route, &spec);
    message.max_body_bytes = filter.forward_body.max_size;
    message.follows_gateway_api = true;
    // Gateway API's default.
    if !message.is_grpc && message.response_headers.is_empty() {
        message.response_headers.push(ALL_HEADERS.to_owned());
    }
    let method = auth_check::Method::External(message);
    check(&route.name, &[RequestPattern::default()], &[], method)
}

fn basic_check(mesh: &Mesh, name: &Name, spec: &BasicAuthPolicySpec) -> v1::AuthCheck {
    let method = auth_check::Method::Basic(v1::BasicAuth {
        realm: spec.realm.as_deref().unwrap_or(DEFAULT_REALM).to_owned(),
        users_id: mesh.users_id(name, spec).unwrap_or_default(),
    });
    check(name, &[RequestPattern::default()], &spec.exempt, method)
}

fn check(
    name: &Name,
    patterns: &[RequestPattern],
    exempt: &[JwtExemption],
    method: auth_check::Method,
) -> v1::AuthCheck {
    let rule = |pattern: &RequestPattern| v1::AuthorizationRule {
        conditions: Some(missing_token(exempt.iter().chain(&pattern.excluded))),
        ..pattern.deny_rule(name)
    };
    v1::AuthCheck {
        policy: name.to_string(),
        requests: patterns.iter().map(rule).collect(),
        method: Some(method),
    }
}

/// Translates the settings of a check, with their defaults applied.
pub(crate) fn external(
    mesh: &Mesh,
    owner: &ObjectKey,
    spec: &ExternalAuthPolicySpec,
) -> v1::ExternalAuth {
    let (http, is_grpc) = (&spec.http, spec.protocol == AuthProtocol::Grpc);
    let (mut authorizer, mut host) = (Authorizer::SameHost(true), http.host.clone());
    if let Some(backend) = &spec.backend_ref {
        let (service, port) = (backend.service(&owner.name), backend.port);
        let authority = format!("{}.{}:{port}", service.name, service.namespace);
        authorizer = match mesh.authorizer_problem(owner, backend) {
            Some(problem) => Authorizer::Problem(problem),
            None => Authorizer::Listener(format!("out/{authority}")),
        };
        host = host.or_else(|| mesh.external_authority(&service, port));
        host = host.or(is_grpc.then_some(authority));
    }
    let lower_case = |names: &[String]| Vec::from_iter(names.iter().map(|it| it.to_lowercase()));
    let allowed_headers = match (spec.protocol, &spec.grpc.allowed_headers[..]) {
        (AuthProtocol::Http, _) => lower_case(&http.allowed_headers),
        (AuthProtocol::Grpc, []) => vec![ALL_HEADERS.to_owned()],
        (AuthProtocol::Grpc, names) => lower_case(names),
    };
    let prefix = http.path.as_deref().map(|it| it.trim_end_matches('/'));
    let path = http.check_path.as_deref().or(prefix);
    let default_method = http.check_path.as_ref().map(|_| "GET");
    let method = http.method.as_deref().or(default_method);
    let sign_in_url = http.sign_in_url.as_deref().map(with_return_url);
    v1::ExternalAuth {
        authorizer: Some(authorizer),
        is_grpc,
        timeout_millis: spec.timeout().as_millis(),
        path: xds_api::runtime::path::encode_non_ascii(path.unwrap_or_default()),
        is_fixed_path: http.check_path.is_some(),
        method: method.unwrap_or_default().to_owned(),
        host: host.unwrap_or_default(),
        allowed_headers,
        response_headers: lower_case(&http.allowed_response_headers),
        sign_in_url: sign_in_url.unwrap_or_default(),
        max_body_bytes: 0,
        checks_all_readings: true,
        follows_gateway_api: false,
    }
}

/// Adds the parameter `rd` as ingress-nginx does, unless the URL has it.
fn with_return_url(url: &str) -> String {
    let separator = match url.split_once('?') {
        Some((_, query)) if query.split('&').any(|it| it.starts_with("rd=")) => {
            return url.to_owned();
        }
        Some(_) => '&',
        None => '?',
    };
    format!("{url}{separator}rd=$scheme://$http_host$escaped_request_uri")
}
