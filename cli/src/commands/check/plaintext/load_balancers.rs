//! Finds the Services whose pods a load balancer calls directly. Such a Service can have the type
//! ClusterIP.

use std::collections::BTreeMap;

use cli_core::kubernetes::objects::{
    Ingress, IngressClass, IntOrString, ObjectExt, Service, ServicePort,
};
use cli_core::kubernetes::{Kubernetes, service};
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::Value;

use super::{CalledPort, is_gateway};
use crate::commands::check::one_line;

/// The controllers of Ingresses and Gateways whose proxies cannot have a sidecar. Those of AWS ALB
/// and GKE are found by their TargetGroupBindings and endpoint groups.
const UNMESHED_CONTROLLERS: [&str; 5] = [
    "azure/application-gateway",
    "alb.networking.azure.io/alb-controller",
    "application-networking.k8s.aws/gateway-api-controller",
    "cilium.io/ingress-controller",
    "io.cilium/gateway-controller",
];

/// A reference to the ports of a Service.
struct Backend {
    namespace: String,
    name: String,
    /// `None` selects all ports.
    port: Option<IntOrString>,
    /// Whether a number refers to a Service port's `targetPort`.
    is_target_port: bool,
}

impl Backend {
    fn new(namespace: &str, name: &str, port: Option<IntOrString>) -> Backend {
        Backend {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            port,
            is_target_port: false,
        }
    }

    /// Reads a custom resource's reference to a Service.
    fn from_json(referrer: &Value, service: &Value, port: &Value) -> Backend {
        let namespace = service
            .get("namespace")
            .unwrap_or(&referrer["metadata"]["namespace"]);
        let port = IntOrString::deserialize(port).ok();
        Backend::new(namespace.text(), service["name"].text(), port)
    }

    /// `services` has the Services by namespace and name.
    fn resolve(&self, services: &BTreeMap<(&str, &str), &Service>) -> Vec<CalledPort> {
        let found = services.get(&(self.namespace.as_str(), self.name.as_str()));
        let Some(service) = found.copied().filter(|it| !is_gateway(it)) else {
            return Vec::new();
        };
        let ports = service::ports(service).filter(|port| self.selects(port));
        let calls = ports.map(|port| CalledPort::new(service, port, "by a load balancer"));
        calls.collect()
    }

    fn selects(&self, port: &ServicePort) -> bool {
        match &self.port {
            None => true,
            Some(_) if self.is_target_port && port.target_port == self.port => true,
            Some(IntOrString::Int(_)) if self.is_target_port => false,
            Some(reference) => service::is_port(port, reference),
        }
    }
}

/// Returns the called ports, and the error if a kind could not be listed.
pub(super) async fn called_ports(
    kubernetes: &Kubernetes,
    services: &[Service],
) -> (Vec<CalledPort>, Option<String>) {
    let mut gap = None;
    let mut list = async |group: &str, resource: &str| {
        let result = kubernetes.list_if_served(group, resource).await;
        result
            .inspect_err(|failure| gap = Some(one_line(failure)))
            .unwrap_or_default()
    };
    let mut backends: Vec<Backend> = services.iter().flat_map(endpoint_groups).collect();
    // The second group is that of EKS Auto Mode.
    for group in ["elbv2.k8s.aws/v1beta1", "eks.amazonaws.com/v1"] {
        for binding in list(group, "targetgroupbindings").await {
            let service = &binding["spec"]["serviceRef"];
            backends.push(Backend::from_json(&binding, service, &service["port"]));
        }
    }
    for resource in ["httproutes", "grpcroutes"] {
        let routes = list("gateway.networking.k8s.io/v1", resource).await;
        backends.extend(routes.iter().flat_map(route_backends));
    }
    let routes = list("route.openshift.io/v1", "routes").await;
    backends.extend(routes.iter().flat_map(openshift_backends));
    let classes = kubernetes.list_in::<IngressClass>(None).await;
    let ingresses = kubernetes.list_in::<Ingress>(None).await;
    for ingress in ingresses.iter().flatten() {
        backends.extend(ingress_backends(
            ingress,
            classes.as_deref().unwrap_or_default(),
        ));
    }
    let gap = gap.or(ingresses.err().or(classes.err()).as_ref().map(one_line));
    let by_name = services.iter().map(|it| ((it.namespace(), it.name()), it));
    let services = &BTreeMap::from_iter(by_name);
    (
        backends
            .iter()
            .flat_map(|it| it.resolve(services))
            .collect(),
        gap,
    )
}

/// GKE records a Service's network endpoint groups by port, whether an Ingress, a Gateway or the
/// user requested them.
fn endpoint_groups(service: &Service) -> Vec<Backend> {
    let status = service
        .annotation("cloud.google.com/neg-status")
        .unwrap_or_default();
    let status: Value = serde_json::from_str(status).unwrap_or_default();
    let groups = status["network_endpoint_groups"]
        .as_object()
        .into_iter()
        .flatten();
    let ports = groups.filter_map(|(port, _)| port.parse().ok().map(IntOrString::Int));
    ports
        .map(|port| Backend::new(service.namespace(), service.name(), Some(port)))
        .collect()
}

fn ingress_backends(ingress: &Ingress, classes: &[IngressClass]) -> Vec<Backend> {
    let class_name = ingress
        .spec
        .as_ref()
        .and_then(|it| it.ingress_class_name.as_deref());
    let class_name = class_name.or(ingress.annotation("kubernetes.io/ingress.class"));
    let class = classes.iter().find(|it| match class_name {
        Some(name) => it.name() == name,
        None => it.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true"),
    });
    // Azure's annotation has the name of the controller.
    let controller = class.map_or(class_name, |it| it.spec.as_ref()?.controller.as_deref());
    if !UNMESHED_CONTROLLERS.contains(&controller.unwrap_or_default()) {
        return Vec::new();
    }
    let backends = service::ingress_backends(ingress);
    let backends = backends.map(|(name, port)| Backend::new(ingress.namespace(), name, Some(port)));
    backends.collect()
}

fn route_backends(route: &Value) -> Vec<Backend> {
    let mut parents = route["status"]["parents"].items();
    if !parents.any(|it| UNMESHED_CONTROLLERS.contains(&it["controllerName"].text())) {
        return Vec::new();
    }
    let backends = route["spec"]["rules"]
        .items()
        .flat_map(|rule| rule["backendRefs"].items());
    let services = backends.filter(|it| it["kind"] == "Service");
    services
        .map(|it| Backend::from_json(route, it, &it["port"]))
        .collect()
}

fn openshift_backends(route: &Value) -> Vec<Backend> {
    let spec = &route["spec"];
    let services = spec["alternateBackends"].items().chain([&spec["to"]]);
    let backends = services.map(|service| Backend {
        is_target_port: true,
        ..Backend::from_json(route, service, &spec["port"]["targetPort"])
    });
    backends.collect()
}
