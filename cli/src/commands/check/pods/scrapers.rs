//! Finds the ports that Prometheus scrapes and strict mTLS closes.

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use crate::commands::check::plaintext::{is_skipped, strict_ports};
use crate::commands::check::{CheckId, Finding};
use xds_api::network_policy::{named_port, selects};
use xds_api::ports;

const ID: CheckId = CheckId::ScrapePortsOpen;
/// The API of the Prometheus Operator.
const MONITORING: &str = "/apis/monitoring.coreos.com/v1";
/// The sidecar's own metrics port, which accepts plaintext in every mode.
const SIDECAR_METRICS_PORT: u64 = ports::PROXY_METRICS as u64;

/// The objects that declare scrape targets, besides the pods themselves.
#[derive(Default)]
struct ScrapeSources {
    services: Vec<Value>,
    pod_monitors: Vec<Value>,
    service_monitors: Vec<Value>,
}

/// Checks the `meshed` pods. `services` is the path of the Services in their namespaces.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    meshed: &[&Value],
    services: &str,
) -> Outcome<Finding> {
    match strict_ports(cluster, &[], &[]).await {
        Ok(strict) if strict.any_strict => {}
        Ok(_) => return Ok(evaluate(&[])),
        Err(status) => return Ok(Finding::from_status(ID, &status)),
    }
    // A monitor may select targets in other namespaces, so only a cluster-wide list is complete.
    let pod_monitors = kubernetes.list(&format!("{MONITORING}/podmonitors")).await;
    let service_monitors = format!("{MONITORING}/servicemonitors");
    let service_monitors = kubernetes.list(&service_monitors).await;
    let is_partial = pod_monitors.is_err() || service_monitors.is_err();
    let sources = ScrapeSources {
        services: kubernetes.list(services).await?,
        pod_monitors: pod_monitors.unwrap_or_default(),
        service_monitors: service_monitors.unwrap_or_default(),
    };
    let mut scraped = Vec::new();
    for pod in meshed {
        let text = |key: &str| pod["metadata"][key].text().to_owned();
        let ports = scraped_ports(pod, &sources).into_iter();
        let ports = ports.filter(|port| *port != SIDECAR_METRICS_PORT && !is_skipped(pod, *port));
        scraped.extend(ports.map(|port| api::NamedPort {
            namespace: text("namespace"),
            name: text("name"),
            port: u32::try_from(port).unwrap_or_default(),
        }));
    }
    let gap = is_partial.then_some("cannot list PodMonitors and ServiceMonitors");
    Ok(match strict_ports(cluster, &[], &scraped).await {
        Ok(strict) => evaluate(&strict.workload_ports).unknown_if(gap),
        Err(status) => Finding::from_status(ID, &status),
    })
}

fn evaluate(closed: &[api::NamedPort]) -> Finding {
    let describe =
        |one: &api::NamedPort| format!("{}/{} (port {})", one.namespace, one.name, one.port);
    Finding::from_offenders(
        ID,
        &closed.iter().map(describe).collect::<Vec<_>>(),
        "strict mTLS closes no port that is marked for scraping",
        "strict mTLS rejects scrapes from a Prometheus without a sidecar; inject one, or add an \
         override to `spec.mtls.overrides` in MeshSettings: `{namespace: NAMESPACE, ports: [PORT], \
         mode: Permissive}`, and leave the port out of any `RequireMTLS` policy (see \
         docs/guides/strict-mtls.md)",
    )
    .or_warning()
}

fn scraped_ports(pod: &Value, sources: &ScrapeSources) -> BTreeSet<u64> {
    let mut ports = BTreeSet::new();
    let container_ports = pod["spec"]["containers"]
        .items()
        .flat_map(|one| one["ports"].items());
    let container_ports = container_ports.filter_map(|port| port["containerPort"].as_u64());
    ports.extend(annotated_ports(pod, container_ports));
    for monitor in monitors_of(pod, &sources.pod_monitors) {
        for endpoint in monitor["spec"]["podMetricsEndpoints"].items() {
            let fields = ["port", "portNumber", "targetPort"].into_iter();
            ports.extend(fields.filter_map(|field| resolve(pod, &endpoint[field])));
        }
    }
    let services = sources.services.iter();
    for service in services.filter(|service| is_endpoint(pod, service)) {
        let service_ports = || service["spec"]["ports"].items();
        let target = |port: &Value| resolve(pod, &port["targetPort"]);
        ports.extend(annotated_ports(service, service_ports().filter_map(target)));
        for monitor in monitors_of(service, &sources.service_monitors) {
            for endpoint in monitor["spec"]["endpoints"].items() {
                let name = &endpoint["port"];
                let port = service_ports().find(|port| name.is_string() && port["name"] == *name);
                ports.extend(target(port.unwrap_or(endpoint)));
            }
        }
    }
    ports
}

/// Applies the `prometheus.io` annotations. Without a port, all `declared` ports are scraped.
fn annotated_ports(object: &Value, declared: impl Iterator<Item = u64>) -> Vec<u64> {
    let annotations = &object["metadata"]["annotations"];
    if annotations["prometheus.io/scrape"] != "true" {
        return Vec::new();
    }
    match annotations["prometheus.io/port"].as_str() {
        Some(port) => port.parse::<u64>().into_iter().collect(),
        None => declared.collect(),
    }
}

fn monitors_of<'a>(target: &'a Value, monitors: &'a [Value]) -> impl Iterator<Item = &'a Value> {
    let metadata = &target["metadata"];
    monitors.iter().filter(move |monitor| {
        let namespaces = &monitor["spec"]["namespaceSelector"];
        let covers = match namespaces["matchNames"].as_array() {
            _ if namespaces["any"] == true => true,
            Some(names) if !names.is_empty() => names.contains(&metadata["namespace"]),
            _ => monitor["metadata"]["namespace"] == metadata["namespace"],
        };
        covers && selects(&monitor["spec"]["selector"], &metadata["labels"])
    })
}

fn is_endpoint(pod: &Value, service: &Value) -> bool {
    let metadata = &pod["metadata"];
    let matches = |(key, value): (&String, &Value)| metadata["labels"].get(key) == Some(value);
    let selector = service["spec"]["selector"].as_object();
    service["metadata"]["namespace"] == metadata["namespace"]
        && selector.is_some_and(|selector| !selector.is_empty() && selector.iter().all(matches))
}

/// Resolves a port number, or the name of a container port.
fn resolve(pod: &Value, port: &Value) -> Option<u64> {
    port.as_u64().or_else(|| named_port(pod, port.as_str()?))
}

#[cfg(test)]
mod tests;
