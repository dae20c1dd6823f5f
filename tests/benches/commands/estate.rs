//! A mesh with ordinary routes and policies, under default deny.
//!
//! Each application has a Deployment with one pod, a Service, a route, an `AuthorizationPolicy`, a
//! NetworkPolicy and an Ingress. One in ten also has a canary or a `JWTPolicy`, and one in five a
//! `TrafficPolicy` or a gateway's route.

use std::net::Ipv4Addr;

use maille_tests::cluster::TRUST_DOMAIN;
use maille_tests::mesh::{NAMESPACE, object_in};
use serde_json::{Value, json};
use xds_api::node::{LEVEL, OLDEST_SERVED_LEVEL};

/// Applications call each other within groups of this size. So each has the same neighbours at any
/// size of the mesh.
pub(crate) const GROUP: usize = 20;
/// The port of every pod.
pub(crate) const PORT: u32 = 8080;
/// The Services that each application calls.
const PEERS: usize = 5;
const PODS_PER_NODE: usize = 100;
/// The first cluster IP of the Services, and that of the canaries' Services.
const SERVICE_NETWORK: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const CANARY_NETWORK: Ipv4Addr = Ipv4Addr::new(10, 97, 0, 1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    OneNamespace,
    /// Each [`GROUP`] has its own namespace.
    ManyNamespaces,
    /// One namespace, whose sidecars are of the previous release. The review of a change must find
    /// those that cannot enforce it.
    OldSidecars,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Estate {
    /// A multiple of [`GROUP`].
    pub(crate) size: usize,
    pub(crate) layout: Layout,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Application {
    pub(crate) number: usize,
    layout: Layout,
}

impl Layout {
    pub(crate) const ALL: [Self; 3] = [Self::OneNamespace, Self::ManyNamespaces, Self::OldSidecars];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OneNamespace => "one-namespace",
            Self::ManyNamespaces => "many-namespaces",
            Self::OldSidecars => "old-sidecars",
        }
    }
}

impl Estate {
    pub(crate) fn applications(self) -> impl Iterator<Item = Application> {
        let layout = self.layout;
        (0..self.size).map(move |number| Application { number, layout })
    }

    /// Returns the objects that Kubernetes manages, each with its plural.
    pub(crate) fn kubernetes_objects(self) -> Vec<(&'static str, Value)> {
        let gateway = json!({
            "apiGroup": "gateway.networking.k8s.io", "kind": "Gateway",
            "scope": "Namespace", "namespace": "edge", "name": "edge",
        });
        let class = json!({
            "metadata": {"name": "maille"},
            "spec": {"controller": "maille.dev/ingress", "parameters": gateway},
        });
        let mut objects = vec![("ingressclasses", class)];
        for application in self.applications() {
            if application.number.is_multiple_of(PODS_PER_NODE) {
                objects.push(("nodes", json!({"metadata": {"name": application.node()}})));
            }
            if application.number.is_multiple_of(GROUP) {
                let name = application.namespace();
                let labels = json!({"maille.dev/inject": "enabled"});
                let metadata = json!({"name": name, "uid": name, "labels": labels});
                objects.push(("namespaces", json!({"metadata": metadata})));
            }
            objects.push(("pods", application.pod()));
            objects.push(("services", application.service("", SERVICE_NETWORK)));
            if application.has_canary() {
                objects.push(("services", application.service("-canary", CANARY_NETWORK)));
            }
            objects.push(("networkpolicies", application.network_policy()));
            objects.push(("ingresses", application.ingress()));
        }
        objects
    }

    /// Returns the manifest of the objects that `maille apply` manages.
    pub(crate) fn manifest(self, issuer: &Value) -> String {
        let everywhere = json!({"namespaces": {"from": "All"}});
        let listener =
            json!({"name": "http", "protocol": "HTTP", "port": 8000, "allowedRoutes": everywhere});
        let gateway = json!({
            "gatewayClassName": "maille", "listeners": [listener], "allowedListeners": everywhere,
        });
        let settings = json!({"defaultAuthorization": "Deny"});
        let mut objects = vec![
            object_in("edge", "Gateway", "edge", &gateway),
            object_in("maille-system", "MeshSettings", "default", &settings),
        ];
        for application in self.applications() {
            objects.extend(application.objects(issuer));
        }
        objects.join("\n---\n")
    }
}

impl Application {
    pub(crate) fn name(self) -> String {
        format!("app-{}", self.number)
    }

    pub(crate) fn namespace(self) -> String {
        let group = self.number / GROUP;
        if self.layout != Layout::ManyNamespaces || group == 0 {
            NAMESPACE.to_owned()
        } else {
            format!("team-{group}")
        }
    }

    /// Returns the feature level of its sidecar.
    pub(crate) fn level(self) -> u32 {
        match self.layout {
            Layout::OneNamespace | Layout::ManyNamespaces => LEVEL,
            Layout::OldSidecars => OLDEST_SERVED_LEVEL,
        }
    }

    pub(crate) fn pod_name(self) -> String {
        format!("{}-7d4b9c6f58-x", self.name())
    }

    pub(crate) fn identity(self) -> String {
        let namespace = self.namespace();
        format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{}", self.name())
    }

    pub(crate) fn address(self) -> Ipv4Addr {
        self.address_in(Ipv4Addr::new(10, 128, 0, 1))
    }

    /// Returns the applications that this one calls.
    pub(crate) fn servers(self) -> impl Iterator<Item = Self> {
        (1..=PEERS).map(move |distance| self.neighbour(distance))
    }

    /// Returns the applications that call this one.
    pub(crate) fn clients(self) -> impl Iterator<Item = Self> {
        (1..=PEERS).map(move |distance| self.neighbour(GROUP - distance))
    }

    fn neighbour(self, distance: usize) -> Self {
        let number = self.number / GROUP * GROUP + (self.number + distance) % GROUP;
        Self { number, ..self }
    }

    fn address_in(self, network: Ipv4Addr) -> Ipv4Addr {
        Ipv4Addr::from_bits(network.to_bits() + self.number as u32)
    }

    fn node(self) -> String {
        format!("node-{}", self.number / PODS_PER_NODE)
    }

    fn has_canary(self) -> bool {
        self.number.is_multiple_of(10)
    }

    fn object(self, kind: &str, suffix: &str, spec: &Value) -> String {
        object_in(&self.namespace(), kind, &(self.name() + suffix), spec)
    }

    fn objects(self, issuer: &Value) -> Vec<String> {
        let target = json!({"name": self.name()});
        let mut objects = vec![self.route(), self.authorization()];
        if self.has_canary() {
            objects.push(self.canary());
        }
        if self.number % 10 == 3 {
            let spec = json!({"targetRef": target, "issuers": [issuer]});
            objects.push(self.object("JWTPolicy", "", &spec));
        }
        if self.number % 5 == 2 {
            let spec = json!({"targetRef": target, "timeout": "5s"});
            objects.push(self.object("TrafficPolicy", "", &spec));
        }
        if self.number % 5 == 4 {
            let spec = json!({
                "parentRefs": [{"name": "edge", "namespace": "edge"}],
                "hostnames": [self.name() + ".example"],
                "rules": [{"backendRefs": [{"name": self.name(), "port": 80}]}],
            });
            objects.push(self.object("HTTPRoute", "-public", &spec));
        }
        objects
    }

    fn service(self, suffix: &str, network: Ipv4Addr) -> Value {
        let name = self.name() + suffix;
        let port = json!({"name": "http", "port": 80, "targetPort": PORT, "appProtocol": "http"});
        json!({
            "metadata": {"name": name, "namespace": self.namespace(), "uid": name},
            "spec": {
                "selector": {"app": name}, "clusterIPs": [self.address_in(network)],
                "ports": [port],
            },
        })
    }

    /// Builds a workload without a sidecar.
    fn canary(self) -> String {
        let name = self.name() + "-canary";
        let workload = json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
            "metadata": {"namespace": self.namespace(), "name": name, "labels": {"app": name}},
            "spec": {"addresses": [self.address_in(Ipv4Addr::new(10, 129, 0, 1))]},
        });
        workload.to_string()
    }

    fn route(self) -> String {
        let mut backends = vec![json!({"name": self.name(), "port": 80, "weight": 90})];
        if self.has_canary() {
            backends.push(json!({"name": self.name() + "-canary", "port": 80, "weight": 10}));
        }
        let reports = json!({
            "matches": [{"path": {"value": "/reports"}}],
            "timeouts": {"request": "30s"},
            "backendRefs": backends,
        });
        let spec = json!({
            "parentRefs": [{"kind": "Service", "name": self.name()}],
            "rules": [reports, {"backendRefs": backends}],
        });
        self.object("HTTPRoute", "", &spec)
    }

    fn authorization(self) -> String {
        let mut spec = json!({
            "targetRef": {"name": self.name()},
            "rules": [{"from": [{"namespaces": [self.namespace(), "edge"]}]}],
        });
        if self.has_canary() {
            spec["routedBackends"] = "Enforce".into();
        }
        self.object("AuthorizationPolicy", "", &spec)
    }

    fn pod(self) -> Value {
        let name = self.name();
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true,
            "name": format!("{name}-7d4b9c6f58"), "uid": name,
        });
        let container = json!({"name": "app", "ports": [{"name": "http", "containerPort": PORT}]});
        json!({
            "metadata": {
                "name": self.pod_name(), "namespace": self.namespace(), "uid": self.pod_name(),
                "labels": {"app": name, "pod-template-hash": "7d4b9c6f58"},
                "annotations": {"maille.dev/injected": "native"},
                "ownerReferences": [owner],
            },
            "spec": {
                "nodeName": self.node(), "serviceAccountName": name, "containers": [container],
            },
            "status": {
                "phase": "Running", "podIPs": [{"ip": self.address()}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        })
    }

    fn network_policy(self) -> Value {
        json!({
            "metadata": {"name": self.name(), "namespace": self.namespace(), "uid": self.name()},
            "spec": {
                "podSelector": {"matchLabels": {"app": self.name()}},
                "ingress": [{"ports": [{"port": PORT}]}],
            },
        })
    }

    fn ingress(self) -> Value {
        let backend = json!({"service": {"name": self.name(), "port": {"number": 80}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        let rule = json!({"host": self.name() + ".test", "http": {"paths": [path]}});
        json!({
            "metadata": {"name": self.name(), "namespace": self.namespace(), "uid": self.name()},
            "spec": {"ingressClassName": "maille", "rules": [rule]},
        })
    }
}
