//! Which policies a server's sidecar has: `policy-targets.md`, `routed-backends.md`, and the
//! targets in `jwt.md`.

use serde_json::Value;

use super::access::Step;
use super::rules::{Match, PathKind, Rule, rules};
use super::{Ending, Model, Request, items, text};

const ENVOY_TOKENS: &str = "some missing or invalid tokens";
const ENVOY_CHECKS: &str = "check every request to the port";
const ENVOY_NETWORKS: &str = "only for HTTP";
const ENVOY_TUNNELS: &str = "do not detect HTTP in the route's connections";
const ENVOY_TUNNEL_LIMITS: &str = "serve those without the limit";
const ENVOY_SPELLINGS: &str = "or of one that a regular expression matches, are not counted";
const ENVOY_QUERIES: &str = "a rule's query conditions are ignored";

/// The gaps by which a request misses a rate limit. The others may add one.
pub(in super::super) const UNCOUNTED: [&str; 2] = [ENVOY_TUNNEL_LIMITS, ENVOY_SPELLINGS];

pub(super) fn workload_of(service: &str) -> &str {
    if service == "alias" { "web" } else { service }
}

impl<'a> Model<'a> {
    pub(super) fn serve(&mut self, workload: &'a str, mut request: Request<'a>) {
        let covering = |kind| {
            let mut found = self.of_workload(kind, workload);
            let routed = self.of_routes(kind, workload).into_iter();
            let routed = routed.filter(|(_, rule)| covers(kind, rule, &request));
            found.extend(routed.map(|(spec, _)| spec));
            found
        };
        let step = Step {
            tokens: covering("JWTPolicy"),
            authorization: covering("AuthorizationPolicy"),
            limits: covering("RateLimitPolicy"),
            authorizers: covering("ExternalAuthPolicy"),
            passwords: Vec::new(),
            denies_by_default: self.specs("MeshSettings").next().is_some(),
        };
        let verifies = !step.tokens.is_empty() || !self.of_routes("JWTPolicy", workload).is_empty();
        if workload == "old" {
            self.note_envoy(&step, verifies, &request);
        }
        let client = Some(request.call.client);
        if request.is_opaque {
            if step.admits_connection(client, &request) {
                return self.deliver(workload, &request);
            }
            return self.end(Ending::Closed);
        }
        let claim = request.claim().filter(|_| verifies);
        if self.deny(Vec::from_iter(step.denial(client, &request, claim))) {
            if !request.is_routed {
                // The sidecar need not read the request if it denies the client altogether.
                self.end(Ending::Closed);
            }
            return;
        }
        if verifies {
            request.role = claim.unwrap_or_default();
        }
        if self.count_and_log_in(&[step], &mut request) {
            self.deliver(workload, &request);
        }
    }

    fn note_envoy(&mut self, step: &Step<'_>, verifies: bool, request: &Request<'_>) {
        let checks = self.of_workload("ExternalAuthPolicy", "old");
        let has_networks = |it: &&Value| it.to_string().contains("networks");
        let has_query = |(_, rule): &(_, Rule<'_>)| rule.matches().iter().any(|it| it.needs_query);
        let has_expression = |(_, rule): &(_, Rule<'_>)| {
            rule.matches().into_iter().any(|mut it| {
                (it.needs_header, it.needs_query) = (false, false);
                it.kind == PathKind::Expression
                    && it.accepts_broadly(request)
                    && !it.accepts(request)
            })
        };
        let limited = self.of_routes("RateLimitPolicy", "old");
        let is_tunnelled = !request.is_routed && !request.is_opaque;
        let gaps = [
            (ENVOY_TUNNELS, is_tunnelled),
            (ENVOY_TUNNEL_LIMITS, is_tunnelled && !step.limits.is_empty()),
            (ENVOY_TOKENS, verifies && request.claim().is_none()),
            (
                ENVOY_CHECKS,
                checks.iter().any(|it| !items(&it["exempt"]).is_empty()),
            ),
            (
                ENVOY_CHECKS,
                !self.of_routes("ExternalAuthPolicy", "old").is_empty(),
            ),
            (
                ENVOY_NETWORKS,
                request.is_opaque && step.authorization.iter().any(has_networks),
            ),
            (ENVOY_QUERIES, limited.iter().any(has_query)),
            (ENVOY_SPELLINGS, limited.iter().any(has_expression)),
        ];
        let met = gaps.into_iter().filter(|(_, is_met)| *is_met);
        self.expected.gaps.extend(met.map(|(text, _)| text));
        self.expected.meets_envoy = true;
    }

    /// Returns the policies for a workload's namespace, labels and Services.
    fn of_workload(&self, kind: &'a str, workload: &str) -> Vec<&'a Value> {
        let is_additive = matches!(kind, "AuthorizationPolicy" | "RateLimitPolicy");
        let applies = |spec: &&Value| {
            let (target, selector) = (&spec["targetRef"], &spec["selector"]);
            let namespace =
                &spec["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"];
            if !namespace.is_null() {
                return *namespace == "shop";
            }
            if target.is_null() {
                let apps = items(&selector["matchExpressions"][0]["values"]);
                let mut apps = apps.iter().chain([&selector["matchLabels"]["app"]]);
                let ports = items(&spec["ports"]);
                return (selector.is_null() || apps.any(|it| *it == workload))
                    && (ports.is_empty() || ports.iter().any(|it| *it == 80 || *it == "main"));
            }
            let service = text(&target["name"]);
            let most_specific = || self.attached(kind, &target["name"], &Value::Null)[0];
            let is_extended = spec["routedBackends"] != "Exempt"
                && ["web", "alias", "next", "old"]
                    .iter()
                    .filter(|it| workload_of(it) == workload_of(service))
                    .flat_map(|it| self.routed_from(it))
                    .any(|it| it == workload);
            target["kind"] == "Service"
                && (is_additive || std::ptr::eq(most_specific(), *spec))
                && (workload_of(service) == workload || is_extended)
        };
        self.specs(kind).filter(applies).collect()
    }

    /// Returns the workloads to which routes may send the traffic of a Service.
    fn routed_from(&self, service: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut found = rules(&self.routes("shop", service));
        found.extend(self.gateway_variants(service));
        found
            .into_iter()
            .flat_map(|it| it.backends())
            .map(workload_of)
    }

    /// Returns the gateway's rules that lead to a Service, and those for the same requests.
    fn gateway_variants(&self, service: &str) -> Vec<Rule<'a>> {
        let mut found = Vec::new();
        let outer = ["http", "tls", "tcp"].map(|it| rules(&self.routes("shop", it)));
        for outer in outer {
            let leading = outer.iter().filter(|it| it.backends().contains(&service));
            let leading: Vec<&Rule<'a>> = leading.collect();
            let is_variant = |rule: &&Rule<'a>| {
                let own = rule.matches();
                let has_condition = |it: &Match<'_>| it.needs_header || it.needs_query;
                let is_conditional = own.iter().any(has_condition);
                let target = |it: &Match<'a>| (it.kind, it.path.clone(), it.method);
                leading.iter().any(|other| {
                    let is_related = std::ptr::eq(rule.route, other.route)
                        || (is_conditional && rule.route["kind"] == other.route["kind"]);
                    let targets: Vec<_> = other.matches().iter().map(target).collect();
                    // A preview's policy does not extend to the rule that it refines.
                    let is_preview = !is_conditional && other.matches().iter().any(has_condition);
                    is_related && !is_preview && own.iter().any(|it| targets.contains(&target(it)))
                })
            };
            found.extend(outer.iter().filter(is_variant));
        }
        found
    }

    /// Returns the rules that take requests of a Service's rule, and so extend its policies.
    fn rivals(&self, kind: &str, rule: &Rule<'a>) -> Vec<Rule<'a>> {
        let service = text(&rule.route["spec"]["parentRefs"][0]["name"]);
        let takes_requests = |other: &Rule<'a>| {
            let is_same_route = std::ptr::eq(rule.route, other.route);
            let takes = |own: &Match<'_>, theirs: &Match<'_>| {
                if is_same_route {
                    kind != "RateLimitPolicy" && has_same_target(own, theirs)
                } else {
                    may_contain(own, theirs)
                }
            };
            let theirs = other.matches();
            (rule.matches().iter()).any(|own| theirs.iter().any(|it| takes(own, it)))
        };
        let mut found = rules(&self.routes("shop", service));
        found.retain(takes_requests);
        found.extend(self.gateway_variants(service));
        found
    }

    /// Returns the policies for the rules of Services' routes that lead to a workload.
    fn of_routes(&self, kind: &'a str, workload: &str) -> Vec<(&'a Value, Rule<'a>)> {
        let routes = ["web", "old"].map(|it| self.routes("shop", it)).concat();
        let all = rules(&routes);
        let leads_here = |it: &Rule<'_>| it.backends().iter().any(|it| workload_of(it) == workload);
        let mut found = Vec::new();
        for rule in &all {
            for spec in self.of_rule(kind, rule) {
                let is_targeted = |it: &&Rule<'a>| {
                    self.of_rule(kind, it)
                        .iter()
                        .any(|it| std::ptr::eq(*it, spec))
                };
                found.extend(
                    all.iter()
                        .filter(is_targeted)
                        .any(|it| leads_here(it) || self.rivals(kind, it).iter().any(leads_here))
                        .then_some((spec, *rule)),
                );
            }
        }
        found
    }
}

fn has_same_target(first: &Match<'_>, second: &Match<'_>) -> bool {
    first.kind == second.kind && first.path == second.path && first.method == second.method
}

/// Returns whether `inner` may match only some of the paths and methods that `outer` does.
fn may_contain(outer: &Match<'_>, inner: &Match<'_>) -> bool {
    let is_root = |it: &Match<'_>| it.kind == PathKind::Prefix && it.path.len() <= 1;
    let has_path = match (outer.kind, inner.kind) {
        _ if is_root(outer) || is_root(inner) => is_root(outer),
        (PathKind::Expression, _) | (_, PathKind::Expression) => true,
        (PathKind::Prefix, _) => {
            let rest = inner.path.strip_prefix(outer.path.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        _ => outer.kind == inner.kind && outer.path == inner.path,
    };
    let methods = outer.method.zip(inner.method);
    has_path && methods.is_none_or(|(ours, theirs)| ours == theirs)
}

/// Returns whether a server takes a request for one of a rule's.
fn covers(kind: &str, rule: &Rule<'_>, request: &Request<'_>) -> bool {
    let has_filter = |name: &str| rule.rule["filters"][0]["type"] == name;
    let is_limit = kind == "RateLimitPolicy";
    let is_plain =
        |it: &Match<'_>| !it.needs_header && !it.needs_query && it.kind != PathKind::Expression;
    let others = rules(&[rule.route]).into_iter().filter(|it| !it.is(rule));
    let others = others
        .flat_map(|it| it.matches())
        .filter(|it| is_limit || is_plain(it));
    let others: Vec<Match<'_>> = others.filter(|it| it.accepts(request)).collect();
    request.is_opaque
        || rule.matches().into_iter().any(|mut it| {
            it.needs_header &= !has_filter("RequestHeaderModifier");
            let is_excepted = !has_filter("URLRewrite")
                && others.iter().any(|other| {
                    other.is_exception_from(&it) && other.path_rank() >= it.path_rank()
                });
            if !is_limit {
                (it.needs_header, it.needs_query) = (false, false);
            }
            if has_filter("URLRewrite") || (it.kind == PathKind::Expression && !is_limit) {
                (it.kind, it.path) = (PathKind::Prefix, String::new());
            }
            it.accepts_broadly(request) && !is_excepted
        })
}
