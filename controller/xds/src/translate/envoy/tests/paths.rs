//! Tests of path and method rules. Envoy percent-decodes letters, digits and `-._~` in a path
//! before it matches rules, and an application may decode more.

use regex::Regex;
use xds_api::envoy::config::rbac::v3::{Permission, permission};
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{StringMatcher, path_matcher};

use super::*;

pub(super) fn matches(matcher: &StringMatcher, input: &str) -> bool {
    let cased = |text: &str| {
        if matcher.ignore_case {
            text.to_ascii_lowercase()
        } else {
            text.to_owned()
        }
    };
    match matcher.match_pattern.as_ref().unwrap() {
        MatchPattern::Exact(full) => cased(full) == cased(input),
        MatchPattern::Prefix(prefix) => cased(input).starts_with(&cased(prefix)),
        MatchPattern::SafeRegex(regex_matcher) => {
            // RE2's `\C` matches any byte.
            let regex = regex_matcher.regex.replace(r"\C", ".");
            let full = Regex::new(&format!("^(?:{regex})$")).unwrap();
            full.is_match(input)
        }
        other => panic!("{other:?}"),
    }
}

/// Returns whether a permission matches `input`, which is a method or a path.
fn permission_matches(permission: &Permission, input: &str) -> bool {
    match permission.rule.as_ref().unwrap() {
        permission::Rule::AndRules(all) => {
            all.rules.iter().all(|item| permission_matches(item, input))
        }
        permission::Rule::OrRules(any) => {
            any.rules.iter().any(|item| permission_matches(item, input))
        }
        permission::Rule::UrlPath(path) => {
            let Some(path_matcher::Rule::Path(text)) = &path.rule else {
                panic!("{path:?}")
            };
            matches(text, input)
        }
        permission::Rule::Header(header) => {
            let Some(HeaderMatchSpecifier::StringMatch(text)) = &header.header_match_specifier
            else {
                panic!("{header:?}")
            };
            matches(text, input)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn alternative_path_encodings_do_not_bypass_rules() {
    let check = |action: &str, path: &str, input: &str, expected: bool| {
        let mut log = without_policies();
        let spec = format!("{{action: {action}, rules: [{{to: [{{paths: ['{path}']}}]}}]}}");
        log.run(puts(&policy(&spec))).into_result().unwrap();
        let [denials, _] = policy_rules(&log, "http/deny");
        let policies = denials.unwrap().policies.into_values();
        let mut permissions = policies.flat_map(|item| item.permissions);
        let is_denied = permissions.any(|item| permission_matches(&item, input));
        assert_eq!(is_denied, expected, "{action} {path}: {input}");
    };
    check("Deny", "/admin/*", "/admin/x", true);
    check("Deny", "/admin/*", "/admin%2fx", true);
    check("Deny", "/admin/*", "/%5Cadmin/x", true);
    check("Deny", "/admin/*", "/public/a%20b", false);
    check("Deny", "/users:purge", "/users%3Apurge", true);
    check("Deny", "/users", "/users%3Apurge", false);
    check("Deny", "/admin/*", "/Admin/x", true);
    check("Deny", "/admin/*", "/admin", false);
    check("Deny", "/admin", "/admin/", true);
    check("Deny", "/admin/", "/admin", true);
    check("Deny", "/admin", "/admin/x", false);
    check("Deny", "/admin", "/admin;a=b", true);
    check("Deny", "/admin/*", "/admin;a=b/x", true);
    check("Deny", "/admin/*", "/;a/admin/x", true);
    check("Deny", "/admin/*", "/public/..;/admin/x", true);
    check("Deny", "/admin/*", "/public;a=b/x", false);
    check("Deny", "/", "/public", false);
    check("Allow", "/public/*", "/public/..;/admin", true);
    check("Allow", "/public/*", "/public/a;b=c", false);
    check("Allow", "/public/*", "/public/..%2Fadmin", true);
    check("Allow", "/public/*", "/public/a%5c%2E.", true);
    check("Allow", "/public/*", "/public/a%2Fb", false);
    check("Allow", "/public/*", "/public/a..b", false);
}

#[test]
fn methods_are_case_insensitive_only_in_deny_rules() {
    let is_matched = |action: &str, variant: &str, input: &str| {
        let mut log = without_policies();
        let spec = format!("{{action: {action}, rules: [{{to: [{{methods: [DELETE]}}]}}]}}");
        log.run(puts(&policy(&spec))).into_result().unwrap();
        let [rules, _] = rules(&log, variant);
        let policies = rules.unwrap().policies.into_values();
        let mut permissions = policies.flat_map(|item| item.permissions);
        permissions.any(|item| permission_matches(&item, input))
    };
    assert!(is_matched("Deny", "http/deny", "delete"));
    assert!(is_matched("Allow", "http/allow", "DELETE"));
    assert!(!is_matched("Allow", "http/allow", "delete"));
}
