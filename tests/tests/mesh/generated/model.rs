//! What the documentation says happens to a request. It shares no code with the product, and knows
//! only the fields that the generator uses.
//!
//! This file follows `routing.md`, `gateway.md`, `fault-injection.md` and `http-policy.md`.

mod access;
mod rules;
mod server;

use std::collections::BTreeSet;

use maille_tests::gateway::GATEWAY;
use serde_json::Value;

use super::call::{Call, Client, Credential, Delivery, Ending, Protocol};
use super::world::CALLED;
use rules::Rule;
pub(super) use server::UNCOUNTED;

/// The capability table's words for an Envoy and a peered mesh.
const ENVOY_IMPORTS: &str = "only the endpoints in the client's own mesh are used";

#[derive(Debug, Default)]
pub(super) struct Expectation {
    /// Several, if weights decide or if the order of two denials is not specified.
    pub(super) endings: BTreeSet<Ending>,
    /// Whether a rate limit counts the request.
    pub(super) is_limited: bool,
    /// Whether a password, an authorizer or a peered mesh has a say.
    pub(super) is_unknowable: bool,
    /// Whether the request's key selects the replica.
    pub(super) has_affinity: bool,
    pub(super) meets_envoy: bool,
    /// The capability table's words for the limits of an Envoy that the request meets.
    pub(super) gaps: BTreeSet<&'static str>,
}

/// A request on its way.
#[derive(Clone)]
struct Request<'a> {
    call: &'a Call,
    path: &'a str,
    credential: Credential,
    tag: &'a str,
    role: &'a str,
    /// Whether it is inside TLS.
    is_opaque: bool,
    /// Whether the last proxy reads HTTP, and can therefore respond if the next one does not.
    is_routed: bool,
}

struct Model<'a> {
    objects: &'a [Value],
    expected: Expectation,
}

pub(super) fn expect(objects: &[Value], call: &Call) -> Expectation {
    let mut model = Model {
        objects,
        expected: Expectation::default(),
    };
    let request = Request {
        call,
        path: call.path,
        credential: call.credential,
        tag: "",
        role: "forged",
        is_opaque: call.protocol == Protocol::Tls,
        is_routed: call.protocol != Protocol::Tls,
    };
    model.expected.meets_envoy = call.client == Client::Envoy;
    match call.client {
        Client::Peer => model.serve("web", request),
        Client::Outside => model.gateway(request),
        _ => model.sidecar(request),
    }
    model.expected
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl<'a> Model<'a> {
    fn end(&mut self, ending: Ending) {
        self.expected.endings.insert(ending);
    }

    /// Returns the specs of a kind.
    fn specs(&self, kind: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
        let objects = self.objects.iter().filter(move |it| it["kind"] == kind);
        objects.map(|it| &it["spec"])
    }

    /// Returns the routes of a Service or a listener, in the order of their names.
    fn routes(&self, namespace: &str, parent: &str) -> Vec<&'a Value> {
        let is_attached = |route: &&Value| {
            let reference = &route["spec"]["parentRefs"][0];
            route["metadata"]["namespace"] == namespace
                && (reference["name"] == parent || reference["sectionName"] == parent)
        };
        self.objects.iter().filter(is_attached).collect()
    }

    /// Returns the policies of a kind for an object and for its part, the more specific first.
    fn attached(&self, kind: &'a str, object: &Value, part: &Value) -> Vec<&'a Value> {
        let targets = |spec: &&Value| {
            let target = &spec["targetRef"];
            let section = &target["sectionName"];
            target["name"] == *object && (section.is_null() || section == part)
        };
        let mut found: Vec<&Value> = self.specs(kind).filter(targets).collect();
        // A reference to a part has one more field.
        found.sort_by_key(|it| std::cmp::Reverse(it["targetRef"].as_object().unwrap().len()));
        found
    }

    fn of_rule(&self, kind: &'a str, rule: &Rule<'_>) -> Vec<&'a Value> {
        let is_local = rule.route["metadata"]["namespace"] == "shop";
        let mut found = self.attached(kind, &rule.route["metadata"]["name"], &rule.rule["name"]);
        found.retain(|_| is_local);
        found
    }

    fn sidecar(&mut self, request: Request<'a>) {
        let Call { client, target, .. } = request.call;
        let mut routes = self.routes(client.workload().0, target);
        if routes.is_empty() {
            routes = self.routes("shop", target);
        }
        let faults = self.attached("FaultPolicy", &(*target).into(), &Value::Null);
        match routes.first().map(|it| text(&it["kind"])) {
            Some("TCPRoute" | "TLSRoute") => self.route_connection(&routes, request),
            Some(_) if !request.is_opaque => match rules::select(&routes, &request) {
                Some(rule) => self.follow(&rule, &faults, request),
                None => self.end(Ending::Status(404)),
            },
            _ if !request.is_opaque && is_aborted(&faults, &request) => {
                self.end(Ending::Status(502));
            }
            _ => self.call_service(target, false, request),
        }
    }

    fn route_connection(&mut self, routes: &[&'a Value], mut request: Request<'a>) {
        request.is_routed = false;
        match rules::select_connection(routes, &request) {
            Some(rule) => self.split(rule.rule, &request),
            None => self.end(Ending::Closed),
        }
    }

    fn gateway(&mut self, mut request: Request<'a>) {
        let listener = Value::from(request.call.target);
        let routes = self.routes("shop", request.call.target);
        let outer = |model: &Self, kind| model.attached(kind, &GATEWAY.into(), &listener);
        let mut steps = vec![access::Step::new(|kind| outer(self, kind))];
        if listener != "http" {
            let rule = rules::select_connection(&routes, &request);
            steps.extend(rule.map(|it| access::Step::new(|kind| self.of_rule(kind, &it))));
            if steps.iter().all(|it| it.admits_connection(None, &request)) {
                return self.route_connection(&routes, request);
            }
            return self.end(Ending::Closed);
        }
        let selected = rules::select(&routes, &request);
        let protecting = selected
            .iter()
            .flat_map(|it| it.protectors(&routes, &request));
        steps.extend(protecting.map(|it| access::Step::new(|kind| self.of_rule(kind, &it))));
        if selected.is_some_and(|it| self.trusts_claims(&it, &routes)) {
            request.role = "";
        }
        if !self.pass_gateway(&steps, &mut request) {
            return;
        }
        let Some(rule) = selected else {
            return self.end(Ending::Status(404));
        };
        let limits = [self.of_rule("HTTPPolicy", &rule), outer(self, "HTTPPolicy")].concat();
        let is_limited = limits
            .first()
            .is_some_and(|it| it["maxRequestBodyBytes"] == 4);
        if is_limited && request.call.method == "POST" {
            return self.end(Ending::Status(413));
        }
        if self.count_and_log_in(&steps, &mut request) {
            self.follow(&rule, &[], request);
        }
    }

    /// Returns whether any rule of the gateway copies claims for one of this rule's backends.
    fn trusts_claims(&self, rule: &Rule<'a>, routes: &[&'a Value]) -> bool {
        let mut verifying = rules::rules(routes);
        verifying.retain(|it| !self.of_rule("JWTPolicy", it).is_empty());
        let mut trusting = verifying.iter().flat_map(Rule::used_backends);
        trusting.any(|it| rule.used_backends().contains(&it))
    }

    /// Applies a rule's filters and faults, and sends the request to its backends.
    fn follow(&mut self, rule: &Rule<'a>, faults: &[&'a Value], mut request: Request<'a>) {
        let filter = &rule.rule["filters"][0];
        match text(&filter["type"]) {
            "RequestRedirect" => return self.end(Ending::Status(302)),
            "URLRewrite" => request.path = text(&filter["urlRewrite"]["path"]["replaceFullPath"]),
            "RequestHeaderModifier" => {
                request.tag = text(&filter["requestHeaderModifier"]["set"][0]["value"]);
            }
            _ => {}
        }
        let faults = [&self.of_rule("FaultPolicy", rule), faults].concat();
        if is_aborted(&faults, &request) {
            return self.end(Ending::Status(502));
        }
        self.split(rule.rule, &request);
    }

    fn split(&mut self, rule: &'a Value, request: &Request<'a>) {
        let backends = items(&rule["backendRefs"]).iter();
        for backend in backends.filter(|it| it["weight"] != 0) {
            let is_import = backend["kind"] == "ServiceImport";
            self.call_service(text(&backend["name"]), is_import, request.clone());
        }
    }

    /// Returns whether a Service fails over, by its own policy or as a backend of `web`.
    fn fails_over(&self, service: &str) -> bool {
        let setting = |service: &str| {
            let policies = self.attached("TrafficPolicy", &service.into(), &Value::Null);
            policies.first().map(|it| it["failover"] == "OtherClusters")
        };
        let kinds = [
            "AuthorizationPolicy",
            "JWTPolicy",
            "ExternalAuthPolicy",
            "RateLimitPolicy",
        ];
        let inner = CALLED
            .iter()
            .flat_map(|it| rules::rules(&self.routes("shop", it)));
        let inner: Vec<Rule<'a>> = inner.collect();
        let protects = |kind, policy: &Value, backend: &str| {
            let mut covered = inner
                .iter()
                .filter(|it| self.of_rule(kind, it).contains(&policy));
            covered.any(|it| it.backends().contains(&backend))
        };
        let has_stricter_policy = kinds.into_iter().any(|kind| {
            let mut enforced = self.specs(kind).filter(|it| it["audit"] != true);
            enforced.any(|it| protects(kind, it, service) && !protects(kind, it, "web"))
        });
        let routed = rules::rules(&self.routes("shop", "web"));
        let is_backend = routed.iter().any(|it| it.backends().contains(&service));
        setting(service)
            .unwrap_or(setting("web") == Some(true) && is_backend && !has_stricter_policy)
    }

    /// Returns whether a Service counts as a version of `web`, and may therefore use its export.
    fn is_version(&self, service: &str) -> bool {
        let mut routed = rules::rules(&self.routes("shop", "web"));
        routed.retain(|it| !it.backends().is_empty());
        let competes = |rule: &Rule<'a>| {
            let mut rivals = routed.iter().filter(|it| it.shares_requests(rule));
            rivals.any(|it| it.backends().contains(&service))
        };
        let mut original = routed.iter().filter(|it| it.backends().contains(&"web"));
        let is_canary = original.any(competes)
            || (routed.iter().all(competes) && routed.iter().any(Rule::is_catch_all));
        let others = CALLED.iter().filter(|it| !["web", service].contains(it));
        let mut others = others.flat_map(|it| rules::rules(&self.routes("shop", it)));
        is_canary && !others.any(|it| it.backends().contains(&service))
    }

    fn call_service(&mut self, service: &'a str, is_import: bool, mut request: Request<'a>) {
        let mut tls = self.specs("BackendTLSPolicy");
        let is_at_gateway = request.call.client == Client::Outside;
        // Sidecars originate TLS only to endpoints without a sidecar.
        let originates = is_at_gateway || service == "plain";
        request.is_opaque |= (originates && request.is_routed && !is_import)
            && tls.any(|it| it["targetRefs"][0]["name"] == service);
        let fails_over = self.fails_over(service);
        if is_import || (service == "empty" && fails_over) {
            if request.call.client == Client::Envoy {
                self.expected.gaps.insert(ENVOY_IMPORTS);
            }
            self.expected.is_unknowable = true;
            return self.deliver("remote", &request);
        }
        match service {
            "empty" if request.is_routed => self.end(Ending::Status(503)),
            "empty" => self.end(Ending::Closed),
            "plain" => {
                let policies = self.attached("TrafficPolicy", &service.into(), &Value::Null);
                self.expected.has_affinity = !policies.is_empty()
                    && request.is_routed
                    && !(is_at_gateway && request.is_opaque);
                self.deliver(service, &request);
            }
            _ => {
                let is_encrypted = request.is_opaque && request.is_routed;
                self.serve(server::workload_of(service), request.clone());
                // To a gateway, a denied handshake looks like an unreachable endpoint.
                let is_denied = is_encrypted && self.expected.endings.contains(&Ending::Closed);
                if is_denied && fails_over && (service == "web" || self.is_version(service)) {
                    self.expected.is_unknowable = true;
                    self.deliver("remote", &request);
                }
            }
        }
    }

    fn deliver(&mut self, server: &str, request: &Request<'_>) {
        let call = request.call;
        self.end(Ending::Served(Delivery {
            server: server.into(),
            path: call.path_and_query().replacen(call.path, request.path, 1),
            tag: request.tag.into(),
            role: request.role.into(),
            is_tls: request.is_opaque,
        }));
    }
}

/// Only the most specific policy applies, even if the request lacks its header.
fn is_aborted(faults: &[&Value], request: &Request<'_>) -> bool {
    let applies = |it: &&Value| items(&it["headers"]).is_empty() || request.call.is_canary;
    faults.first().is_some_and(applies)
}
