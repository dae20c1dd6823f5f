//! The rows and columns of the matrix, and the objects of each cell.

use std::fmt;

use maille_tests::gateway::{GATEWAY, parent};
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::mesh::{object, policy};
use serde_json::{Value, json};

use Target::*;

/// The path of every forbidden request. It is also a gRPC method.
pub(super) const PATH: &str = "/admin/Users";

/// A row: a policy that forbids the test's requests.
pub(super) struct Policy {
    pub(super) kind: &'static str,
    spec: fn() -> Value,
    pub(super) targets: &'static [Target],
    /// The number of equal requests that each proxy may let pass.
    pub(super) allowance: u64,
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, (self.spec)())
    }
}

/// The kinds that tune or disturb a client's calls, and protect no server.
pub(super) const WITHOUT_DENIALS: [&str; 3] = ["TrafficPolicy", "FaultPolicy", "BackendTLSPolicy"];

#[rustfmt::skip]
const AUTHORIZED: &[Target] = &[
    Namespace, Selector, NamedPort, Service, Port,
    Gateway, Listener, EdgeRoute, EdgeRule, EdgeGrpcRoute, EdgeTlsRoute, EdgeTcpRoute,
];
#[rustfmt::skip]
const REQUESTS: &[Target] = &[
    Selector, NamedPort, Service, Port, Route, Rule, GrpcRoute,
    Gateway, Listener, EdgeRoute, EdgeRule, EdgeGrpcRoute,
];
const AT_GATEWAY: &[Target] = &[Gateway, Listener, EdgeRoute, EdgeRule, EdgeGrpcRoute];

pub(super) static POLICIES: [Policy; 7] = [
    Policy {
        kind: "AuthorizationPolicy",
        spec: || json!({"action": "Deny", "rules": [{"to": [{"paths": ["/admin/*"]}]}]}),
        targets: AUTHORIZED,
        allowance: 0,
    },
    Policy {
        kind: "AuthorizationPolicy",
        spec: || json!({"rules": [{"from": [{"networks": ["192.0.2.0/24"]}]}]}),
        targets: AUTHORIZED,
        allowance: 0,
    },
    Policy {
        kind: "JWTPolicy",
        spec: || json!({"issuers": [{"issuer": "a", "audiences": ["web"], "jwks": UNUSED_JWKS}]}),
        targets: REQUESTS,
        allowance: 0,
    },
    Policy {
        kind: "ExternalAuthPolicy",
        spec: || json!({"backendRef": {"name": "auth", "port": 80}, "http": {"path": ""}}),
        targets: REQUESTS,
        allowance: 0,
    },
    Policy {
        kind: "RateLimitPolicy",
        spec: || json!({"perKey": [{"key": "Header", "header": "x-key", "requests": 1, "unit": "Hour"}]}),
        targets: REQUESTS,
        allowance: 1,
    },
    Policy {
        kind: "BasicAuthPolicy",
        spec: || json!({"secretRef": {"name": "users"}}),
        targets: AT_GATEWAY,
        allowance: 0,
    },
    Policy {
        kind: "HTTPPolicy",
        spec: || json!({"maxRequestBodyBytes": 1}),
        targets: AT_GATEWAY,
        allowance: 0,
    },
];

/// The object that a policy selects. The routes that begin with `Edge` have the Gateway as their
/// parent, and the others the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Namespace,
    Selector,
    /// The port `main` of the workloads that a label expression selects.
    NamedPort,
    Service,
    Port,
    Route,
    Rule,
    GrpcRoute,
    Gateway,
    Listener,
    EdgeRoute,
    EdgeRule,
    EdgeGrpcRoute,
    EdgeTlsRoute,
    EdgeTcpRoute,
}

impl Target {
    #[rustfmt::skip]
    pub(super) const ALL: [Target; 15] = [
        Namespace, Selector, NamedPort, Service, Port, Route, Rule, GrpcRoute,
        Gateway, Listener, EdgeRoute, EdgeRule, EdgeGrpcRoute, EdgeTlsRoute, EdgeTcpRoute,
    ];

    /// Returns the clients whose requests the target gets.
    pub(super) fn clients(self) -> &'static [Client] {
        match self {
            Namespace | Selector | NamedPort | Service | Port | Route | Rule | GrpcRoute => {
                &[Client::Sidecar, Client::Gateway]
            }
            _ => &[Client::Gateway],
        }
    }

    pub(super) fn route_kind(self) -> &'static str {
        match self {
            GrpcRoute | EdgeGrpcRoute => "GRPCRoute",
            EdgeTlsRoute => "TLSRoute",
            EdgeTcpRoute => "TCPRoute",
            _ => "HTTPRoute",
        }
    }

    /// Returns the field of a policy's spec that selects the target, and its value.
    fn field(self) -> Option<(&'static str, Value)> {
        let kind = self.route_kind();
        let reference = match self {
            Namespace => return None,
            Selector => return Some(("selector", json!({"matchLabels": {"app": "web"}}))),
            NamedPort => return Some(("ports", json!(["main"]))),
            Service => json!({"name": "web"}),
            Port => json!({"name": "web", "port": 80}),
            Route | GrpcRoute => json!({"kind": kind, "name": "inner"}),
            Rule => json!({"kind": kind, "name": "inner", "sectionName": "all"}),
            Gateway => json!({"kind": "Gateway", "name": GATEWAY}),
            Listener => json!({"kind": "Gateway", "name": GATEWAY, "sectionName": "http"}),
            EdgeRule => json!({"kind": kind, "name": "outer", "sectionName": "all"}),
            EdgeRoute | EdgeGrpcRoute | EdgeTlsRoute | EdgeTcpRoute => {
                json!({"kind": kind, "name": "outer"})
            }
        };
        Some(("targetRef", reference))
    }
}

/// The proxy that routes the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Sidecar,
    Gateway,
}

/// A column: how a request gets to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Service,
    /// Another Service that selects the same server.
    SecondService,
    PodAddress,
    Split,
    /// Another rule sends the requests that have a header to a canary.
    HeaderRule,
    Rewrite,
    Mirror,
    /// A route sends the request to a peered mesh.
    Import,
    /// A client in a peered mesh calls the server.
    Export,
    Failover,
}

impl Way {
    /// Failover is last, because it needs the local server to stop.
    pub(super) const ALL: [Way; 10] = [
        Way::Service,
        Way::SecondService,
        Way::PodAddress,
        Way::Split,
        Way::HeaderRule,
        Way::Rewrite,
        Way::Mirror,
        Way::Import,
        Way::Export,
        Way::Failover,
    ];

    fn suits(self, client: Client, route_kind: &str) -> bool {
        match self {
            Way::PodAddress | Way::Export => client == Client::Sidecar,
            Way::Rewrite => route_kind == "HTTPRoute",
            Way::Mirror | Way::HeaderRule => matches!(route_kind, "HTTPRoute" | "GRPCRoute"),
            _ => true,
        }
    }

    fn rules(self, client: Client) -> Value {
        let backend = |name: &str| json!({"name": name, "port": 80});
        let unused = json!({"name": "web", "port": 80, "weight": 0});
        let mut rule = json!({"name": "all", "backendRefs": [backend("web")]});
        match self {
            Way::SecondService if client == Client::Gateway => {
                rule["backendRefs"] = json!([backend("alias")]);
            }
            Way::Split => rule["backendRefs"] = json!([unused, backend("next")]),
            Way::HeaderRule => {
                let matches = json!([{"headers": [{"name": "x-canary", "value": "yes"}]}]);
                return json!([rule, {"matches": matches, "backendRefs": [backend("next")]}]);
            }
            Way::Import => {
                let import = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web", "port": 80});
                rule["backendRefs"] = json!([unused, import]);
            }
            Way::Rewrite => {
                let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2"});
                rule["filters"] = json!([{"type": "URLRewrite", "urlRewrite": {"path": path}}]);
            }
            Way::Mirror => {
                let mirror = json!({"backendRef": backend("next")});
                rule["filters"] = json!([{"type": "RequestMirror", "requestMirror": mirror}]);
            }
            _ => {}
        }
        json!([rule])
    }
}

/// One combination. Without a policy, it shows that the way leads to an application.
#[derive(Debug)]
pub(super) struct Cell {
    pub(super) policy: Option<&'static Policy>,
    pub(super) target: Target,
    pub(super) client: Client,
    pub(super) way: Way,
}

impl Cell {
    pub(super) fn all(client: Client, way: Way) -> Vec<Cell> {
        let controls = [Route, GrpcRoute, EdgeTlsRoute, EdgeTcpRoute].map(|it| (None, it));
        let rows = POLICIES.iter().flat_map(|policy| {
            let targets = policy.targets.iter();
            targets.map(move |target| (Some(policy), *target))
        });
        let rows = controls.into_iter().chain(rows).filter(|(_, target)| {
            target.clients().contains(&client) && way.suits(client, target.route_kind())
        });
        let cell = |(policy, target)| Cell {
            policy,
            target,
            client,
            way,
        };
        rows.map(cell).collect()
    }

    /// Returns whether a server's sidecar enforces the policy, and not the gateway.
    pub(super) fn is_enforced_by_server(&self) -> bool {
        self.target.clients().contains(&Client::Sidecar)
    }

    /// Returns whether the policy extends to the backend of the cell's way.
    pub(super) fn is_extensible(&self) -> bool {
        let is_limit = self.policy.is_some_and(|it| it.kind == "RateLimitPolicy");
        let is_uncounted = is_limit && self.target == Rule && self.client == Client::Sidecar;
        match self.way {
            Way::Split | Way::Mirror => true,
            Way::HeaderRule => self.is_enforced_by_server() && !is_uncounted,
            _ => false,
        }
    }

    /// Builds the spec of the cell's policy.
    pub(super) fn spec(&self) -> Value {
        let mut spec = self.policy.map_or(json!({}), |it| (it.spec)());
        if let Some((field, value)) = self.target.field() {
            spec[field] = value;
        }
        if self.target == NamedPort {
            let expression = json!({"key": "app", "operator": "In", "values": ["web"]});
            spec["selector"] = json!({"matchExpressions": [expression]});
        }
        spec
    }

    /// Builds the cell's objects, with this spec for its policy.
    pub(super) fn objects(&self, spec: &Value) -> String {
        let kind = self.target.route_kind();
        let route = |name: &str, parent: Value, rules: Value| {
            let mut spec = json!({"parentRefs": [parent], "rules": rules});
            if kind == "TLSRoute" {
                spec["hostnames"] = json!([maille_tests::mesh::HOST]);
            }
            object(kind, name, &spec)
        };
        let (service, rules) = (
            json!({"kind": "Service", "name": "web"}),
            self.way.rules(self.client),
        );
        let mut objects = match self.client {
            Client::Sidecar => vec![route("inner", service, rules)],
            Client::Gateway if matches!(self.target, Route | Rule | GrpcRoute) => vec![
                route("inner", service, Way::Service.rules(self.client)),
                route("outer", parent(), rules),
            ],
            Client::Gateway => vec![route("outer", parent(), rules)],
        };
        if self.way == Way::Failover {
            objects.push(policy("web", &json!({"failover": "OtherClusters"})));
        }
        objects.extend(self.policy.map(|it| object(it.kind, "guard", spec)));
        objects.join("\n---\n")
    }
}
