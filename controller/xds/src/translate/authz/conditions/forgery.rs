//! The deny policies that keep an application from trusting what Envoy's filters did not verify.

use xds_api::envoy::config::rbac::v3::Policy;
use xds_api::envoy::config::rbac::v3::permission::Rule;
use xds_api::google::api::expr::v1alpha1::Constant;
use xds_api::google::api::expr::v1alpha1::constant::ConstantKind;
use xds_api::google::api::expr::v1alpha1::expr::ExprKind;
use xds_api::jwt::MAX_TOKEN_BYTES;

use super::token::{
    claim_equals, has_token, is_marked_invalid, token_cookies, token_headers, type_equals,
};
use super::{all_of, any_of, header_matches, is_present, not, other_spellings};
use crate::scope::Dialect;
use crate::translate::authz::external::{AppliedAuthPolicy, CREDENTIAL_HEADERS};
use crate::translate::authz::repeated_headers::{call, has_comma, request_headers};
use crate::translate::authz::revoked::{expression, string_literal};
use crate::translate::authz::{any_peer, rbac_policy};
use crate::translate::messages::regex_matcher;
use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::JwtIssuer;

/// Builds the policies, each with its name.
pub(in crate::translate::authz) fn policies(
    spec: &JwtPolicySpec,
    dialect: Dialect,
) -> Vec<(String, Policy)> {
    let mut policies = Vec::new();
    let mut deny = |name: &str, rules: Vec<Rule>| {
        let policy = any_of(rules).map(|rule| rbac_policy(rule, vec![any_peer()]));
        policies.extend(policy.map(|policy| (name.to_owned(), policy)));
    };
    let mut forged = Vec::new();
    for item in &spec.claim_headers {
        // The JWT filter removes only the exact name, and only if the connection has the filter.
        let name = item.header.to_ascii_lowercase();
        forged.push(all_of(vec![is_present(&name), not(has_token(dialect))]));
        forged.extend(other_spellings(&name).iter().map(|other| is_present(other)));
    }
    deny("jwt/forged-claims", forged);
    if dialect != Dialect::Envoy {
        return policies;
    }
    let issuers = spec.issuers.iter();
    let issuers = issuers.filter_map(|issuer| has_wrong_audience(issuer, dialect));
    deny("jwt/audience", issuers.collect());
    let issuers = spec.issuers.iter();
    let issuers = issuers.filter_map(|issuer| has_wrong_type(issuer, dialect));
    deny("jwt/type", issuers.collect());
    deny(
        "jwt/invalid",
        vec![all_of(vec![has_token(dialect), is_marked_invalid()])],
    );
    let cookies = token_cookies(spec).into_iter();
    let cookies = cookies.map(|name| all_of(vec![has_token(dialect), is_repeated_cookie(&name)]));
    deny("jwt/repeated-cookie", cookies.collect());
    for (header, prefix) in token_headers(spec) {
        // The filter finds a token anywhere in the header, where the application may find another.
        let only_token = regex_matcher(format!("{}[0-9A-Za-z_.-]+", regex::escape(prefix)));
        let mut has_more = vec![has_token(dialect), not(header_matches(&header, only_token))];
        let mut suffix = String::new();
        if !spec.token_sources.is_empty() {
            has_more.push(is_present(&header));
            suffix = format!("/{header}");
        }
        let ambiguous = rbac_policy(all_of(has_more), vec![any_peer()]);
        policies.push((format!("jwt/ambiguous{suffix}"), ambiguous));
        let oversized = oversized_or_repeated(&header, prefix, dialect);
        policies.push((format!("jwt/oversized{suffix}"), oversized));
    }
    policies
}

/// Builds the policy for requests with a header that only the authorizer may set. Envoy keeps such
/// a header if the authorizer does not set it. Credentials are the client's to send.
pub(in crate::translate::authz) fn authorizer_headers(
    policies: &[&AppliedAuthPolicy<'_>],
) -> Option<(String, Policy)> {
    let mut forged = Vec::new();
    for policy in policies {
        for name in &policy.spec.http.allowed_response_headers {
            let name = name.to_ascii_lowercase();
            if !CREDENTIAL_HEADERS.contains(&name.as_str()) {
                forged.push(is_present(&name));
                forged.extend(other_spellings(&name).iter().map(|other| is_present(other)));
            }
        }
    }
    let policy = rbac_policy(any_of(forged)?, vec![any_peer()]);
    Some(("auth/forged-headers".to_owned(), policy))
}

/// Matches the tokens of an issuer whose audience is wrong. The filter checks only `aud`, and
/// ignores a URL's scheme and trailing slash in it.
fn has_wrong_audience(issuer: &JwtIssuer, dialect: Dialect) -> Option<Rule> {
    let default = issuer.audience_claims.is_empty().then_some("aud");
    let claims = issuer.audience_claims.iter().map(String::as_str);
    let accepted = claims.chain(default).flat_map(|claim| {
        let audiences = issuer.audiences.iter();
        audiences.flat_map(move |audience| claim_equals(claim, audience, dialect))
    });
    let is_accepted = any_of(accepted.collect())?;
    let [has_issuer, _] = claim_equals("iss", &issuer.issuer, dialect);
    Some(all_of(vec![has_issuer, not(is_accepted)]))
}

/// Matches the tokens of an issuer that have none of its `tokenTypes`.
fn has_wrong_type(issuer: &JwtIssuer, dialect: Dialect) -> Option<Rule> {
    let types = issuer.media_types();
    let is_accepted = any_of(types.iter().flat_map(|it| type_equals(it)).collect())?;
    let [has_issuer, _] = claim_equals("iss", &issuer.issuer, dialect);
    Some(all_of(vec![has_issuer, not(is_accepted)]))
}

/// Envoy verifies the first cookie of a name, and many applications read the last.
fn is_repeated_cookie(name: &str) -> Rule {
    let cookie = format!(r"[\t ]*{}[\t ]*=\C*", regex::escape(name));
    header_matches(
        "cookie",
        regex_matcher(format!(r"(?:\C*;)?{cookie};{cookie}")),
    )
}

/// Builds the policy for a token that is too long, or that is one of several. Envoy has no size
/// limit of its own.
fn oversized_or_repeated(header: &str, prefix: &str, dialect: Dialect) -> Policy {
    let limit = i64::try_from(prefix.len() + MAX_TOKEN_BYTES).unwrap_or(i64::MAX);
    let limit = expression(ExprKind::ConstExpr(Constant {
        constant_kind: Some(ConstantKind::Int64Value(limit)),
    }));
    let value = call("_[_]", vec![request_headers(), string_literal(header)]);
    let is_oversized = call("_>_", vec![call("size", vec![value]), limit]);
    Policy {
        condition: Some(call("_||_", vec![is_oversized, has_comma(header)])),
        ..rbac_policy(has_token(dialect), vec![any_peer()])
    }
}
