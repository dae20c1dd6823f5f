//! Compares a request with the matches and the hostnames of routes.

use http::request::Parts;
use proxy_rules::matcher::{
    HeaderCondition, HeaderMatch, MatchRegex, PathMatch, QueryMatch, RouteMatch, StringMatch,
};
use regex::Regex;

use super::{Actual, Comparison, nearest};
use crate::cause::Cause;
use crate::unknowns::Unknowns;
use controller_model::gateway::hostname_covers;
use controller_model::kinds::route::grpc_match::{to_http_match, without_leading_dot};
use controller_model::kinds::route::http::{
    self as spec, Match, PathMatchType, ValueMatch, ValueMatchType,
};
use controller_model::kinds::route::precedence::prefix;
use controller_model::{Kind, Mesh, ObjectKey};

/// The routes whose matches are compared. Each may have regular expressions to compile.
pub(super) const MAX_ROUTES: usize = 64;

/// Traffic that no route matches.
pub(crate) struct Unrouted<'a> {
    pub(crate) mesh: &'a Mesh,
    /// The request's host or the TLS server name. Empty if there is none.
    pub(crate) host: &'a str,
    /// `None` for an opaque connection.
    pub(crate) head: Option<&'a Parts>,
    pub(crate) unknowns: &'a Unknowns,
}

/// Returns the differences of the nearest route of a Service.
pub(crate) fn nearest_route(traffic: &Unrouted<'_>, routes: &[&ObjectKey]) -> Vec<Comparison> {
    nearest(routes.iter().take(MAX_ROUTES).map(|route| {
        if route.kind() == Kind::TlsRoute {
            Vec::from_iter(traffic.compare_hostnames(route))
        } else {
            traffic.compare_matches(route)
        }
    }))
}

impl Unrouted<'_> {
    /// Returns a route's `hostnames` if they exclude the host.
    pub(super) fn compare_hostnames(&self, route: &ObjectKey) -> Option<Comparison> {
        let listed = self.mesh.hostnames_of(route);
        if listed.is_empty() || listed.iter().any(|it| hostname_covers(it, self.host)) {
            return None;
        }
        let actual = match self.host {
            "" => Actual::without_value("the client sends no TLS server name"),
            host => Actual::new("the host is", host),
        };
        let cause = Cause::new(route.kind(), &route.name).at("hostnames");
        Some(Comparison::new(cause, listed, &actual))
    }

    /// Returns the differences of a route's nearest match.
    pub(super) fn compare_matches(&self, route: &ObjectKey) -> Vec<Comparison> {
        let Some(head) = self.head else {
            return Vec::new();
        };
        let (cause, mut candidates) = (Cause::new(route.kind(), &route.name), Vec::new());
        for (number, matches) in matches_by_rule(self.mesh, route).iter().enumerate() {
            if matches.is_empty() {
                return Vec::new();
            }
            for (index, condition) in matches.iter().enumerate() {
                let cause = cause.at_rule(number).at(&format!("matches[{index}]"));
                candidates.push(self.compare_match(head, route.kind(), &cause, condition));
            }
        }
        nearest(candidates)
    }

    fn compare_match(
        &self,
        head: &Parts,
        kind: Kind,
        cause: &Cause,
        condition: &Match,
    ) -> Vec<Comparison> {
        let mut found = Vec::new();
        if let Some(path) = &condition.path
            && self.excludes(head, |it| it.path = native_path(path))
        {
            let introduction = match path.match_type {
                PathMatchType::Exact => "has the exact path",
                PathMatchType::PathPrefix => "has the prefix",
                PathMatchType::RegularExpression => "has the expression",
            };
            let cause = cause.at(if kind == Kind::GrpcRoute {
                "method"
            } else {
                "path"
            });
            let actual = Actual::new("the path is", head.uri.path());
            found.push(Comparison::introduced(
                cause,
                introduction,
                &[&path.value],
                &actual,
            ));
        }
        if let Some(method) = &condition.method
            && method != head.method.as_str()
        {
            let actual = Actual::new("the method is", &head.method);
            found.push(Comparison::new(cause.at("method"), &[method], &actual));
        }
        for (index, header) in condition.headers.iter().enumerate() {
            let name = header.name.to_ascii_lowercase();
            let native = name.parse().ok().zip(native_value(header));
            let native = native.map(|(name, value)| HeaderMatch {
                name,
                condition: HeaderCondition::Value(value),
            });
            if self.excludes(head, |it| it.headers.extend(native)) {
                let (cause, actual) = (
                    cause.at(&format!("headers[{index}]")),
                    Actual::header(head, &name),
                );
                let listed = std::slice::from_ref(&header.value);
                found.push(Comparison::header(cause, &name, listed, &actual));
            }
        }
        for (index, parameter) in condition.query_params.iter().enumerate() {
            let native = native_value(parameter).map(|condition| QueryMatch {
                name: parameter.name.as_str().into(),
                condition,
            });
            if self.excludes(head, |it| it.query.extend(native)) {
                let cause = cause.at(&format!("queryParams[{index}]"));
                let actual = query_parameter(head, &parameter.name);
                let listed = std::slice::from_ref(&parameter.value);
                found.push(Comparison::header(cause, &parameter.name, listed, &actual));
            }
        }
        found
    }

    /// Returns whether the request certainly fails the one condition that `set` adds to a match.
    fn excludes(&self, head: &Parts, set: impl FnOnce(&mut RouteMatch)) -> bool {
        let mut single = RouteMatch {
            path: any_path(),
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
        };
        set(&mut single);
        let single = self.unknowns.relax_match(&single, head).unwrap_or(single);
        !single.matches_with_path(head.uri.path(), head)
    }
}

fn matches_by_rule(mesh: &Mesh, route: &ObjectKey) -> Vec<Vec<Match>> {
    let mut all = Vec::new();
    if route.kind() == Kind::HttpRoute
        && let Some(entry) = mesh.http_routes().get(&route.name)
    {
        all.extend(entry.object.spec.rules.iter().map(|it| it.matches.clone()));
    } else if route.kind() == Kind::GrpcRoute
        && let Some(entry) = mesh.grpc_routes().get(&route.name)
    {
        for rule in &entry.object.spec.rules {
            let matches = rule.matches.iter().cloned();
            let matches = matches.map(|it| to_http_match(&without_leading_dot(it)));
            all.push(matches.collect());
        }
    }
    all
}

fn query_parameter(head: &Parts, name: &str) -> Actual {
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let mut pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    match pairs.find(|(key, _)| *key == name) {
        Some(_) if super::is_credential(name) => Actual::without_value(format!(
            "the query parameter `{name}` has a value that is not shown"
        )),
        Some((_, value)) => Actual::new(&format!("the query parameter `{name}` is"), value),
        None => Actual::without_value(format!("the request has no query parameter `{name}`")),
    }
}

fn any_path() -> PathMatch {
    PathMatch::Prefix("/".into())
}

fn native_path(path: &spec::PathMatch) -> PathMatch {
    match path.match_type {
        PathMatchType::Exact => PathMatch::Exact(path.value.as_str().into()),
        PathMatchType::PathPrefix => PathMatch::Segments(prefix(path).into()),
        PathMatchType::RegularExpression => {
            anchored(&path.value).map_or_else(any_path, PathMatch::Regex)
        }
    }
}

fn native_value(condition: &ValueMatch) -> Option<StringMatch> {
    Some(match condition.match_type {
        ValueMatchType::Exact => StringMatch::Exact(condition.value.as_str().into()),
        ValueMatchType::RegularExpression => {
            StringMatch::Regex(Box::new(anchored(&condition.value)?))
        }
    })
}

fn anchored(pattern: &str) -> Option<MatchRegex> {
    Regex::new(&format!("^(?:{pattern})$")).ok().map(Into::into)
}
