//! Decides which Ingresses are served, and with which objects. Pure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::changes::is_generated;
use super::host_routes;
use super::polled::PolledObjects;
use crate::client::cache::CachedObjects;
use crate::gateways::deployed::DeployedGateways;
use crate::sync::resource_index::managed_elsewhere;
use controller_ingress::{
    Environment, Finding, Input, OtherRoute, PROTECTION_GAP, Reference, ServiceLookup, Severity,
};
use controller_model::gateway::{ResolvedGateway, Resolver, allows_listener_set};
use controller_model::kinds::gateway::parameters::{ExternalTrafficPolicy, GatewayServiceType};
use controller_model::manifest::value::read_generated;
use controller_model::policies::displacement::claims::NEWEST;
use controller_model::upgrade::BALANCING_LEVEL;
use controller_model::{AnyObject, Kind, Mesh, Name, ObjectKey, State};

/// The Ingresses of Maille's classes.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) ingresses: Vec<PlannedIngress>,
    /// The objects that they refer to, and that the mesh lacks.
    pub(super) polled: BTreeSet<ObjectKey>,
}

#[derive(Debug)]
pub(super) struct PlannedIngress {
    pub(super) ingress: Arc<Ingress>,
    /// Whether another controller owns its status.
    pub(super) is_shared: bool,
    pub(super) gateway: Option<Name>,
    pub(super) findings: Vec<Finding>,
    /// With their canonical JSON.
    pub(super) objects: Vec<(ObjectKey, String)>,
}

impl PlannedIngress {
    /// Adds a difference after the refusals.
    fn differ(&mut self, subject: &str, message: String) {
        let position = self
            .findings
            .partition_point(|it| it.severity == Severity::Refusal);
        let finding = Finding {
            severity: Severity::Difference,
            subject: subject.to_owned(),
            message,
        };
        self.findings.insert(position, finding);
    }

    fn matches_addresses(&self) -> bool {
        let mut kinds = self.objects.iter().map(|(key, _)| key.kind());
        kinds.any(|kind| kind == Kind::AuthorizationPolicy)
    }
}

/// The results of parsing generated manifests, by their text.
type ParseCache = HashMap<String, Result<AnyObject, String>>;

/// Retains the previous round's results, because parsing compiles regular expressions.
#[derive(Debug, Default)]
pub(super) struct Planner {
    parsed: ParseCache,
    /// Empty except on the leader.
    pub(super) deployed: DeployedGateways,
}

impl Planner {
    pub(super) fn plan(
        &mut self,
        ingresses: &CachedObjects<Ingress>,
        classes: &CachedObjects<IngressClass>,
        polled: &PolledObjects,
        state: &State,
    ) -> Plan {
        let classes: Vec<Value> = classes.values().map(|class| json!(**class)).collect();
        let classes: Vec<&Value> = classes.iter().collect();
        let environment = MeshEnvironment {
            state,
            by_host: host_routes::by_host(ingresses.values().map(|it| &**it)),
            polled,
            gateways: RefCell::new(Resolver::new(state.mesh())),
            wanted: RefCell::default(),
            previous: std::mem::take(&mut self.parsed),
            parsed: RefCell::default(),
        };
        let mut plan = Plan::default();
        let mut admitted = BTreeMap::<Name, Vec<(usize, Value, &Value)>>::new();
        for ingress in ingresses.values() {
            let manifest = json!(**ingress);
            let Some(found) = controller_ingress::class_of(&manifest, &classes) else {
                continue;
            };
            let mut planned = PlannedIngress {
                ingress: Arc::clone(ingress),
                is_shared: found.is_shared,
                gateway: None,
                findings: Vec::new(),
                objects: Vec::new(),
            };
            let result =
                controller_ingress::gateway_of(found.class).and_then(|(namespace, name)| {
                    let name = Name::new(namespace, name);
                    planned.gateway = Some(name.clone());
                    let gateway = environment.gateway(&name);
                    admit(ingress, &name, gateway.as_deref(), state.mesh()).map(|()| name)
                });
            match result {
                Ok(name) => admitted.entry(name).or_default().push((
                    plan.ingresses.len(),
                    manifest,
                    found.class,
                )),
                Err(message) => environment.refuse_unadmitted(&mut planned, message),
            }
            plan.ingresses.push(planned);
        }
        for (gateway, members) in &admitted {
            environment.translate(gateway, members, &mut plan);
        }
        for planned in plan
            .ingresses
            .iter_mut()
            .filter(|it| it.matches_addresses())
        {
            let gateway = planned
                .gateway
                .as_ref()
                .and_then(|name| environment.gateway(name));
            if gateway.is_some_and(|it| hides_client_addresses(&it, &self.deployed)) {
                let message = "sees the addresses of nodes; set `externalTrafficPolicy: Local` in the GatewayParameters";
                planned.differ("the allow-list or deny-list", message.to_owned());
            }
        }
        drop_duplicates(&mut plan);
        plan.polled = environment.wanted.into_inner();
        self.parsed = environment.parsed.into_inner();
        plan
    }
}

/// Checks that the routes of an Ingress would attach. Otherwise it must not claim paths or hosts,
/// which an admitted Ingress would lose.
fn admit(
    ingress: &Ingress,
    name: &Name,
    gateway: Option<&ResolvedGateway>,
    mesh: &Mesh,
) -> Result<(), String> {
    let gateway = gateway
        .ok_or_else(|| format!("Gateway {name} does not exist, or its class is not Maille's"))?;
    let namespace = ingress.namespace().unwrap_or_default();
    let route = ObjectKey::new(
        Kind::HttpRoute,
        Name::new(namespace.as_str(), ingress.name_any()),
    );
    let own = gateway.listeners_of(&ObjectKey::new(Kind::Gateway, name.clone()));
    if own.iter().any(|listener| listener.allows(mesh, &route)) {
        Ok(())
    } else {
        Err(format!(
            "Gateway {name} allows no HTTPRoutes from `{namespace}`; set its `allowedRoutes`"
        ))
    }
}

/// Checks that the Gateway of a generated ListenerSet allows it.
fn admit_listeners(manifest: &Value, set: &Name, mesh: &Mesh) -> Result<(), String> {
    let field = |name: &str| {
        manifest["spec"]["parentRef"][name]
            .as_str()
            .unwrap_or_default()
    };
    let name = Name::new(field("namespace"), field("name"));
    match mesh.gateways().get(&name) {
        Some(entry) if !allows_listener_set(mesh, &name, &entry.object.spec, set) => Err(format!(
            "TLS needs a listener on Gateway {name}; allow `{}` in its `allowedListeners`",
            set.namespace
        )),
        _ => Ok(()),
    }
}

/// Returns whether kube-proxy replaces a client's address, and no load balancer reports it.
fn hides_client_addresses(gateway: &ResolvedGateway, deployed: &DeployedGateways) -> bool {
    let parameters = &gateway.parameters;
    let has_cluster_policy = match (parameters.service_type, parameters.external_traffic_policy) {
        (GatewayServiceType::ClusterIP, _) => false,
        (_, Some(policy)) => policy == ExternalTrafficPolicy::Cluster,
        (GatewayServiceType::NodePort, None) => true,
        (GatewayServiceType::LoadBalancer, None) => {
            let existing = deployed.get(&gateway.name);
            existing.is_some_and(|it| it.has_cluster_policy)
        }
    };
    has_cluster_policy
        && !parameters.proxy_protocol
        && parameters.trusted_hops == 0
        && parameters.trusted_networks.is_empty()
}

/// Ingresses of several Gateways may need the same object for a Service. The first one gets it.
fn drop_duplicates(plan: &mut Plan) {
    let mut keys = BTreeSet::new();
    for ingress in &mut plan.ingresses {
        ingress.objects.retain(|(key, _)| keys.insert(key.clone()));
    }
}

struct MeshEnvironment<'a> {
    state: &'a State,
    /// The Ingresses of all classes.
    by_host: BTreeMap<&'a str, Vec<&'a Ingress>>,
    polled: &'a PolledObjects,
    gateways: RefCell<Resolver<'a>>,
    /// The objects that have been looked up in `polled`.
    wanted: RefCell<BTreeSet<ObjectKey>>,
    previous: ParseCache,
    parsed: RefCell<ParseCache>,
}

impl MeshEnvironment<'_> {
    fn gateway(&self, name: &Name) -> Option<Arc<ResolvedGateway>> {
        self.gateways.borrow_mut().gateway(name)
    }

    /// Refuses an Ingress that may not attach routes. It cannot block its paths either, or else any
    /// namespace could disable a site.
    fn refuse_unadmitted(&self, planned: &mut PlannedIngress, message: String) {
        planned.findings.push(Finding {
            severity: Severity::Refusal,
            subject: "ingressClassName".to_owned(),
            message,
        });
        let gateway = planned.gateway.as_ref().and_then(|name| self.gateway(name));
        let mesh = self.state.mesh();
        if gateway.is_some_and(|it| host_routes::serves_host_of(mesh, &it, &planned.ingress)) {
            let message = "it can have no routes, so other routes may serve its paths";
            planned.differ(PROTECTION_GAP, message.to_owned());
        }
    }

    fn translate(&self, gateway: &Name, members: &[(usize, Value, &Value)], plan: &mut Plan) {
        let stored = self.state.mesh().gateways().get(gateway);
        let gateway = stored.and_then(|entry| serde_json::from_str(&entry.json).ok());
        let inputs = members.iter().map(|(_, ingress, class)| Input {
            ingress,
            class: Some(class),
        });
        let inputs: Vec<_> = inputs.collect();
        let translations =
            controller_ingress::translate(&gateway.unwrap_or(Value::Null), &inputs, self);
        for ((index, manifest, _), translation) in members.iter().zip(translations) {
            let planned = &mut plan.ingresses[*index];
            planned.findings = translation.findings;
            let created = manifest["metadata"]["creationTimestamp"].as_str();
            let objects = translation
                .objects
                .iter()
                .filter_map(|it| self.parse(it).ok());
            planned.objects = objects.map(|object| with_age(object, created)).collect();
            self.yield_to_applied_objects(planned);
        }
    }

    /// Omits the objects that a user has applied from the output of `maille migrate ingress`.
    fn yield_to_applied_objects(&self, planned: &mut PlannedIngress) {
        let is_applied = |(key, _): &mut (ObjectKey, String)| {
            let source = self.state.observed().get(key);
            source.is_some_and(|source| !is_generated(source))
        };
        let applied: Vec<_> = planned.objects.extract_if(.., is_applied).collect();
        if let Some((key, _)) = applied.first() {
            planned.differ(
                "metadata",
                format!("your {key} replaces its translation; delete the Ingress"),
            );
        }
    }

    fn polled(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Value> {
        let key = ObjectKey::new(kind, Name::new(namespace, name));
        self.wanted.borrow_mut().insert(key.clone());
        self.polled.get(&key)?.as_ref()
    }

    fn parse(&self, manifest: &Value) -> Result<AnyObject, String> {
        let mut parsed = self.parsed.borrow_mut();
        let entry = parsed.entry(manifest.to_string());
        let known = |text: &String| self.previous.get(text).cloned();
        entry
            .or_insert_with_key(|text| known(text).unwrap_or_else(|| read_generated(manifest)))
            .clone()
    }
}

fn key_of(object: &AnyObject) -> ObjectKey {
    let metadata = object.metadata();
    ObjectKey::new(
        object.kind(),
        Name::new(metadata.namespace.as_str(), metadata.name.as_str()),
    )
}

/// Gives an object the age of its Ingress, which decides conflicts with users' objects.
fn with_age(mut object: AnyObject, created: Option<&str>) -> (ObjectKey, String) {
    let created = match object.kind() {
        Kind::BackendTlsPolicy | Kind::TrafficPolicy => Some(NEWEST),
        kind => created
            .filter(|_| kind.is_route() || kind == Kind::ListenerSet || kind.is_ranked_policy()),
    };
    object.metadata_mut().creation_timestamp = created.map(str::to_owned);
    (key_of(&object), object.to_json())
}

impl Environment for MeshEnvironment<'_> {
    fn defaults_to_peak_ewma(&self) -> bool {
        self.state.mesh().level() < BALANCING_LEVEL
    }

    fn service(&self, namespace: &str, name: &str) -> ServiceLookup {
        let mesh = self.state.mesh();
        let Some(service) = mesh.service(&Name::new(namespace, name)) else {
            return ServiceLookup::Missing;
        };
        let target = ObjectKey::new(Kind::Service, Name::new(namespace, name));
        let has_traffic_policy = mesh.policies_targeting(&target).into_iter().any(|policy| {
            let source = self.state.observed().get(policy);
            policy.kind() == Kind::TrafficPolicy && !source.is_some_and(is_generated)
        });
        ServiceLookup::Found {
            ports: service
                .ports
                .iter()
                .map(|it| (it.name.clone(), it.port))
                .collect(),
            has_traffic_policy,
        }
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<BTreeMap<String, String>> {
        serde_json::from_value(self.polled(Kind::ConfigMap, namespace, name)?.clone()).ok()
    }

    fn service_spec(&self, namespace: &str, name: &str) -> Option<Value> {
        match self.state.mesh().service(&Name::new(namespace, name)) {
            Some(service) => Some(json!({"ports": service.ports})),
            None => self.polled(Kind::Service, namespace, name).cloned(),
        }
    }

    fn is_granted(&self, Reference { from, to }: Reference<'_>) -> Option<bool> {
        let key = |kind: &str, namespace: &str, name: &str| {
            let kind = Kind::ALL.into_iter().find(|it| it.name() == kind)?;
            Some(ObjectKey::new(kind, Name::new(namespace, name)))
        };
        let (from, to) = (key(from.0, from.1, "")?, key(to.0, to.1, to.2)?);
        Some(self.state.mesh().may_refer(&from, &to))
    }

    fn other_routes(&self, (namespace, name): (&str, &str), hostname: &str) -> Vec<OtherRoute> {
        let gateway = self.gateway(&Name::new(namespace, name));
        let routes = gateway.map(|it| host_routes::written_by_users(self.state, &it, hostname));
        let mut routes = routes.unwrap_or_default();
        for ingress in self.by_host.get(hostname).into_iter().flatten() {
            routes.push(OtherRoute {
                manifest: json!(ingress),
                has_policies: false,
            });
        }
        routes
    }

    /// Includes every check by which applying a batch would skip an object.
    fn validate(&self, manifest: &Value) -> Result<(), String> {
        let (key, json) = with_age(self.parse(manifest)?, Some(NEWEST));
        if key.kind() == Kind::ExternalService {
            let egress = self.state.mesh().egress_mode(&key.name.namespace);
            egress.check_external_name()?;
        }
        if let Some((_, message)) = self.state.too_new(key.kind(), &json) {
            Err(format!("{}: {message}", key.kind()))
        } else if !self.state.may_sync(&key) {
            Err(managed_elsewhere(key.kind()))
        } else if key.kind() == Kind::ListenerSet {
            admit_listeners(manifest, &key.name, self.state.mesh())
        } else {
            Ok(())
        }
    }
}
