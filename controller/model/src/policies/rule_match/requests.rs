//! The requests of a route's rule, and the other rules that compete for them.

use std::collections::BTreeSet;

use crate::gateway::hostnames_intersect;
use crate::kinds::route::grpc::MethodMatch;
use crate::kinds::route::http::{PathMatch, PathMatchType};
use crate::{Kind, Mesh, ObjectKey};

/// What one match of a rule requests. Headers and queries only choose a version of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RequestTarget<'a> {
    /// `None` for every path.
    path: Option<&'a PathMatch>,
    method: Option<&'a str>,
    grpc: Option<&'a MethodMatch>,
}

impl RequestTarget<'_> {
    /// Returns whether `other` may match only some of the requests that this matches.
    fn may_contain(&self, other: &RequestTarget<'_>) -> bool {
        let has_path = match (self.path, other.path) {
            (None, _) => true,
            (Some(_), None) => other.grpc.is_some(),
            (Some(ours), Some(theirs)) => match (ours.match_type, theirs.match_type) {
                (PathMatchType::RegularExpression, _) | (_, PathMatchType::RegularExpression) => {
                    true
                }
                (PathMatchType::Exact, _) => ours == theirs,
                (PathMatchType::PathPrefix, _) => {
                    let rest = theirs.value.strip_prefix(ours.value.trim_end_matches('/'));
                    rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
                }
            },
        };
        let has_grpc = self.grpc.is_none_or(|ours| {
            other.grpc.is_some_and(|theirs| {
                (ours.service.is_none() || ours.service == theirs.service)
                    && (ours.method.is_none() || ours.method == theirs.method)
            })
        });
        let methods = self.method.zip(other.method);
        has_path && has_grpc && methods.is_none_or(|(ours, theirs)| ours == theirs)
    }
}

/// The matches of one rule.
#[derive(Debug)]
pub struct RuleRequests<'a> {
    targets: Vec<RequestTarget<'a>>,
    /// Whether a match has a condition on headers or on the query.
    pub is_conditional: bool,
}

impl<'a> RuleRequests<'a> {
    /// Returns whether both rules have a match with the same path and method.
    pub fn shares(&self, other: &RuleRequests<'_>) -> bool {
        self.targets.iter().any(|it| other.targets.contains(it))
    }

    /// Returns whether `other` has the same match or a more specific one.
    pub fn may_contain(&self, other: &RuleRequests<'_>) -> bool {
        let mut targets = self.targets.iter();
        targets.any(|ours| other.targets.iter().any(|theirs| ours.may_contain(theirs)))
    }

    /// Returns whether the rule matches every request.
    pub(crate) fn is_catch_all(&self) -> bool {
        !self.is_conditional && self.has_every_target()
    }

    /// Returns whether it has every path and method, at least for some headers.
    pub fn has_every_target(&self) -> bool {
        self.targets.contains(&RequestTarget::default())
    }

    /// Returns the path of each match, which is `None` for every path.
    pub fn paths(&self) -> Vec<Option<&'a PathMatch>> {
        self.targets.iter().map(|it| it.path).collect()
    }
}

impl Mesh {
    /// Returns the matches of a rule. One without matches, or of connections, has every request.
    pub fn rule_requests(&self, route: &ObjectKey, rule: usize) -> RuleRequests<'_> {
        let (mut targets, mut is_conditional) = (Vec::new(), false);
        let is_root =
            |it: &PathMatch| it.match_type == PathMatchType::PathPrefix && it.value == "/";
        if route.kind() == Kind::HttpRoute {
            let entry = self.http_routes().get(&route.name);
            let rule = entry.and_then(|it| it.object.spec.rules.get(rule));
            for condition in rule.into_iter().flat_map(|it| &it.matches) {
                is_conditional |=
                    !condition.headers.is_empty() || !condition.query_params.is_empty();
                targets.push(RequestTarget {
                    path: condition.path.as_ref().filter(|it| !is_root(it)),
                    method: condition.method.as_deref(),
                    grpc: None,
                });
            }
        } else if route.kind() == Kind::GrpcRoute {
            let entry = self.grpc_routes().get(&route.name);
            let rule = entry.and_then(|it| it.object.spec.rules.get(rule));
            for condition in rule.into_iter().flat_map(|it| &it.matches) {
                is_conditional |= !condition.headers.is_empty();
                targets.push(RequestTarget {
                    grpc: condition.method.as_ref(),
                    ..RequestTarget::default()
                });
            }
        }
        if targets.is_empty() {
            targets.push(RequestTarget::default());
        }
        RuleRequests {
            targets,
            is_conditional,
        }
    }

    /// Returns the rules with the same path and method as a rule, including itself. A rule that
    /// chooses by header may also take the requests of its namespace's other routes for a host.
    pub fn peer_rules(&self, route: &ObjectKey, rule: usize) -> Vec<(ObjectKey, usize)> {
        let requests = self.rule_requests(route, rule);
        let mut routes = BTreeSet::from([route.clone()]);
        let gateways = requests.is_conditional.then(|| self.gateways_of(route));
        if let Some(gateways) = gateways.filter(|it| !it.is_empty()) {
            routes.extend(self.routes_for_hosts_of(route).into_iter().filter(|other| {
                other.kind() == route.kind()
                    && self.share_hostname(route, other)
                    && !self.gateways_of(other).is_disjoint(&gateways)
            }));
        }
        let mut peers = Vec::new();
        for other in routes {
            let rules = 0..self.rules_of(&other).len();
            let rules = rules.filter(|index| self.rule_requests(&other, *index).shares(&requests));
            peers.extend(rules.map(|index| (other.clone(), index)));
        }
        peers
    }

    fn share_hostname(&self, first: &ObjectKey, second: &ObjectKey) -> bool {
        let (ours, theirs) = (self.hostnames_of(first), self.hostnames_of(second));
        let is_shared = |name: &String| theirs.iter().any(|it| hostnames_intersect(name, it));
        ours.is_empty() || theirs.is_empty() || ours.iter().any(is_shared)
    }

    /// Returns the indexes of a route's rules with this name, or of all its rules.
    pub fn rules_named(&self, route: &ObjectKey, name: Option<&str>) -> Vec<usize> {
        let rules = self.rules_of(route).into_iter().enumerate();
        let named = rules.filter(|(_, rule)| name.is_none() || rule.name == name);
        named.map(|(index, _)| index).collect()
    }
}
