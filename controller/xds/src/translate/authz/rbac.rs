//! Translation of a workload port's authorization rules to RBAC for Envoy and gRPC. An RBAC config
//! has one action, so deny and allow rules are separate configs.

use std::net::{Ipv4Addr, Ipv6Addr};

use controller_model::upgrade::HOSTS_LEVEL;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use xds_api::maille::v1::AuthorizationConditions;

use xds_api::envoy::config::rbac::v3::rbac::Action as RbacAction;
use xds_api::envoy::config::rbac::v3::{
    Permission, Policy, Principal, Rbac, permission, principal,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher};
use xds_api::maille::v1::AuthorizationRule;
use xds_api::maille::v1::authorization_rule::Action;

use super::conditions::Interpretations;
use super::rules::WorkloadRules;
use super::{
    any_peer, authenticated_peer, conditions, rbac_policy, repeated_headers, revoked, to_principal,
};
use crate::names::AuthzName;
use crate::scope::Dialect;
use crate::translate::messages::{regex_matcher, string_matcher};
use crate::translate::workload::mtls_at;
use controller_model::Mesh;
use controller_model::kinds::MtlsMode;

/// Builds a port's enforced deny or allow rules. Returns `None` if they pass everything.
pub(crate) fn enforced_rules(mesh: &Mesh, filter: &AuthzName, dialect: Dialect) -> Option<Rbac> {
    let rules = rules(mesh, filter);
    let must_match = !filter.is_deny && rules.denies_by_default(Some(filter.port));
    let mut policies = if filter.is_deny {
        let mut policies = policies(mesh, filter, &rules, Action::Deny, dialect);
        policies.extend(revoked::policies(mesh, dialect));
        policies.extend(deny_traversal(filter, &rules));
        policies.extend(deny_relative_paths(filter, &rules, dialect));
        policies.extend(deny_plaintext(mesh, filter, dialect));
        if let Some(jwt) = rules.jwt.for_port(filter.port).filter(|_| filter.is_http) {
            policies.extend(conditions::forgery::policies(jwt.spec, dialect));
        }
        if filter.is_http {
            let applied = rules.auth.for_port(filter.port);
            policies.extend(conditions::forgery::authorizer_headers(&applied));
        }
        policies
    } else {
        policies(mesh, filter, &rules, Action::Allow, dialect)
    };
    let is_needed = must_match || !policies.is_empty();
    if dialect == Dialect::Grpc && !filter.is_deny {
        policies.extend(allow_health_check(mesh, filter));
    }
    is_needed.then(|| to_rbac(filter, policies))
}

/// Admits the health check of a gRPC server's own agent. A sidecar's check meets no policy either.
fn allow_health_check(mesh: &Mesh, filter: &AuthzName) -> Option<(String, Policy)> {
    if mesh.level() < HOSTS_LEVEL {
        return None;
    }
    let instance = mesh.instance(&filter.workload)?;
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let own_addresses = instance.ip_addresses().chain(loopback);
    let rule = AuthorizationRule {
        identities: vec![instance.identity.clone()],
        paths: vec!["/grpc.health.v1.Health/Check".to_owned()],
        conditions: Some(AuthorizationConditions {
            networks: own_addresses
                .map(|ip| IpNet::from(ip).to_string())
                .collect(),
            ..AuthorizationConditions::default()
        }),
        ..AuthorizationRule::default()
    };
    let policy = policy(mesh, &rule, filter, Dialect::Grpc)?;
    Some(("health-check".to_owned(), policy))
}

/// Builds the audit-mode counterpart as shadow rules. Returns `None` if they would deny nothing, as
/// is the case for extra allow rules on a port that already denies by default.
pub(crate) fn shadow_rules(mesh: &Mesh, filter: &AuthzName) -> Option<Rbac> {
    let (rules, port) = (rules(mesh, filter), Some(filter.port));
    if filter.is_deny {
        let policies = policies(mesh, filter, &rules, Action::WouldDeny, Dialect::Envoy);
        return (!policies.is_empty()).then(|| to_rbac(filter, policies));
    }
    let would_deny = !rules.denies_by_default(port) && !rules.audited_by(port).is_empty();
    would_deny.then(|| {
        to_rbac(
            filter,
            policies(mesh, filter, &rules, Action::WouldAllow, Dialect::Envoy),
        )
    })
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
    dialect: Dialect,
) -> BTreeMap<String, Policy> {
    let mut applied = if filter.is_http {
        rules.for_port(filter.port)
    } else {
        rules.for_connections(filter.port)
    };
    applied.retain(|rule| rule.action() == action);
    let translate = |rule: &AuthorizationRule| policy(mesh, rule, filter, dialect);
    let mut policies = BTreeMap::new();
    for (number, rule) in applied.iter().enumerate() {
        let Some(mut translated) = translate(rule) else {
            continue;
        };
        let name = format!("{}#{number:04}", rule.policy);
        if dialect == Dialect::Envoy
            && filter.is_http
            && let Some(is_repeated) = repeated_headers::is_repeated(rule, filter.is_deny)
        {
            if !filter.is_deny {
                translated.condition = Some(repeated_headers::negate(is_repeated));
            } else if let Some(mut wider) = translate(&repeated_headers::without_exemptions(rule)) {
                wider.condition = Some(is_repeated);
                policies.insert(format!("{name}-repeated"), wider);
            }
        }
        policies.insert(name, translated);
    }
    policies
}

fn to_rbac(filter: &AuthzName, policies: BTreeMap<String, Policy>) -> Rbac {
    let action = if filter.is_deny {
        RbacAction::Deny
    } else {
        RbacAction::Allow
    };
    Rbac {
        action: action as i32,
        policies,
    }
}

/// Builds rules that deny everything.
pub(crate) fn deny_all() -> Rbac {
    Rbac {
        action: RbacAction::Allow as i32,
        policies: BTreeMap::new(),
    }
}

/// Translates one rule. An opaque connection has no visible requests, so a deny rule with
/// conditions on them denies it, and such an allow rule is dropped (`None`).
fn policy(
    mesh: &Mesh,
    rule: &AuthorizationRule,
    filter: &AuthzName,
    dialect: Dialect,
) -> Option<Policy> {
    let permission = if filter.is_http {
        request_rule(rule, filter.is_deny, dialect)
    } else if filter.is_deny || !has_http_conditions(rule) {
        permission::Rule::Any(true)
    } else {
        return None;
    };
    let peers = peer_principal(mesh, rule, filter.is_deny);
    Some(rbac_policy(permission, vec![peers]))
}

/// Returns whether a rule has conditions on requests.
pub(crate) fn has_http_conditions(rule: &AuthorizationRule) -> bool {
    !rule.methods.is_empty() || !rule.paths.is_empty() || conditions::applies_to_requests(rule)
}

/// Hidden path traversal: `..` next to an encoded slash, or before `;`. Servlets treat the text
/// after `;` as parameters, and so `..;` as `..`.
pub(crate) const TRAVERSAL_PATTERN: &str =
    r"(?i).*(?:(?:%2f|%5c)(?:\.|%2e){2}|(?:\.|%2e){2}(?:%2f|%5c|%3b|;)).*";

/// Denies hidden path traversal if a rule allows a path prefix, or if an authorizer checks the
/// request. Envoy treats the sequence as part of a segment, but the application or the authorizer
/// may use it to leave the prefix.
fn deny_traversal(filter: &AuthzName, rules: &WorkloadRules<'_>) -> Option<(String, Policy)> {
    let allows_prefix = |rule: &AuthorizationRule| {
        rule.action() == Action::Allow && rule.paths.iter().any(|path| path.ends_with('*'))
    };
    let is_checked = !rules.auth.for_port(filter.port).is_empty();
    let rules = rules.for_port(filter.port);
    (filter.is_http && (is_checked || rules.iter().any(allows_prefix)))
        .then(|| ("hidden/paths".to_owned(), path_policy(TRAVERSAL_PATTERN)))
}

/// Builds a policy for all requests whose path matches a regular expression.
pub(crate) fn path_policy(pattern: &str) -> Policy {
    rbac_policy(path_rule(regex_matcher(pattern)), vec![any_peer()])
}

/// Builds a policy for all requests in which any of some headers matches a regular expression.
pub(crate) fn header_policy(names: &[&str], pattern: &str) -> Policy {
    let matches = |name: &&str| conditions::header_matches(name, regex_matcher(pattern));
    let rules = permission_set(names.iter().map(matches).collect());
    rbac_policy(permission::Rule::OrRules(rules), vec![any_peer()])
}

/// Denies a path without a leading `/` on a gRPC server with rules. Before 1.79.3, grpc-go serves
/// it, but no rule's path matches it.
fn deny_relative_paths(
    filter: &AuthzName,
    rules: &WorkloadRules<'_>,
    dialect: Dialect,
) -> Option<(String, Policy)> {
    let is_enforced =
        |rule: &AuthorizationRule| matches!(rule.action(), Action::Allow | Action::Deny);
    let is_needed = dialect == Dialect::Grpc && rules.for_port(filter.port).iter().any(is_enforced);
    is_needed.then(|| {
        let is_absolute = path_rule(string_matcher(MatchPattern::Prefix("/".to_owned())));
        let policy = rbac_policy(conditions::not(is_absolute), vec![any_peer()]);
        ("relative/paths".to_owned(), policy)
    })
}

/// Denies plaintext on a strict port. Envoy accepts no new such connections there, but serves the
/// open ones until they have drained.
fn deny_plaintext(mesh: &Mesh, filter: &AuthzName, dialect: Dialect) -> Option<(String, Policy)> {
    let is_needed = dialect == Dialect::Envoy
        && mtls_at(mesh, &filter.workload, filter.port) == Some(MtlsMode::Strict);
    is_needed.then(|| {
        let meshed = authenticated_peer(string_matcher(pattern("*", "spiffe://")));
        let others = to_principal(principal::Identifier::NotId(Box::new(meshed)));
        let policy = rbac_policy(permission::Rule::Any(true), vec![others]);
        ("strict/plaintext".to_owned(), policy)
    })
}

/// The spellings of the character that starts the parameters of a path segment.
const PARAMETER_SEPARATORS: [&str; 2] = [";", "%3b"];

/// Returns matchers for everything that a server may treat as one of the denied paths. Many servers
/// ignore case in paths (Express, ASP.NET), and Rails a format such as `.json`.
pub(super) fn deny_path_matchers(paths: &[String], dialect: Dialect) -> Vec<StringMatcher> {
    let caseless = |pattern| StringMatcher {
        ignore_case: true,
        ..string_matcher(pattern)
    };
    let variants = paths.iter().flat_map(|path| path_variants(path));
    let exact = paths.iter().filter(|path| !path.ends_with('*'));
    let names = exact.map(|path| path.trim_end_matches('/'));
    let names = names.filter(|name| dialect == Dialect::Envoy && !name.is_empty());
    let variants = variants.chain(names.map(|name| MatchPattern::Prefix(format!("{name}."))));
    let evasion = (!paths.is_empty()).then(|| evasion_matcher(paths));
    variants.map(caseless).chain(evasion).collect()
}

/// Returns a path as configured, with its trailing `/` toggled if it is exact, and with parameters
/// after each segment.
fn path_variants(path: &str) -> Vec<MatchPattern> {
    let configured = path.trim_end_matches('*');
    let name = configured.trim_end_matches('/');
    let is_exact = configured == path && !name.is_empty();
    let toggled_slash = is_exact.then(|| {
        if name == configured {
            format!("{name}/")
        } else {
            name.to_owned()
        }
    });
    let inner = configured.match_indices('/').map(|(end, _)| end);
    let last = (is_exact && name == configured).then_some(name.len());
    let ends = inner.filter(|end| *end > 0).chain(last);
    let with_parameters = ends.flat_map(|end| {
        let separators = PARAMETER_SEPARATORS.iter();
        separators.map(move |it| MatchPattern::Prefix(format!("{}{it}", &configured[..end])))
    });
    [pattern(path, "/")]
        .into_iter()
        .chain(toggled_slash.map(MatchPattern::Exact))
        .chain(with_parameters)
        .collect()
}

/// Matches paths that could bypass a deny rule: those that percent-encode one of its characters,
/// and those with parameters but no segment name (`/;a/`, `/..;/`). Envoy decodes only unreserved
/// characters, and an application may decode more.
fn evasion_matcher(paths: &[String]) -> StringMatcher {
    let configured = paths
        .iter()
        .flat_map(|path| path.trim_end_matches('*').bytes());
    // Some applications treat a backslash as a slash.
    let chars = configured.chain(*b"\\");
    let codes: BTreeSet<String> = chars
        .filter(|byte| !byte.is_ascii_alphanumeric())
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let codes: Vec<String> = codes.into_iter().collect();
    let unnamed = PARAMETER_SEPARATORS.map(|it| format!("/[.]{{0,2}}{it}"));
    let (codes, unnamed) = (codes.join("|"), unnamed.join("|"));
    regex_matcher(format!("(?i).*(?:%(?:{codes})|{unnamed}).*"))
}

pub(super) fn path_rule(text: StringMatcher) -> permission::Rule {
    permission::Rule::UrlPath(PathMatcher {
        rule: Some(path_matcher::Rule::Path(text)),
    })
}

/// Builds the rule that matches requests that meet all of a rule's conditions.
fn request_rule(rule: &AuthorizationRule, denies: bool, dialect: Dialect) -> permission::Rule {
    let (mode, paths) = if denies {
        (
            Interpretations::Any,
            deny_path_matchers(&rule.paths, dialect),
        )
    } else {
        let matcher = |path: &String| string_matcher(pattern(path, "/"));
        (
            Interpretations::All,
            rule.paths.iter().map(matcher).collect(),
        )
    };
    let methods = conditions::methods(&rule.methods, mode, dialect);
    let paths = conditions::any_of(paths.into_iter().map(path_rule).collect());
    let mut all: Vec<_> = methods.into_iter().chain(paths).collect();
    all.extend(conditions::request_rules(rule, denies, dialect));
    if all.is_empty() {
        return permission::Rule::Any(true);
    }
    permission::Rule::AndRules(permission_set(all))
}

pub(super) fn permission_set(rules: Vec<permission::Rule>) -> permission::Set {
    let to_permission = |rule| Permission { rule: Some(rule) };
    let rules = rules.into_iter().map(to_permission).collect();
    permission::Set { rules }
}

/// Builds a rule's principal. A peer without a verified certificate has no identity, so it matches
/// no rule with `identities` or `namespaces`.
fn peer_principal(mesh: &Mesh, rule: &AuthorizationRule, denies: bool) -> Principal {
    let one_of = |patterns: Vec<MatchPattern>| {
        let names = patterns.into_iter().map(string_matcher);
        let ids = names.map(authenticated_peer).collect();
        to_principal(principal::Identifier::OrIds(principal::Set { ids }))
    };
    let lists = source_patterns(mesh, rule);
    let mut ids: Vec<Principal> = lists.into_iter().map(one_of).collect();
    ids.extend(conditions::principals(mesh, rule, denies));
    if ids.is_empty() {
        return any_peer();
    }
    to_principal(principal::Identifier::AndIds(principal::Set { ids }))
}

/// Returns a rule's source patterns. A peer must match one pattern in each list. Without lists,
/// every peer does, including anonymous ones.
pub(crate) fn source_patterns(mesh: &Mesh, rule: &AuthorizationRule) -> Vec<Vec<MatchPattern>> {
    identity_patterns(mesh, &rule.identities, &rule.namespaces)
}

/// Returns the patterns of identities and those of namespaces, without empty lists.
pub(super) fn identity_patterns(
    mesh: &Mesh,
    identities: &[String],
    namespaces: &[String],
) -> Vec<Vec<MatchPattern>> {
    let identity = |value: &String| pattern(value, "spiffe://");
    let namespace = |name| {
        let prefixes = mesh
            .local_domains()
            .map(move |it| format!("spiffe://{it}/ns/{name}/"));
        prefixes.map(MatchPattern::Prefix)
    };
    let lists = [
        identities.iter().map(identity).collect::<Vec<_>>(),
        namespaces.iter().flat_map(namespace).collect(),
    ];
    lists.into_iter().filter(|list| !list.is_empty()).collect()
}

/// Parses an exact value, or a prefix that ends in `*`. A lone `*` becomes `common_prefix`, the
/// prefix of all such values, because Envoy rejects an empty prefix.
pub(super) fn pattern(configured: &str, common_prefix: &str) -> MatchPattern {
    match configured.strip_suffix('*') {
        Some("") => MatchPattern::Prefix(common_prefix.to_owned()),
        Some(prefix) => MatchPattern::Prefix(prefix.to_owned()),
        None => MatchPattern::Exact(configured.to_owned()),
    }
}
