//! Translates route matchers: path, method, headers and query parameters.

use super::super::strict::{
    FieldContext, ValidationError, anchored_regex, invalid, not_empty, required,
};
use super::super::unsupported;
use super::header_name;
use crate::matcher::{
    HeaderCondition, HeaderMatch, PathMatch, QueryMatch, RouteMatch, StringMatch,
};
use xds_api::envoy::config::route::v3 as envoy;
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::query_parameter_matcher::QueryParameterMatchSpecifier;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::r#type::matcher::v3::StringMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

/// The pseudo-header used to match the method.
const METHOD: &str = ":method";

pub(in crate::translate) fn matches(
    proto: envoy::RouteMatch,
) -> Result<RouteMatch, ValidationError> {
    let mut method = None;
    let mut headers = Vec::new();
    for (index, matcher) in proto.headers.into_iter().enumerate() {
        if matcher.name != METHOD {
            headers.push(header(matcher).within_item("headers", index)?);
            continue;
        }
        if method.is_some() {
            return invalid("headers", "must not match :method twice");
        }
        method = Some(method_match(matcher).within_item("headers", index)?);
    }
    let query = proto.query_parameters.into_iter().enumerate();
    let query =
        query.map(|(index, matcher)| parameter(matcher).within_item("query_parameters", index));
    Ok(RouteMatch {
        path: path(required("path_specifier", proto.path_specifier)?)?,
        method,
        headers,
        query: query.collect::<Result<_, _>>()?,
    })
}

fn path(proto: PathSpecifier) -> Result<PathMatch, ValidationError> {
    Ok(match proto {
        PathSpecifier::Prefix(prefix) => PathMatch::Prefix(prefix.into()),
        PathSpecifier::Path(path) => PathMatch::Exact(path.into()),
        PathSpecifier::SafeRegex(regex) => {
            PathMatch::Regex(anchored_regex("safe_regex.regex", &regex.regex)?.into())
        }
        PathSpecifier::PathSeparatedPrefix(prefix) => {
            if !prefix.starts_with('/') || prefix.ends_with('/') {
                let text = format!("{prefix:?} must start with / and must not end with /");
                return invalid("path_separated_prefix", text);
            }
            PathMatch::Segments(prefix.into())
        }
    })
}

pub(super) fn string_match(proto: StringMatcher) -> Result<StringMatch, ValidationError> {
    unsupported::check(&proto)?;
    Ok(match required("match_pattern", proto.match_pattern)? {
        MatchPattern::Exact(exact) => StringMatch::Exact(exact.into()),
        MatchPattern::SafeRegex(regex) => {
            let regex = anchored_regex("safe_regex.regex", &regex.regex)?;
            StringMatch::Regex(Box::new(regex.into()))
        }
        MatchPattern::Prefix(_) | MatchPattern::Suffix(_) => {
            return invalid("match_pattern", "must be `exact` or `safe_regex`");
        }
    })
}

fn method_match(proto: envoy::HeaderMatcher) -> Result<StringMatch, ValidationError> {
    match required("header_match_specifier", proto.header_match_specifier)? {
        HeaderMatchSpecifier::StringMatch(matcher) => string_match(matcher).within("string_match"),
        HeaderMatchSpecifier::RangeMatch(_) => invalid("range_match", "is not supported"),
        HeaderMatchSpecifier::PresentMatch(_) => invalid(
            "present_match",
            "is not supported for :method, which every request has",
        ),
    }
}

fn header(proto: envoy::HeaderMatcher) -> Result<HeaderMatch, ValidationError> {
    let specifier = required("header_match_specifier", proto.header_match_specifier)?;
    let condition = match specifier {
        HeaderMatchSpecifier::RangeMatch(_) => return invalid("range_match", "is not supported"),
        HeaderMatchSpecifier::PresentMatch(present) => HeaderCondition::Present(present),
        HeaderMatchSpecifier::StringMatch(matcher) => {
            HeaderCondition::Value(string_match(matcher).within("string_match")?)
        }
    };
    Ok(HeaderMatch {
        name: header_name(&proto.name).within("name")?,
        condition,
    })
}

fn parameter(proto: envoy::QueryParameterMatcher) -> Result<QueryMatch, ValidationError> {
    not_empty("name", &proto.name)?;
    let specifier = proto.query_parameter_match_specifier;
    match required("query_parameter_match_specifier", specifier)? {
        QueryParameterMatchSpecifier::StringMatch(matcher) => Ok(QueryMatch {
            name: proto.name.into(),
            condition: string_match(matcher).within("string_match")?,
        }),
        QueryParameterMatchSpecifier::PresentMatch(_) => {
            invalid("present_match", "is not supported")
        }
    }
}
