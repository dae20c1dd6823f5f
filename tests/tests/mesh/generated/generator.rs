//! Makes valid routes and policies for the world's Services and Gateway, and requests for them.
//!
//! The few paths, hosts and clients are chosen so that most rules overlap with some other.

mod dependents;

use std::fmt;

use maille_tests::gateway::{GATEWAY, parent};
use maille_tests::mesh::object_in;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::call::{Call, Client, Credential, Protocol};
use super::world::{AUTHORIZER, CALLED, HOSTS, MIRROR};

pub(super) const KINDS: [&str; 13] = [
    "HTTPRoute",
    "GRPCRoute",
    "TCPRoute",
    "TLSRoute",
    "AuthorizationPolicy",
    "JWTPolicy",
    "ExternalAuthPolicy",
    "RateLimitPolicy",
    "BasicAuthPolicy",
    "HTTPPolicy",
    "FaultPolicy",
    "TrafficPolicy",
    "BackendTLSPolicy",
];
const CALLS: usize = 40;
const METHODS: [&str; 3] = ["/shop.Cart/Add", "/shop.Cart/List", "/shop.Admin/Drop"];
#[rustfmt::skip]
const PATHS: [&str; 9] = [
    "/", "/api", "/api/orders", "/api/orders/", "/apiary", "/admin", "/admin/users", "/Admin/users",
    "/shop.Cart/Add",
];

/// A mesh and its requests. A `JWTPolicy` lacks its issuer, which the world adds.
#[derive(Clone)]
pub(super) struct Case {
    pub(super) objects: Vec<Value>,
    pub(super) calls: Vec<Call>,
}

impl Case {
    pub(super) fn generate(seed: u64) -> Case {
        let mut generator = Generator {
            random: StdRng::seed_from_u64(seed),
            objects: Vec::new(),
        };
        generator.add_routes();
        for _ in 0..generator.random.random_range(2..=8) {
            generator.add_policy();
        }
        if generator.chance(8) {
            let spec = json!({"defaultAuthorization": "Deny"});
            generator.add("maille-system", "MeshSettings", "default", &spec);
        }
        let mut calls: Vec<Call> = (0..CALLS).map(|_| generator.call()).collect();
        generator.vary_policies();
        generator.add_dependents(&mut calls);
        Case {
            calls,
            objects: generator.objects,
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.objects.iter()).try_for_each(|object| writeln!(f, "---\n{object}"))
    }
}

/// The policies that have the field `routedBackends`.
const SERVER_KINDS: [&str; 4] = [
    "AuthorizationPolicy",
    "JWTPolicy",
    "ExternalAuthPolicy",
    "RateLimitPolicy",
];

struct Generator {
    random: StdRng,
    objects: Vec<Value>,
}

impl Generator {
    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(..choices.len())].clone()
    }

    fn several(&mut self, most: usize, make: impl Fn(&mut Self, usize) -> Value) -> Value {
        let count = self.random.random_range(1..=most);
        (0..count).map(|index| make(self, index)).collect()
    }

    fn add(&mut self, namespace: &str, kind: &str, name: &str, spec: &Value) {
        let text = object_in(namespace, kind, name, spec);
        self.objects.push(serde_json::from_str(&text).unwrap());
    }

    fn add_routes(&mut self) {
        let parents = [
            ("shop", "web", 75),
            ("shop", "old", 40),
            ("desk", "web", 25),
        ];
        for (namespace, service, percent) in parents {
            if !self.chance(percent) {
                continue;
            }
            let kind = self.pick(&[0, 0, 0, 0, 1, 1, 2, 3].map(|index| KINDS[index]));
            let parent = json!({"kind": "Service", "name": service, "namespace": "shop"});
            let count = 1 + usize::from(kind != "TCPRoute" && self.chance(30));
            for number in 0..count {
                let hosts = [format!("{service}.shop"), "*.shop".into(), HOSTS[0].into()];
                let host = (kind == "TLSRoute").then(|| self.pick(&hosts));
                let name = format!("{service}{number}");
                self.add_route((namespace, &name), kind, &parent, host.as_deref());
            }
        }
        let listeners = [
            ("HTTPRoute", "http", 85),
            ("HTTPRoute", "http", 35),
            ("GRPCRoute", "http", 30),
            ("TLSRoute", "tls", 25),
            ("TCPRoute", "tcp", 25),
        ];
        for (number, (kind, listener, percent)) in listeners.into_iter().enumerate() {
            if self.chance(percent) {
                let mut parent = parent();
                parent["sectionName"] = json!(listener);
                let has_host = kind == "TLSRoute" || (kind != "TCPRoute" && self.chance(35));
                let name = format!("edge{number}");
                self.add_route(("shop", &name), kind, &parent, has_host.then_some(HOSTS[0]));
            }
        }
    }

    fn add_route(&mut self, name: (&str, &str), kind: &str, parent: &Value, host: Option<&str>) {
        let rules = match kind {
            "TCPRoute" | "TLSRoute" => json!([{"backendRefs": self.backends()}]),
            _ => self.several(3, |it, index| it.rule(kind, index)),
        };
        let mut spec = json!({"parentRefs": [parent], "rules": rules});
        if let Some(host) = host {
            spec["hostnames"] = json!([host]);
        }
        self.add(name.0, kind, name.1, &spec);
    }

    fn rule(&mut self, kind: &str, index: usize) -> Value {
        let mut rule = json!({"name": format!("rule{index}"), "backendRefs": self.backends()});
        if index > 0 || self.chance(35) {
            rule["matches"] = self.several(2, |it, _| it.matcher(kind));
        }
        let is_http = kind == "HTTPRoute";
        let filter = match self.random.random_range(0..12) {
            0..=2 => {
                let set = json!([{"name": "x-tag", "value": format!("rule{index}")}]);
                json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": set}})
            }
            3 => {
                let backend = json!({"name": MIRROR, "namespace": "shop", "port": 80});
                json!({"type": "RequestMirror", "requestMirror": {"backendRef": backend}})
            }
            4 if is_http => {
                let path = self.pick(&["/admin", "/api/orders"]);
                let path = json!({"type": "ReplaceFullPath", "replaceFullPath": path});
                json!({"type": "URLRewrite", "urlRewrite": {"path": path}})
            }
            5 if is_http && index > 0 => {
                rule.as_object_mut().unwrap().remove("backendRefs");
                json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "moved.test"}})
            }
            _ => return rule,
        };
        rule["filters"] = json!([filter]);
        rule
    }

    fn matcher(&mut self, kind: &str) -> Value {
        let mut matcher = json!({});
        if kind == "GRPCRoute" {
            matcher["method"] = self.pick(&[
                json!({"service": "shop.Cart"}),
                json!({"service": "shop.Admin"}),
                json!({"service": "shop.Cart", "method": "Add"}),
            ]);
        } else {
            let (kind, value) = self.pick(&[
                ("PathPrefix", "/"),
                ("PathPrefix", "/api"),
                ("PathPrefix", "/admin"),
                ("PathPrefix", "/shop.Cart"),
                ("Exact", "/api/orders"),
                ("RegularExpression", "/admin/.*"),
            ]);
            matcher["path"] = json!({"type": kind, "value": value});
            if self.chance(20) {
                matcher["method"] = json!(self.pick(&["GET", "POST"]));
            }
            if self.chance(10) {
                matcher["queryParams"] = json!([{"name": "v", "value": "2"}]);
            }
        }
        if self.chance(25) {
            matcher["headers"] = json!([{"name": "x-canary", "value": "yes"}]);
        }
        matcher
    }

    fn backends(&mut self) -> Value {
        #[rustfmt::skip]
        let names = ["web", "web", "web", "next", "next", "old", "old", "alias", "plain", "empty"];
        let mut backend = |weight: u32| {
            let name = self.pick(&names);
            let mut backend =
                json!({"name": name, "namespace": "shop", "port": 80, "weight": weight});
            if name == "web" && self.chance(15) {
                backend["group"] = json!("multicluster.x-k8s.io");
                backend["kind"] = json!("ServiceImport");
            }
            backend
        };
        let [first, unused, second] = [1, 0, 1].map(&mut backend);
        match self.random.random_range(0..10) {
            0..=2 if unused["name"] != first["name"] => json!([unused, first]),
            3 if second["name"] != first["name"] => json!([first, second]),
            _ => json!([first]),
        }
    }

    fn add_policy(&mut self) {
        let kinds = [4, 4, 4, 4, 5, 5, 6, 7, 7, 8, 9, 10, 11, 12];
        let kind = KINDS[self.pick(&kinds)];
        let Some(mut spec) = self.target(kind) else {
            return;
        };
        let is_taken = |other: &Value| {
            let fields = ["targetRef", "targetRefs", "selector"];
            other["kind"] == kind && fields.iter().all(|it| other["spec"][it] == spec[it])
        };
        if kind != "AuthorizationPolicy" && self.objects.iter().any(is_taken) {
            return;
        }
        let Value::Object(fields) = self.settings(kind) else {
            unreachable!()
        };
        spec.as_object_mut().unwrap().extend(fields);
        let is_extensible = spec["action"] == "Deny" || kind == "RateLimitPolicy";
        let has_service = spec["targetRef"]["kind"] == "Service";
        let is_extended = is_extensible && has_service && self.chance(40);
        // The model extends neither selectors, nor policies that compete with a backend's own.
        let has_workloads = has_service || spec["selector"].is_object();
        if has_workloads && !is_extended && SERVER_KINDS.contains(&kind) {
            spec["routedBackends"] = json!("Exempt");
        }
        self.add(
            "shop",
            kind,
            &format!("policy{}", self.objects.len()),
            &spec,
        );
    }

    /// Returns a spec that has only a target, or `None` if the one that was drawn does not exist.
    fn target(&mut self, kind: &str) -> Option<Value> {
        let service = self.pick(&["web", "web", "old", "old", "next", "alias"]);
        let mut reference = json!({"kind": "Service", "name": service});
        let places: &[&str] = match kind {
            "TrafficPolicy" => {
                return Some(json!({"targetRef": {"name": self.pick(&["web", "empty", "empty"])}}));
            }
            "BackendTLSPolicy" => {
                reference["group"] = json!("");
                reference["name"] = json!(self.pick(&["plain", "next", "web"]));
                return Some(json!({"targetRefs": [reference]}));
            }
            "BasicAuthPolicy" | "HTTPPolicy" => &["gateway", "edge", "edge"],
            "FaultPolicy" => &["service", "edge", "inner"],
            "AuthorizationPolicy" => &["service", "service", "selector", "gateway", "edge", "all"],
            _ => &["service", "selector", "gateway", "edge", "inner"],
        };
        match self.pick(places) {
            "all" => return Some(json!({})),
            "selector" => {
                let app = self.pick(&["web", "old", "next"]);
                return Some(json!({"selector": {"matchLabels": {"app": app}}}));
            }
            "service" if self.chance(25) => reference["port"] = json!(80),
            "service" => {}
            "gateway" => {
                reference = json!({"kind": "Gateway", "name": GATEWAY});
                if self.chance(50) {
                    reference["sectionName"] = json!("http");
                }
            }
            place => reference = self.route_target(kind, place == "edge")?,
        }
        Some(json!({"targetRef": reference}))
    }

    /// Adds ports, label expressions, optional tokens, fallbacks and `RequireMTLS`.
    fn vary_policies(&mut self) {
        for mut object in std::mem::take(&mut self.objects) {
            if let Some(app) = object["spec"]["selector"]["matchLabels"]["app"].as_str() {
                let Value::Object(fields) = self.selection(app) else {
                    unreachable!()
                };
                let spec = object["spec"].as_object_mut().unwrap();
                // Without a selector, a policy would cover its own authorizer.
                if !spec.contains_key("backendRef") {
                    spec.remove("selector");
                }
                spec.extend(fields);
            }
            if object["kind"] == "JWTPolicy" {
                object["spec"]["optional"] = json!(self.chance(35));
            }
            self.objects.push(object);
        }
        for (name, mut spec) in [("default", json!({})), ("own", self.selection("web"))] {
            if self.chance(15) {
                spec["fallback"] = json!(true);
                spec["routedBackends"] = json!("Exempt");
                spec["rules"] = self.several(2, |it, _| it.authorization_rule());
                self.add("shop", "AuthorizationPolicy", name, &spec);
            }
        }
        if self.chance(15) {
            // Every client has mTLS, so this must change nothing.
            let mut spec = self.selection("old");
            spec["action"] = json!("RequireMTLS");
            self.add("shop", "AuthorizationPolicy", "strict", &spec);
        }
    }

    /// Returns a spec with a selector, ports or both, which differs for each `app`. A server has
    /// only port 80, named `main`.
    fn selection(&mut self, app: &str) -> Value {
        let expression = json!({"key": "app", "operator": "In", "values": [app, "next"]});
        let selector = self.pick(&[
            json!({"matchLabels": {"app": app}}),
            json!({"matchExpressions": [expression]}),
        ]);
        let port = self.pick(&[json!(80), json!("main"), json!(81)]);
        self.pick(&[
            json!({"selector": selector}),
            json!({"selector": selector, "ports": [port]}),
            json!({"ports": [port, app]}),
        ])
    }

    fn route_target(&mut self, kind: &str, is_at_gateway: bool) -> Option<Value> {
        let suits = |route: &&Value| {
            let has_requests = route["kind"] == "HTTPRoute" || route["kind"] == "GRPCRoute";
            let parent = &route["spec"]["parentRefs"][0];
            parent.is_object()
                && route["metadata"]["namespace"] == "shop"
                && (parent["name"] == GATEWAY) == is_at_gateway
                && (has_requests || kind == "AuthorizationPolicy")
        };
        let routes: Vec<Value> = self.objects.iter().filter(suits).cloned().collect();
        let route = (!routes.is_empty()).then(|| self.pick(&routes))?;
        let mut reference = json!({"kind": route["kind"], "name": route["metadata"]["name"]});
        let rule = self.pick(route["spec"]["rules"].as_array()?);
        if rule["name"].is_string() && self.chance(60) {
            reference["sectionName"] = rule["name"].clone();
        }
        Some(reference)
    }

    fn settings(&mut self, kind: &str) -> Value {
        let exempt = self.pick(&[
            json!([]),
            json!([]),
            json!([{"paths": ["/api/*"]}]),
            json!([{"methods": ["GET"]}]),
            json!([{"notPaths": ["/admin", "/admin/*"]}]),
        ]);
        match kind {
            "AuthorizationPolicy" => json!({
                "action": self.pick(&["Allow", "Deny"]),
                "audit": self.chance(8),
                "rules": self.several(2, |it, _| it.authorization_rule()),
            }),
            "JWTPolicy" => {
                json!({"exempt": exempt, "claimHeaders": [{"claim": "role", "header": "x-role"}]})
            }
            "ExternalAuthPolicy" => {
                let backend = json!({"name": AUTHORIZER, "port": 80});
                json!({"exempt": exempt, "backendRef": backend, "http": {"path": ""}})
            }
            "RateLimitPolicy" => json!({
                "audit": self.chance(8),
                "perKey": [{"key": "Header", "header": "x-key", "requests": 1, "unit": "Hour"}],
            }),
            "BasicAuthPolicy" => json!({"secretRef": {"name": "users"}}),
            "HTTPPolicy" => json!({"maxRequestBodyBytes": self.pick(&[4, 4, 0])}),
            "FaultPolicy" => json!({
                "abort": {"percent": 100, "httpStatus": 502},
                "headers": self.pick(&[json!([]), json!([{"name": "x-canary", "value": "yes"}])]),
            }),
            "TrafficPolicy" => json!({
                "failover": self.pick(&["OtherClusters", "OtherClusters", "None"]),
                "timeout": "30s",
            }),
            _ => json!({
                "validation": {"hostname": HOSTS[0], "wellKnownCACertificates": "System"},
                "options": {"maille.dev/insecure-skip-verify": "true"},
            }),
        }
    }

    fn authorization_rule(&mut self) -> Value {
        let client = self.pick(&[Client::Native, Client::Envoy, Client::Peer, Client::Outside]);
        let from = self.pick(&[
            json!({"identities": [client.identity()]}),
            json!({"notIdentities": [client.identity()]}),
            json!({"namespaces": ["shop"]}),
            json!({"notNamespaces": ["shop"]}),
            json!({"trustDomains": ["east.test"]}),
            json!({"networks": ["127.0.0.0/8"]}),
            json!({"networks": ["192.0.2.0/24"]}),
            json!({"claims": [{"name": "role", "values": ["admin"]}]}),
            json!({"claims": [{"name": "role", "notValues": ["admin"]}]}),
        ]);
        let to = self.pick(&[
            json!({"paths": ["/admin", "/admin/*"]}),
            json!({"paths": ["/api/orders", "/shop.Cart/*"]}),
            json!({"notPaths": ["/admin", "/admin/*"]}),
            json!({"methods": ["POST"]}),
            json!({"methods": ["GET"], "paths": ["/api/*"]}),
            json!({"hosts": [HOSTS[0], "web.shop"]}),
            json!({"headers": [{"name": "x-canary", "values": ["yes"]}]}),
        ]);
        self.pick(&[
            json!({"from": [from]}),
            json!({"to": [to]}),
            json!({"from": [from], "to": [to]}),
        ])
    }

    fn call(&mut self) -> Call {
        use Client::{Envoy, Native, Neighbour, Outside, Peer};
        use Protocol::{Grpc, Http, Tls};
        #[rustfmt::skip]
        let clients = [Native, Native, Envoy, Envoy, Neighbour, Peer, Outside, Outside, Outside];
        let client = self.pick(&clients);
        let protocol = self.pick(&[Http, Http, Http, Http, Grpc, Grpc, Tls]);
        let target = match (client, protocol) {
            (Outside, Tls) => self.pick(&["tls", "tcp"]),
            (Outside, _) if self.chance(10) => "tcp",
            (Outside, _) => "http",
            (Peer, _) => "alias",
            _ if self.chance(35) => "web",
            _ => self.pick(&CALLED),
        };
        let (method, path) = match protocol {
            Grpc => ("POST", self.pick(&METHODS)),
            _ => (self.pick(&["GET", "POST"]), self.pick(&PATHS)),
        };
        Call {
            client,
            target,
            protocol,
            host: match client {
                Outside => self.pick(&[HOSTS[0], HOSTS[0], HOSTS[1]]).to_owned(),
                _ => format!("{target}.shop"),
            },
            method,
            path,
            has_query: protocol != Grpc && self.chance(25),
            is_canary: self.chance(35),
            credential: self.pick(&[
                Credential::None,
                Credential::Token("admin"),
                Credential::Token("admin"),
                Credential::Token("guest"),
                Credential::Forged,
                Credential::Password,
            ]),
            session: self.pick(&["ann", "ann", "ann", "bob", "stranger"]),
        }
    }
}
