//! HTTP route matching: converts matches to Envoy's.

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::query_parameter_matcher::QueryParameterMatchSpecifier;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::{HeaderMatcher, QueryParameterMatcher, Route, RouteMatch};
use xds_api::envoy::r#type::matcher::v3::{RegexMatcher, StringMatcher};

use crate::translate::messages::{exact_matcher, regex_matcher};
use controller_model::kinds::route::http::{Match, PathMatchType, ValueMatch, ValueMatchType};
use controller_model::kinds::route::precedence::prefix;

/// The pseudo-header that holds the method.
pub(crate) const METHOD: &str = ":method";

/// Converts a match to Envoy's `RouteMatch`.
pub(crate) fn route_match(condition: &Match) -> RouteMatch {
    let path = match &condition.path {
        Some(path) => match path.match_type {
            PathMatchType::Exact => PathSpecifier::Path(path.value.clone()),
            PathMatchType::RegularExpression => PathSpecifier::SafeRegex(regex(&path.value)),
            PathMatchType::PathPrefix => match prefix(path) {
                "" => PathSpecifier::Prefix("/".to_owned()),
                prefix => PathSpecifier::PathSeparatedPrefix(prefix.to_owned()),
            },
        },
        None => PathSpecifier::Prefix("/".to_owned()),
    };
    let method = condition.method.iter().map(|method| HeaderMatcher {
        name: METHOD.to_owned(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(exact_matcher(method))),
    });
    let headers = condition.headers.iter().map(|header| HeaderMatcher {
        name: header.name.to_ascii_lowercase(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(value_matcher(header))),
    });
    let query = condition.query_params.iter().map(|parameter| {
        let value = QueryParameterMatchSpecifier::StringMatch(value_matcher(parameter));
        QueryParameterMatcher {
            name: parameter.name.clone(),
            query_parameter_match_specifier: Some(value),
        }
    });
    RouteMatch {
        path_specifier: Some(path),
        headers: method.chain(headers).collect(),
        query_parameters: query.collect(),
    }
}

/// Builds a route that matches every request.
pub(crate) fn catch_all_route(action: Action) -> Route {
    Route {
        r#match: Some(route_match(&Match::default())),
        action: Some(action),
        ..Default::default()
    }
}

fn value_matcher(condition: &ValueMatch) -> StringMatcher {
    match condition.match_type {
        ValueMatchType::Exact => exact_matcher(&condition.value),
        ValueMatchType::RegularExpression => regex_matcher(non_empty_regex(&condition.value)),
    }
}

fn regex(pattern: &str) -> RegexMatcher {
    RegexMatcher {
        regex: non_empty_regex(pattern).to_owned(),
    }
}

fn non_empty_regex(pattern: &str) -> &str {
    // Kubernetes accepts an empty regex, but Envoy would NACK all of the port's routes.
    match pattern {
        "" => "(?:)",
        pattern => pattern,
    }
}

/// Returns the matched prefix without its trailing slash. Other match types have no prefix to
/// replace, and `apply` rejects such a modifier.
pub(super) fn matched_prefix(condition: &Match) -> &str {
    match &condition.path {
        Some(path) if path.match_type == PathMatchType::PathPrefix => prefix(path),
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::kinds::route::http::PathMatch;

    #[test]
    fn empty_regex_is_replaced() {
        let path = PathMatch {
            match_type: PathMatchType::RegularExpression,
            value: String::new(),
        };
        let condition = Match {
            path: Some(path),
            ..Match::default()
        };
        let actual = route_match(&condition).path_specifier;
        assert_eq!(actual, Some(PathSpecifier::SafeRegex(regex("(?:)"))));
    }
}
