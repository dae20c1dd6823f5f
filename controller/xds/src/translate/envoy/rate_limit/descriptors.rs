//! Converts a policy to Envoy's descriptors, and to the actions that derive them from a request.
//!
//! A limit has one descriptor: its name, one constant entry for each match of the policy, and its
//! key. Each match that selects requests has a list of actions that yields this descriptor. A list
//! requires that all earlier matches fail, so a request takes at most one token.

use std::time::Duration;

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::rate_limit::Action;
use xds_api::envoy::config::route::v3::rate_limit::action::{
    ActionSpecifier, GenericKey, HeaderValueMatch, RequestHeaders,
};
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::{HeaderMatcher, RateLimit, RouteMatch};
use xds_api::envoy::extensions::common::ratelimit::v3::LocalRateLimitDescriptor;
use xds_api::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use xds_api::envoy::extensions::filters::http::local_ratelimit::v3::LocalRateLimit;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::v3::TokenBucket;
use xds_api::maille::v1::{self, rate_limit::Key};

use super::{ADDRESS_HEADER, IDENTITY_HEADER, PATH_HEADER, claims, spellings};
use crate::translate::messages::{
    boolean, exact_matcher, proto_duration, regex_matcher, string_matcher, uint32,
};

/// The keys of a descriptor's entries.
const LIMIT: &str = "limit";
const MATCH: &str = "match";
const KEY: &str = "key";
/// The value of a `match` entry, and the key of the requests that lack the attribute.
const NO_VALUE: &str = "-";

/// Adds some of a policy's limits.
pub(super) fn add_policy(
    config: &mut LocalRateLimit,
    policy: &v1::RateLimitPolicy,
    is_included: impl Fn(&v1::RateLimit) -> bool,
) {
    let selectors = selectors(&spellings::widen(&policy.matches));
    let match_count = selectors.first().map_or(0, Vec::len);
    let replicas = policy.replicas.as_ref();
    let replicas = replicas.map_or(1, |count| count.native.saturating_add(count.envoy).max(1));
    for (index, limit) in policy
        .limits
        .iter()
        .enumerate()
        .filter(|(_, it)| is_included(it))
    {
        let name = format!("{}#{index}", policy.name);
        let mut entries = vec![entry(LIMIT, &name)];
        entries.extend((0..match_count).map(|_| entry(MATCH, NO_VALUE)));
        entries.extend((limit.key() != Key::None).then(|| entry(KEY, "")));
        config.descriptors.push(LocalRateLimitDescriptor {
            entries,
            token_bucket: Some(token_bucket(limit, replicas)),
        });
        for selector in &selectors {
            for key in key_actions(limit) {
                let actions = std::iter::once(constant(LIMIT, &name));
                let actions = actions.chain(selector.iter().cloned()).chain(key);
                let actions = actions.map(|action| Action {
                    action_specifier: Some(action),
                });
                config.rate_limits.push(RateLimit {
                    actions: actions.collect(),
                });
            }
        }
    }
}

/// Builds one replica's bucket. Envoy refills continuously, so a longer interval divides the rate
/// without rounding.
fn token_bucket(limit: &v1::RateLimit, replicas: u32) -> TokenBucket {
    let period = Duration::from_secs(limit.period_seconds.into());
    TokenBucket {
        max_tokens: (limit.burst / replicas).max(1),
        tokens_per_fill: uint32(limit.requests),
        fill_interval: Some(proto_duration(period * replicas)),
    }
}

/// Returns mutually exclusive lists of actions of equal length, which together select the policy's
/// requests. Query conditions are ignored in the way that selects more requests.
fn selectors(matches: &[v1::RateLimitMatch]) -> Vec<Vec<ActionSpecifier>> {
    if matches.is_empty() {
        return vec![Vec::new()];
    }
    let conditions: Vec<(Vec<HeaderMatcher>, bool)> = matches
        .iter()
        .filter_map(|item| {
            let condition = item.r#match.as_ref()?;
            let is_usable = item.is_limited || condition.query_parameters.is_empty();
            is_usable.then(|| (header_matchers(condition), item.is_limited))
        })
        .collect();
    let selector = |selected: usize| {
        let actions = conditions.iter().enumerate().map(|(index, (headers, _))| {
            if index <= selected {
                condition(MATCH, headers.clone(), index == selected)
            } else {
                constant(MATCH, NO_VALUE)
            }
        });
        actions.collect::<Vec<_>>()
    };
    let selecting = (0..conditions.len()).filter(|index| conditions[*index].1);
    selecting.map(selector).collect()
}

fn header_matchers(condition: &RouteMatch) -> Vec<HeaderMatcher> {
    let path = match condition.path_specifier.clone() {
        Some(PathSpecifier::Path(path)) => exact_matcher(path),
        Some(PathSpecifier::SafeRegex(pattern)) => string_matcher(MatchPattern::SafeRegex(pattern)),
        Some(PathSpecifier::PathSeparatedPrefix(prefix)) => {
            regex_matcher(format!("{}(?:/.*)?", regex::escape(&prefix)))
        }
        // The only plain prefix is `/`.
        Some(PathSpecifier::Prefix(_)) | None => {
            string_matcher(MatchPattern::Prefix("/".to_owned()))
        }
    };
    let path = header_matcher(PATH_HEADER, HeaderMatchSpecifier::StringMatch(path));
    let others = condition.headers.iter().cloned();
    std::iter::once(path).chain(others).collect()
}

/// Returns mutually exclusive alternatives for the last action, one of which always applies.
fn key_actions(limit: &v1::RateLimit) -> Vec<Option<ActionSpecifier>> {
    let header = |name: &str| {
        Some(ActionSpecifier::RequestHeaders(RequestHeaders {
            header_name: name.to_owned(),
            descriptor_key: KEY.to_owned(),
        }))
    };
    match limit.key() {
        Key::None => vec![None],
        Key::Identity => vec![header(IDENTITY_HEADER)],
        Key::Address => vec![header(ADDRESS_HEADER)],
        Key::Claim => vec![Some(claims::action(&limit.name, KEY, NO_VALUE))],
        Key::Header => {
            let absent = header_matcher(&limit.name, HeaderMatchSpecifier::PresentMatch(false));
            vec![
                header(&limit.name),
                Some(condition(KEY, vec![absent], true)),
            ]
        }
    }
}

fn condition(key: &str, headers: Vec<HeaderMatcher>, is_expected: bool) -> ActionSpecifier {
    ActionSpecifier::HeaderValueMatch(HeaderValueMatch {
        descriptor_key: key.to_owned(),
        descriptor_value: NO_VALUE.to_owned(),
        expect_match: boolean(is_expected),
        headers,
    })
}

fn constant(key: &str, value: &str) -> ActionSpecifier {
    ActionSpecifier::GenericKey(GenericKey {
        descriptor_key: key.to_owned(),
        descriptor_value: value.to_owned(),
    })
}

fn entry(key: &str, value: &str) -> Entry {
    Entry {
        key: key.to_owned(),
        value: value.to_owned(),
    }
}

fn header_matcher(name: &str, condition: HeaderMatchSpecifier) -> HeaderMatcher {
    HeaderMatcher {
        name: name.to_owned(),
        header_match_specifier: Some(condition),
    }
}
