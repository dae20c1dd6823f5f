//! Translation of a workload port's authorization rules to RBAC for Envoy and gRPC. An RBAC config
//! has one action, so deny and allow rules are separate configs.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::envoy::config::rbac::v3::rbac::Action as RbacAction;
use xds_api::envoy::config::rbac::v3::{
    Permission, Policy, Principal, Rbac, permission, principal,
};
use xds_api::envoy::config::route::v3::HeaderMatcher;
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{PathMatcher, RegexMatcher, StringMatcher, path_matcher};
use xds_api::maille::v1::AuthorizationRule;
use xds_api::maille::v1::authorization_rule::Action;

use super::authorization::WorkloadRules;
use super::revoked;
use crate::model::Mesh;
use crate::xds::names::AuthzName;
use crate::xds::scope::Dialect;

/// Builds a port's enforced deny or allow rules. Returns `None` if they pass everything.
pub(in crate::xds) fn enforced_rules(
    mesh: &Mesh,
    filter: &AuthzName,
    dialect: Dialect,
) -> Option<Rbac> {
    let rules = rules(mesh, filter);
    let must_match = !filter.is_deny && rules.denies_by_default(Some(filter.port));
    let mut policies = match filter.is_deny {
        true => policies(mesh, filter, &rules, Action::Deny),
        false => policies(mesh, filter, &rules, Action::Allow),
    };
    if filter.is_deny {
        policies.extend(revoked::policies(mesh, dialect));
        policies.extend(deny_traversal(filter, &rules));
    }
    let is_needed = must_match || !policies.is_empty();
    is_needed.then(|| to_rbac(filter, policies))
}

/// Builds the audit-mode counterpart as shadow rules. Returns `None` if they would deny nothing, as
/// is the case for extra allow rules on a port that already denies by default.
pub(in crate::xds) fn shadow_rules(mesh: &Mesh, filter: &AuthzName) -> Option<Rbac> {
    let (rules, port) = (rules(mesh, filter), Some(filter.port));
    let policies = match filter.is_deny {
        true => policies(mesh, filter, &rules, Action::WouldDeny),
        false => policies(mesh, filter, &rules, Action::WouldAllow),
    };
    let would_deny = match filter.is_deny {
        true => !policies.is_empty(),
        false => !rules.denies_by_default(port) && !rules.audited_by(port).is_empty(),
    };
    would_deny.then(|| to_rbac(filter, policies))
}

fn rules<'a>(mesh: &'a Mesh, filter: &AuthzName) -> WorkloadRules<'a> {
    let workload = &filter.workload;
    WorkloadRules::new(mesh, workload, &mesh.merged_labels(workload))
}

fn policies(
    mesh: &Mesh,
    filter: &AuthzName,
    rules: &WorkloadRules<'_>,
    action: Action,
) -> BTreeMap<String, Policy> {
    let mut applied = rules.for_port(filter.port);
    applied.retain(|rule| rule.action() == action);
    let policies = applied.iter().enumerate().filter_map(|(number, rule)| {
        let policy = policy(mesh.trust_domain(), rule, filter)?;
        Some((format!("{}#{number:04}", rule.policy), policy))
    });
    policies.collect()
}

fn to_rbac(filter: &AuthzName, policies: BTreeMap<String, Policy>) -> Rbac {
    let action = match filter.is_deny {
        true => RbacAction::Deny,
        false => RbacAction::Allow,
    };
    Rbac {
        action: action as i32,
        policies,
    }
}

/// Builds rules that deny everything.
pub(in crate::xds) fn deny_all() -> Rbac {
    Rbac {
        action: RbacAction::Allow as i32,
        policies: BTreeMap::new(),
    }
}

/// Translates one rule. An opaque connection has no visible method or path, so a deny rule with
/// such conditions denies it, and such an allow rule is dropped (`None`).
fn policy(trust_domain: &str, rule: &AuthorizationRule, filter: &AuthzName) -> Option<Policy> {
    let permission = match filter.is_http {
        true => request_permission(rule, filter.is_deny),
        false if has_http_conditions(rule) && !filter.is_deny => return None,
        false => any_permission(),
    };
    Some(Policy {
        permissions: vec![permission],
        principals: vec![peer_principal(trust_domain, rule)],
        condition: None,
    })
}

/// Returns whether a rule has method or path conditions.
pub(in crate::xds) fn has_http_conditions(rule: &AuthorizationRule) -> bool {
    !rule.methods.is_empty() || !rule.paths.is_empty()
}

/// Hidden path traversal: `..` next to an encoded slash, or before `;`. Servlets treat the text
/// after `;` as parameters, and so `..;` as `..`.
const TRAVERSAL_PATTERN: &str =
    r"(?i).*(?:(?:%2f|%5c)(?:\.|%2e){2}|(?:\.|%2e){2}(?:%2f|%5c|%3b|;)).*";

/// Denies hidden path traversal if a rule allows a path prefix. Envoy treats the sequence as part
/// of a segment, but the application may use it to leave the prefix.
fn deny_traversal(filter: &AuthzName, rules: &WorkloadRules<'_>) -> Option<(String, Policy)> {
    let allows_prefix = |rule: &AuthorizationRule| {
        rule.action() == Action::Allow && rule.paths.iter().any(|path| path.ends_with('*'))
    };
    let rules = rules.for_port(filter.port);
    let policy = || Policy {
        permissions: vec![Permission {
            rule: Some(path_rule(string_matcher(regex_pattern(
                TRAVERSAL_PATTERN.to_owned(),
            )))),
        }],
        principals: vec![Principal {
            identifier: Some(principal::Identifier::Any(true)),
        }],
        condition: None,
    };
    (filter.is_http && rules.iter().any(allows_prefix))
        .then(|| ("hidden/paths".to_owned(), policy()))
}

/// Returns matchers for everything that a server may treat as one of the denied paths. Many servers
/// ignore case in paths (Express, ASP.NET).
fn deny_path_matchers(paths: &[String]) -> Vec<StringMatcher> {
    let caseless = |pattern| StringMatcher {
        ignore_case: true,
        ..string_matcher(pattern)
    };
    let variants = paths
        .iter()
        .flat_map(|path| path_variants(path))
        .map(caseless);
    let evasion = (!paths.is_empty()).then(|| string_matcher(evasion_pattern(paths)));
    variants.chain(evasion).collect()
}

/// Returns a path as configured, with its trailing `/` toggled if it is exact, and with parameters
/// (`;`) after each segment.
fn path_variants(path: &str) -> Vec<MatchPattern> {
    let configured = path.trim_end_matches('*');
    let name = configured.trim_end_matches('/');
    let is_exact = configured == path && !name.is_empty();
    let toggled_slash = is_exact.then(|| match name == configured {
        true => format!("{name}/"),
        false => name.to_owned(),
    });
    let inner = configured.match_indices('/').map(|(end, _)| end);
    let last = (is_exact && name == configured).then_some(name.len());
    let ends = inner.filter(|end| *end > 0).chain(last);
    let with_parameters = ends.map(|end| MatchPattern::Prefix(format!("{};", &configured[..end])));
    [pattern(path, "/")]
        .into_iter()
        .chain(toggled_slash.map(MatchPattern::Exact))
        .chain(with_parameters)
        .collect()
}

/// Matches paths that could bypass a deny rule: those that percent-encode one of its characters,
/// and those with parameters but no segment name (`/;a/`, `/..;/`). Envoy decodes only unreserved
/// characters, and an application may decode more.
fn evasion_pattern(paths: &[String]) -> MatchPattern {
    let configured = paths
        .iter()
        .flat_map(|path| path.trim_end_matches('*').bytes());
    // Some applications treat a backslash as a slash.
    let chars = configured.chain([b'\\']);
    let codes: BTreeSet<String> = chars
        .filter(|byte| !byte.is_ascii_alphanumeric())
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let codes: Vec<String> = codes.into_iter().collect();
    regex_pattern(format!("(?i).*(?:%(?:{})|/[.]{{0,2}};).*", codes.join("|")))
}

fn regex_pattern(regex: String) -> MatchPattern {
    MatchPattern::SafeRegex(RegexMatcher { regex })
}

fn path_rule(text: StringMatcher) -> permission::Rule {
    permission::Rule::UrlPath(PathMatcher {
        rule: Some(path_matcher::Rule::Path(text)),
    })
}

fn request_permission(rule: &AuthorizationRule, denies: bool) -> Permission {
    let method = |method: &String| {
        permission::Rule::Header(HeaderMatcher {
            name: ":method".to_owned(),
            header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(StringMatcher {
                // Some servers treat `delete` as DELETE.
                ignore_case: denies,
                ..string_matcher(MatchPattern::Exact(method.clone()))
            })),
        })
    };
    let configured = rule
        .paths
        .iter()
        .map(|value| string_matcher(pattern(value, "/")));
    let paths = match denies {
        true => deny_path_matchers(&rule.paths),
        false => configured.collect(),
    };
    let conditions: Vec<Permission> = [
        rule.methods.iter().map(method).collect::<Vec<_>>(),
        paths.into_iter().map(path_rule).collect(),
    ]
    .into_iter()
    .filter(|one_of| !one_of.is_empty())
    .map(|one_of| Permission {
        rule: Some(permission::Rule::OrRules(permission::Set {
            rules: one_of
                .into_iter()
                .map(|rule| Permission { rule: Some(rule) })
                .collect(),
        })),
    })
    .collect();
    if conditions.is_empty() {
        return any_permission();
    }
    Permission {
        rule: Some(permission::Rule::AndRules(permission::Set {
            rules: conditions,
        })),
    }
}

fn any_permission() -> Permission {
    Permission {
        rule: Some(permission::Rule::Any(true)),
    }
}

/// Builds a rule's principal. A peer without a verified certificate has no identity, so it matches
/// no rule with sources.
fn peer_principal(trust_domain: &str, rule: &AuthorizationRule) -> Principal {
    let named = |pattern| Principal {
        identifier: Some(principal::Identifier::Authenticated(
            principal::Authenticated {
                principal_name: Some(string_matcher(pattern)),
            },
        )),
    };
    let conditions: Vec<Principal> = source_patterns(trust_domain, rule)
        .into_iter()
        .map(|one_of| Principal {
            identifier: Some(principal::Identifier::OrIds(principal::Set {
                ids: one_of.into_iter().map(named).collect(),
            })),
        })
        .collect();
    let identifier = match conditions.is_empty() {
        true => principal::Identifier::Any(true),
        false => principal::Identifier::AndIds(principal::Set { ids: conditions }),
    };
    Principal {
        identifier: Some(identifier),
    }
}

/// Returns a rule's source patterns. A peer must match one pattern in each list. Without lists, the
/// rule matches every peer, including anonymous ones.
pub(in crate::xds) fn source_patterns(
    trust_domain: &str,
    rule: &AuthorizationRule,
) -> Vec<Vec<MatchPattern>> {
    let identity = |value: &String| pattern(value, "spiffe://");
    let namespace =
        |name: &String| MatchPattern::Prefix(format!("spiffe://{trust_domain}/ns/{name}/"));
    let lists = [
        rule.identities.iter().map(identity).collect::<Vec<_>>(),
        rule.namespaces.iter().map(namespace).collect(),
    ];
    lists.into_iter().filter(|list| !list.is_empty()).collect()
}

/// Parses an exact value, or a prefix that ends in `*`. A lone `*` becomes `common_prefix`, the
/// prefix of all such values, because Envoy rejects an empty prefix.
fn pattern(configured: &str, common_prefix: &str) -> MatchPattern {
    match configured.strip_suffix('*') {
        Some("") => MatchPattern::Prefix(common_prefix.to_owned()),
        Some(prefix) => MatchPattern::Prefix(prefix.to_owned()),
        None => MatchPattern::Exact(configured.to_owned()),
    }
}

fn string_matcher(pattern: MatchPattern) -> StringMatcher {
    StringMatcher {
        match_pattern: Some(pattern),
        ..StringMatcher::default()
    }
}
