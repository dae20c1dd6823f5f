//! The Ingresses and the objects around them, from files or from a cluster.

mod other_routes;

use std::collections::{BTreeMap, BTreeSet};

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::eprint;
use cli_core::util::json::ValueExt;
use controller_ingress::{Environment, OtherRoute, Reference, ServiceLookup};
use controller_model::Kind;
use controller_model::kinds::external_service::EgressSettings;
use controller_model::manifest::value::read_generated;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::args::migrate::MigrateIngress;
use crate::commands::migrate::files;

/// The kinds that are read, each with its API path and its plural.
const KINDS: [(&str, &str, &str); 8] = [
    ("Ingress", "/apis/networking.k8s.io/v1", "ingresses"),
    ("Service", "/api/v1", "services"),
    (
        "TrafficPolicy",
        "/apis/maille.dev/v1alpha1",
        "trafficpolicies",
    ),
    ("MeshSettings", "/apis/maille.dev/v1alpha1", "meshsettings"),
    (
        "IngressClass",
        "/apis/networking.k8s.io/v1",
        "ingressclasses",
    ),
    ("Gateway", "/apis/gateway.networking.k8s.io/v1", "gateways"),
    (
        "ReferenceGrant",
        "/apis/gateway.networking.k8s.io/v1beta1",
        "referencegrants",
    ),
    (
        "ConfigMap",
        "/api/v1",
        "configmaps?labelSelector=app.kubernetes.io/name=ingress-nginx",
    ),
];

#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// By kind, namespace and name.
    objects: BTreeMap<(&'static str, String, String), Value>,
    /// Whether all Services are known: those of one namespace, or of all if that is `None`.
    service_scope: Option<Option<String>>,
    /// Whether all ReferenceGrants are known.
    has_all_grants: bool,
    /// The namespace and the name of each Service that a `TrafficPolicy` targets.
    with_traffic_policy: BTreeSet<(String, String)>,
    /// The routes and policies that are not translated, and all Ingresses.
    others: other_routes::OtherObjects,
}

/// Returns the namespace and the name of an object.
pub(super) fn name_of(object: &Value) -> (&str, &str) {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    (field("namespace"), field("name"))
}

impl Inventory {
    pub(super) async fn from_cluster(
        args: &MigrateIngress,
        target: &KubernetesArgs,
    ) -> Outcome<Self> {
        let namespace = match &args.namespace {
            _ if args.all_namespaces => None,
            Some(namespace) => Some(namespace.clone()),
            None => Some(Kubernetes::namespace(target).await?),
        };
        let cluster = Kubernetes::open(target).await?;
        let scope = namespace.as_ref().map(|name| format!("/namespaces/{name}"));
        let own = namespace.clone();
        let mut inventory = Self {
            service_scope: Some(namespace),
            ..Self::default()
        };
        for (kind, api, plural) in KINDS {
            let is_scoped = matches!(kind, "Ingress" | "Service" | "TrafficPolicy");
            let scope = scope.as_deref().filter(|_| is_scoped).unwrap_or_default();
            match cluster.list(&format!("{api}{scope}/{plural}")).await {
                Ok(objects) => {
                    inventory.has_all_grants |= kind == "ReferenceGrant";
                    objects
                        .into_iter()
                        .for_each(|it| drop(inventory.insert(kind, it)));
                }
                Err(failure) if matches!(kind, "Ingress" | "Service") => return Err(failure),
                // The user of one namespace may not read the others.
                Err(failure) => eprint(&format!("warning: {failure}; the report ignores them")),
            }
        }
        let owners = inventory
            .of_kind("Ingress")
            .chain(inventory.of_kind("IngressClass"));
        if other_routes::are_needed(owners) {
            inventory.others.list(&cluster, own.as_deref()).await;
        }
        for (namespace, name) in inventory.header_config_maps() {
            let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
            if let Ok(Some(object)) = cluster.get(&path).await {
                inventory.insert("ConfigMap", object);
            }
        }
        Ok(inventory)
    }

    /// Returns the ConfigMaps that `custom-headers` may name for each Ingress.
    fn header_config_maps(&self) -> BTreeSet<(String, String)> {
        let mut found = BTreeSet::new();
        for ingress in self.of_kind("Ingress") {
            let namespace = name_of(ingress).0;
            for owner in self.of_kind("IngressClass").chain([ingress]) {
                let name = controller_ingress::header_config_map(owner, namespace);
                found.extend(name.map(|name| (namespace.to_owned(), name.to_owned())));
            }
        }
        found
    }

    pub(super) fn from_files(args: &MigrateIngress) -> Outcome<Self> {
        let namespace = args.namespace.as_deref().unwrap_or("default");
        let mut inventory = Self::default();
        files::read(&args.files, args.recursive, |it| {
            inventory.add_document(it, namespace)
        })?;
        Ok(inventory)
    }

    fn add_document(&mut self, mut document: Value, namespace: &str) -> Result<(), String> {
        let kind = document["kind"].text().to_owned();
        let Some((kind, ..)) = KINDS
            .into_iter()
            .find(|(it, ..)| it.eq_ignore_ascii_case(&kind))
        else {
            self.others.add(&kind, document, namespace);
            return Ok(());
        };
        if !document["metadata"]["name"].is_string() {
            return Err(format!("the {kind} has no `metadata.name`"));
        }
        if name_of(&document).0.is_empty() {
            document["metadata"]["namespace"] = json!(namespace);
        }
        match self.insert(kind, document) {
            Some(earlier) if kind == "Ingress" => {
                let (namespace, name) = name_of(&earlier);
                Err(format!(
                    "Ingress {namespace}/{name} appears twice; remove one"
                ))
            }
            _ => Ok(()),
        }
    }

    fn insert(&mut self, kind: &'static str, object: Value) -> Option<Value> {
        let (namespace, name) = name_of(&object);
        if kind == "TrafficPolicy" {
            let service = object["spec"]["targetRef"]["name"].text().to_owned();
            self.with_traffic_policy
                .insert((namespace.to_owned(), service));
        } else if kind == "Ingress" {
            // `--class` leaves some of these out of the translation.
            self.others.add(kind, object.clone(), namespace);
        }
        self.objects
            .insert((kind, namespace.to_owned(), name.to_owned()), object)
    }

    pub(super) fn get(&self, kind: &'static str, namespace: &str, name: &str) -> Option<&Value> {
        self.objects
            .get(&(kind, namespace.to_owned(), name.to_owned()))
    }

    pub(super) fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        let rest = self.objects.range((kind, String::new(), String::new())..);
        rest.take_while(move |(key, _)| key.0 == kind)
            .map(|(_, object)| object)
    }
}

impl Environment for Inventory {
    fn service(&self, namespace: &str, name: &str) -> ServiceLookup {
        let Some(service) = self.get("Service", namespace, name) else {
            return match &self.service_scope {
                Some(scope) if scope.as_ref().is_none_or(|it| it == namespace) => {
                    ServiceLookup::Missing
                }
                _ => ServiceLookup::Unknown,
            };
        };
        if service["spec"]["type"] == "ExternalName" {
            return ServiceLookup::ExternalName;
        }
        let ports = service["spec"]["ports"].as_array().into_iter().flatten();
        let ports = ports.filter_map(|port| {
            let name = port["name"].as_str().unwrap_or_default().to_owned();
            Some((name, u16::try_from(port["port"].as_u64()?).ok()?))
        });
        let key = (namespace.to_owned(), name.to_owned());
        ServiceLookup::Found {
            ports: ports.collect(),
            has_traffic_policy: self.with_traffic_policy.contains(&key),
        }
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<BTreeMap<String, String>> {
        let data = &self.get("ConfigMap", namespace, name)?["data"];
        Some(serde_json::from_value(data.clone()).unwrap_or_default())
    }

    fn other_routes(&self, gateway: (&str, &str), hostname: &str) -> Vec<OtherRoute> {
        let is_known = self.get("Gateway", gateway.0, gateway.1).is_some();
        self.others.routes(is_known.then_some(gateway), hostname)
    }

    fn service_spec(&self, namespace: &str, name: &str) -> Option<Value> {
        Some(self.get("Service", namespace, name)?["spec"].clone())
    }

    fn is_granted(&self, reference: Reference<'_>) -> Option<bool> {
        let ((from_kind, from), (kind, namespace, name)) = (reference.from, reference.to);
        let mut kinds = Kind::ALL.into_iter();
        let (group, _) = kinds
            .find(|it| it.name() == from_kind)?
            .api_version()
            .split_once('/')?;
        let is_from =
            |it: &Value| it["group"] == group && it["kind"] == from_kind && it["namespace"] == from;
        let is_to = |it: &Value| {
            it["group"].text().is_empty()
                && it["kind"] == kind
                && (it["name"].is_null() || it["name"] == name)
        };
        let mut grants = self
            .of_kind("ReferenceGrant")
            .filter(|it| name_of(it).0 == namespace);
        let is_granted = grants.any(|it| {
            it["spec"]["from"].items().any(is_from) && it["spec"]["to"].items().any(is_to)
        });
        (is_granted || self.has_all_grants).then_some(is_granted)
    }

    fn validate(&self, object: &Value) -> Result<(), String> {
        read_generated(object)?;
        let settings = self.of_kind("MeshSettings").next();
        if let Some(settings) = settings.filter(|_| object["kind"] == "ExternalService") {
            let egress =
                EgressSettings::deserialize(&settings["spec"]["egress"]).unwrap_or_default();
            egress.mode_of(name_of(object).0).check_external_name()?;
        }
        let spec = &object["spec"];
        let mut parents = spec["parentRefs"].items().chain([&spec["parentRef"]]);
        let gateway = parents.find_map(|it| {
            self.get("Gateway", it["namespace"].text(), it["name"].text())
                .filter(|_| it["kind"].is_null())
        });
        gateway.map_or(Ok(()), |gateway| check_admission(gateway, object))
    }
}

/// Fails if a Gateway certainly does not admit a route or a ListenerSet, as the controller finds.
fn check_admission(gateway: &Value, object: &Value) -> Result<(), String> {
    let ((own, name), namespace) = (name_of(gateway), name_of(object).0);
    let allows = |allowed: &Value, default: &str| match allowed["namespaces"]["from"]
        .as_str()
        .unwrap_or(default)
    {
        "None" => false,
        "Same" => own == namespace,
        _ => true,
    };
    let (is_allowed, field) = if object["kind"] == "ListenerSet" {
        (
            allows(&gateway["spec"]["allowedListeners"], "None"),
            "allowedListeners",
        )
    } else {
        let mut listeners = gateway["spec"]["listeners"].items();
        (
            listeners.any(|it| allows(&it["allowedRoutes"], "Same")),
            "allowedRoutes",
        )
    };
    is_allowed.then_some(()).ok_or_else(|| {
        format!("Gateway {own}/{name} does not admit `{namespace}`; set its `{field}`")
    })
}
