//! The rules of one port of a workload in the words that Envoy and gRPC have for them. Denials and allowances are two sets, for a set has one action.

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

use super::authorization::Rules;
use super::revoked;
use crate::model::Mesh;
use crate::xds::names::Authorization;
use crate::xds::scope::Dialect;

/// Half of the rules of a port; `None`: this half lets everybody through.
pub(in crate::xds) fn half(mesh: &Mesh, half: &Authorization, dialect: Dialect) -> Option<Rbac> {
    let rules = rules(mesh, half);
    let must_match = !half.denies && rules.denies_by_default(Some(half.port));
    let mut policies = match half.denies {
        true => policies(mesh, half, &rules, Action::Deny),
        false => policies(mesh, half, &rules, Action::Allow),
    };
    if half.denies {
        policies.extend(revoked::policies(mesh, dialect));
        policies.extend(hidden(half, &rules));
    }
    let in_force = must_match || !policies.is_empty();
    in_force.then(|| of_half(half, policies))
}

/// The same half of what is only rehearsed; `None`: it would refuse nobody. Where a match is demanded already, another allowance refuses nobody more.
pub(in crate::xds) fn rehearsed(mesh: &Mesh, half: &Authorization) -> Option<Rbac> {
    let (rules, port) = (rules(mesh, half), Some(half.port));
    let policies = match half.denies {
        true => policies(mesh, half, &rules, Action::WouldDeny),
        false => policies(mesh, half, &rules, Action::WouldAllow),
    };
    let would_refuse = match half.denies {
        true => !policies.is_empty(),
        false => !rules.denies_by_default(port) && !rules.audited_by(port).is_empty(),
    };
    would_refuse.then(|| of_half(half, policies))
}

fn rules<'a>(mesh: &'a Mesh, half: &Authorization) -> Rules<'a> {
    let workload = &half.workload;
    Rules::of(mesh, workload, &mesh.merged_labels(workload))
}

fn policies(
    mesh: &Mesh,
    half: &Authorization,
    rules: &Rules<'_>,
    wanted: Action,
) -> BTreeMap<String, Policy> {
    let mut applied = rules.for_port(half.port);
    applied.retain(|rule| rule.action() == wanted);
    let policies = applied.iter().enumerate().filter_map(|(number, rule)| {
        let policy = policy(mesh.trust_domain(), rule, half)?;
        Some((format!("{}#{number:04}", rule.policy), policy))
    });
    policies.collect()
}

fn of_half(half: &Authorization, policies: BTreeMap<String, Policy>) -> Rbac {
    let action = match half.denies {
        true => RbacAction::Deny,
        false => RbacAction::Allow,
    };
    Rbac {
        action: action as i32,
        policies,
    }
}

/// Lets nobody through.
pub(in crate::xds) fn nobody() -> Rbac {
    Rbac {
        action: RbacAction::Allow as i32,
        policies: BTreeMap::new(),
    }
}

/// On an opaque connection nobody can tell the method or the path: a denial of some denies all, and an allowance of some allows none (`None`).
fn policy(trust_domain: &str, rule: &AuthorizationRule, half: &Authorization) -> Option<Policy> {
    let permission = match half.is_http {
        true => requests(rule, half.denies),
        false if about_requests(rule) && !half.denies => return None,
        false => any_permission(),
    };
    Some(Policy {
        permissions: vec![permission],
        principals: vec![peers(trust_domain, rule)],
        condition: None,
    })
}

/// Whether a rule is about some requests and not about others.
pub(in crate::xds) fn about_requests(rule: &AuthorizationRule) -> bool {
    !rule.methods.is_empty() || !rule.paths.is_empty()
}

/// `..` beside an encoded slash, or before a `;`: servlets take what follows that for parameters, and `..;` for `..`.
const HIDDEN: &str = r"(?i).*(?:(?:%2f|%5c)(?:\.|%2e){2}|(?:\.|%2e){2}(?:%2f|%5c|%3b|;)).*";

/// An allowed beginning of a path must not be left unseen: an Envoy takes what is hidden for a part of a name, and the application for a way out.
fn hidden(half: &Authorization, rules: &Rules<'_>) -> Option<(String, Policy)> {
    let goes_on = |rule: &AuthorizationRule| {
        rule.action() == Action::Allow && rule.paths.iter().any(|path| path.ends_with('*'))
    };
    let rules = rules.for_port(half.port);
    let policy = || Policy {
        permissions: vec![Permission {
            rule: Some(path(text(expression(HIDDEN.to_owned())))),
        }],
        principals: vec![Principal {
            identifier: Some(principal::Identifier::Any(true)),
        }],
        condition: None,
    };
    (half.is_http && rules.iter().any(goes_on)).then(|| ("hidden/paths".to_owned(), policy()))
}

/// What some server may take for one of these paths. Many know no case in them (Express, ASP.NET).
fn denied(paths: &[String]) -> Vec<StringMatcher> {
    let caseless = |pattern| StringMatcher {
        ignore_case: true,
        ..text(pattern)
    };
    let readings = paths.iter().flat_map(|path| readings(path)).map(caseless);
    let evasive = (!paths.is_empty()).then(|| text(evasive(paths)));
    readings.chain(evasive).collect()
}

/// A path as it is written, with the other end where a `/` there makes no difference, and with parameters (`;`) behind each of its names.
fn readings(path: &str) -> Vec<MatchPattern> {
    let written = path.trim_end_matches('*');
    let name = written.trim_end_matches('/');
    let is_whole = written == path && !name.is_empty();
    let other_end = is_whole.then(|| match name == written {
        true => format!("{name}/"),
        false => name.to_owned(),
    });
    let inner = written.match_indices('/').map(|(end, _)| end);
    let last = (is_whole && name == written).then_some(name.len());
    let ends = inner.filter(|end| *end > 0).chain(last);
    let with_parameters = ends.map(|end| MatchPattern::Prefix(format!("{};", &written[..end])));
    [pattern(path, "/")]
        .into_iter()
        .chain(other_end.map(MatchPattern::Exact))
        .chain(with_parameters)
        .collect()
}

/// Paths that have a character of these ones encoded. An Envoy decodes letters and the like alone, and an application may decode more: a denial could be
/// walked around. So it could by parameters where no name is (`/;a/`, `/..;/`).
fn evasive(paths: &[String]) -> MatchPattern {
    let written = paths
        .iter()
        .flat_map(|path| path.trim_end_matches('*').bytes());
    // To some applications that is a slash, too.
    let all = written.chain([b'\\']);
    let codes: BTreeSet<String> = all
        .filter(|byte| !byte.is_ascii_alphanumeric())
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let codes: Vec<String> = codes.into_iter().collect();
    expression(format!("(?i).*(?:%(?:{})|/[.]{{0,2}};).*", codes.join("|")))
}

fn expression(regex: String) -> MatchPattern {
    MatchPattern::SafeRegex(RegexMatcher { regex })
}

fn path(text: StringMatcher) -> permission::Rule {
    permission::Rule::UrlPath(PathMatcher {
        rule: Some(path_matcher::Rule::Path(text)),
    })
}

fn requests(rule: &AuthorizationRule, denies: bool) -> Permission {
    let method = |method: &String| {
        permission::Rule::Header(HeaderMatcher {
            name: ":method".to_owned(),
            header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(StringMatcher {
                // Some servers take `delete` for DELETE.
                ignore_case: denies,
                ..text(MatchPattern::Exact(method.clone()))
            })),
        })
    };
    let written = rule.paths.iter().map(|one| text(pattern(one, "/")));
    let paths = match denies {
        true => denied(&rule.paths),
        false => written.collect(),
    };
    let all: Vec<Permission> = [
        rule.methods.iter().map(method).collect::<Vec<_>>(),
        paths.into_iter().map(path).collect(),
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
    if all.is_empty() {
        return any_permission();
    }
    Permission {
        rule: Some(permission::Rule::AndRules(permission::Set { rules: all })),
    }
}

fn any_permission() -> Permission {
    Permission {
        rule: Some(permission::Rule::Any(true)),
    }
}

/// A peer without a verified certificate has no name, and so matches no rule that names anybody.
fn peers(trust_domain: &str, rule: &AuthorizationRule) -> Principal {
    let named = |pattern| Principal {
        identifier: Some(principal::Identifier::Authenticated(
            principal::Authenticated {
                principal_name: Some(text(pattern)),
            },
        )),
    };
    let all: Vec<Principal> = sources(trust_domain, rule)
        .into_iter()
        .map(|one_of| Principal {
            identifier: Some(principal::Identifier::OrIds(principal::Set {
                ids: one_of.into_iter().map(named).collect(),
            })),
        })
        .collect();
    let identifier = match all.is_empty() {
        true => principal::Identifier::Any(true),
        false => principal::Identifier::AndIds(principal::Set { ids: all }),
    };
    Principal {
        identifier: Some(identifier),
    }
}

/// Whom a rule is about: a peer whose name matches something in each of these lists. Without a list it is about anybody, with a name or without.
pub(in crate::xds) fn sources(
    trust_domain: &str,
    rule: &AuthorizationRule,
) -> Vec<Vec<MatchPattern>> {
    let identity = |one: &String| pattern(one, "spiffe://");
    let namespace =
        |name: &String| MatchPattern::Prefix(format!("spiffe://{trust_domain}/ns/{name}/"));
    let lists = [
        rule.identities.iter().map(identity).collect::<Vec<_>>(),
        rule.namespaces.iter().map(namespace).collect(),
    ];
    lists.into_iter().filter(|list| !list.is_empty()).collect()
}

/// Exact, or what stands before a `*` at the end; `least` is what every text of the kind begins with, since Envoy knows no empty prefix.
fn pattern(written: &str, least: &str) -> MatchPattern {
    match written.strip_suffix('*') {
        Some("") => MatchPattern::Prefix(least.to_owned()),
        Some(prefix) => MatchPattern::Prefix(prefix.to_owned()),
        None => MatchPattern::Exact(written.to_owned()),
    }
}

fn text(pattern: MatchPattern) -> StringMatcher {
    StringMatcher {
        match_pattern: Some(pattern),
        ..StringMatcher::default()
    }
}
