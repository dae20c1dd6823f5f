//! Checks that strict mTLS does not block the API server or clients outside the cluster, which
//! never have a sidecar.

mod load_balancers;

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{
    APIService, CustomResourceDefinition, ObjectExt, Pod, Service, ServicePort,
};
use cli_core::kubernetes::{Kubernetes, pod, service};
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use super::control_plane::WebhookConfiguration;
use super::{CheckId, Finding};

const WEBHOOKS: [&str; 2] = [
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
];
/// The Service port that the API server calls by default.
const DEFAULT_PORT: i32 = 443;
/// The pod annotation that holds the redirect arguments for the CNI plugin.
const REDIRECT_ANNOTATION: &str = "maille.dev/redirection";
/// The label of a gateway's pods.
const GATEWAY_LABEL: &str = "maille.dev/gateway";
/// The flag that lists the inbound ports that bypass the sidecar.
const SKIP_INBOUND_FLAG: &str = "--skip-inbound-ports=";
/// Ports of each kind in one `StrictPorts` call, which accepts 1,000 in total.
const PORTS_PER_CALL: usize = 500;

/// A Service port and its caller.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CalledPort {
    namespace: String,
    service: String,
    port: i32,
    caller: &'static str,
}

impl CalledPort {
    fn new(service: &Service, port: &ServicePort, caller: &'static str) -> CalledPort {
        CalledPort {
            namespace: service.namespace().to_owned(),
            service: service.name().to_owned(),
            port: port.port,
            caller,
        }
    }

    fn by_api_server(namespace: String, service: String, port: Option<i32>) -> CalledPort {
        CalledPort {
            namespace,
            service,
            port: port.unwrap_or(DEFAULT_PORT),
            caller: "by the API server",
        }
    }

    fn target(&self) -> api::NamedPort {
        api::NamedPort {
            namespace: self.namespace.clone(),
            name: self.service.clone(),
            port: u32::try_from(self.port).unwrap_or_default(),
        }
    }
}

pub(super) async fn finding(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    only: Option<&str>,
) -> Outcome<Finding> {
    // Query this first, because the list of a cluster's CRDs can be many megabytes.
    match strict_ports(cluster, &[], &[]).await {
        Ok(strict) if strict.any_strict => {}
        Ok(_) => return Ok(evaluate(&[])),
        Err(status) => return Ok(Finding::from_status(CheckId::PlaintextAllowed, &status)),
    }
    let mut calls = BTreeSet::new();
    for path in WEBHOOKS {
        let configurations = kubernetes.list_as(path).await?;
        calls.extend(configurations.into_iter().flat_map(webhook_ports));
    }
    let kinds = kubernetes.list_in(None).await?;
    calls.extend(kinds.into_iter().filter_map(conversion_port));
    let apis = kubernetes.list_in(None).await?;
    calls.extend(apis.into_iter().filter_map(aggregated_port));
    let services = kubernetes.list_in::<Service>(None).await?;
    calls.extend(services.iter().flat_map(external_ports));
    let (balanced, gap) = load_balancers::called_ports(kubernetes, &services).await;
    calls.extend(balanced);
    calls.retain(|call| only.is_none_or(|only| call.namespace == only));
    let ports: Vec<api::NamedPort> = calls.iter().map(CalledPort::target).collect();
    let strict = match strict_ports(cluster, &ports, &[]).await {
        Ok(strict) => strict.service_ports,
        Err(status) => return Ok(Finding::from_status(CheckId::PlaintextAllowed, &status)),
    };
    let mut rejected = Vec::new();
    for (call, target) in calls.iter().zip(&ports) {
        let found = strict
            .iter()
            .find(|one| one.service.as_ref() == Some(target));
        let Some(endpoint) = found.and_then(|one| one.workload.as_ref()) else {
            continue;
        };
        let pod = format!(
            "/api/v1/namespaces/{}/pods/{}",
            call.namespace, endpoint.name
        );
        let pod = kubernetes.get_as::<Pod>(&pod).await?.unwrap_or_default();
        if !is_skipped(&pod, endpoint.port) {
            rejected.push(format!(
                "{}/{} (pod port {}, called {})",
                call.namespace, call.service, endpoint.port, call.caller
            ));
        }
    }
    Ok(evaluate(&rejected).unknown_if(gap.as_deref()))
}

/// Asks the controllers which of these ports of Services and workloads reject plaintext.
pub(super) async fn strict_ports(
    cluster: &Cluster,
    services: &[api::NamedPort],
    workloads: &[api::NamedPort],
) -> Result<api::StrictPortsResponse, Status> {
    let mut merged = api::StrictPortsResponse::default();
    let mut services = services.chunks(PORTS_PER_CALL);
    let mut workloads = workloads.chunks(PORTS_PER_CALL);
    for _ in 0..services.len().max(workloads.len()).max(1) {
        let request = api::StrictPortsRequest {
            service_ports: services.next().unwrap_or_default().to_vec(),
            workload_ports: workloads.next().unwrap_or_default().to_vec(),
        };
        let response = cluster.call(async |mut client| client.strict_ports(request.clone()).await);
        let response = response.await?.into_inner();
        merged.any_strict = response.any_strict;
        merged.service_ports.extend(response.service_ports);
        merged.workload_ports.extend(response.workload_ports);
    }
    Ok(merged)
}

fn evaluate(rejected: &[String]) -> Finding {
    Finding::from_offenders(
        CheckId::PlaintextAllowed,
        rejected,
        "strict mTLS does not block the API server, an exposed Service or a known load balancer",
        "strict mTLS rejects these clients because they have no sidecar, even if they use their own TLS; add an override for the port to `spec.mtls.overrides` in MeshSettings: `{namespace: NAMESPACE, ports: [PORT], mode: Permissive}`, and leave it out of any `RequireMTLS` policy (see docs/guides/strict-mtls.md)",
    )
    .or_warning()
}

fn webhook_ports(configuration: WebhookConfiguration) -> impl Iterator<Item = CalledPort> {
    let webhooks = configuration.webhooks.into_iter();
    let services = webhooks.filter_map(|webhook| webhook.client_config.service);
    services.map(|it| CalledPort::by_api_server(it.namespace, it.name, it.port))
}

fn conversion_port(kind: CustomResourceDefinition) -> Option<CalledPort> {
    let called = kind.spec.conversion?.webhook?.client_config?.service?;
    Some(CalledPort::by_api_server(
        called.namespace,
        called.name,
        called.port,
    ))
}

fn aggregated_port(api: APIService) -> Option<CalledPort> {
    let called = api.spec?.service?;
    Some(CalledPort::by_api_server(
        called.namespace?,
        called.name?,
        called.port,
    ))
}

/// Returns the ports of a Service with a load balancer, node ports or external IPs.
fn external_ports(service: &Service) -> Vec<CalledPort> {
    let is_exposed = service.spec.as_ref().is_some_and(|spec| {
        matches!(spec.type_.as_deref(), Some("LoadBalancer" | "NodePort"))
            || spec
                .external_ips
                .as_ref()
                .is_some_and(|ips| !ips.is_empty())
    });
    if !is_exposed || is_gateway(service) {
        return Vec::new();
    }
    let calls = service::ports(service).map(|port| CalledPort::new(service, port, "from outside"));
    calls.collect()
}

/// A gateway's listeners are exempt from strict mTLS.
fn is_gateway(service: &Service) -> bool {
    service::selected_label(service, GATEWAY_LABEL).is_some()
}

/// Returns whether a port bypasses the sidecar. The injector has already merged all the sources of
/// this setting into the redirect arguments.
pub(super) fn is_skipped(pod: &Pod, port: u32) -> bool {
    let cni_annotation = pod.annotation(REDIRECT_ANNOTATION);
    let arguments = pod::init_containers(pod).flat_map(|one| &one.args);
    let arguments = arguments.flatten().map(String::as_str);
    let arguments = arguments.chain(cni_annotation.unwrap_or_default().split(' '));
    let covers = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let bounds = (first.parse::<u32>(), last.parse::<u32>());
        matches!(bounds, (Ok(first), Ok(last)) if (first..=last).contains(&port))
    };
    let skipped = arguments.filter_map(|one| one.strip_prefix(SKIP_INBOUND_FLAG));
    // The node daemon keeps the arguments of its pods.
    let annotated = pod.annotation("config.maille.dev/skip-inbound-ports");
    let mut skipped = skipped.chain(annotated.filter(|_| pod::enrolment(pod).is_some()));
    skipped.any(|ranges| ranges.split(',').any(covers))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::commands::check::testing::typed;

    #[test]
    fn finds_ports_called_by_the_api_server_and_external_clients() {
        let check = |found: Vec<CalledPort>, expected: &[(&str, i32)]| {
            let found = found.iter().map(|one| (one.service.as_str(), one.port));
            assert_eq!(found.collect::<Vec<_>>(), expected);
        };
        let service = |name: &str| json!({"namespace": "shop", "name": name, "path": "/x"});
        let mut other = service("b");
        other["port"] = json!(9443);
        let client = |service: Value| json!({"clientConfig": {"service": service}});
        let webhooks = json!({"webhooks": [
            client(service("a")), client(other), {"clientConfig": {"url": "https://example.com"}},
        ]});
        check(
            webhook_ports(typed(&webhooks)).collect(),
            &[("a", 443), ("b", 9443)],
        );
        let conversion = json!({"strategy": "Webhook", "webhook": client(service("a"))});
        let kind = json!({"spec": {"conversion": conversion}});
        check(Vec::from_iter(conversion_port(typed(&kind))), &[("a", 443)]);
        let plain = json!({"spec": {"conversion": {"strategy": "None"}}});
        check(Vec::from_iter(conversion_port(typed(&plain))), &[]);
        let aggregated = json!({"spec": {"group": "metrics.k8s.io", "service": service("a")}});
        check(
            Vec::from_iter(aggregated_port(typed(&aggregated))),
            &[("a", 443)],
        );
        let local = json!({"spec": {"group": "apps"}});
        check(Vec::from_iter(aggregated_port(typed(&local))), &[]);

        let external_ports = |service: &Value| external_ports(&typed(service));
        let with_type = |kind: &str| json!({"metadata": service("a"), "spec": {"type": kind, "ports": [{"port": 80, "nodePort": 30080}]}});
        check(external_ports(&with_type("LoadBalancer")), &[("a", 80)]);
        check(external_ports(&with_type("NodePort")), &[("a", 80)]);
        check(external_ports(&with_type("ClusterIP")), &[]);
        let mut external = with_type("ClusterIP");
        external["spec"]["externalIPs"] = json!(["192.0.2.1"]);
        check(external_ports(&external), &[("a", 80)]);
        let mut gateway = with_type("LoadBalancer");
        gateway["spec"]["selector"] = json!({GATEWAY_LABEL: "edge-maille"});
        check(external_ports(&gateway), &[]);
    }

    #[test]
    fn skipped_inbound_ports_bypass_the_sidecar() {
        let check = |skipped: &str, expected: bool| {
            let arguments = ["--mode=pod", "--proxy-uid=2740", skipped];
            let redirects =
                json!([{"name": "maille-proxy"}, {"name": "maille-init", "args": arguments}]);
            let by_pod = json!({"spec": {"initContainers": redirects}});
            let cni_annotation =
                json!({"metadata": {"annotations": {REDIRECT_ANNOTATION: arguments.join(" ")}}});
            for pod in [by_pod, cni_annotation] {
                assert_eq!(is_skipped(&typed(&pod), 8443), expected, "{pod}");
            }
        };
        check("--skip-inbound-ports=22,8443", true);
        check("--skip-inbound-ports=8000-9000", true);
        check("--skip-inbound-ports=22,80-90", false);
        check("--skip-outbound-ports=8443", false);
    }

    #[test]
    fn blocked_port_is_a_warning_with_a_remedy() {
        assert!(!evaluate(&[]).is_warning());
        let finding = evaluate(&["shop/web (pod port 8443, called from outside)".to_owned()]);
        assert!(finding.passed() && finding.is_warning(), "{finding:?}");
        assert!(finding.detail.contains("mode: Permissive"), "{finding:?}");
    }
}
