//! Widens the matches of a rate limit to the requests that servers treat as equal, as the native
//! proxy does in `matcher`. Envoy has already decoded unreserved characters and merged slashes.

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::{HeaderMatcher, RouteMatch};
use xds_api::envoy::r#type::matcher::v3::RegexMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::maille::v1::RateLimitMatch;

use crate::translate::authz::conditions::METHOD_OVERRIDE;
use crate::translate::authz::rbac::TRAVERSAL_PATTERN;
use crate::translate::messages::regex_matcher;

/// Parameters, and then any number of slashes in any form.
const SEPARATOR: &str = r"(?:;[!-.0-~]*)?(?:/|%2f|%5c)+";
/// A format or parameters.
const SEGMENT_END: &str = r"(?:[.;][!-.0-~]*)?";
/// The same two with an encoded `;`, and with segments that are only `.` or parameters.
const ENCODED_SEPARATOR: &str = r"(?:(?:(?:;|%3b)[!-.0-~]*)?(?:/|%2f|%5c)\.?)+";
const ENCODED_SEGMENT_END: &str = r"(?:(?:[.;]|%3b)[!-.0-~]*)?";
/// The RE2 instructions that a widened path may take. Envoy's bootstrap allows 512.
const MAX_INSTRUCTIONS: usize = 400;
/// The longest header value that stays within that limit, at five instructions for each letter.
const MAX_VALUE_BYTES: usize = 64;

/// Returns matches that also select the other spellings of the requests that `matches` select.
pub(super) fn widen(matches: &[RateLimitMatch]) -> Vec<RateLimitMatch> {
    let limited = |condition: RouteMatch| RateLimitMatch {
        r#match: Some(condition),
        is_limited: true,
        is_broad: false,
    };
    let mut widened = Vec::new();
    if !matches.is_empty() {
        widened.push(limited(RouteMatch {
            path_specifier: Some(regex_path(TRAVERSAL_PATTERN.to_owned())),
            ..RouteMatch::default()
        }));
    }
    for item in matches {
        let Some(mut condition) = item.r#match.clone().filter(|_| item.is_limited) else {
            widened.push(without_override(item));
            continue;
        };
        condition.path_specifier = condition
            .path_specifier
            .map(|path| widen_encoded_path(&path).unwrap_or_else(|| widen_path(path)));
        if item.is_broad {
            condition.headers.iter_mut().for_each(widen_value);
        }
        let mut headers = condition.headers.iter().enumerate();
        let method = headers.find_map(|(index, header)| Some((index, exact_method(header)?)));
        if let Some((index, name)) = method {
            let names = if name == "GET" { "GET|HEAD" } else { &name };
            let mut overridden = condition.clone();
            overridden.headers[index] = header(METHOD_OVERRIDE, format!(r"(?i)\C*(?:{names})\C*"));
            condition.headers[index] = header(":method", format!("(?i){names}"));
            // First, because an exception for POST would otherwise hide it.
            widened.insert(1, limited(overridden));
        }
        widened.push(limited(condition));
    }
    widened
}

/// Makes an exact header value match in any letter case, and as an element of a list.
fn widen_value(matcher: &mut HeaderMatcher) {
    if let Some(HeaderMatchSpecifier::StringMatch(test)) = &matcher.header_match_specifier
        && let Some(MatchPattern::Exact(value)) = &test.match_pattern
        && matcher.name != ":method"
        && value.is_ascii()
        && value.len() <= MAX_VALUE_BYTES
    {
        let value = regex::escape(value);
        let pattern = format!(r"(?i)(?:\C*[,;])?[ \t]*{value}[ \t]*(?:[,;]\C*)?");
        *matcher = header(&matcher.name, pattern);
    }
}

/// Narrows an exception for POST to the requests that stand for no other method.
fn without_override(exception: &RateLimitMatch) -> RateLimitMatch {
    let mut exception = exception.clone();
    if let Some(condition) = &mut exception.r#match
        && condition
            .headers
            .iter()
            .filter_map(exact_method)
            .any(|it| it == "POST")
    {
        condition.headers.push(HeaderMatcher {
            name: METHOD_OVERRIDE.to_owned(),
            header_match_specifier: Some(HeaderMatchSpecifier::PresentMatch(false)),
        });
    }
    exception
}

/// Like [`widen_path`], and also matches percent-encoded punctuation. Returns `None` for a regular
/// expression, and for a path whose pattern would be too large.
fn widen_encoded_path(path: &PathSpecifier) -> Option<PathSpecifier> {
    let (literal, rest) = match path {
        PathSpecifier::Path(exact) => (exact, ENCODED_SEGMENT_END),
        PathSpecifier::PathSeparatedPrefix(prefix) => (prefix, r"\C*"),
        PathSpecifier::SafeRegex(_) | PathSpecifier::Prefix(_) => return None,
    };
    let literal =
        Some(literal.trim_end_matches('/')).filter(|it| !it.is_empty() && it.is_ascii())?;
    let (mut pattern, mut instructions) = (String::new(), 0);
    for letter in literal.chars() {
        let text = regex::escape(&letter.to_string());
        // The costs are measured, and rounded up.
        let (text, cost) = match letter {
            '/' => (ENCODED_SEPARATOR.to_owned(), 30),
            'k' | 'K' | 's' | 'S' => (text, 5),
            _ if letter.is_alphanumeric() || "-._~%".contains(letter) => (text, 1),
            _ => (format!("(?:{text}|%{:02x})", u32::from(letter)), 5),
        };
        pattern.push_str(&text);
        instructions += cost;
    }
    let pattern = format!("(?i){pattern}{ENCODED_SEGMENT_END}(?:{ENCODED_SEPARATOR}{rest})?");
    (instructions <= MAX_INSTRUCTIONS).then(|| regex_path(pattern))
}

fn widen_path(path: PathSpecifier) -> PathSpecifier {
    let (literal, rest) = match &path {
        PathSpecifier::Path(exact) => (exact, ""),
        PathSpecifier::PathSeparatedPrefix(prefix) => (prefix, r"\C*"),
        PathSpecifier::SafeRegex(pattern) => {
            return regex_path(format!("(?i)(?:{}){SEGMENT_END}/?", pattern.regex));
        }
        PathSpecifier::Prefix(_) => return path,
    };
    let segments: Vec<String> = literal.split_terminator('/').map(regex::escape).collect();
    // `k` and `s` also match a letter outside ASCII.
    let folded = literal.matches(['k', 'K', 's', 'S']).count();
    if segments.len() < 2 || literal.len() + 4 * folded + 20 * segments.len() > MAX_INSTRUCTIONS {
        return path;
    }
    let name = segments.join(SEPARATOR);
    regex_path(format!("(?i){name}{SEGMENT_END}(?:{SEPARATOR}{rest})?"))
}

fn exact_method(header: &HeaderMatcher) -> Option<String> {
    let Some(HeaderMatchSpecifier::StringMatch(matcher)) = &header.header_match_specifier else {
        return None;
    };
    match &matcher.match_pattern {
        Some(MatchPattern::Exact(name)) if header.name == ":method" => Some(regex::escape(name)),
        _ => None,
    }
}

fn header(name: &str, regex: String) -> HeaderMatcher {
    HeaderMatcher {
        name: name.to_owned(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(regex_matcher(regex))),
    }
}

fn regex_path(regex: String) -> PathSpecifier {
    PathSpecifier::SafeRegex(RegexMatcher { regex })
}
