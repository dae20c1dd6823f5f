//! The comparison of two matches of routes: whether they share requests, and whether one is an
//! exception from the other.
//!
//! Each answer errs on one side. [`RuleMatch::may_overlap`] and `RuleRequests::may_contain` decide
//! where a policy applies, so they say yes when in doubt. [`RequestSet::contains`] decides whether
//! a request is still protected, so it says no.

mod request_set;
mod requests;

use regex::Regex;
use xds_api::match_scope::{Containment, MatchScope, PathScope, RegexScope};
use xds_api::re2;

use crate::kinds::route::grpc::GrpcMatch;
use crate::kinds::route::grpc_match;
use crate::kinds::route::http::{Match, PathMatchType, ValueMatch};
use crate::kinds::route::precedence::{Precedence, precedence};
use crate::{Kind, Mesh, ObjectKey};
pub use request_set::{Probe, RequestSet};

/// One match of a rule.
#[derive(Debug)]
pub struct RuleMatch {
    condition: Match,
    is_grpc: bool,
    /// Present if the path is a valid regular expression.
    regex: Option<(Regex, RegexScope)>,
}

impl RuleMatch {
    /// Prepares a match of a route of this kind. That of a `GRPCRoute` is in its HTTP form.
    pub fn new(kind: Kind, condition: Match) -> Self {
        let path = condition.path.as_ref();
        let regex = path
            .filter(|it| it.match_type == PathMatchType::RegularExpression)
            .and_then(|it| Regex::new(&format!("^(?:{})$", re2::translate(&it.value))).ok());
        Self {
            regex: regex.map(|it| (it.clone(), RegexScope::new(&it))),
            condition,
            is_grpc: kind == Kind::GrpcRoute,
        }
    }

    /// Returns the conditions, in their HTTP form.
    pub const fn condition(&self) -> &Match {
        &self.condition
    }

    /// Returns the scope of the match on a hostname.
    pub fn scope<'a>(&'a self, hostname: &'a str) -> MatchScope<'a> {
        let path = match (&self.regex, &self.condition.path) {
            (Some((_, scope)), _) => PathScope::Regex(scope),
            (None, None) if self.is_grpc => PathScope::Calls,
            (None, None) => PathScope::Prefix("/"),
            (None, Some(path)) if path.match_type == PathMatchType::PathPrefix => {
                PathScope::Prefix(&path.value)
            }
            (None, Some(path)) => PathScope::Exact(&path.value),
        };
        MatchScope {
            hostname,
            path,
            method: self.condition.method.as_deref().filter(|_| !self.is_grpc),
        }
    }

    /// Like [`Self::scope`]. Against a gRPC match it has no method, because every call is a POST.
    pub fn scope_against<'a>(&'a self, other: &Self, hostname: &'a str) -> MatchScope<'a> {
        let mut scope = self.scope(hostname);
        scope.method = scope.method.filter(|_| !other.is_grpc);
        scope
    }

    /// Returns whether it has a condition on headers or on the query.
    pub fn is_conditional(&self) -> bool {
        !self.condition.headers.is_empty() || !self.condition.query_params.is_empty()
    }

    /// Returns whether it has every condition of `other` on headers and on the query.
    pub fn repeats_conditions(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.condition, &other.condition);
        let has_header = |wanted: &ValueMatch| {
            own.headers.iter().any(|it| {
                it.name.eq_ignore_ascii_case(&wanted.name)
                    && it.match_type == wanted.match_type
                    && it.value == wanted.value
            })
        };
        theirs.headers.iter().all(has_header)
            && theirs
                .query_params
                .iter()
                .all(|it| own.query_params.contains(it))
    }

    /// Returns whether its path or method is more specific than that of `other`, and neither is
    /// less so.
    pub fn is_narrower(&self, other: &Self) -> bool {
        self.scope("").within(&other.scope("")) == Containment::Narrower
    }

    /// Returns whether an application may read the path and method of one of its requests as those
    /// of `other`.
    pub fn may_overlap(&self, other: &Self) -> bool {
        let (own, theirs) = (self.scope(""), other.scope(""));
        let methods = own.method.zip(theirs.method);
        methods.is_none_or(|pair| pair.0 == pair.1 || pair == ("HEAD", "GET"))
            && (self.may_have_start(theirs.path) || other.may_have_start(own.path))
    }

    /// Returns whether it may match a path that begins with the start of `other`.
    fn may_have_start(&self, other: PathScope<'_>) -> bool {
        if let (Some((regex, _)), PathScope::Exact(path)) = (&self.regex, other) {
            return regex.is_match(path);
        }
        let own = self.scope("").path;
        let (start, longer) = (own.start().to_lowercase(), other.start().to_lowercase());
        longer.strip_prefix(&start).is_some_and(|rest| match own {
            PathScope::Exact(_) => rest.is_empty() && !matches!(other, PathScope::Regex(_)),
            PathScope::Prefix(_) => rest.is_empty() || rest.starts_with('/'),
            PathScope::Regex(_) | PathScope::Calls => true,
        })
    }
}

impl Mesh {
    /// Returns the matches of a route, each after the index of its rule and its precedence. A rule
    /// without matches, or of connections, has one for every request.
    pub fn rule_matches(&self, route: &ObjectKey) -> Vec<(usize, Precedence, RuleMatch)> {
        let (kind, mut found) = (route.kind(), Vec::new());
        let http = self.http_routes().get(&route.name);
        let http = http.filter(|_| kind == Kind::HttpRoute);
        let grpc = self.grpc_routes().get(&route.name);
        let grpc = grpc.filter(|_| kind == Kind::GrpcRoute);
        for rule in 0..self.rules_of(route).len() {
            let of_http = http
                .iter()
                .flat_map(|it| &it.object.spec.rules[rule].matches);
            let of_grpc = grpc
                .iter()
                .flat_map(|it| &it.object.spec.rules[rule].matches);
            let of_grpc = of_grpc.map(|it| grpc_match::without_leading_dot(it.clone()));
            let mut ranked: Vec<(Precedence, Match)> = of_http
                .map(|it| (precedence(it), it.clone()))
                .chain(
                    of_grpc.map(|it| (grpc_match::precedence(&it), grpc_match::to_http_match(&it))),
                )
                .collect();
            if ranked.is_empty() && grpc.is_some() {
                let any = grpc_match::precedence(&GrpcMatch::default());
                ranked.push((any, Match::default()));
            } else if ranked.is_empty() {
                ranked.push((precedence(&Match::default()), Match::default()));
            }
            let prepare = |(rank, condition)| (rule, rank, RuleMatch::new(kind, condition));
            found.extend(ranked.into_iter().map(prepare));
        }
        found
    }
}
