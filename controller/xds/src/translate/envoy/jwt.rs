//! Envoy's JWT filter for one workload port, served by ECDS so that new keys reach open
//! connections.
//!
//! The filter verifies tokens, and responds with 401 if one is missing. The RBAC filter after it
//! checks again that a request has a token or is exempt. That covers ambiguous paths, and issuers
//! without keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Name as MessageName;
use xds_api::envoy::config::core::v3::DataSource;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::{HeaderMatcher, RouteMatch};
use xds_api::envoy::extensions::filters::http::jwt_authn::v3::jwt_provider::{
    JwksSourceSpecifier, NormalizePayload,
};
use xds_api::envoy::extensions::filters::http::jwt_authn::v3::jwt_requirement::RequiresType;
use xds_api::envoy::extensions::filters::http::jwt_authn::v3::requirement_rule::RequirementType;
use xds_api::envoy::extensions::filters::http::jwt_authn::v3::{
    JwtAuthentication, JwtCacheConfig, JwtClaimToHeader, JwtHeader, JwtProvider, JwtRequirement,
    JwtRequirementOrList, RequirementRule,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_filter::ConfigType;
use xds_api::google::protobuf::Empty;
use xds_api::jwt::{CLOCK_SKEW_SECONDS, SPACE_SEPARATED_CLAIMS};

use super::chain::ecds_source;
use super::envoy_instance;
use crate::names::JwtFilterName;
use crate::translate::TranslatedResource;
use crate::translate::authz::conditions::token::{
    HEADER_KEY, PAYLOAD_KEY, token_cookies, token_headers,
};
use crate::translate::authz::jwt::{AppliedJwtPolicy, WorkloadJwtPolicies};
use crate::translate::messages::{extension, pack, regex_matcher};
use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::{ClaimHeader, JwtExemption, JwtIssuer};
use controller_model::{Mesh, Name};

/// The verified tokens that each worker caches for each issuer.
const CACHED_TOKENS: u32 = 1024;

/// Builds a JWT filter that fetches its config by ECDS.
pub(super) fn http_filter(name: &JwtFilterName) -> HttpFilter {
    let source = ecds_source(JwtAuthentication::type_url());
    HttpFilter {
        name: name.to_string(),
        config_type: Some(ConfigType::ConfigDiscovery(source)),
    }
}

/// Returns whether a port's filter verifies tokens.
pub(super) fn is_needed(mesh: &Mesh, workload: &Name, port: u16) -> bool {
    let policies = WorkloadJwtPolicies::new(mesh, workload, &mesh.merged_labels(workload));
    policies.for_port(port).is_some()
}

/// Translates a port's filter. Returns `None` if the port's listener has none.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    filter: &JwtFilterName,
) -> Option<TranslatedResource> {
    let workload = &filter.workload;
    let policies = WorkloadJwtPolicies::new(mesh, workload, &mesh.merged_labels(workload));
    let Some(verifying) = policies.for_port(filter.port) else {
        envoy_instance(mesh, workload)?.port(filter.port)?;
        return Some(placeholder(name));
    };
    let config = authentication(mesh, verifying, |required| {
        if verifying.requests.is_none() {
            rules(&verifying.spec.exempt, &of_policy(verifying.spec, required))
        } else {
            route_rules(&policies.of_routes(filter.port), required)
        }
    });
    Some(resource(name, &config))
}

/// Builds a filter that verifies nothing, for a port without a policy.
pub(super) fn placeholder(name: Arc<str>) -> TranslatedResource {
    resource(name, &JwtAuthentication::default())
}

fn resource(name: Arc<str>, config: &JwtAuthentication) -> TranslatedResource {
    let config = extension(&name, pack(config));
    TranslatedResource::leaf(name, &config)
}

/// Builds the filter's config. `rules` receives the requirement of a valid token.
fn authentication(
    mesh: &Mesh,
    policy: &AppliedJwtPolicy<'_>,
    rules: impl FnOnce(&JwtRequirement) -> Vec<RequirementRule>,
) -> JwtAuthentication {
    let mut providers = BTreeMap::new();
    for issuer in &policy.spec.issuers {
        // Envoy rejects a provider without keys.
        if let Some(jwks) = mesh.issuer_keys(policy.name, issuer) {
            let provider = provider(policy.spec, issuer, jwks);
            providers.insert(issuer.issuer.clone(), provider);
        }
    }
    let by_name = |name: &String| requirement(RequiresType::ProviderName(name.clone()));
    let mut requirements: Vec<JwtRequirement> = providers.keys().map(by_name).collect();
    let required = match requirements.len() {
        0 => return JwtAuthentication::default(),
        1 => requirements.remove(0),
        _ => requirement(RequiresType::RequiresAny(JwtRequirementOrList {
            requirements,
        })),
    };
    JwtAuthentication {
        providers,
        rules: rules(&required),
    }
}

/// Returns a policy's requirement, given that of a valid token.
fn of_policy(spec: &JwtPolicySpec, valid: &JwtRequirement) -> JwtRequirement {
    if !spec.optional {
        return valid.clone();
    }
    let missing = requirement(RequiresType::AllowMissing(Empty {}));
    requirement(RequiresType::RequiresAny(JwtRequirementOrList {
        requirements: vec![valid.clone(), missing],
    }))
}

fn provider(spec: &JwtPolicySpec, issuer: &JwtIssuer, jwks: String) -> JwtProvider {
    let claim_to_header = |item: &ClaimHeader| JwtClaimToHeader {
        header_name: item.header.to_ascii_lowercase(),
        claim_name: item.claim.clone(),
    };
    let header = |(name, prefix): (String, &str)| JwtHeader {
        name,
        value_prefix: prefix.to_owned(),
    };
    JwtProvider {
        issuer: issuer.issuer.clone(),
        // The RBAC filter checks other claims than `aud`.
        audiences: if issuer.audience_claims.is_empty() {
            issuer.audiences.clone()
        } else {
            Vec::new()
        },
        require_expiration: true,
        jwks_source_specifier: Some(JwksSourceSpecifier::LocalJwks(DataSource {
            specifier: Some(Specifier::InlineBytes(jwks.into())),
        })),
        forward: true,
        // By default Envoy also reads a query parameter.
        from_headers: token_headers(spec).into_iter().map(header).collect(),
        from_cookies: token_cookies(spec),
        payload_in_metadata: PAYLOAD_KEY.to_owned(),
        // The RBAC filter checks `typ`.
        header_in_metadata: if issuer.token_types.is_empty() {
            String::new()
        } else {
            HEADER_KEY.to_owned()
        },
        normalize_payload_in_metadata: Some(NormalizePayload {
            space_delimited_claims: SPACE_SEPARATED_CLAIMS.map(str::to_owned).into(),
        }),
        clock_skew_seconds: CLOCK_SKEW_SECONDS,
        jwt_cache_config: Some(JwtCacheConfig {
            jwt_cache_size: CACHED_TOKENS,
        }),
        claim_to_headers: spec.claim_headers.iter().map(claim_to_header).collect(),
    }
}

/// Builds the rules, of which the first match applies. The exemption with `notPaths` comes last,
/// because its excluded paths would hide the other exemptions.
fn rules(exempt: &[JwtExemption], required: &JwtRequirement) -> Vec<RequirementRule> {
    let optional = requirement(RequiresType::AllowMissingOrFailed(Empty {}));
    let mut exempt: Vec<&JwtExemption> = exempt.iter().collect();
    exempt.sort_by_key(|exemption| !exemption.not_paths.is_empty());
    let mut rules = Vec::new();
    for exemption in exempt {
        for path in &exemption.not_paths {
            rules.push(rule(&[], path, required));
        }
        rules.extend(path_rules(&exemption.methods, &exemption.paths, &optional));
    }
    rules.push(rule(&[], "*", required));
    rules
}

/// Builds the rules of a port that has only the policies of routes. Any token is verified. Where
/// the rules are too lenient, the RBAC filter responds with 403 instead.
fn route_rules(
    policies: &[&AppliedJwtPolicy<'_>],
    required: &JwtRequirement,
) -> Vec<RequirementRule> {
    let optional = requirement(RequiresType::AllowMissingOrFailed(Empty {}));
    let mut rules = Vec::new();
    for policy in policies {
        let patterns = || policy.requests.iter().flatten();
        // The last pattern has the exclusions of all earlier ones.
        let excluded = patterns().next_back().into_iter();
        let excluded = excluded.flat_map(|pattern| &pattern.excluded);
        for exemption in policy.spec.exempt.iter().chain(excluded) {
            rules.extend(path_rules(&exemption.methods, &exemption.paths, &optional));
        }
        let required = &of_policy(policy.spec, required);
        for pattern in patterns() {
            rules.extend(path_rules(&pattern.methods, &pattern.paths, required));
        }
    }
    rules.push(rule(&[], "*", &optional));
    rules
}

/// Builds a rule for each path, or one for all paths if there are none.
fn path_rules(
    methods: &[String],
    paths: &[String],
    requirement: &JwtRequirement,
) -> Vec<RequirementRule> {
    let any = paths.is_empty().then_some("*");
    let paths = paths.iter().map(String::as_str).chain(any);
    paths.map(|path| rule(methods, path, requirement)).collect()
}

fn rule(methods: &[String], path: &str, requirement: &JwtRequirement) -> RequirementRule {
    let path = match path.strip_suffix('*') {
        Some(prefix) => PathSpecifier::Prefix(prefix.to_owned()),
        None => PathSpecifier::Path(path.to_owned()),
    };
    let methods: Vec<String> = methods.iter().map(|name| regex::escape(name)).collect();
    let method = (!methods.is_empty()).then(|| HeaderMatcher {
        name: ":method".to_owned(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(regex_matcher(
            methods.join("|"),
        ))),
    });
    RequirementRule {
        r#match: Some(RouteMatch {
            path_specifier: Some(path),
            headers: Vec::from_iter(method),
            ..RouteMatch::default()
        }),
        requirement_type: Some(RequirementType::Requires(requirement.clone())),
    }
}

fn requirement(requires: RequiresType) -> JwtRequirement {
    JwtRequirement {
        requires_type: Some(requires),
    }
}
