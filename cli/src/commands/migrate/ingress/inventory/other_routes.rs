//! The objects that are not translated, but that may serve the `auth-url` of an Ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cli_core::kubernetes::Kubernetes;
use cli_core::printer::eprint;
use cli_core::util::json::ValueExt;
use controller_ingress::OtherRoute;
use serde_json::{Value, json};

use super::name_of;

const AUTH_URL: &str = "nginx.ingress.kubernetes.io/auth-url";
const MAILLE: &str = "maille.dev/v1alpha1";

/// The kinds that are read, each with its API version and its plural.
const KINDS: [(&str, &str, &str); 7] = [
    ("Ingress", "networking.k8s.io/v1", "ingresses"),
    ("HTTPRoute", "gateway.networking.k8s.io/v1", "httproutes"),
    ("AuthorizationPolicy", MAILLE, "authorizationpolicies"),
    ("BasicAuthPolicy", MAILLE, "basicauthpolicies"),
    ("ExternalAuthPolicy", MAILLE, "externalauthpolicies"),
    ("HTTPPolicy", MAILLE, "httppolicies"),
    ("JWTPolicy", MAILLE, "jwtpolicies"),
];

#[derive(Debug, Default)]
pub(super) struct OtherObjects {
    /// The HTTPRoutes and Ingresses, each with a kind and a namespace. The empty host has those
    /// without one.
    by_host: BTreeMap<String, Vec<Rc<Value>>>,
    /// The kind, namespace and name of each object whose requests a policy restricts or rewrites.
    with_policies: BTreeSet<[String; 3]>,
}

/// Returns whether one of these Ingresses and classes has an `auth-url`.
pub(super) fn are_needed<'a>(mut objects: impl Iterator<Item = &'a Value>) -> bool {
    objects.any(|it| it["metadata"]["annotations"][AUTH_URL].is_string())
}

impl OtherObjects {
    /// Reads all namespaces. `translated` is the one whose Ingresses are translated, or `None` if
    /// those of all are.
    pub(super) async fn list(&mut self, cluster: &Kubernetes, translated: Option<&str>) {
        for (kind, version, plural) in KINDS {
            let is_other = |it: &Value| {
                kind != "Ingress" || translated.is_some_and(|own| name_of(it).0 != own)
            };
            match cluster.list(&format!("/apis/{version}/{plural}")).await {
                Ok(objects) => {
                    for object in objects.into_iter().filter(is_other) {
                        self.add(kind, object, "");
                    }
                }
                Err(failure) => eprint(&format!(
                    "warning: {failure}; verify that none of them affects an `auth-url`"
                )),
            }
        }
    }

    /// Adds an object, unless its kind is irrelevant. `namespace` is the default.
    pub(super) fn add(&mut self, kind: &str, mut object: Value, namespace: &str) {
        if KINDS.iter().all(|(it, ..)| *it != kind) || !object["metadata"].is_object() {
            return;
        }
        object["kind"] = json!(kind);
        if name_of(&object).0.is_empty() {
            object["metadata"]["namespace"] = json!(namespace);
        }
        let object = Rc::new(object);
        let spec = &object["spec"];
        let hosts: BTreeSet<&str> = match kind {
            "Ingress" => spec["rules"].items().map(|it| it["host"].text()).collect(),
            "HTTPRoute" if spec["hostnames"][0].is_null() => [""].into(),
            "HTTPRoute" => spec["hostnames"].items().map(Value::text).collect(),
            "HTTPPolicy" if spec["rewrite"].is_null() => return,
            _ => {
                let target = &spec["targetRef"];
                let key = [
                    target["kind"].text(),
                    name_of(&object).0,
                    target["name"].text(),
                ];
                self.with_policies.insert(key.map(str::to_owned));
                return;
            }
        };
        for host in hosts {
            let routes = self.by_host.entry(host.to_owned()).or_default();
            routes.push(Rc::clone(&object));
        }
    }

    /// Returns the routes and Ingresses with a hostname. Without `gateway`, the routes of any
    /// Gateway count.
    pub(super) fn routes(&self, gateway: Option<(&str, &str)>, hostname: &str) -> Vec<OtherRoute> {
        let mut routes = Vec::new();
        for route in self.by_host.get(hostname).into_iter().flatten() {
            let kind = route["kind"].text();
            if kind == "Ingress" || may_attach(route, gateway) {
                let (namespace, name) = name_of(route);
                let key = [kind, namespace, name].map(str::to_owned);
                routes.push(OtherRoute {
                    manifest: Value::clone(route),
                    has_policies: self.with_policies.contains(&key),
                });
            }
        }
        routes
    }
}

fn may_attach(route: &Value, gateway: Option<(&str, &str)>) -> bool {
    route["spec"]["parentRefs"].items().any(|parent| {
        let namespace = parent["namespace"].as_str().unwrap_or(name_of(route).0);
        match parent["kind"].as_str().unwrap_or("Gateway") {
            "Gateway" => gateway.is_none_or(|it| it == (namespace, parent["name"].text())),
            kind => kind == "ListenerSet",
        }
    })
}
