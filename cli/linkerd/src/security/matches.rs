//! The matches of a route as sets of calls, and their precedence in Linkerd's proxy.

use std::cmp::Ordering;

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use controller_model::kinds::StringFormat;
use controller_model::manifest::value::read_generated;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call_set::{Attribute, CallSet, to_rules};
use super::schema::{check_fields, may_precede, parse_spec};
use crate::output::manifest;
use crate::source::SourceObject;

const PARENT_FIELDS: [&str; 6] = ["group", "kind", "name", "namespace", "port", "sectionName"];
const RULE_FIELDS: [&str; 5] = ["name", "matches", "filters", "backendRefs", "timeouts"];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct PolicyRouteSpec {
    parent_refs: Vec<Value>,
    hostnames: Vec<String>,
    rules: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PolicyRouteRule {
    matches: Vec<MatchFields>,
    filters: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct MatchFields {
    path: Option<PathFields>,
    /// A string in an HTTPRoute, and `RpcFields` in a GRPCRoute.
    method: Value,
    headers: Vec<HeaderFields>,
    query_params: Vec<HeaderFields>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PathFields {
    #[serde(default)]
    r#type: MatchKind,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderFields {
    r#type: Option<MatchKind>,
    name: String,
    value: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RpcFields {
    r#type: Option<MatchKind>,
    service: String,
    method: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
enum MatchKind {
    Exact,
    #[default]
    PathPrefix,
    RegularExpression,
}

/// The properties by which the proxy compares two matches.
#[derive(Clone, Copy, Debug, Default)]
struct MatchRank {
    /// Whether the hostname is exact, and its length.
    host: (bool, usize),
    kind: MatchKind,
    /// The length of the path, or the lengths of the gRPC service and method.
    length: (usize, usize),
    has_method: bool,
    /// The numbers of headers and of query parameters.
    conditions: (usize, usize),
}

/// The order in which a version of Linkerd's proxy ranks matches.
#[derive(Clone, Copy, Debug)]
pub(super) enum MatchOrder {
    Newer,
    Older,
}

impl MatchOrder {
    pub(super) const ALL: [Self; 2] = [Self::Newer, Self::Older];

    fn compare(self, first: MatchRank, second: MatchRank) -> Ordering {
        let newer = |it: MatchRank| {
            let is_exact = it.kind == MatchKind::Exact;
            (it.host, is_exact, it.length, it.has_method, it.conditions)
        };
        let older = |it: MatchRank| (it.host, it.length, it.conditions, it.has_method);
        match self {
            Self::Newer => newer(first).cmp(&newer(second)),
            Self::Older => older(first).cmp(&older(second)),
        }
    }
}

/// One match of a rule, for one hostname.
#[derive(Clone, Debug)]
pub(super) struct RankedMatch<'a> {
    pub(super) route: &'a SourceObject,
    /// All calls that match, and others too if a condition is `inexpressible`.
    pub(super) calls: CallSet,
    pub(super) inexpressible: Option<String>,
    /// Whether the rule redirects or changes requests.
    pub(super) has_filters: bool,
    rank: MatchRank,
    /// The path of a prefix match, without a final slash.
    prefix: String,
}

impl RankedMatch<'_> {
    /// Returns the calls that this match may take from `other`.
    pub(super) fn takes_from(&self, other: &Self, order: MatchOrder) -> Option<CallSet> {
        let (mut own, theirs, mut calls) = (self.rank, other.rank, self.calls.clone());
        let may_win = |own| match order.compare(own, theirs) {
            Ordering::Equal => may_precede(self.route, other.route),
            unequal => unequal.is_gt(),
        };
        // An expression ranks by the length of the request's path.
        match (own.kind, theirs.kind) {
            _ if own.host != theirs.host => {}
            (MatchKind::RegularExpression, MatchKind::PathPrefix) => {
                own.length = theirs.length;
                if !may_win(own) && self.inexpressible.is_none() && other.inexpressible.is_none() {
                    calls = calls.without(Attribute::Path, &[&other.prefix]);
                }
                own.length.0 = usize::MAX;
            }
            (MatchKind::PathPrefix, MatchKind::RegularExpression) => {
                calls = calls.with(Attribute::Path, &[&self.prefix]);
                own.length = theirs.length;
            }
            (MatchKind::RegularExpression, _) | (_, MatchKind::RegularExpression) => {
                own.length = theirs.length
            }
            _ => {}
        }
        (may_win(own) && calls.intersect(&other.calls).is_some()).then_some(calls)
    }

    /// Returns whether this match may take one of `calls` from `other`, in some version of Linkerd.
    pub(super) fn may_take(&self, calls: &CallSet, other: &Self) -> bool {
        let mut taken = MatchOrder::ALL
            .iter()
            .filter_map(|it| self.takes_from(other, *it));
        taken.any(|it| it.intersect(calls).is_some())
    }

    fn require<T: ToString>(&mut self, attribute: Attribute, patterns: &[T]) {
        self.calls = std::mem::take(&mut self.calls).with(attribute, patterns);
    }

    fn read_path(&mut self, kind: MatchKind, value: &str) -> Result<(), String> {
        self.rank.kind = kind;
        if kind == MatchKind::RegularExpression {
            let (pattern, is_exact) = regex_pattern(value);
            self.require(Attribute::Path, &[pattern]);
            self.inexpressible = (!is_exact).then(|| format!("the expression `{value}`"));
            return Ok(());
        }
        StringFormat::Path.check(value)?;
        let stem = if kind == MatchKind::Exact {
            value
        } else {
            value.trim_end_matches('/')
        };
        self.rank.length.0 = stem.len().max(1);
        if let Some((start, _)) = value.split_once('*') {
            self.prefix = format!("{start}*");
            self.require(Attribute::Path, &[format!("{start}*")]);
            self.inexpressible = Some(format!("the literal `*` in `{value}`"));
        } else if kind == MatchKind::Exact {
            self.require(Attribute::Path, &[value]);
        } else if !stem.is_empty() {
            stem.clone_into(&mut self.prefix);
            self.require(Attribute::Path, &[stem, &format!("{stem}/*")]);
        }
        Ok(())
    }

    fn read_rpc(&mut self, rpc: &RpcFields) -> Result<(), String> {
        let RpcFields {
            service, method, ..
        } = rpc;
        if rpc.r#type.is_some_and(|it| it != MatchKind::Exact)
            || format!("{service}{method}").contains(['*', '/'])
        {
            return Err("Linkerd matches gRPC methods only exactly; list them".to_owned());
        }
        self.rank.length = (service.len(), method.len());
        self.require(Attribute::Method, &["POST"]);
        match (service.is_empty(), method.is_empty()) {
            (true, true) => {}
            (true, false) => {
                self.inexpressible = Some(format!("the method `{method}` of any service"))
            }
            (false, true) => self.require(Attribute::Path, &[format!("/{service}/*")]),
            // The proxy ignores further segments.
            (false, false) => self.require(
                Attribute::Path,
                &["", "/*"].map(|it| format!("/{service}/{method}{it}")),
            ),
        }
        Ok(())
    }

    fn read(mut self, fields: &MatchFields) -> Result<Self, String> {
        let invalid = |error: serde_json::Error| format!("{error}; correct `method`");
        if self.route.id.kind == "GRPCRoute" {
            if fields.path.is_some() {
                return Err("a GRPCRoute has no `path`; use `method`".to_owned());
            }
            self.read_rpc(
                &Option::deserialize(&fields.method)
                    .map_err(invalid)?
                    .unwrap_or_default(),
            )?;
        } else {
            let path = fields.path.as_ref();
            let value = path.and_then(|it| it.value.as_deref()).unwrap_or("/");
            self.read_path(path.map(|it| it.r#type).unwrap_or_default(), value)?;
            if let Some(method) = Option::<String>::deserialize(&fields.method).map_err(invalid)? {
                StringFormat::Method.check(&method)?;
                self.require(Attribute::Method, &[method]);
                self.rank.has_method = true;
            }
        }
        self.rank.conditions = (fields.headers.len(), fields.query_params.len());
        for header in &fields.headers {
            match header_calls(header).and_then(|it| self.calls.intersect(&it)) {
                Some(calls) => self.calls = calls,
                None => {
                    self.inexpressible =
                        Some(format!("this condition on the header `{}`", header.name))
                }
            }
        }
        if let Some(parameter) = fields.query_params.first() {
            self.inexpressible = Some(format!("the query parameter `{}`", parameter.name));
        }
        Ok(self)
    }
}

/// Returns `None` if an AuthorizationPolicy cannot have the condition.
fn header_calls(header: &HeaderFields) -> Option<CallSet> {
    let calls = CallSet::default().with(
        Attribute::Header(header.name.to_ascii_lowercase()),
        &[&header.value],
    );
    let spec = json!({"rules": to_rules(std::slice::from_ref(&calls))});
    read_generated(&manifest(
        Kind::AuthorizationPolicy,
        "default",
        "header",
        spec,
    ))
    .ok()?;
    let is_literal =
        header.r#type.is_none_or(|it| it == MatchKind::Exact) && !header.value.contains('*');
    is_literal.then_some(calls)
}

/// Returns a path pattern that covers a regular expression, and whether it covers nothing else.
fn regex_pattern(regex: &str) -> (String, bool) {
    let mut rest = regex.strip_prefix('^').unwrap_or(regex);
    let mut literal = String::new();
    loop {
        let (byte, length) = match rest.as_bytes() {
            [b'\\', byte @ (b'.' | b'/' | b'-'), ..] => (*byte, 2),
            [byte, ..] if byte.is_ascii_alphanumeric() || b"/_-".contains(byte) => (*byte, 1),
            _ => break,
        };
        if rest[length..].starts_with(['*', '?', '{', '+']) {
            break;
        }
        literal.push(char::from(byte));
        rest = &rest[length..];
    }
    let is_any = matches!(rest, ".*" | ".*$");
    if rest.contains('|') || StringFormat::Path.check(&literal).is_err() {
        ("/*".to_owned(), is_any && literal.is_empty())
    } else if matches!(rest, "" | "$") {
        (literal, true)
    } else {
        (literal + "*", is_any)
    }
}

/// Reads all matches of a route.
pub(super) fn read_matches(route: &SourceObject) -> Result<Vec<RankedMatch<'_>>, String> {
    let spec: PolicyRouteSpec = parse_spec(route)?;
    spec.parent_refs
        .iter()
        .try_for_each(|it| check_fields(it, &PARENT_FIELDS))?;
    spec.hostnames
        .iter()
        .try_for_each(|it| StringFormat::HostPattern.check(it))?;
    let mut found = Vec::new();
    // Only the CRDs of HTTPRoutes have a default rule.
    let default = Vec::from_iter((route.id.kind == "HTTPRoute").then(|| json!({})));
    for rule in spec.rules.unwrap_or(default) {
        check_fields(&rule, &RULE_FIELDS)?;
        let mut rule =
            PolicyRouteRule::deserialize(rule).map_err(|error| format!("{error}; correct it"))?;
        if rule.matches.is_empty() {
            rule.matches.push(MatchFields::default());
        }
        let any = RankedMatch {
            route,
            // A condition on the path keeps a route's clients from opening opaque connections.
            calls: CallSet::default().with(Attribute::Path, &["/*"]),
            inexpressible: None,
            has_filters: rule
                .filters
                .iter()
                .any(|it| it["type"] != "ResponseHeaderModifier"),
            rank: MatchRank::default(),
            prefix: "/".to_owned(),
        };
        for fields in &rule.matches {
            let read = any.clone().read(fields)?;
            found.extend(spec.hostnames.iter().map(|host| {
                let mut copy = read.clone();
                copy.require(Attribute::Host, &[host]);
                copy.rank.host = (!host.starts_with('*'), host.len());
                copy
            }));
            found.extend(spec.hostnames.is_empty().then_some(read));
        }
    }
    Ok(found)
}

/// Returns a route's parents of one of Linkerd's kinds, even if they are malformed.
pub(super) fn parents_of_kind<'a>(route: &'a SourceObject, kind: &str) -> Vec<&'a Value> {
    let fields = [&route.manifest, route.spec()]
        .into_iter()
        .filter_map(Value::as_object)
        .flatten();
    let lists = fields
        .filter(|(key, _)| key.starts_with("parent"))
        .map(|it| it.1);
    let parents = lists.flat_map(|it| it.items().chain([it]));
    parents
        .filter(|it| {
            route.id.kind.ends_with("Route") && it["kind"].text().eq_ignore_ascii_case(kind)
        })
        .collect()
}
