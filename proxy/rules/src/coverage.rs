//! Decides whether the policy of a gateway's rule covers a request that another rule routes to the
//! same backend. The client steers the routing, so the routing alone must not decide. No IO.

use super::matcher::{
    HeaderMatch, PathMatch, RequestPath, RouteMatch, StringMatch, header_matches,
};
use super::snapshot::RuleScope;
use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use xds_api::match_scope::{Containment, MatchScope, PathScope};

/// The starts of the content types of gRPC, gRPC-Web and Connect.
const CALL_TYPES: [&str; 3] = [
    "application/grpc",
    "application/connect",
    "application/proto",
];

/// The index of a virtual host, and that of a rule in it. A lower position takes precedence.
pub type RulePosition = (usize, usize);

/// One match of a rule for the request's host.
#[derive(Debug, Clone, Copy)]
pub struct GatewayRule<'a> {
    /// Its place in the order of routing.
    pub position: RulePosition,
    /// The more specific of the route's and the listener's hostnames.
    pub hostname: &'a str,
    /// The conditions.
    pub matches: &'a RouteMatch,
    /// `None` for an HTTP rule without a policy.
    pub scope: Option<&'a RuleScope>,
    /// Whether an Ingress has it. Its condition on the scheme then only serves a redirect.
    pub is_ingress_nginx: bool,
}

/// A request, and the rule that routes it.
#[derive(Debug)]
pub struct RoutedHead<'a> {
    head: &'a Parts,
    path: RequestPath<'a>,
    own: GatewayRule<'a>,
    /// Whether every server reads the request as one of its own rule.
    is_certain: bool,
}

impl<'a> RoutedHead<'a> {
    /// Prepares a request that `own` routes.
    pub fn new(head: &'a Parts, own: GatewayRule<'a>) -> Self {
        let path = RequestPath::parse(head.uri.path());
        Self {
            head,
            is_certain: own.matches.always_matches(&path, head),
            path,
            own,
        }
    }

    /// Returns whether the policy of another rule applies. `rule` and all `peers` share a backend
    /// with the request's own rule.
    pub fn is_covered_by<'r>(
        &self,
        rule: GatewayRule<'_>,
        mut peers: impl Iterator<Item = GatewayRule<'r>>,
    ) -> bool {
        let was_missed = rule.position < self.own.position || !self.is_certain;
        let Some(scope) = rule.scope else {
            return was_missed && rule.matches.may_match(&self.path, self.head);
        };
        if !scope.covers_overlaps {
            return was_missed && rule.matches.matches_broadly(&self.path, self.head);
        }
        let is_match = if scope.is_grpc {
            self.may_be_call_of(rule)
        } else if rule.is_ingress_nginx {
            rule.matches.may_match_target(&self.path, self.head)
                && rule.headers().all(|it| it.may_match(self.head))
        } else {
            rule.matches.matches_broadly(&self.path, self.head)
        };
        // Precedence says nothing about another content type, or about a detached rule.
        let is_ranked = !scope.is_grpc && scope.detached.is_none();
        let is_exception = |it: GatewayRule<'_>| self.is_certain_for(it) && it.is_narrower(rule);
        is_match
            && ((was_missed && is_ranked) || !(is_exception(self.own) || peers.any(is_exception)))
    }

    /// Returns whether a server may run one of a rule's gRPC methods. gRPC-Web and Connect servers
    /// do so under other content types, and for GET.
    fn may_be_call_of(&self, rule: GatewayRule<'_>) -> bool {
        let (path, headers) = (&rule.matches.path, &self.head.headers);
        let has_call_type = || {
            let types = headers.get_all(CONTENT_TYPE).iter();
            let mut types = types.map(|it| String::from_utf8_lossy(it.as_bytes()).to_lowercase());
            types.any(|it| CALL_TYPES.iter().any(|start| it.starts_with(start)))
                || headers.contains_key("connect-protocol-version")
        };
        let may_name_method = |it: &str| {
            let service = service_name(it.strip_suffix('/').unwrap_or(it));
            service.is_some_and(|it| it.contains('.') || it.starts_with(char::is_uppercase))
        };
        // A rule that names no service must not cover the pages of the same backend.
        let names_service = matches!(path, PathMatch::Exact(_) | PathMatch::Segments(_));
        self.path.may_match(|it| path.may_match(it))
            && (names_service || has_call_type() || self.path.may_match(may_name_method))
            && rule.headers().all(|it| it.may_match(self.head))
    }

    /// Returns whether every server reads the request as one of a rule.
    fn is_certain_for(&self, rule: GatewayRule<'_>) -> bool {
        if rule.scope.is_some_and(|it| it.detached.is_some()) {
            return false;
        }
        if !rule.is_grpc() {
            return rule.matches.always_matches(&self.path, self.head);
        }
        let path = &rule.matches.path;
        let names_method = |it: &str| {
            let parts = service_name(it).and_then(|it| it.rsplit_once('.'));
            parts.is_some_and(|(_, name)| name.starts_with(char::is_uppercase))
        };
        let is_match = |it: &str| match path {
            PathMatch::Prefix(_) => names_method(it),
            _ => path.matches(it),
        };
        self.path.always_matches(is_match) && rule.headers().all(|it| header_matches(it, self.head))
    }
}

impl<'a> GatewayRule<'a> {
    fn is_grpc(self) -> bool {
        self.scope.is_some_and(|it| it.is_grpc)
    }

    /// Returns the conditions on headers, without the content type that tells gRPC from HTTP, and
    /// without an Ingress's scheme.
    fn headers(self) -> impl Iterator<Item = &'a HeaderMatch> {
        let headers = self.matches.headers.iter();
        headers.filter(move |it| {
            !(self.is_grpc() && it.name == CONTENT_TYPE
                || self.is_ingress_nginx && it.name == "x-forwarded-proto")
        })
    }

    fn match_scope(self) -> MatchScope<'a> {
        MatchScope {
            hostname: self.hostname,
            path: match &self.matches.path {
                PathMatch::Prefix(_) if self.is_grpc() => PathScope::Calls,
                path => path.scope(),
            },
            method: match &self.matches.method {
                Some(StringMatch::Exact(method)) if !self.is_grpc() => Some(&**method),
                _ => None,
            },
        }
    }

    /// Returns whether it is more specific than `other` in the host, the path or the method, and
    /// less specific in nothing. Headers and the query only choose a version of a handler.
    fn is_narrower(self, other: GatewayRule<'_>) -> bool {
        let mut scope = self.match_scope();
        // Every call is a POST.
        scope.method = scope.method.filter(|_| !other.is_grpc());
        // Of a repeated header or parameter, a server may read the value that only `other` matches.
        // An Ingress's condition on the host only limits its wildcard to one label.
        let has_header = |wanted: &HeaderMatch| {
            (other.is_ingress_nginx && wanted.name == HOST) || self.headers().any(|it| it == wanted)
        };
        scope.within(&other.match_scope()) == Containment::Narrower
            && other.headers().all(has_header)
            && other
                .matches
                .query
                .iter()
                .all(|it| self.matches.query.contains(it))
    }
}

/// Returns the service of a path that has the form `/package.Service/Method`.
fn service_name(path: &str) -> Option<&str> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let is_identifier = |name: &str| {
        name.starts_with(|it: char| it.is_ascii_alphabetic() || it == '_')
            && name
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'_')
    };
    (service.split('.').all(is_identifier) && is_identifier(method)).then_some(service)
}

#[cfg(test)]
mod tests;
