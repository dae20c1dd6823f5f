//! The desired Kubernetes objects of a Gateway. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};
use xds_api::gateway::service_account;

use super::{GatewayPods, MANAGED_BY_LABEL, MANAGER};
use crate::config::GatewaysConfig;
use crate::model::Kind;
use crate::model::gateway::{ListenerProtocol, ResolvedGateway, ResolvedListener};
use crate::model::kinds::gateway::parameters::GatewayServiceType;
use crate::model::kinds::{GatewayParametersSpec, GatewaySpec, StringFormat};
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
/// What an idle gateway needs, so that many fit on a small node.
const DEFAULT_REQUESTS: [(&str, &str); 2] = [("cpu", "20m"), ("memory", "32Mi")];

/// A kind of object that is created for a Gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OwnedKind {
    ServiceAccount,
    Service,
    Deployment,
    PodDisruptionBudget,
}

impl OwnedKind {
    /// In apply order. The account is first, so that no pod runs as an account of somebody else.
    pub(super) const ALL: [Self; 4] = [
        Self::ServiceAccount,
        Self::Service,
        Self::Deployment,
        Self::PodDisruptionBudget,
    ];

    pub(super) fn resource(self) -> ApiResource {
        let (group, kind) = match self {
            Self::ServiceAccount => ("", "ServiceAccount"),
            Self::Service => ("", "Service"),
            Self::Deployment => ("apps", "Deployment"),
            Self::PodDisruptionBudget => ("policy", "PodDisruptionBudget"),
        };
        ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind))
    }
}

/// A Gateway with everything that determines its objects.
pub(super) struct GatewayPlan<'a> {
    pub(super) gateway: &'a ResolvedGateway,
    pub(super) spec: &'a GatewaySpec,
    /// The Gateway's `metadata.uid`.
    pub(super) uid: &'a str,
    pub(super) config: &'a GatewaysConfig,
}

impl GatewayPlan<'_> {
    /// Returns the objects in apply order. `None` marks one that must not exist. The Service is
    /// omitted while it would have no port, so that an existing one keeps its addresses.
    pub(super) fn objects(
        &self,
        pods: &dyn GatewayPods,
    ) -> Result<Vec<(OwnedKind, Option<Value>)>, String> {
        let annotations = &self.spec.infrastructure.annotations;
        let template = pods.template(&self.gateway.name.name, annotations)?;
        let mut account = self.object(OwnedKind::ServiceAccount);
        account["automountServiceAccountToken"] = json!(false);
        let mut objects = vec![(OwnedKind::ServiceAccount, Some(account))];
        if let Some(service) = self.service() {
            objects.push((OwnedKind::Service, Some(service)));
        }
        objects.push((OwnedKind::Deployment, Some(self.deployment(template))));
        objects.push((OwnedKind::PodDisruptionBudget, self.disruption_budget()));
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
        let parameters = &self.gateway.parameters;
        template["spec"]["containers"][0]["resources"] = resources(parameters);
        template["spec"]["topologySpreadConstraints"] = json!([{
            "topologyKey": "kubernetes.io/hostname",
            "maxSkew": 1,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": self.selector()},
        }]);
        let mut deployment = self.object(OwnedKind::Deployment);
        deployment["spec"] = json!({
            "selector": {"matchLabels": self.selector()},
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"},
            },
            "template": template,
        });
        // If unset, the field defaults to 1 and is left to a HorizontalPodAutoscaler.
        if let Some(replicas) = parameters.replicas {
            deployment["spec"]["replicas"] = json!(replicas);
        }
        deployment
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
        if let Some(policy) = parameters.external_traffic_policy
            && parameters.service_type != GatewayServiceType::ClusterIP
        {
            spec["externalTrafficPolicy"] = json!(policy);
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
        (self.gateway.parameters.replicas() > 1).then(|| {
            let mut budget = self.object(OwnedKind::PodDisruptionBudget);
            let selector = json!({"matchLabels": self.selector()});
            budget["spec"] = json!({"maxUnavailable": 1, "selector": selector});
            budget
        })
    }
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

/// Returns the container's resources. A limit without a request is also the request in Kubernetes,
/// so only a resource with neither gets the default.
fn resources(parameters: &GatewayParametersSpec) -> Value {
    let (mut requests, limits) = (
        parameters.resources.requests.clone(),
        &parameters.resources.limits,
    );
    for (name, amount) in DEFAULT_REQUESTS {
        if !limits.contains_key(name) && !requests.contains_key(name) {
            requests.insert(name.to_owned(), amount.to_owned());
        }
    }
    json!({"requests": requests, "limits": limits})
}
