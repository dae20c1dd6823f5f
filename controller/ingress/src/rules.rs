//! The route rules of one location.
//!
//! The gateway sets `X-Forwarded-Proto` to the client's scheme before it routes, also behind a load
//! balancer that terminates TLS. With an HTTPS redirect, the rules that forward match `https` in
//! that header, and a rule with one header match less redirects all other requests.

use serde_json::{Value, json};
use xds_api::gateway::GRPC_ROUTE_HEADER;

use super::hosts::Location;
use super::member::{Action, Member};
use super::response::{FixedResponse, ResponseHeaders};
use super::settings::Settings;
use super::syntax::escape_regex;

/// The methods that nginx retries, apart from OPTIONS, which CORS may need for itself.
const IDEMPOTENT_METHODS: [&str; 4] = ["GET", "HEAD", "PUT", "DELETE"];

const HSTS: &str = "strict-transport-security";

/// The rules of a location.
#[derive(Debug, Default)]
pub(super) struct LocationRules {
    /// The rules to which no policy applies, because nginx responds before it checks access.
    pub(super) open: Vec<Value>,
    /// The `spec` of their `HTTPPolicy`.
    pub(super) open_policy: Value,
    /// The rules that reach a backend.
    pub(super) forwarding: Vec<Value>,
    /// The `rewrite` that these need in their `HTTPPolicy`.
    pub(super) rewrite: Option<Value>,
}

pub(super) struct RuleBuilder<'a> {
    pub(super) host: &'a str,
    pub(super) has_tls: bool,
    pub(super) location: &'a Location,
    /// The `path`s of its matches.
    pub(super) paths: &'a [Value],
    pub(super) members: &'a [Member<'a>],
}

impl RuleBuilder<'_> {
    pub(super) fn build(&self) -> LocationRules {
        let mut rules = LocationRules {
            open_policy: json!({
                "cors": self.settings().cors,
                "maxRequestBodyBytes": self.settings().proxying.policy["maxRequestBodyBytes"],
            }),
            ..LocationRules::default()
        };
        let backend = match &self.location.action {
            Action::Forward(backend) => backend,
            Action::Respond(response) => {
                rules.open.push(self.responding(response));
                if response.own_headers.is_some() {
                    rules.open_policy = json!({});
                } else if response.skips_cors {
                    rules.open_policy["cors"] = Value::Null;
                }
                rules.open_policy["response"] = response.spec.clone();
                return rules;
            }
            Action::Block => {
                rules.open_policy = json!({});
                rules.open.push(json!({"matches": self.matches(&[], &[])}));
                return rules;
            }
        };
        let mut headers = Vec::new();
        if self.redirects_to_https() {
            let redirect = FixedResponse::by_filter(json!({"scheme": "https", "statusCode": 308}));
            rules.open.push(self.responding(&redirect));
            headers.push(json!({"name": "x-forwarded-proto", "value": "https"}));
        }
        let (filters, rewrite) = self.filters();
        rules.rewrite = rewrite;
        rules.forwarding = match backend {
            Some(backend) => self.forwarding(backend, &headers, &filters),
            None => vec![json!({"matches": self.matches(&headers, &[])})],
        };
        rules
    }

    fn responding(&self, response: &FixedResponse) -> Value {
        let mut filters = Vec::from_iter(filter(
            "RequestRedirect",
            "requestRedirect",
            json!(response.redirect),
        ));
        // Only the redirect to HTTPS has no `spec`, and it gets no HSTS.
        let headers = response.own_headers.clone();
        let headers = headers.unwrap_or_else(|| self.response_headers(!response.spec.is_null()));
        let modifier = filter(
            "ResponseHeaderModifier",
            "responseHeaderModifier",
            headers.to_json(),
        );
        filters.extend(modifier);
        let mut rule = json!({"matches": self.matches(&[], &[])});
        if !filters.is_empty() {
            rule["filters"] = json!(filters);
        }
        rule
    }

    fn response_headers(&self, may_be_secure: bool) -> ResponseHeaders {
        let settings = self.settings();
        let mut headers = settings.proxying.response_headers.clone();
        headers.extend(&settings.snippets.headers);
        // Challenges arrive in plaintext, where the header must not be sent (RFC 6797 §7.2).
        let is_secure = may_be_secure && self.has_tls && !self.location.pattern.is_acme_challenge();
        if let Some(value) = settings
            .redirects
            .hsts
            .as_ref()
            .filter(|_| is_secure && !headers.changes(HSTS))
        {
            headers.set(HSTS, value);
        }
        headers
    }

    fn settings(&self) -> &Settings {
        &self.members[self.location.owner].settings
    }

    fn redirects_to_https(&self) -> bool {
        self.settings().redirects.requires_https(self.has_tls)
            && !self.location.pattern.is_acme_challenge()
    }

    /// Returns a match for each path, and for each of `methods` if there are any.
    fn matches(&self, headers: &[Value], methods: &[&str]) -> Vec<Value> {
        let mut headers = headers.to_vec();
        // A wildcard of an Ingress matches one label, and one of a route matches several.
        if let Some(parent) = self.host.strip_prefix('*') {
            let pattern = format!(r"(?i)[^.]+{}\.?(:[0-9]*)?", escape_regex(parent));
            headers.push(json!({"type": "RegularExpression", "name": "host", "value": pattern}));
        }
        let mut out = Vec::new();
        for path in self.paths {
            let mut condition = json!({"path": path});
            if !headers.is_empty() {
                condition["headers"] = json!(headers);
            }
            for method in methods {
                condition["method"] = json!(method);
                out.push(condition.clone());
            }
            out.extend(methods.is_empty().then_some(condition));
        }
        out
    }

    fn forwarding(&self, backend: &Value, headers: &[Value], filters: &[Value]) -> Vec<Value> {
        let proxying = &self.settings().proxying;
        let rule = |matches: Vec<Value>, backends: Vec<Value>| {
            let mut rule = json!({"matches": matches, "backendRefs": backends});
            if !filters.is_empty() {
                rule["filters"] = json!(filters);
            }
            rule
        };
        let (mut rules, mut backends) = (Vec::new(), vec![backend.clone()]);
        if let Some((owner, other)) = &self.location.canary
            && let Some(canary) = &self.members[*owner].settings.canary
        {
            for (selector, is_canary) in &canary.selectors {
                let headers = [headers, std::slice::from_ref(selector)].concat();
                let target = if *is_canary { other } else { backend };
                rules.push(rule(self.matches(&headers, &[]), vec![target.clone()]));
            }
            if canary.weight > 0 && other != backend {
                backends.push(other.clone());
                backends[0]["weight"] = json!(canary.total - canary.weight);
                backends[1]["weight"] = json!(canary.weight);
            }
        }
        let mut main = rule(self.matches(headers, &[]), backends.clone());
        if let Some(session) = &proxying.session {
            main["sessionPersistence"] = session.clone();
        }
        match &proxying.retry {
            Some(retry) if proxying.retries_all_methods => main["retry"] = retry.clone(),
            // A method match would take precedence over the canary's headers, and two rules
            // cannot share a session.
            Some(retry) if rules.is_empty() && proxying.session.is_none() => {
                let mut idempotent = rule(self.matches(headers, &IDEMPOTENT_METHODS), backends);
                idempotent["retry"] = retry.clone();
                rules.push(idempotent);
            }
            _ => {}
        }
        rules.push(main);
        rules
    }

    /// Returns the filters, and the rewrite if it needs an `HTTPPolicy`.
    fn filters(&self) -> (Vec<Value>, Option<Value>) {
        let (settings, mut filters) = (self.settings(), Vec::new());
        let proxying = &settings.proxying;
        let mut add = |kind, field, config| filters.extend(filter(kind, field, config));
        let header = |name: &str, value: &str| json!({"name": name, "value": value});
        let prefix = proxying.forwarded_prefix.as_ref();
        let prefix = prefix.map(|prefix| header("x-forwarded-prefix", prefix));
        let grpc = proxying.is_grpc.then(|| header(GRPC_ROUTE_HEADER, "1"));
        let set: Vec<Value> = prefix.into_iter().chain(grpc).collect();
        add(
            "RequestHeaderModifier",
            "requestHeaderModifier",
            json!({"set": set}),
        );
        add(
            "ResponseHeaderModifier",
            "responseHeaderModifier",
            self.response_headers(true).to_json(),
        );
        let (path, rewrite) = self.rewrite();
        add(
            "URLRewrite",
            "urlRewrite",
            json!({"hostname": proxying.host, "path": path}),
        );
        add(
            "RequestMirror",
            "requestMirror",
            json!({"backendRef": proxying.mirror}),
        );
        (filters, rewrite)
    }

    /// Returns either the `path` of a `URLRewrite`, or the `rewrite` of an `HTTPPolicy`.
    fn rewrite(&self) -> (Option<Value>, Option<Value>) {
        let pattern = &self.location.pattern;
        let Some(target) = self.location.rewrite_target() else {
            return (None, None);
        };
        if self.location.rewrite_needs_policy() {
            let pattern = format!("^{}", pattern.expression());
            return (
                None,
                Some(json!({"pattern": pattern, "substitution": target})),
            );
        }
        let path = format!("/{}", target.strip_prefix('/').unwrap_or(&target));
        (
            Some(json!({"type": "ReplaceFullPath", "replaceFullPath": path})),
            None,
        )
    }
}

/// Returns a filter with the fields of `config` that are set, if there are any.
fn filter(kind: &str, field: &str, mut config: Value) -> Option<Value> {
    let fields = config.as_object_mut()?;
    fields.retain(|_, value| !value.is_null() && *value != json!([]));
    (!fields.is_empty()).then(|| json!({"type": kind, field: fields}))
}
