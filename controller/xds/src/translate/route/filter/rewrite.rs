//! The `URLRewrite` filter, with Gateway API's handling of slashes.
//!
//! Envoy replaces a prefix byte for byte. Where that would double or drop a slash, the rewrite is
//! expressed differently.

use xds_api::envoy::config::route::v3::RouteAction;
use xds_api::envoy::config::route::v3::route_action::HostRewriteSpecifier;
use xds_api::envoy::r#type::matcher::v3::{RegexMatchAndSubstitute, RegexMatcher};

use super::{RouteFilter, RuleRoutes};
use crate::translate::route::matching::matched_prefix;
use controller_capabilities::Feature;
use controller_model::kinds::route::http::{Filter, PathModifier};

pub(super) const FILTER: RouteFilter = RouteFilter {
    feature: Feature::Rewrites,
    apply,
    envoy_filter: None,
};

fn apply(out: &mut RuleRoutes<'_>) {
    let matched = matched_prefix(out.condition);
    for filter in &out.rule.filters {
        if let Filter::UrlRewrite { url_rewrite } = filter
            && let Some(action) = out.forward_action()
        {
            if let Some(host) = url_rewrite.hostname.clone() {
                action.host_rewrite_specifier =
                    Some(HostRewriteSpecifier::HostRewriteLiteral(host));
            }
            if let Some(modifier) = &url_rewrite.path {
                rewrite_path(action, matched, modifier);
            }
        }
    }
}

/// Sets the path rewrite for requests that start with the prefix `matched`.
fn rewrite_path(action: &mut RouteAction, matched: &str, modifier: &PathModifier) {
    match modifier {
        PathModifier::ReplaceFullPath { replace_full_path } => {
            let literal = replace_full_path.replace('\\', r"\\");
            action.regex_rewrite = regex_rewrite("^.*$".to_owned(), literal);
        }
        PathModifier::ReplacePrefixMatch {
            replace_prefix_match,
        } => match (matched, replace_prefix_match.trim_end_matches('/')) {
            ("", replacement) => action.prefix_rewrite = format!("{replacement}/"),
            (_, "") => {
                let regex = format!("^{}/*(.*)$", regex::escape(matched));
                action.regex_rewrite = regex_rewrite(regex, r"/\1".to_owned());
            }
            (_, replacement) => action.prefix_rewrite = replacement.to_owned(),
        },
    }
}

fn regex_rewrite(regex: String, substitution: String) -> Option<RegexMatchAndSubstitute> {
    Some(RegexMatchAndSubstitute {
        pattern: Some(RegexMatcher { regex }),
        substitution,
    })
}
