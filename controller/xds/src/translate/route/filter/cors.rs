//! The `CORS` filter, as policies for Envoy's CORS filter. The native proxy reads them too.

use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::extensions::filters::http::cors::v3::{self, CorsPolicy};
use xds_api::envoy::r#type::matcher::v3::StringMatcher;
use xds_api::google::protobuf::BoolValue;

use super::headers::header_option;
use super::{EnvoyFilter, RouteFilter, RuleRoutes};
use crate::translate::messages::{boolean, exact_matcher, pack, regex_matcher};
use controller_capabilities::Feature;
use controller_model::kinds::route::http::cors::{Cors, WILDCARD, find_cors};

pub(super) const FILTER: RouteFilter = RouteFilter {
    feature: Feature::Cors,
    apply,
    envoy_filter: Some(EnvoyFilter {
        name: ENVOY_FILTER,
        config: || pack(&v3::Cors {}),
    }),
};

const ENVOY_FILTER: &str = "envoy.filters.http.cors";
/// The application's CORS response headers, which the route's policy replaces.
const REPLACED_HEADERS: [&str; 3] = [
    "access-control-allow-origin",
    "access-control-allow-credentials",
    "access-control-expose-headers",
];
/// Gateway API's default preflight cache lifetime, in seconds.
const DEFAULT_MAX_AGE: u32 = 5;
/// The regex for a host name or address, without a port.
const HOST_NAME: &str = "[a-zA-Z0-9._-]+";
const ANY_HOST: &str = r"(?:[a-zA-Z0-9._-]+|\[[0-9a-f:.]+\])";

fn apply(out: &mut RuleRoutes<'_>) {
    let Some(cors) = find_cors(&out.rule.filters) else {
        return;
    };
    // Caches must know that responses depend on the origin.
    let append = HeaderAppendAction::AppendIfExistsOrAdd;
    let vary = header_option(out.actions.dialect, "vary", "origin", append);
    for route in &mut out.routes {
        route.response_headers_to_add.push(vary.clone());
        let replaced = REPLACED_HEADERS.map(str::to_owned);
        route.response_headers_to_remove.extend(replaced);
        let configs = &mut route.typed_per_filter_config;
        configs.insert(ENVOY_FILTER.to_owned(), pack(&cors_policy(cors)));
    }
}

fn cors_policy(cors: &Cors) -> CorsPolicy {
    let exposes_all = cors.expose_headers == [WILDCARD];
    let exposed = if exposes_all && cors.allow_credentials {
        // With credentials, browsers treat `*` as a literal header name.
        String::new()
    } else {
        cors.expose_headers.join(", ")
    };
    let origins = cors.allow_origins.iter();
    CorsPolicy {
        allow_origin_string_match: origins.map(|origin| origin_matcher(origin)).collect(),
        allow_methods: cors.allow_methods.join(", "),
        allow_headers: cors.allow_headers.join(", "),
        expose_headers: exposed,
        max_age: cors.max_age.unwrap_or(DEFAULT_MAX_AGE).to_string(),
        allow_credentials: cors.allow_credentials.then_some(BoolValue { value: true }),
        forward_not_matching_preflights: boolean(false),
    }
}

/// Builds an origin matcher. Browsers send the host in lower case and omit the default port.
fn origin_matcher(allowed: &str) -> StringMatcher {
    let text = allowed.to_ascii_lowercase();
    let default_port = if text.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    let text = text.strip_suffix(default_port).unwrap_or(&text);
    match text.split_once('*') {
        None => exact_matcher(text),
        Some(("", "")) => regex_matcher(".*"),
        Some((scheme, rest)) => {
            let host = if rest.starts_with('.') {
                HOST_NAME
            } else {
                ANY_HOST
            };
            regex_matcher(format!("{scheme}{host}{}", regex::escape(rest)))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use xds_api::envoy::r#type::matcher::v3::RegexMatcher;
    use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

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
