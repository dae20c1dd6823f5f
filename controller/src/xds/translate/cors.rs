//! CORS policies for Envoy's CORS filter. The native proxy reads the same messages.

use std::collections::BTreeMap;

use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{RegexMatcher, StringMatcher};
use xds_api::google::protobuf::{Any, BoolValue};

use super::any::pack;
use crate::model::kinds::http_route::cors::{Cors, WILDCARD};

/// The name of Envoy's CORS filter.
pub(in crate::xds) const FILTER: &str = "envoy.filters.http.cors";
/// Gateway API's default preflight cache lifetime, in seconds.
const DEFAULT_MAX_AGE: u32 = 5;
/// The regex for a host name or address, without a port.
const HOST_NAME: &str = "[a-zA-Z0-9._-]+";
const ANY_HOST: &str = r"(?:[a-zA-Z0-9._-]+|\[[0-9a-f:.]+\])";

/// Builds a route's per-filter CORS config.
pub(in crate::xds) fn policies(cors: &Cors) -> BTreeMap<String, Any> {
    let exposes_all = cors.expose_headers == [WILDCARD];
    let exposed = match exposes_all && cors.allow_credentials {
        // With credentials, browsers treat `*` as a literal header name.
        true => String::new(),
        false => cors.expose_headers.join(", "),
    };
    let policy = CorsPolicy {
        allow_origin_string_match: cors
            .allow_origins
            .iter()
            .map(|allowed| origin_matcher(allowed))
            .collect(),
        allow_methods: cors.allow_methods.join(", "),
        allow_headers: cors.allow_headers.join(", "),
        expose_headers: exposed,
        max_age: cors.max_age.unwrap_or(DEFAULT_MAX_AGE).to_string(),
        allow_credentials: cors.allow_credentials.then_some(BoolValue { value: true }),
        forward_not_matching_preflights: Some(BoolValue { value: false }),
    };
    BTreeMap::from([(FILTER.to_owned(), pack(&policy))])
}

/// The application's CORS response headers, which the route's policy replaces.
pub(in crate::xds) const REPLACED_HEADERS: [&str; 3] = [
    "access-control-allow-origin",
    "access-control-allow-credentials",
    "access-control-expose-headers",
];

/// Returns `Vary: Origin`, so that caches know that responses depend on the origin.
pub(in crate::xds) fn vary_origin() -> HeaderValueOption {
    HeaderValueOption {
        header: Some(HeaderValue {
            key: "vary".to_owned(),
            value: "origin".to_owned(),
        }),
        append_action: HeaderAppendAction::AppendIfExistsOrAdd as i32,
    }
}

/// Builds an origin matcher. Browsers send the host in lower case and omit the default port.
fn origin_matcher(allowed: &str) -> StringMatcher {
    let text = allowed.to_ascii_lowercase();
    let default_port = match text.starts_with("https:") {
        true => ":443",
        false => ":80",
    };
    let text = text.strip_suffix(default_port).unwrap_or(&text);
    let pattern = match text.split_once('*') {
        None => MatchPattern::Exact(text.to_owned()),
        Some(("", "")) => MatchPattern::SafeRegex(RegexMatcher {
            regex: ".*".to_owned(),
        }),
        Some((scheme, rest)) => {
            let host = match rest.starts_with('.') {
                true => HOST_NAME,
                false => ANY_HOST,
            };
            let regex = format!("{scheme}{host}{}", regex::escape(rest));
            MatchPattern::SafeRegex(RegexMatcher { regex })
        }
    };
    StringMatcher {
        match_pattern: Some(pattern),
        ..StringMatcher::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn origin_patterns_match_as_configured() {
        let check = |allowed: &str, request_origin: &str, expected: bool| {
            let actual = match origin_matcher(allowed).match_pattern.unwrap() {
                MatchPattern::Exact(text) => text == request_origin,
                MatchPattern::SafeRegex(RegexMatcher { regex }) => {
                    let anchored = regex::Regex::new(&format!("^(?:{regex})$")).unwrap();
                    anchored.is_match(request_origin)
                }
                other => panic!("{other:?}"),
            };
            assert_eq!(actual, expected, "{allowed} for {request_origin}");
        };
        check("https://shop.example", "https://shop.example", true);
        check("https://Shop.example:443", "https://shop.example", true);
        check("https://shop.example", "https://shop.example:8443", false);
        check("https://shop.example", "http://shop.example", false);
        check("https://*.example", "https://a.b.example", true);
        check("https://*.example", "https://example", false);
        check("https://*.example", "https://shopxexample", false);
        check("https://*.example", "https://evil.test:80.example", false);
        check("https://*.example:8443", "https://a.example:8443", true);
        check("http://*", "http://10.0.0.1", true);
        check("http://*", "http://[::1]", true);
        check("http://*", "http://shop.example:81", false);
        check("http://*:81", "http://shop.example:81", true);
        check("http://*", "https://shop.example", false);
        check("*", "null", true);
    }
}
