//! Packs the rules of each Ingress and host into HTTPRoutes, and attaches the policies to them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::context::Context;
use super::hosts::Hosts;
use super::listeners::Listeners;
use super::manifest::{GATEWAY_API, hashed_name, object};
use super::member::Member;
use super::rules::RuleBuilder;

/// Gateway API's limit on the rules of a route.
const MAX_RULES: usize = 16;
/// Matches in a route. Each has at most four of the 128 regular expressions that a route may have.
const MAX_MATCHES: usize = 32;
/// Extends a route's retries to POST and PATCH, as nginx's `non_idempotent` does. This crate
/// writes plain JSON, and does not link the resource types that declare the label.
const RETRY_METHODS_LABEL: &str = "maille.dev/retry-methods";

/// The property that decides which rules can share a route: their policies.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Protection {
    /// No policy restricts the requests. The `HTTPPolicy` has this `spec`.
    Open(Value),
    /// The policies of the Ingress apply, and its `HTTPPolicy` has this rewrite.
    Policies {
        authenticates: bool,
        rewrite: Option<Value>,
    },
}

/// The properties that all routes of a host share.
struct Site<'a> {
    host: &'a str,
    parents: &'a [Value],
    /// The parents of the routes that reach a backend.
    protected_parents: &'a [Value],
    certificate_headers: Option<&'static str>,
}

struct RouteDraft {
    protection: Protection,
    rules: Vec<Value>,
}

impl RouteDraft {
    fn has_capacity(&self, more: &[Value]) -> bool {
        let all = || self.rules.iter().chain(more);
        let matches = all().filter_map(|rule| rule["matches"].as_array());
        // Two rules of a route cannot have the same cookie.
        let sessions = all().filter_map(|rule| rule.get("sessionPersistence"));
        all().count() <= MAX_RULES
            && matches.map(Vec::len).sum::<usize>() <= MAX_MATCHES
            && sessions.count() <= 1
    }
}

/// Adds rules to one route, in which their order breaks ties.
fn pack(drafts: &mut Vec<RouteDraft>, protection: Protection, rules: Vec<Value>) {
    let fits =
        |draft: &&mut RouteDraft| draft.protection == protection && draft.has_capacity(&rules);
    match drafts.iter_mut().find(fits) {
        Some(draft) => draft.rules.extend(rules),
        None if rules.is_empty() => {}
        None => drafts.push(RouteDraft { protection, rules }),
    }
}

pub(super) fn generate(
    hosts: &Hosts,
    members: &[Member<'_>],
    listeners: &Listeners<'_>,
    context: &Context<'_>,
    objects: &mut [Vec<Value>],
) {
    for (name, host) in &hosts.0 {
        let mut drafts = BTreeMap::<usize, Vec<RouteDraft>>::new();
        let mut cookies = BTreeMap::new();
        for (location, paths) in host.locations.iter().zip(host.matches(&context.matcher)) {
            // A rule without matches would get every request.
            if paths.is_empty() {
                continue;
            }
            let builder = RuleBuilder {
                host: name,
                has_tls: host.tls.is_some(),
                location,
                paths: &paths,
                members,
            };
            let mut rules = builder.build();
            for rule in &mut rules.forwarding {
                separate_cookie(rule, &mut cookies);
            }
            let protection = Protection::Policies {
                authenticates: !location.pattern.is_acme_challenge(),
                rewrite: rules.rewrite,
            };
            let drafts = drafts.entry(location.owner).or_default();
            let open = Protection::Open(compatible(rules.open_policy));
            pack(drafts, open, rules.open);
            pack(drafts, protection, rules.forwarding);
        }
        let parents = listeners.parents(name);
        let validation = host.client_certificates.as_ref().map(|(_, it)| it);
        let site = Site {
            host: name,
            parents: &parents,
            // No other listener validates the host's clients.
            protected_parents: validation
                .and(listeners.own_parent(name))
                .unwrap_or(&parents),
            certificate_headers: validation.map(|it| it.headers),
        };
        for (owner, drafts) in drafts {
            objects[owner].extend(manifests(&members[owner], &site, &drafts));
        }
    }
}

/// Renames a session cookie that a rule with other backends has on the same host. A cookie is
/// valid for all paths, so the two rules would overwrite each other's.
fn separate_cookie(rule: &mut Value, cookies: &mut BTreeMap<String, Value>) {
    let Some(name) = rule["sessionPersistence"]["sessionName"].as_str() else {
        return;
    };
    let backend = &rule["backendRefs"][0];
    let backend = json!([backend["name"], backend["port"]]);
    if *cookies
        .entry(name.to_owned())
        .or_insert_with(|| backend.clone())
        != backend
    {
        rule["sessionPersistence"]["sessionName"] = json!(hashed_name(name, &backend));
    }
}

fn manifests(member: &Member<'_>, site: &Site<'_>, drafts: &[RouteDraft]) -> Vec<Value> {
    let (source, host, mut out) = (member.source, site.host, Vec::new());
    for (index, draft) in drafts.iter().enumerate() {
        let earlier = drafts[..index]
            .iter()
            .filter(|it| it.protection == draft.protection);
        let variant = match &draft.protection {
            Protection::Open(policy) => policy.clone(),
            Protection::Policies { .. } if source.is_solver => json!("solver"),
            Protection::Policies {
                authenticates,
                rewrite,
            } => json!([authenticates, rewrite]),
        };
        let name = hashed_name(&source.name, &json!([host, variant, earlier.count()]));
        let mut spec = json!({"parentRefs": site.parents, "rules": draft.rules});
        if !host.is_empty() {
            spec["hostnames"] = json!([host]);
        }
        // The policies come first, because `kubectl` applies a file's objects in order.
        let mut attach = |kind: &str, suffix: &str, mut spec: Value| {
            spec["targetRef"] = json!({"group": GATEWAY_API, "kind": "HTTPRoute", "name": name});
            out.push(object(source, kind, &format!("{name}{suffix}"), spec));
        };
        match &draft.protection {
            Protection::Open(policy) => attach("HTTPPolicy", "", policy.clone()),
            Protection::Policies {
                authenticates,
                rewrite,
            } => {
                // A challenge arrives over HTTP, and so without a client certificate.
                if *authenticates {
                    spec["parentRefs"] = json!(site.protected_parents);
                }
                let policies = member.settings.policies.iter();
                for policy in policies.filter(|policy| *authenticates || !policy.authenticates()) {
                    attach(policy.kind, policy.suffix, policy.spec.clone());
                }
                attach(
                    "HTTPPolicy",
                    "",
                    forwarding_policy(member, site, rewrite.as_ref()),
                );
            }
        }
        let mut route = object(source, "HTTPRoute", &name, spec);
        let has_retry = draft.rules.iter().any(|rule| rule.get("retry").is_some());
        if has_retry && member.settings.proxying.retries_all_methods {
            route["metadata"]["labels"] = json!({RETRY_METHODS_LABEL: "all"});
        }
        out.push(route);
    }
    out
}

fn forwarding_policy(member: &Member<'_>, site: &Site<'_>, rewrite: Option<&Value>) -> Value {
    let mut policy = member.settings.proxying.policy.clone();
    if let Some(rewrite) = rewrite {
        policy["rewrite"] = rewrite.clone();
    }
    if let Some(headers) = site.certificate_headers {
        policy["clientCertificateHeaders"] = json!(headers);
    }
    policy["cors"] = json!(member.settings.cors);
    compatible(policy)
}

/// Completes the `spec` of an `HTTPPolicy`, and removes its unset fields.
fn compatible(mut policy: Value) -> Value {
    policy["compatibility"] = json!("IngressNginx");
    if let Some(fields) = policy.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    policy
}
