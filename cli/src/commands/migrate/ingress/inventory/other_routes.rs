//! The objects that are not translated, but that may serve the `auth-url` of an Ingress.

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

/// Manifests, each with a kind and a namespace.
#[derive(Debug, Default)]
pub(super) struct OtherObjects(Vec<Value>);

/// Returns whether one of these Ingresses and classes has an `auth-url`.
pub(super) fn are_needed<'a>(mut objects: impl Iterator<Item = &'a Value>) -> bool {
    objects.any(|it| it["metadata"]["annotations"][AUTH_URL].is_string())
}

impl OtherObjects {
    /// Reads all namespaces. `translated` is the one whose Ingresses are translated, or `None` if
    /// those of all are.
    pub(super) async fn list(cluster: &Kubernetes, translated: Option<&str>) -> Self {
        let mut others = Self::default();
        for (kind, version, plural) in KINDS {
            let is_other = |it: &Value| {
                kind != "Ingress" || translated.is_some_and(|own| name_of(it).0 != own)
            };
            match cluster.list(&format!("/apis/{version}/{plural}")).await {
                Ok(objects) => {
                    for object in objects.into_iter().filter(is_other) {
                        others.add(kind, object, "");
                    }
                }
                Err(failure) => eprint(&format!(
                    "warning: {failure}; verify that none of them affects an `auth-url`"
                )),
            }
        }
        others
    }

    /// Adds an object, unless its kind is irrelevant. `namespace` is the default.
    pub(super) fn add(&mut self, kind: &str, mut object: Value, namespace: &str) {
        if KINDS.iter().any(|(it, ..)| *it == kind) && object["metadata"].is_object() {
            object["kind"] = json!(kind);
            if name_of(&object).0.is_empty() {
                object["metadata"]["namespace"] = json!(namespace);
            }
            self.0.push(object);
        }
    }

    /// Returns the routes and the `ingresses` with a hostname. Without `gateway`, the routes of any
    /// Gateway count.
    pub(super) fn routes<'a>(
        &'a self,
        ingresses: impl Iterator<Item = &'a Value>,
        gateway: Option<(&str, &str)>,
        hostname: &str,
    ) -> Vec<OtherRoute> {
        let ingresses = ingresses.map(|it| ("Ingress", it));
        let objects = self
            .0
            .iter()
            .map(|it| (it["kind"].text(), it))
            .chain(ingresses);
        let routes = objects.filter(|(kind, object)| match *kind {
            "Ingress" => object["spec"]["rules"]
                .items()
                .any(|it| it["host"].text() == hostname),
            "HTTPRoute" => has_hostname(object, hostname) && may_attach(object, gateway),
            _ => false,
        });
        let describe = |(kind, route): (&str, &Value)| {
            let mut manifest = route.clone();
            manifest["kind"] = json!(kind);
            let has_policies = self.0.iter().any(|policy| affects(policy, &manifest));
            OtherRoute {
                manifest,
                has_policies,
            }
        };
        routes.map(describe).collect()
    }
}

fn has_hostname(route: &Value, hostname: &str) -> bool {
    let names = &route["spec"]["hostnames"];
    names.items().any(|it| it == hostname) || (hostname.is_empty() && names[0].is_null())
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

/// Returns whether an object is a policy that restricts or rewrites the requests of a route.
fn affects(policy: &Value, route: &Value) -> bool {
    let (spec, target) = (&policy["spec"], &policy["spec"]["targetRef"]);
    target["kind"] == route["kind"]
        && (name_of(policy).0, target["name"].text()) == name_of(route)
        && (policy["kind"] != "HTTPPolicy" || !spec["rewrite"].is_null())
}
