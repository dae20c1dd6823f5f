//! Which rule routes a request, and which rules protect it: `routing.md` and `request-matching.md`.

use std::cmp::Reverse;

use serde_json::Value;

use super::{Protocol, Request, items, text};

#[derive(Clone, Copy)]
pub(super) struct Rule<'a> {
    pub(super) route: &'a Value,
    pub(super) rule: &'a Value,
}

/// The kinds of path, by ascending precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathKind {
    Prefix,
    /// The generator's expressions are a literal start and `.*`.
    Expression,
    Exact,
}

/// One entry of a rule's `matches`.
#[derive(Clone, PartialEq)]
pub(super) struct Match<'a> {
    pub(super) kind: PathKind,
    pub(super) path: String,
    pub(super) method: Option<&'a str>,
    pub(super) needs_header: bool,
    pub(super) needs_query: bool,
    host: Option<&'a str>,
    is_grpc: bool,
}

pub(super) fn rules<'a>(routes: &[&'a Value]) -> Vec<Rule<'a>> {
    let of_route = |&route: &&'a Value| {
        let rules = items(&route["spec"]["rules"]).iter();
        rules.map(move |rule| Rule { route, rule })
    };
    routes.iter().flat_map(of_route).collect()
}

fn backend_key(backend: &Value) -> (&Value, &Value) {
    (&backend["name"], &backend["kind"])
}

pub(super) fn select<'a>(routes: &[&'a Value], request: &Request<'_>) -> Option<Rule<'a>> {
    let admits_grpc = |it: &Match<'_>| {
        let mut rivals = routes.iter().filter(|route| route["kind"] == "HTTPRoute");
        let is_shared = rivals.any(|route| route["spec"]["hostnames"][0].as_str() == it.host);
        request.call.protocol == Protocol::Grpc || (request.call.method == "POST" && !is_shared)
    };
    let ranked = rules(routes).into_iter().filter_map(|rule| {
        let matches = rule.matches().into_iter();
        let matches = matches.filter(|it| it.accepts(request) && (!it.is_grpc || admits_grpc(it)));
        let rank = |it: Match<'_>| {
            let conditions = (it.method.is_some(), it.needs_header, it.needs_query);
            (it.host.is_some(), it.is_grpc, it.path_rank(), conditions)
        };
        Some((matches.map(rank).max()?, rule))
    });
    Some(ranked.min_by_key(|(rank, _)| Reverse(*rank))?.1)
}

pub(super) fn select_connection<'a>(
    routes: &[&'a Value],
    request: &Request<'_>,
) -> Option<Rule<'a>> {
    let name = request.is_opaque.then_some(request.call.host.as_str());
    let ranked = rules(routes).into_iter().filter_map(|rule| {
        let pattern = text(&rule.route["spec"]["hostnames"][0]);
        let rank = match pattern.strip_prefix('*') {
            _ if rule.route["kind"] == "TCPRoute" => 0,
            None => (name? == pattern).then_some(0)?,
            Some(suffix) => name?.ends_with(suffix).then_some(1)?,
        };
        Some((rank, rule))
    });
    Some(ranked.min_by_key(|(rank, _)| *rank)?.1)
}

impl<'a> Rule<'a> {
    pub(super) fn is(&self, other: &Rule<'_>) -> bool {
        std::ptr::eq(self.rule, other.rule)
    }

    pub(super) fn matches(&self) -> Vec<Match<'a>> {
        let listed = self.rule["matches"].as_array();
        let listed = listed.map_or(std::slice::from_ref(&Value::Null), Vec::as_slice);
        let parse = |entry: &'a Value| {
            let (path, method) = (text(&entry["path"]["value"]), &entry["method"]);
            let (kind, path) = match (method["service"].as_str(), method["method"].as_str()) {
                (Some(service), Some(name)) => (PathKind::Exact, format!("/{service}/{name}")),
                (Some(service), None) => (PathKind::Prefix, format!("/{service}")),
                _ => match text(&entry["path"]["type"]) {
                    "Exact" => (PathKind::Exact, path.into()),
                    "RegularExpression" => (PathKind::Expression, path.replace(".*", "")),
                    _ => (PathKind::Prefix, path.trim_end_matches('/').into()),
                },
            };
            Match {
                kind,
                path,
                method: method.as_str(),
                needs_header: entry["headers"].is_array(),
                needs_query: entry["queryParams"].is_array(),
                host: self.route["spec"]["hostnames"][0].as_str(),
                is_grpc: self.route["kind"] == "GRPCRoute",
            }
        };
        listed.iter().map(parse).collect()
    }

    /// Returns whether both rules are in one route, and have a match with one path and method.
    pub(super) fn shares_requests(&self, other: &Rule<'a>) -> bool {
        let targets = |rule: &Rule<'a>| {
            let matches = rule.matches().into_iter();
            matches.map(|it| (it.kind, it.path, it.method))
        };
        std::ptr::eq(self.route, other.route)
            && targets(self).any(|ours| targets(other).any(|theirs| ours == theirs))
    }

    pub(super) fn is_catch_all(&self) -> bool {
        let matches = self.matches();
        let is_root = |it: &Match<'_>| it.kind == PathKind::Prefix && it.path.is_empty();
        matches.iter().all(|it| !it.needs_header && !it.needs_query)
            && matches.iter().any(|it| is_root(it) && it.method.is_none())
    }

    /// Returns the names of the Services, without imports.
    pub(super) fn backends(&self) -> Vec<&'a str> {
        let backends = items(&self.rule["backendRefs"]).iter();
        let local = backends.filter(|it| it["kind"].is_null());
        local.map(|it| text(&it["name"])).collect()
    }

    /// Returns the name and the kind of each backend that gets traffic.
    pub(super) fn used_backends(&self) -> Vec<(&'a Value, &'a Value)> {
        let backends = items(&self.rule["backendRefs"]).iter();
        let used = backends.filter(|it| it["weight"] != 0);
        used.map(backend_key).collect()
    }

    /// Returns the rules whose policies a gateway applies to a request that this rule routes.
    pub(super) fn protectors(&self, routes: &[&'a Value], request: &Request<'_>) -> Vec<Rule<'a>> {
        let backends = self.used_backends();
        let shares_backend = |other: &Rule<'a>| {
            let mut named = items(&other.rule["backendRefs"]).iter().map(backend_key);
            named.any(|it| backends.contains(&it))
        };
        // A gRPC method's exception holds under every content type, whichever rule routes it.
        let methods = rules(routes).into_iter().filter(shares_backend);
        let methods = methods
            .flat_map(|it| it.matches())
            .filter(|it| it.is_grpc && has_method_path(request));
        let own = self.matches().into_iter().chain(methods);
        let own: Vec<_> = own.filter(|it| it.accepts(request)).collect();
        let overlaps = |other: &Rule<'a>| {
            let mut matches = other.matches().into_iter();
            shares_backend(other)
                && matches.any(|it| {
                    let is_page = it.is_any_call() && !is_call(request);
                    let is_excepted = |own: &Match<'_>| {
                        let mut own = own.clone();
                        // All calls are more specific than `/`.
                        if it.is_any_call() && !own.is_grpc && own.path.is_empty() {
                            return false;
                        }
                        if own.is_any_call() && !it.is_grpc && has_method_path(request) {
                            own.path = "/.".into();
                        }
                        own.is_exception_from(&it)
                    };
                    it.accepts_broadly(request) && !is_page && !own.iter().any(is_excepted)
                })
        };
        let others = rules(routes).into_iter();
        others.filter(|it| it.is(self) || overlaps(it)).collect()
    }
}

fn has_method_path(request: &Request<'_>) -> bool {
    request.path.starts_with("/shop.")
}

fn is_call(request: &Request<'_>) -> bool {
    request.call.protocol == Protocol::Grpc
        || has_method_path(request)
        || request.path.starts_with("/Admin/")
}

impl Match<'_> {
    fn is_any_call(&self) -> bool {
        self.is_grpc && self.path.is_empty()
    }

    pub(super) fn path_rank(&self) -> (PathKind, usize) {
        (self.kind, self.path.len())
    }

    fn accepts_path(&self, pattern: &str, path: &str) -> bool {
        path.strip_prefix(pattern)
            .is_some_and(|rest| match self.kind {
                PathKind::Prefix => rest.is_empty() || rest.starts_with('/'),
                PathKind::Expression => true,
                PathKind::Exact => rest.is_empty(),
            })
    }

    fn accepts_conditions(&self, request: &Request<'_>) -> bool {
        let call = request.call;
        self.host.is_none_or(|it| it == call.host)
            && self.method.is_none_or(|it| it == call.method)
            && (call.is_canary || !self.needs_header)
            && (call.has_query || !self.needs_query)
    }

    pub(super) fn accepts(&self, request: &Request<'_>) -> bool {
        self.accepts_conditions(request) && self.accepts_path(&self.path, request.path)
    }

    /// Ignores the letter case and a trailing slash.
    pub(super) fn accepts_broadly(&self, request: &Request<'_>) -> bool {
        let (pattern, path) = (self.path.to_lowercase(), request.path.to_lowercase());
        let bare = path.trim_end_matches('/');
        self.accepts_conditions(request)
            && [bare, &format!("{bare}/")]
                .iter()
                .any(|it| self.accepts_path(&pattern, it))
    }

    /// Returns whether this is more specific in the host, path or method, and less so in nothing.
    pub(super) fn is_exception_from(&self, other: &Match<'_>) -> bool {
        let specificity = |it: &Match<'_>| {
            (
                it.path.trim_end_matches('/').len(),
                it.kind == PathKind::Exact,
            )
        };
        let orders = [
            self.host.is_some().cmp(&other.host.is_some()),
            self.method.is_some().cmp(&other.method.is_some()),
            specificity(self).cmp(&specificity(other)),
        ];
        // It must also take precedence.
        (orders[0].is_gt() || self.path_rank() >= other.path_rank() || orders[2].is_gt())
            && (self.needs_header || !other.needs_header)
            && (self.needs_query || !other.needs_query)
            && orders.iter().all(|it| it.is_ge())
            && orders.iter().any(|it| it.is_gt())
    }
}
