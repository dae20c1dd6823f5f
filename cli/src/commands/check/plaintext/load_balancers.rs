//! Finds the Services whose pods a load balancer calls directly. Such a Service can have the type
//! ClusterIP.

use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use super::{CalledPort, GATEWAY_LABEL};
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
    /// A number or a name. Null selects all ports.
    port: Value,
    /// The field of a Service port that a number refers to.
    number_field: &'static str,
}

impl Backend {
    fn new(referrer: &Value, service: &Value, port: &Value) -> Backend {
        let namespace = service
            .get("namespace")
            .unwrap_or(&referrer["metadata"]["namespace"]);
        Backend {
            namespace: namespace.text().to_owned(),
            name: service["name"].text().to_owned(),
            port: port.clone(),
            number_field: "port",
        }
    }

    /// A gateway's listeners are exempt from strict mTLS.
    fn resolve(&self, services: &[Value]) -> Vec<CalledPort> {
        let found = services.iter().find(|it| {
            it["metadata"]["name"] == self.name && it["metadata"]["namespace"] == self.namespace
        });
        let Some(service) = found.filter(|it| it["spec"]["selector"][GATEWAY_LABEL].is_null())
        else {
            return Vec::new();
        };
        let ports = service["spec"]["ports"].items().filter(|it| {
            self.port.is_null() || it[self.number_field] == self.port || it["name"] == self.port
        });
        let called = |port: &Value| {
            CalledPort::new(
                &service["metadata"],
                port["port"].as_u64()?,
                "by a load balancer",
            )
        };
        ports.filter_map(called).collect()
    }
}

/// Returns the called ports, and the error if a kind could not be listed.
pub(super) async fn called_ports(
    kubernetes: &Kubernetes,
    services: &[Value],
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
            backends.push(Backend::new(&binding, service, &service["port"]));
        }
    }
    let classes = list("networking.k8s.io/v1", "ingressclasses").await;
    for ingress in list("networking.k8s.io/v1", "ingresses").await {
        backends.extend(ingress_backends(&ingress, &classes));
    }
    for resource in ["httproutes", "grpcroutes"] {
        let routes = list("gateway.networking.k8s.io/v1", resource).await;
        backends.extend(routes.iter().flat_map(route_backends));
    }
    let routes = list("route.openshift.io/v1", "routes").await;
    backends.extend(routes.iter().flat_map(openshift_backends));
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
fn endpoint_groups(service: &Value) -> Vec<Backend> {
    let metadata = &service["metadata"];
    let status = metadata["annotations"]["cloud.google.com/neg-status"].text();
    let status: Value = serde_json::from_str(status).unwrap_or_default();
    let groups = status["network_endpoint_groups"]
        .as_object()
        .into_iter()
        .flatten();
    let ports = groups.filter_map(|(port, _)| port.parse::<u16>().ok());
    ports
        .map(|port| Backend::new(service, metadata, &json!(port)))
        .collect()
}

fn ingress_backends(ingress: &Value, classes: &[Value]) -> Vec<Backend> {
    let spec = &ingress["spec"];
    let annotated = &ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"];
    let class_name = spec.get("ingressClassName").unwrap_or(annotated);
    let class = classes.iter().find(|it| {
        let default = &it["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"];
        it["metadata"]["name"] == *class_name || (class_name.is_null() && default == "true")
    });
    // Azure's annotation has the name of the controller.
    let controller = class.map_or(class_name, |it| &it["spec"]["controller"]);
    if !UNMESHED_CONTROLLERS.contains(&controller.text()) {
        return Vec::new();
    }
    let paths = spec["rules"]
        .items()
        .flat_map(|rule| rule["http"]["paths"].items());
    let backends = paths
        .map(|path| &path["backend"])
        .chain([&spec["defaultBackend"]]);
    let backends = backends.filter_map(|backend| {
        let service = backend.get("service")?;
        let port = service["port"]
            .get("number")
            .or(service["port"].get("name"))?;
        Some(Backend::new(ingress, service, port))
    });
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
        .map(|it| Backend::new(route, it, &it["port"]))
        .collect()
}

fn openshift_backends(route: &Value) -> Vec<Backend> {
    let spec = &route["spec"];
    let services = spec["alternateBackends"].items().chain([&spec["to"]]);
    let backends = services.map(|service| Backend {
        number_field: "targetPort",
        ..Backend::new(route, service, &spec["port"]["targetPort"])
    });
    backends.collect()
}
