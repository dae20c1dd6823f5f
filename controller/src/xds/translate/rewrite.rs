//! Path rewrites and redirects, with Gateway API's handling of slashes.
//!
//! Envoy replaces a prefix byte for byte. Where that would double or drop a slash, the match or the
//! rewrite is expressed differently.

use xds_api::envoy::config::route::v3::redirect_action::PathRewriteSpecifier;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::r#type::matcher::v3::{RegexMatchAndSubstitute, RegexMatcher};

use super::matching::prefix;
use crate::model::kinds::http_route::{Match, PathMatchType, PathModifier};

/// A rewrite of a forwarded request's path.
#[derive(Debug, PartialEq)]
pub(in crate::xds) enum PathRewrite {
    Prefix(String),
    Regex(RegexMatchAndSubstitute),
}

/// Converts a path modifier to an Envoy rewrite for requests that match `condition`.
pub(in crate::xds) fn rewrite(condition: &Match, modifier: &PathModifier) -> PathRewrite {
    match modifier {
        PathModifier::ReplaceFullPath { replace_full_path } => {
            regex_rewrite("^.*$".to_owned(), escape_substitution(replace_full_path))
        }
        PathModifier::ReplacePrefixMatch {
            replace_prefix_match,
        } => {
            let replacement = replace_prefix_match.trim_end_matches('/');
            match (matched_prefix(condition), replacement) {
                ("", replacement) => PathRewrite::Prefix(format!("{replacement}/")),
                (matched, "") => {
                    let matched = regex::escape(matched);
                    regex_rewrite(format!("^{matched}/*(.*)$"), r"/\1".to_owned())
                }
                (_, replacement) => PathRewrite::Prefix(replacement.to_owned()),
            }
        }
    }
}

/// Returns a redirect's path matches and rewrites. Two are needed if the matched prefix is removed
/// and a slash must remain.
pub(in crate::xds) fn redirects(
    condition: &Match,
    modifier: &PathModifier,
) -> Vec<(Option<PathSpecifier>, PathRewriteSpecifier)> {
    match modifier {
        PathModifier::ReplaceFullPath { replace_full_path } => {
            vec![(
                None,
                PathRewriteSpecifier::PathRedirect(replace_full_path.clone()),
            )]
        }
        PathModifier::ReplacePrefixMatch {
            replace_prefix_match,
        } => {
            let prefix_rewrite = |text: &str| PathRewriteSpecifier::PrefixRewrite(text.to_owned());
            match (
                matched_prefix(condition),
                replace_prefix_match.trim_end_matches('/'),
            ) {
                ("", replacement) => vec![(None, prefix_rewrite(&format!("{replacement}/")))],
                (matched, "") => vec![
                    (
                        Some(PathSpecifier::Path(matched.to_owned())),
                        PathRewriteSpecifier::PathRedirect("/".to_owned()),
                    ),
                    (
                        Some(PathSpecifier::Prefix(format!("{matched}/"))),
                        prefix_rewrite("/"),
                    ),
                ],
                (_, replacement) => vec![(None, prefix_rewrite(replacement))],
            }
        }
    }
}

fn regex_rewrite(regex: String, substitution: String) -> PathRewrite {
    let pattern = Some(RegexMatcher { regex });
    PathRewrite::Regex(RegexMatchAndSubstitute {
        pattern,
        substitution,
    })
}

/// Returns the matched prefix without its trailing slash. Other match types have no prefix to
/// replace, and `apply` rejects such a modifier.
fn matched_prefix(condition: &Match) -> &str {
    match &condition.path {
        Some(path) if path.match_type == PathMatchType::PathPrefix => prefix(path),
        _ => "",
    }
}

fn escape_substitution(text: &str) -> String {
    text.replace('\\', r"\\")
}
