//! Translation of the conditions on JSON Web Tokens to RBAC.
//!
//! Envoy's JWT filter leaves the verified claims in the request's metadata. gRPC has no such
//! filter, so no request has a token there.

use xds_api::envoy::config::rbac::v3::permission::Rule;
use xds_api::envoy::config::rbac::v3::{Policy, SourcedMetadata};
use xds_api::envoy::r#type::matcher::v3::metadata_matcher::{PathSegment, path_segment::Segment};
use xds_api::envoy::r#type::matcher::v3::value_matcher::MatchPattern as ValuePattern;
use xds_api::envoy::r#type::matcher::v3::{
    ListMatcher, MetadataMatcher, ValueMatcher, list_matcher,
};
use xds_api::google::api::expr::v1alpha1::Constant;
use xds_api::google::api::expr::v1alpha1::constant::ConstantKind;
use xds_api::google::api::expr::v1alpha1::expr::ExprKind;
use xds_api::jwt::MAX_TOKEN_BYTES;
use xds_api::maille::v1::{AuthorizationConditions, JwtClaimCondition, JwtExemption};

use super::{
    Interpretations, all_of, any_of, header_matches, is_present, methods, not, other_spellings,
    paths,
};
use crate::model::kinds::JwtPolicySpec;
use crate::xds::scope::Dialect;
use crate::xds::translate::authz::rbac::pattern;
use crate::xds::translate::authz::repeated_headers::{call, has_comma, request_headers};
use crate::xds::translate::authz::revoked::{expression, string_literal};
use crate::xds::translate::authz::{any_peer, rbac_policy};
use crate::xds::translate::messages::{regex_matcher, string_matcher};

/// The metadata namespace of Envoy's JWT filter, whatever the filter's name.
const METADATA_NAMESPACE: &str = "envoy.filters.http.jwt_authn";
/// The key of the claims in that namespace.
pub(crate) const PAYLOAD_KEY: &str = "payload";
/// The header that carries the token.
pub(crate) const TOKEN_HEADER: &str = "authorization";
/// The text before the token.
pub(crate) const TOKEN_PREFIX: &str = "Bearer ";

/// Builds the permissions for a rule's conditions on the token. All must match.
pub(super) fn request_rules(
    conditions: &AuthorizationConditions,
    denies: bool,
    dialect: Dialect,
) -> Vec<Rule> {
    let mut all = Vec::new();
    for claim in &conditions.claims {
        if !denies {
            // Otherwise an excluded user could omit the token.
            all.push(has_token(dialect));
        }
        all.extend(claim_is_in(claim, &claim.values, dialect));
        all.extend(claim_is_in(claim, &claim.not_values, dialect).map(not));
    }
    if let Some(missing) = &conditions.missing_token {
        all.push(not(has_token(dialect)));
        all.extend(any_of(missing.exempt.iter().map(is_exempt).collect()).map(not));
    }
    all
}

/// Builds the deny policies that keep an application from trusting what the proxy did not verify.
pub(crate) fn forgery_policies(spec: &JwtPolicySpec, dialect: Dialect) -> Vec<(String, Policy)> {
    let deny = |rule: Rule| rbac_policy(rule, vec![any_peer()]);
    let mut forged = Vec::new();
    for item in &spec.claim_headers {
        // The JWT filter removes only the exact name, and only if the connection has the filter.
        let name = item.header.to_ascii_lowercase();
        forged.push(all_of(vec![is_present(&name), not(has_token(dialect))]));
        forged.extend(other_spellings(&name).iter().map(|other| is_present(other)));
    }
    let mut policies = Vec::new();
    if let Some(rule) = any_of(forged) {
        policies.push(("jwt/forged-claims".to_owned(), deny(rule)));
    }
    if dialect == Dialect::Envoy {
        // The filter finds a token anywhere in the header, where the application may find another.
        let only_token = regex_matcher(format!("{TOKEN_PREFIX}[0-9A-Za-z_.-]+"));
        let has_more = not(header_matches(TOKEN_HEADER, only_token));
        let ambiguous = deny(all_of(vec![has_token(dialect), has_more]));
        policies.push(("jwt/ambiguous".to_owned(), ambiguous));
        policies.push(("jwt/oversized".to_owned(), oversized_or_repeated()));
    }
    policies
}

/// Builds the policy for a token that is too long, or that is one of several. Envoy has no size
/// limit of its own.
fn oversized_or_repeated() -> Policy {
    let limit = i64::try_from(TOKEN_PREFIX.len() + MAX_TOKEN_BYTES).unwrap_or(i64::MAX);
    let limit = expression(ExprKind::ConstExpr(Constant {
        constant_kind: Some(ConstantKind::Int64Value(limit)),
    }));
    let value = call(
        "_[_]",
        vec![request_headers(), string_literal(TOKEN_HEADER)],
    );
    let is_oversized = call("_>_", vec![call("size", vec![value]), limit]);
    Policy {
        condition: Some(call("_||_", vec![is_oversized, has_comma(TOKEN_HEADER)])),
        ..rbac_policy(has_token(Dialect::Envoy), vec![any_peer()])
    }
}

fn is_exempt(exemption: &JwtExemption) -> Rule {
    let lists = [
        Some(Rule::Any(true)),
        methods(&exemption.methods, Interpretations::All),
        paths(&exemption.paths, Interpretations::All),
        paths(&exemption.not_paths, Interpretations::Any).map(not),
    ];
    all_of(lists.into_iter().flatten().collect())
}

/// Matches if the request has a verified token. Every such token has an issuer.
fn has_token(dialect: Dialect) -> Rule {
    claim_matches("iss", ValuePattern::PresentMatch(true), dialect)
}

/// Matches if a claim, or one of its elements, is in `list`. Returns `None` for an empty list.
fn claim_is_in(claim: &JwtClaimCondition, list: &[String], dialect: Dialect) -> Option<Rule> {
    let mut patterns = Vec::new();
    for value in list {
        let text = if value == "*" {
            regex_matcher("(?s).*")
        } else {
            string_matcher(pattern(value, ""))
        };
        let element = Box::new(ValueMatcher {
            match_pattern: Some(ValuePattern::StringMatch(text.clone())),
        });
        patterns.push(ValuePattern::StringMatch(text));
        patterns.push(ValuePattern::ListMatch(Box::new(ListMatcher {
            match_pattern: Some(list_matcher::MatchPattern::OneOf(element)),
        })));
        for (flag, name) in [(true, "true"), (false, "false")] {
            let prefix = value.strip_suffix('*');
            if prefix.map_or(value == name, |prefix| name.starts_with(prefix)) {
                patterns.push(ValuePattern::BoolMatch(flag));
            }
        }
    }
    let to_rule = |value: ValuePattern| claim_matches(&claim.name, value, dialect);
    any_of(patterns.into_iter().map(to_rule).collect())
}

fn claim_matches(name: &str, value: ValuePattern, dialect: Dialect) -> Rule {
    if dialect != Dialect::Envoy {
        return not(Rule::Any(true));
    }
    let segment = |key: &str| PathSegment {
        segment: Some(Segment::Key(key.to_owned())),
    };
    Rule::SourcedMetadata(SourcedMetadata {
        metadata_matcher: Some(MetadataMatcher {
            filter: METADATA_NAMESPACE.to_owned(),
            path: vec![segment(PAYLOAD_KEY), segment(name)],
            value: Some(ValueMatcher {
                match_pattern: Some(value),
            }),
        }),
    })
}
