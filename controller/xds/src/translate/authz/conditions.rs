//! Translation of source networks, hosts, headers and negation to RBAC.
//!
//! Servers interpret the same request in different ways, so each list has two matchers: one for
//! requests that match in some interpretation, and one for those that match in all. A deny rule
//! uses the first and an allow rule the second. Negation swaps them, so that both fail closed.

pub(crate) mod token;
pub(super) mod forgery;

use ipnet::IpNet;
use xds_api::envoy::config::core::v3::CidrRange;
use xds_api::envoy::config::rbac::v3::permission::Rule;
use xds_api::envoy::config::rbac::v3::principal::{self, Identifier};
use xds_api::envoy::config::rbac::v3::{Permission, Principal};
use xds_api::envoy::config::route::v3::HeaderMatcher;
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::r#type::matcher::v3::StringMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::maille::v1::AuthorizationRule;

use super::rbac::{
    TRAVERSAL_PATTERN, deny_path_matchers, identity_patterns, path_rule, pattern, permission_set,
};
use super::{authenticated_peer, to_principal};
use crate::scope::Dialect;
use crate::translate::messages::{exact_matcher, regex_matcher, string_matcher, uint32};
use controller_model::Mesh;

const AUTHORITY: &str = ":authority";
/// A host name or a bracketed IPv6 address, with an optional port. Anything else is ambiguous.
const VALID_AUTHORITY: &str =
    r"(?:[0-9A-Za-z_-]+(?:\.[0-9A-Za-z_-]+)*\.?|\[[0-9A-Fa-f:.]+\])(?::[0-9]*)?";
/// Printable ASCII. `.*` would not do, because it fails to match invalid UTF-8.
const PRINTABLE: &str = r"[\t -~]*";
/// Printable ASCII without a comma, with which gRPC joins repeated headers.
const SINGLE_VALUE: &str = r"[\t -+\x2d-~]*";
/// The header with which Rails lets a POST stand for another method.
pub(crate) const METHOD_OVERRIDE: &str = "x-http-method-override";

/// The interpretations of a request that must match a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interpretations {
    Any,
    All,
}

/// Returns whether `rule.conditions` has conditions on requests.
pub(super) fn applies_to_requests(rule: &AuthorizationRule) -> bool {
    rule.conditions.as_ref().is_some_and(|conditions| {
        !conditions.not_methods.is_empty()
            || !conditions.not_paths.is_empty()
            || !conditions.hosts.is_empty()
            || !conditions.not_hosts.is_empty()
            || !conditions.headers.is_empty()
            || !conditions.claims.is_empty()
            || conditions.missing_token.is_some()
    })
}

/// Returns whether a rule has conditions on the source address.
pub(crate) fn has_networks(rule: &AuthorizationRule) -> bool {
    rule.conditions.as_ref().is_some_and(|conditions| {
        !conditions.networks.is_empty() || !conditions.not_networks.is_empty()
    })
}

/// Returns the patterns of `notIdentities` and `notNamespaces`.
pub(crate) fn excluded_patterns(mesh: &Mesh, rule: &AuthorizationRule) -> Vec<MatchPattern> {
    let Some(conditions) = &rule.conditions else {
        return Vec::new();
    };
    let (identities, namespaces) = (&conditions.not_identities, &conditions.not_namespaces);
    identity_patterns(mesh, identities, namespaces).concat()
}

/// Builds the principals for a rule's conditions on the client. All must match.
pub(super) fn principals(mesh: &Mesh, rule: &AuthorizationRule, denies: bool) -> Vec<Principal> {
    let Some(conditions) = &rule.conditions else {
        return Vec::new();
    };
    let peer = |name: MatchPattern| authenticated_peer(string_matcher(name));
    let one_of = |ids: Vec<Principal>| to_principal(Identifier::OrIds(principal::Set { ids }));
    let none_of = |ids: Vec<Principal>| to_principal(Identifier::NotId(Box::new(one_of(ids))));
    let mut all = Vec::new();
    let excluded = excluded_patterns(mesh, rule);
    if !excluded.is_empty() {
        if !denies {
            // Otherwise an excluded client could connect in plaintext.
            all.push(peer(MatchPattern::Prefix("spiffe://".to_owned())));
        }
        all.push(none_of(excluded.into_iter().map(peer).collect()));
    }
    if !conditions.networks.is_empty() {
        all.push(one_of(networks(&conditions.networks)));
    }
    if !conditions.not_networks.is_empty() {
        all.push(none_of(networks(&conditions.not_networks)));
    }
    all
}

/// Builds a principal for each network. Validation has checked that they parse.
fn networks(list: &[String]) -> Vec<Principal> {
    let parsed = list.iter().filter_map(|text| text.parse::<IpNet>().ok());
    let to_range = |network: IpNet| CidrRange {
        address_prefix: network.network().to_string(),
        prefix_len: uint32(u32::from(network.prefix_len())),
    };
    let identifiers = parsed.map(to_range).map(Identifier::DirectRemoteIp);
    identifiers.map(to_principal).collect()
}

/// Builds the permissions for a rule's conditions on the request. All must match.
pub(super) fn request_rules(rule: &AuthorizationRule, denies: bool, dialect: Dialect) -> Vec<Rule> {
    let Some(conditions) = &rule.conditions else {
        return Vec::new();
    };
    let (listed, excluded) = if denies {
        (Interpretations::Any, Interpretations::All)
    } else {
        (Interpretations::All, Interpretations::Any)
    };
    let mut all = vec![
        methods(&conditions.not_methods, excluded, dialect).map(not),
        paths(&conditions.not_paths, excluded, dialect).map(not),
        hosts(&conditions.hosts, listed),
        hosts(&conditions.not_hosts, excluded).map(not),
    ];
    for header in &conditions.headers {
        all.push(values(&header.name, &header.values, listed, dialect));
        all.push(values(&header.name, &header.not_values, excluded, dialect).map(not));
    }
    let token = token::request_rules(conditions, denies, dialect);
    all.into_iter().flatten().chain(token).collect()
}

/// Matches the methods of a list. Returns `None` for an empty one.
pub(super) fn methods(list: &[String], mode: Interpretations, dialect: Dialect) -> Option<Rule> {
    let method = |method: &str| {
        let matcher = StringMatcher {
            // Some servers treat `delete` as DELETE.
            ignore_case: mode == Interpretations::Any,
            ..exact_matcher(method)
        };
        header_matches(":method", matcher)
    };
    let mut listed: Vec<Rule> = list.iter().map(|name| method(name)).collect();
    // A gRPC call has only one method.
    if dialect != Dialect::Envoy || list.is_empty() {
        return any_of(listed);
    }
    let has = |name: &str| list.iter().any(|listed| listed == name);
    let spellings = other_spellings(METHOD_OVERRIDE);
    let mut overrides: Vec<Rule> = spellings.iter().map(|name| is_present(name)).collect();
    if mode == Interpretations::All {
        // Envoy may match each of several values on its own, so no override is certain.
        overrides.push(is_present(METHOD_OVERRIDE));
        let is_overridden = all_of(vec![method("POST"), any_of(overrides)?]);
        let guard = has("POST").then(|| not(is_overridden));
        return Some(all_of(any_of(listed).into_iter().chain(guard).collect()));
    }
    let implied = has("GET").then_some("HEAD");
    listed.extend(implied.map(method));
    let names = list.iter().map(String::as_str).chain(implied);
    overrides.extend(names.map(|name| any_element_matches(METHOD_OVERRIDE, name, dialect)));
    listed.push(all_of(vec![method("POST"), any_of(overrides)?]));
    any_of(listed)
}

fn paths(list: &[String], mode: Interpretations, dialect: Dialect) -> Option<Rule> {
    let exact = |path: &String| string_matcher(pattern(path, "/"));
    let matchers: Vec<StringMatcher> = match mode {
        Interpretations::Any => deny_path_matchers(list, dialect),
        Interpretations::All => list.iter().map(exact).collect(),
    };
    let matches = any_of(matchers.into_iter().map(path_rule).collect())?;
    let is_ambiguous = path_rule(regex_matcher(TRAVERSAL_PATTERN));
    Some(with_ambiguity(matches, is_ambiguous, mode))
}

fn hosts(list: &[String], mode: Interpretations) -> Option<Rule> {
    let host = |host: &String| {
        let name = match host.strip_prefix('*') {
            Some(suffix) => format!("[!-~]+{}", caseless(suffix)),
            None => caseless(host),
        };
        let regex = format!(r"{name}\.?(?::[0-9]*)?");
        header_matches(AUTHORITY, regex_matcher(regex))
    };
    let matches = any_of(list.iter().map(host).collect())?;
    let is_ambiguous = not(header_matches(AUTHORITY, regex_matcher(VALID_AUTHORITY)));
    Some(with_ambiguity(matches, is_ambiguous, mode))
}

fn values(name: &str, list: &[String], mode: Interpretations, dialect: Dialect) -> Option<Rule> {
    let value = |value: &String| match mode {
        Interpretations::Any => any_element_matches(name, value, dialect),
        Interpretations::All => whole_value_matches(name, value),
    };
    let matches = any_of(list.iter().map(value).collect())?;
    let spellings = other_spellings(name);
    let mut ambiguous: Vec<Rule> = spellings.iter().map(|other| is_present(other)).collect();
    if mode == Interpretations::Any {
        let is_printable = header_matches(name, regex_matcher(PRINTABLE));
        ambiguous.push(all_of(vec![is_present(name), not(is_printable)]));
    }
    Some(match any_of(ambiguous) {
        Some(is_ambiguous) => with_ambiguity(matches, is_ambiguous, mode),
        None => matches,
    })
}

/// Matches if an element of the comma-separated value matches, in any letter case.
fn any_element_matches(name: &str, value: &str, dialect: Dialect) -> Rule {
    // Envoy may check each of several values on its own, so that a printable one hides another
    // that is not. `\C` matches any byte, but only RE2 itself supports it.
    let text = if dialect == Dialect::Envoy {
        r"\C*"
    } else {
        PRINTABLE
    };
    let element = match value.strip_suffix('*') {
        Some(prefix) => format!("{}{text}", caseless(prefix)),
        None => format!(r"{}[\t ]*(?:,{text})?", caseless(value)),
    };
    let regex = format!(r"(?:{text},)?[\t ]*{element}");
    header_matches(name, regex_matcher(regex))
}

/// Matches if the header has one value, which matches. `*` accepts any number of values. Envoy
/// also needs `repeated_headers`.
fn whole_value_matches(name: &str, value: &str) -> Rule {
    match value.strip_suffix('*') {
        Some("") => is_present(name),
        Some(prefix) => {
            let regex = format!("{}{SINGLE_VALUE}", regex::escape(prefix));
            header_matches(name, regex_matcher(regex))
        }
        None => header_matches(name, exact_matcher(value)),
    }
}

/// Returns a regex for `text` in any ASCII letter case. `(?i)` also folds Unicode, which could push
/// a long value past Envoy's limit on the size of a regex.
fn caseless(text: &str) -> String {
    let to_regex = |letter: char| {
        if letter.is_ascii_alphabetic() {
            let (upper, lower) = (letter.to_ascii_uppercase(), letter.to_ascii_lowercase());
            format!("[{upper}{lower}]")
        } else {
            regex::escape(&letter.to_string())
        }
    };
    text.chars().map(to_regex).collect()
}

/// Returns the other names that CGI-style servers (WSGI, Rack) read as `name`: they treat `_` as
/// `-`. Validation limits the number of separators.
pub(crate) fn other_spellings(name: &str) -> Vec<String> {
    let mut parts = name.split(['-', '_']);
    let mut spellings = vec![parts.next().unwrap_or_default().to_owned()];
    for part in parts {
        let extend = |start: &String| [format!("{start}-{part}"), format!("{start}_{part}")];
        spellings = spellings.iter().flat_map(extend).collect();
    }
    spellings.retain(|spelling| spelling != name);
    spellings
}

/// Makes an ambiguous request match in some interpretation, but not in all.
fn with_ambiguity(matches: Rule, is_ambiguous: Rule, mode: Interpretations) -> Rule {
    match mode {
        Interpretations::Any => Rule::OrRules(permission_set(vec![matches, is_ambiguous])),
        Interpretations::All => all_of(vec![matches, not(is_ambiguous)]),
    }
}

pub(super) fn header_matches(name: &str, matcher: StringMatcher) -> Rule {
    header_rule(name, HeaderMatchSpecifier::StringMatch(matcher))
}

fn is_present(name: &str) -> Rule {
    header_rule(name, HeaderMatchSpecifier::PresentMatch(true))
}

fn header_rule(name: &str, specifier: HeaderMatchSpecifier) -> Rule {
    Rule::Header(HeaderMatcher {
        name: name.to_owned(),
        header_match_specifier: Some(specifier),
    })
}

/// Returns `None` for an empty list, which is no condition.
pub(super) fn any_of(rules: Vec<Rule>) -> Option<Rule> {
    (!rules.is_empty()).then(|| Rule::OrRules(permission_set(rules)))
}

fn all_of(rules: Vec<Rule>) -> Rule {
    Rule::AndRules(permission_set(rules))
}

pub(super) fn not(rule: Rule) -> Rule {
    Rule::NotRule(Box::new(Permission { rule: Some(rule) }))
}
