//! The desired Kubernetes objects of a Gateway. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};
use xds_api::gateway::service_account;

use super::{GatewayPods, MANAGED_BY_LABEL, MANAGER};
use crate::client::resource_policy::ResourcePolicy;
use controller_core::config::GatewaysConfig;
use controller_model::Kind;
use controller_model::gateway::{ListenerProtocol, ResolvedGateway, ResolvedListener};
use controller_model::kinds::gateway::parameters::{
    ExternalTrafficPolicy, GatewayServiceType, IMAGE_ANNOTATION,
};
use controller_model::kinds::gateway::pods::{SpreadConstraint, UnsatisfiableAction};
use controller_model::kinds::{GatewaySpec, StringFormat};
use xds_api::ports;

/// The label that selects a Gateway's objects and pods. Its value is their name, because the
/// Gateway's own name can be too long for a label.
pub(super) const GATEWAY_LABEL: &str = "maille.dev/gateway";
/// The label that Gateway API defines for generated objects (GEP-1762).
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// The prefix of the labels and annotations that control injection and redirection.
const RESERVED_PREFIX: &str = "maille.dev/";
/// The proxy's mesh, admin and metrics ports, which a load balancer must never expose.
const PROXY_PORTS: [u16; 3] = [ports::MESH, ports::PROXY_ADMIN, ports::PROXY_METRICS];
/// How long a terminating pod stays ready under the policy `Local`, with which a node without a
/// ready pod drops traffic. Cloud load balancers need up to 30 s to notice, in three checks.
const HEALTH_CHECK_SECONDS: u64 = 35;
/// The feature level from which a new load balancer gets `Local`. An older leader would reset it.
pub(super) const LOCAL_POLICY_LEVEL: u32 = 6;

/// A kind of object that is created for a Gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OwnedKind {
    ServiceAccount,
    Service,
    Deployment,
    PodDisruptionBudget,
    HorizontalPodAutoscaler,
}

impl OwnedKind {
    /// In apply order. The account is first, so that no pod runs as an account of somebody else.
    pub(super) const ALL: [Self; 5] = [
        Self::ServiceAccount,
        Self::Service,
        Self::Deployment,
        Self::PodDisruptionBudget,
        Self::HorizontalPodAutoscaler,
    ];

    pub(super) fn resource(self) -> ApiResource {
        let (group, version, kind) = match self {
            Self::ServiceAccount => ("", "v1", "ServiceAccount"),
            Self::Service => ("", "v1", "Service"),
            Self::Deployment => ("apps", "v1", "Deployment"),
            Self::PodDisruptionBudget => ("policy", "v1", "PodDisruptionBudget"),
            Self::HorizontalPodAutoscaler => ("autoscaling", "v2", "HorizontalPodAutoscaler"),
        };
        ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
    }
}

/// A Gateway with everything that determines its objects.
pub(super) struct GatewayPlan<'a> {
    pub(super) gateway: &'a ResolvedGateway,
    pub(super) spec: &'a GatewaySpec,
    /// The Gateway's `metadata.uid`.
    pub(super) uid: &'a str,
    pub(super) config: &'a GatewaysConfig,
    /// The policy of the Gateway's namespace.
    pub(super) resource_policy: ResourcePolicy,
    /// `None` if there is no Deployment yet.
    pub(super) live: Option<LiveReplicas>,
    /// The mesh's feature level.
    pub(super) level: u32,
    /// Whether the Service is a load balancer with `externalTrafficPolicy: Cluster`.
    pub(super) has_cluster_policy: bool,
}

/// The `spec.replicas` of an existing Deployment.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveReplicas {
    pub(super) count: u32,
    /// Whether the controllers have set the field, and no autoscaler has changed it since.
    pub(super) is_ours: bool,
}

impl GatewayPlan<'_> {
    /// Returns the objects in apply order. `None` marks one that must not exist. The Service is
    /// omitted while it would have no port, so that an existing one keeps its addresses.
    pub(super) fn objects(
        &self,
        pods: &dyn GatewayPods,
        namespace: &Value,
    ) -> Result<Vec<(OwnedKind, Option<Value>)>, String> {
        let mut annotations = self.spec.infrastructure.annotations.clone();
        if let Some(image) = &self.gateway.parameters.image {
            let pinned = || format!("{}:{}", pods.repository(), image.tag);
            annotations
                .entry(IMAGE_ANNOTATION.to_owned())
                .or_insert_with(pinned);
        }
        let mut template = pods.template(&self.gateway.name.name, &annotations, namespace)?;
        template["spec"]["containers"][0]["resources"] =
            pods.resources(&self.gateway.parameters.resources, &self.resource_policy);
        let mut account = self.object(OwnedKind::ServiceAccount);
        account["automountServiceAccountToken"] = json!(false);
        let mut objects = vec![(OwnedKind::ServiceAccount, Some(account))];
        if let Some(service) = self.service() {
            objects.push((OwnedKind::Service, Some(service)));
        }
        objects.push((OwnedKind::Deployment, Some(self.deployment(template))));
        objects.push((OwnedKind::PodDisruptionBudget, self.disruption_budget()));
        objects.push((OwnedKind::HorizontalPodAutoscaler, self.autoscaler()));
        Ok(objects)
    }

    fn selector(&self) -> Value {
        json!({GATEWAY_LABEL: service_account(&self.gateway.name.name)})
    }

    /// Returns the labels and annotations of all objects and pods.
    fn shared_metadata(&self) -> Value {
        let unreserved = |entries: &BTreeMap<String, String>| {
            let mut entries = entries.clone();
            entries.retain(|key, _| !key.starts_with(RESERVED_PREFIX));
            json!(entries)
        };
        let name = &self.gateway.name.name;
        let mut labels = unreserved(&self.spec.infrastructure.labels);
        labels[GATEWAY_LABEL] = json!(service_account(name));
        labels[MANAGED_BY_LABEL] = json!(MANAGER);
        if StringFormat::LabelValue.check(name).is_ok() {
            labels[GATEWAY_NAME_LABEL] = json!(name);
        }
        json!({"labels": labels, "annotations": unreserved(&self.spec.infrastructure.annotations)})
    }

    /// Returns an object without a `spec`.
    fn object(&self, kind: OwnedKind) -> Value {
        let name = &self.gateway.name;
        let mut metadata = self.shared_metadata();
        metadata["name"] = json!(service_account(&name.name));
        metadata["namespace"] = json!(name.namespace);
        metadata["ownerReferences"] = json!([{
            "apiVersion": Kind::Gateway.api_version(),
            "kind": Kind::Gateway.name(),
            "name": name.name,
            "uid": self.uid,
            "controller": true,
        }]);
        let resource = kind.resource();
        json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata})
    }

    /// Returns the Deployment. Nothing in it depends on the listeners.
    fn deployment(&self, mut template: Value) -> Value {
        let mut metadata = self.shared_metadata();
        let own = template["metadata"]["annotations"].as_object();
        for (key, value) in own.into_iter().flatten() {
            metadata["annotations"][key] = value.clone();
        }
        template["metadata"] = metadata;
        self.place(&mut template["spec"]);
        if self.traffic_policy() == Some(ExternalTrafficPolicy::Local) {
            outlast_health_check(&mut template["spec"]);
        }
        let mut deployment = self.object(OwnedKind::Deployment);
        deployment["spec"] = json!({
            "selector": {"matchLabels": self.selector()},
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"},
            },
            "template": template,
        });
        // Without `replicas`, the field is left to an autoscaler. Until that has changed it, it
        // must stay: the API server resets a field to its default when its only manager drops it.
        let kept = self.live.filter(|it| it.is_ours).map(|it| it.count);
        if let Some(replicas) = self.gateway.parameters.replicas.or(kept) {
            deployment["spec"]["replicas"] = json!(replicas);
        }
        deployment
    }

    /// Adds the fields that determine the nodes of a pod, and its pull secrets.
    fn place(&self, pod: &mut Value) {
        let parameters = &self.gateway.parameters;
        for (key, value) in &parameters.node_selector {
            pod["nodeSelector"][key] = json!(value);
        }
        if !parameters.tolerations.is_empty() {
            pod["tolerations"] = json!(parameters.tolerations);
        }
        if !parameters.image_pull_secrets.is_empty() {
            pod["imagePullSecrets"] = json!(parameters.image_pull_secrets);
        }
        if let Some(class) = &parameters.priority_class_name {
            pod["priorityClassName"] = json!(class);
        }
        let over_nodes = SpreadConstraint {
            topology_key: "kubernetes.io/hostname".to_owned(),
            max_skew: None,
            when_unsatisfiable: UnsatisfiableAction::ScheduleAnyway,
        };
        let listed = &parameters.topology_spread_constraints;
        let constraints = listed
            .iter()
            .chain(listed.is_empty().then_some(&over_nodes));
        let constraints = constraints.map(|it| {
            json!({
                "topologyKey": it.topology_key,
                "maxSkew": it.max_skew.unwrap_or(1),
                "whenUnsatisfiable": it.when_unsatisfiable,
                "labelSelector": {"matchLabels": self.selector()},
            })
        });
        pod["topologySpreadConstraints"] = constraints.collect();
    }

    /// Returns the autoscaler. Its target is an amount, because a share of the small default
    /// request would scale an idle gateway.
    fn autoscaler(&self) -> Option<Value> {
        let settings = self.gateway.parameters.autoscaling.as_ref()?;
        let name = service_account(&self.gateway.name.name);
        let amount = format!("{}m", settings.target_millicores());
        let target = json!({"type": "AverageValue", "averageValue": amount});
        let mut autoscaler = self.object(OwnedKind::HorizontalPodAutoscaler);
        autoscaler["spec"] = json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "minReplicas": settings.min_replicas,
            "maxReplicas": settings.max_replicas,
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
        });
        Some(autoscaler)
    }

    /// Returns the Service's `externalTrafficPolicy`, or `None` for the default of Kubernetes. That
    /// default gives outside clients a node's address, which policies would take for a private one.
    fn traffic_policy(&self) -> Option<ExternalTrafficPolicy> {
        let configured = self.gateway.parameters.external_traffic_policy;
        // A change would reconfigure a load balancer that has traffic.
        let defaults_to_local = self.level >= LOCAL_POLICY_LEVEL && !self.has_cluster_policy;
        match self.gateway.parameters.service_type {
            GatewayServiceType::ClusterIP => None,
            GatewayServiceType::LoadBalancer if defaults_to_local => {
                configured.or(Some(ExternalTrafficPolicy::Local))
            }
            GatewayServiceType::LoadBalancer | GatewayServiceType::NodePort => configured,
        }
    }

    fn service(&self) -> Option<Value> {
        let listeners = self.gateway.listeners.iter();
        let exposed = listeners.filter(|listener| is_exposed(listener));
        let ports: BTreeMap<u16, Value> = exposed
            .map(|listener| (listener.port, service_port(listener)))
            .collect();
        if ports.is_empty() {
            return None;
        }
        let parameters = &self.gateway.parameters;
        let mut spec = json!({
            "type": parameters.service_type,
            "selector": self.selector(),
            "ports": ports.into_values().collect::<Vec<_>>(),
        });
        if let Some(policy) = self.traffic_policy() {
            spec["externalTrafficPolicy"] = json!(policy);
        }
        if let Some(policy) = parameters.ip_family_policy {
            spec["ipFamilyPolicy"] = json!(policy);
        }
        if !parameters.ip_families.is_empty() {
            spec["ipFamilies"] = json!(parameters.ip_families);
        }
        if let Some(class) = &parameters.load_balancer_class {
            spec["loadBalancerClass"] = json!(class);
        }
        if !parameters.load_balancer_source_ranges.is_empty() {
            spec["loadBalancerSourceRanges"] = json!(parameters.load_balancer_source_ranges);
        }
        let ranges = &self.config.external_ip_ranges;
        let requested = self.gateway.addresses.iter().copied();
        let (external, others): (Vec<IpAddr>, Vec<IpAddr>) =
            requested.partition(|address| ranges.iter().any(|range| range.contains(address)));
        if !external.is_empty() {
            spec["externalIPs"] = json!(external);
        }
        if let Some(address) = others.first()
            && parameters.service_type == GatewayServiceType::LoadBalancer
        {
            spec["loadBalancerIP"] = json!(address);
        }
        let mut service = self.object(OwnedKind::Service);
        service["spec"] = spec;
        Some(service)
    }

    /// Returns the budget. With one replica, it could only block node drains or have no effect.
    fn disruption_budget(&self) -> Option<Value> {
        let parameters = &self.gateway.parameters;
        let scaled = self.live.filter(|_| parameters.replicas.is_none());
        let replicas = parameters
            .min_replicas()
            .max(scaled.map_or(0, |it| it.count));
        (replicas > 1).then(|| {
            let mut budget = self.object(OwnedKind::PodDisruptionBudget);
            let selector = json!({"matchLabels": self.selector()});
            budget["spec"] = json!({"maxUnavailable": 1, "selector": selector});
            budget
        })
    }
}

/// Delays a pod's SIGTERM. The node fails the load balancer's health check once the pod is
/// terminating, but forwards to it only while it is ready, which a draining proxy is not.
fn outlast_health_check(pod: &mut Value) {
    let sleep = json!({"sleep": {"seconds": HEALTH_CHECK_SECONDS}});
    pod["containers"][0]["lifecycle"]["preStop"] = sleep;
    let grace = &mut pod["terminationGracePeriodSeconds"];
    *grace = json!(grace.as_u64().unwrap_or_default() + HEALTH_CHECK_SECONDS);
}

/// Whether the Service has a listener's port. An accepted listener keeps its port while it lacks a
/// certificate, because load balancers are slow to reconfigure.
fn is_exposed(listener: &ResolvedListener) -> bool {
    let mut conditions = listener.conditions.iter();
    let is_accepted = conditions.any(|item| item.kind == "Accepted" && item.is_true);
    (listener.is_served || is_accepted) && !PROXY_PORTS.contains(&listener.port)
}

fn service_port(listener: &ResolvedListener) -> Value {
    let port = listener.port;
    let mut entry = json!({"name": format!("port-{port}"), "protocol": "TCP", "port": port, "targetPort": port});
    // A meshed client must not wait to detect the protocol, because the server may speak first.
    if listener.protocol == Some(ListenerProtocol::Tcp) {
        entry["appProtocol"] = json!("tcp");
    }
    entry
}
