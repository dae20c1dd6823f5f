//! Translation of the conditions on JSON Web Tokens to RBAC.
//!
//! Envoy's JWT filter leaves the verified claims in the request's metadata. gRPC has no such
//! filter, so no request has a token there.

use xds_api::envoy::config::rbac::v3::SourcedMetadata;
use xds_api::envoy::config::rbac::v3::permission::Rule;
use xds_api::envoy::r#type::matcher::v3::metadata_matcher::{PathSegment, path_segment::Segment};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::value_matcher::MatchPattern as ValuePattern;
use xds_api::envoy::r#type::matcher::v3::{
    DoubleMatcher, ListMatcher, MetadataMatcher, ValueMatcher, double_matcher, list_matcher,
};
use xds_api::envoy::r#type::v3::DoubleRange;
use xds_api::jwt::{ClaimPattern, SPACE_SEPARATED_CLAIMS, claim_paths};
use xds_api::maille::v1::{AuthorizationConditions, JwtExemption};

use super::{Interpretations, all_of, any_of, header_matches, is_present, methods, not, paths};
use crate::scope::Dialect;
use crate::translate::messages::{exact_matcher, regex_matcher, string_matcher};
use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::TokenSource;

/// The metadata namespace of Envoy's JWT filter, whatever the filter's name.
const METADATA_NAMESPACE: &str = "envoy.filters.http.jwt_authn";
/// The key of the claims in that namespace.
pub(crate) const PAYLOAD_KEY: &str = "payload";
/// The key of the token's header there.
pub(crate) const HEADER_KEY: &str = "header";
/// Envoy reads numbers as floats, so from 2^53 it cannot tell an ID from its neighbours.
const MAX_EXACT_NUMBER: f64 = 9_007_199_254_740_992.0;

/// Returns the headers that may hold a policy's token, each with the text before the token.
pub(crate) fn token_headers(spec: &JwtPolicySpec) -> Vec<(String, &str)> {
    if spec.token_sources.is_empty() {
        return vec![("authorization".to_owned(), "Bearer ")];
    }
    let sources = spec.token_sources.iter();
    sources.filter_map(TokenSource::header_and_prefix).collect()
}

/// Returns the cookies that may hold a policy's token.
pub(crate) fn token_cookies(spec: &JwtPolicySpec) -> Vec<String> {
    let sources = spec.token_sources.iter();
    sources.filter_map(|it| it.cookie.clone()).collect()
}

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
        all.extend(claim_is_in(&claim.name, &claim.values, denies, dialect));
        all.extend(claim_is_in(&claim.name, &claim.not_values, !denies, dialect).map(not));
    }
    if let Some(missing) = &conditions.missing_token {
        all.push(not(has_token(dialect)));
        if !missing.cookie.is_empty() {
            all.push(may_have_cookie(&missing.cookie, dialect));
        }
        let exempt = missing.exempt.iter().map(|it| is_exempt(it, dialect));
        all.extend(any_of(exempt.collect()).map(not));
    }
    all
}

/// Matches as the native proxy does. gRPC's regular expressions lack `\C`, so any cookie counts.
fn may_have_cookie(name: &str, dialect: Dialect) -> Rule {
    if dialect != Dialect::Envoy {
        return is_present("cookie");
    }
    let pattern = format!(r"(?i)(?:\C*[=;,\t ])?{}[\t ]*=\C*", regex::escape(name));
    header_matches("cookie", regex_matcher(pattern))
}

fn is_exempt(exemption: &JwtExemption, dialect: Dialect) -> Rule {
    let lists = [
        Some(Rule::Any(true)),
        methods(&exemption.methods, Interpretations::All, dialect),
        paths(&exemption.paths, Interpretations::All, dialect),
        paths(&exemption.not_paths, Interpretations::Any, dialect).map(not),
    ];
    all_of(lists.into_iter().flatten().collect())
}

/// Matches if the request has a verified token. Every such token has an issuer.
pub(super) fn has_token(dialect: Dialect) -> Rule {
    claim_matches(&["iss"], ValuePattern::PresentMatch(true), dialect)
}

/// Returns the rules, of which one matches if a top-level claim is `text` or contains it.
pub(super) fn claim_equals(name: &str, text: &str, dialect: Dialect) -> [Rule; 2] {
    let patterns = itself_or_element(ValuePattern::StringMatch(exact_matcher(text)));
    patterns.map(|pattern| claim_matches(&[name], pattern, dialect))
}

/// Matches if a claim, or one of its elements, is in `list`. Returns `None` for an empty list.
/// `restricts` is whether a match counts against the request.
fn claim_is_in(name: &str, list: &[String], restricts: bool, dialect: Dialect) -> Option<Rule> {
    let parsed = list.iter().filter_map(|value| ClaimPattern::parse(value));
    let mut patterns: Vec<ValuePattern> = parsed
        .flat_map(|it| value_patterns(it, restricts, dialect))
        .collect();
    if restricts && !patterns.is_empty() && SPACE_SEPARATED_CLAIMS.contains(&name) {
        // Envoy splits only at spaces, so other white space could hide a scope.
        let hidden = regex_matcher(r"(?s).*[\t\n\f\r].*");
        patterns.extend(itself_or_element(ValuePattern::StringMatch(hidden)));
    }
    let mut paths = claim_paths(name);
    if dialect != Dialect::Envoy {
        paths.truncate(1);
    }
    let rules = paths.iter().flat_map(|path| {
        let patterns = patterns.iter().cloned();
        patterns.map(|pattern| claim_matches(path, pattern, dialect))
    });
    any_of(rules.collect())
}

/// Returns a pattern for each type of claim that a rule's value can match.
fn value_patterns(value: ClaimPattern<'_>, restricts: bool, dialect: Dialect) -> Vec<ValuePattern> {
    let text = match value {
        ClaimPattern::Prefix("") => regex_matcher("(?s).*"),
        ClaimPattern::Prefix(prefix) => string_matcher(MatchPattern::Prefix(prefix.to_owned())),
        ClaimPattern::Suffix(suffix) => string_matcher(MatchPattern::Suffix(suffix.to_owned())),
        ClaimPattern::Exact(exact) => exact_matcher(exact),
    };
    let mut patterns = Vec::from(itself_or_element(ValuePattern::StringMatch(text)));
    let flags = [true, false].into_iter();
    let flags = flags.filter(|flag| value.matches(&flag.to_string()));
    patterns.extend(flags.map(ValuePattern::BoolMatch));
    let number = match value {
        ClaimPattern::Prefix("") => Some(double_matcher::MatchPattern::Range(DoubleRange {
            start: f64::MIN,
            end: f64::MAX,
        })),
        ClaimPattern::Exact(text) => {
            let is_usable = |it: &f64| it.is_finite() && (restricts || it.abs() < MAX_EXACT_NUMBER);
            let number = text.parse().ok().filter(is_usable);
            number.map(double_matcher::MatchPattern::Exact)
        }
        ClaimPattern::Prefix(_) | ClaimPattern::Suffix(_) => None,
    };
    if number.is_some() && dialect == Dialect::Envoy {
        let matcher = DoubleMatcher {
            match_pattern: number,
        };
        patterns.extend(itself_or_element(ValuePattern::DoubleMatch(matcher)));
    }
    patterns
}

fn itself_or_element(pattern: ValuePattern) -> [ValuePattern; 2] {
    let element = Box::new(ValueMatcher {
        match_pattern: Some(pattern.clone()),
    });
    let list = ListMatcher {
        match_pattern: Some(list_matcher::MatchPattern::OneOf(element)),
    };
    [pattern, ValuePattern::ListMatch(Box::new(list))]
}

fn claim_matches(path: &[&str], value: ValuePattern, dialect: Dialect) -> Rule {
    if dialect != Dialect::Envoy {
        return not(Rule::Any(true));
    }
    metadata_matches(METADATA_NAMESPACE, &[&[PAYLOAD_KEY], path].concat(), value)
}

/// Returns the rules, of which one matches if the verified token's `typ` is a media type.
pub(super) fn type_equals(media_type: &str) -> impl Iterator<Item = Rule> + use<> {
    let spellings = [Some(media_type), media_type.strip_prefix("application/")];
    let rules = spellings.map(|text| {
        let mut matcher = exact_matcher(text?);
        matcher.ignore_case = true;
        let value = ValuePattern::StringMatch(matcher);
        Some(metadata_matches(
            METADATA_NAMESPACE,
            &[HEADER_KEY, "typ"],
            value,
        ))
    });
    rules.into_iter().flatten()
}

/// Matches if the script of Envoy's header filter has marked the token as invalid.
pub(super) fn is_marked_invalid() -> Rule {
    metadata_matches("maille", &["invalid_token"], ValuePattern::BoolMatch(true))
}

fn metadata_matches(namespace: &str, path: &[&str], value: ValuePattern) -> Rule {
    let segment = |key: &&str| PathSegment {
        segment: Some(Segment::Key((*key).to_owned())),
    };
    Rule::SourcedMetadata(SourcedMetadata {
        metadata_matcher: Some(MetadataMatcher {
            filter: namespace.to_owned(),
            path: path.iter().map(segment).collect(),
            value: Some(ValueMatcher {
                match_pattern: Some(value),
            }),
        }),
    })
}
