//! The header filter of a workload port, served by ECDS. Its script, `headers.lua`, applies the
//! native proxy's rules on headers that Envoy's own filters cannot express:
//!
//! - It rejects other spellings of the header names that policies match or set, such as `x.user`,
//!   and removes those names from trailers.
//! - On a port with an authorizer, it removes the headers that override the URL or the host, and
//!   rejects a request with an ambiguous method or host.
//! - On a port whose policies depend on the path, it rejects a header that names another path.
//! - It leaves the JWT filter only the first source's token, and marks an invalid one that the
//!   filter would accept, such as one with `crit`.
//!
//! A port without such policies runs no script. The script is part of the resource, so any change
//! to it needs a new feature level.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::auth::ALL_HEADERS;
use xds_api::envoy::extensions::filters::http::lua::v3::Lua;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::jwt::MAX_TOKEN_BYTES;
use xds_api::maille::v1::AuthorizationRule;
use xds_api::maille::v1::authorization_rule::Action;

use super::{envoy_instance, http};
use crate::names::HeaderFilterName;
use crate::translate::TranslatedResource;
use crate::translate::authz::conditions::token::token_headers;
use crate::translate::authz::conditions::{METHOD_OVERRIDE, other_spellings};
use crate::translate::authz::rules::WorkloadRules;
use crate::translate::messages::{extension, pack};
use crate::translate::rate_limits::WorkloadLimits;
use controller_model::Mesh;
use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::TokenSource;

const SCRIPT: &str = include_str!("headers.lua");
/// The headers that IIS, Symfony and others read in place of the target.
const URL_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// Builds a filter that fetches its config by ECDS.
pub(super) fn http_filter(name: &HeaderFilterName) -> HttpFilter {
    http::optional_filter::<Lua>(name.to_string())
}

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    let filter = HeaderFilterName::parse(&name)?;
    let (workload, port) = (&filter.workload, filter.port);
    envoy_instance(mesh, workload)?.port(port)?;
    let rules = WorkloadRules::new(mesh, workload, &mesh.merged_labels(workload));
    let mut names = policy_headers(&rules, port);
    let limits = WorkloadLimits::new(mesh, workload);
    let has_paths = matches_paths(&rules, &limits, port);
    if has_paths {
        names.extend(URL_OVERRIDES.map(str::to_owned));
    }
    if limits_methods(&limits, port) {
        // A rate limit matches only this spelling.
        names.insert(METHOD_OVERRIDE.to_owned());
    }
    let is_checked = !rules.auth.for_port(port).is_empty();
    if is_checked {
        names.extend(checked_headers(&rules, port));
    }
    let sources = rules.jwt.for_port(port).map(|it| token_sources(it.spec));
    let config = if names.is_empty() && sources.is_none() {
        pack(&Rbac::default())
    } else {
        let names = names.iter().map(|it| format!("[{}] = true", quote(it)));
        let names = Vec::from_iter(names).join(", ");
        let sources = sources.unwrap_or_default().join(", ");
        http::lua(format!(
            "local NAMES = {{{names}}}\nlocal SOURCES = {{{sources}}}\nlocal MAX_TOKEN_BYTES = {MAX_TOKEN_BYTES}\nlocal IS_CHECKED = {is_checked}\nlocal HAS_PATHS = {has_paths}\n{SCRIPT}"
        ))
    };
    let config = extension(&name, config);
    Some(TranslatedResource::leaf(name, &config))
}

/// Returns the headers that a port's policies match or set, in the spellings that RBAC covers.
fn policy_headers(rules: &WorkloadRules<'_>, port: u16) -> BTreeSet<String> {
    let mut enforced = rules.for_port(port);
    enforced.retain(|rule| matches!(rule.action(), Action::Allow | Action::Deny));
    let conditions = enforced.iter().filter_map(|rule| rule.conditions.as_ref());
    let matched = conditions.flat_map(|it| &it.headers).map(|it| &it.name);
    let jwt = rules.jwt.for_port(port).into_iter();
    let claims = jwt.flat_map(|it| &it.spec.claim_headers);
    let checks = rules.auth.for_port(port).into_iter();
    let granted = checks.flat_map(|it| &it.spec.http.allowed_response_headers);
    let mut names = BTreeSet::new();
    for name in matched.chain(claims.map(|it| &it.header)).chain(granted) {
        let name = name.to_ascii_lowercase();
        names.extend(other_spellings(&name));
        names.insert(name);
    }
    names
}

/// Returns the headers that an authorizer reads, or that would change the request that it checks.
fn checked_headers(rules: &WorkloadRules<'_>, port: u16) -> Vec<String> {
    let specs = rules.auth.for_port(port).into_iter().map(|it| it.spec);
    let listed = specs.flat_map(|it| {
        it.http
            .allowed_headers
            .iter()
            .chain(&it.grpc.allowed_headers)
    });
    let listed = listed.filter(|name| *name != ALL_HEADERS);
    let overrides = [METHOD_OVERRIDE, "x-forwarded-host"].into_iter();
    let overrides = overrides.chain(URL_OVERRIDES).map(str::to_owned);
    listed
        .map(|name| name.to_ascii_lowercase())
        .chain(overrides)
        .collect()
}

/// Returns whether an enforced policy of a port may treat two paths differently.
pub(super) fn matches_paths(rules: &WorkloadRules<'_>, limits: &WorkloadLimits, port: u16) -> bool {
    let has_paths = |rule: &AuthorizationRule| {
        let conditions = rule.conditions.as_ref();
        let token = conditions.and_then(|it| it.missing_token.as_ref());
        let mut exempt = token.into_iter().flat_map(|it| &it.exempt);
        !rule.paths.is_empty()
            || conditions.is_some_and(|it| !it.not_paths.is_empty())
            || exempt.any(|it| !it.paths.is_empty() || !it.not_paths.is_empty())
    };
    let is_enforced =
        |rule: &&AuthorizationRule| matches!(rule.action(), Action::Allow | Action::Deny);
    let mut limits = limits.for_port(port);
    rules
        .for_port(port)
        .iter()
        .filter(is_enforced)
        .any(has_paths)
        || limits.any(|policy| !policy.audit && !policy.matches.is_empty())
}

fn limits_methods(limits: &WorkloadLimits, port: u16) -> bool {
    let enforced = limits.for_port(port).filter(|policy| !policy.audit);
    let matches = enforced.flat_map(|policy| &policy.matches);
    let conditions = matches.filter_map(|it| it.r#match.as_ref());
    let mut headers = conditions.flat_map(|it| &it.headers);
    headers.any(|header| header.name == ":method")
}

/// Returns a Lua table for each of a policy's token sources, in order.
fn token_sources(spec: &JwtPolicySpec) -> Vec<String> {
    let header = |(name, prefix): (String, &str)| {
        format!("{{header = {}, prefix = {}}}", quote(&name), quote(prefix))
    };
    if spec.token_sources.is_empty() {
        return token_headers(spec).into_iter().map(header).collect();
    }
    let source = |source: &TokenSource| match &source.cookie {
        Some(name) => Some(format!("{{cookie = {}}}", quote(name))),
        None => source.header_and_prefix().map(header),
    };
    spec.token_sources.iter().filter_map(source).collect()
}

/// Builds a Lua string literal. It escapes so much that no text of a user can become code.
fn quote(text: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_ ".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("\\{byte:03}")
        }
    };
    format!("\"{}\"", String::from_iter(text.bytes().map(escape)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_text_can_end_a_literal() {
        assert_eq!(super::quote("a-1\"\\\n2"), r#""a-1\034\092\0102""#);
    }
}
