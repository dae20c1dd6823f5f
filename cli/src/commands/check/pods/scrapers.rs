//! Finds the ports that Prometheus scrapes and the mesh closes.

mod prediction;

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{IntOrString, ObjectExt, Pod, Service, ServicePort};
use cli_core::kubernetes::{Kubernetes, pod, service};
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use crate::commands::check::plaintext::{is_skipped, strict_ports};
use crate::commands::check::{CheckId, Finding};
use crate::selectors::PodSelectors;
use xds_api::network_policy::selects;
use xds_api::ports;

const ID: CheckId = CheckId::ScrapePortsOpen;
/// The API of the Prometheus Operator.
const MONITORING: &str = "/apis/monitoring.coreos.com/v1";
/// The sidecar's own metrics port, which accepts plaintext in every mode.
const SIDECAR_METRICS_PORT: u32 = ports::PROXY_METRICS as u32;

/// What Prometheus requests from a pod.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ScrapeTarget {
    port: u32,
    path: String,
}

impl ScrapeTarget {
    fn new(port: u32, path: Option<&str>) -> Self {
        let path = path.unwrap_or("/metrics").to_owned();
        Self { port, path }
    }
}

/// The objects that declare scrape targets, besides the pods themselves.
#[derive(Default)]
struct ScrapeSources {
    services: Vec<Service>,
    pod_monitors: Vec<Value>,
    service_monitors: Vec<Value>,
}

impl ScrapeSources {
    fn service_selectors(&self) -> PodSelectors<'_, Service> {
        PodSelectors::new(&self.services, |service| {
            let selector = service.spec.as_ref()?.selector.clone()?;
            (!selector.is_empty()).then(|| (service.namespace(), selector))
        })
    }
}

/// Checks the `meshed` pods. `only` is their namespace, if they are limited to one.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    meshed: &[&Pod],
    only: Option<&str>,
) -> Outcome<Finding> {
    // A monitor may select targets in other namespaces, so only a cluster-wide list is complete.
    let pod_monitors = kubernetes.list(&format!("{MONITORING}/podmonitors")).await;
    let service_monitors = format!("{MONITORING}/servicemonitors");
    let service_monitors = kubernetes.list(&service_monitors).await;
    let is_partial = pod_monitors.is_err() || service_monitors.is_err();
    let sources = ScrapeSources {
        services: kubernetes.list_in(only).await?,
        pod_monitors: pod_monitors.unwrap_or_default(),
        service_monitors: service_monitors.unwrap_or_default(),
    };
    let services = sources.service_selectors();
    let mut targets = Vec::new();
    for pod in meshed {
        let mut found = scrape_targets(pod, &sources, &services);
        found.retain(|it| it.port != SIDECAR_METRICS_PORT && !is_skipped(pod, it.port));
        targets.extend(found.into_iter().map(|target| (*pod, target)));
    }
    let gap = is_partial.then_some("cannot list PodMonitors and ServiceMonitors");
    if !targets.is_empty() {
        let scrapers = prediction::find_scrapers(kubernetes).await;
        if !scrapers.is_empty() {
            let predicted = prediction::finding(cluster, &scrapers, &targets).await?;
            return Ok(predicted.unknown_if(gap));
        }
    }

    // Only strict mTLS is certain to stop a scraper that is not known.
    let ports = targets.iter().map(|(pod, target)| api::NamedPort {
        namespace: pod.namespace().to_owned(),
        name: pod.name().to_owned(),
        port: target.port,
    });
    Ok(
        match strict_ports(cluster, &[], &Vec::from_iter(ports)).await {
            Ok(strict) if strict.any_strict => evaluate(&strict.workload_ports).unknown_if(gap),
            Ok(_) => evaluate(&[]),
            Err(status) => Finding::from_status(ID, &status),
        },
    )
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
         mode: Permissive}`, and leave the port out of any `RequireMTLS` policy; under default \
         deny, also allow the scrapes (see docs/guides/mesh-wide-policies.md)",
    )
    .or_warning()
}

fn scrape_targets(
    pod: &Pod,
    sources: &ScrapeSources,
    services: &PodSelectors<'_, Service>,
) -> BTreeSet<ScrapeTarget> {
    let declared = pod::app_containers(pod).flat_map(pod::declared_ports);
    let mut ports = BTreeSet::from_iter(annotated_targets(pod, declared));
    for monitor in monitors_of(pod, &sources.pod_monitors) {
        for endpoint in monitor["spec"]["podMetricsEndpoints"].items() {
            let fields = ["port", "portNumber", "targetPort"].into_iter();
            let found = fields.filter_map(|field| resolve(pod, &endpoint[field]));
            ports.extend(found.map(|port| ScrapeTarget::new(port, endpoint["path"].as_str())));
        }
    }
    let labels = pod.metadata.labels.clone().unwrap_or_default();
    for service in services.matching(pod.namespace(), &labels) {
        let target = |port: &ServicePort| pod::resolve_port(pod, port.target_port.as_ref()?);
        ports.extend(annotated_targets(
            service,
            service::ports(service).filter_map(target),
        ));
        for monitor in monitors_of(service, &sources.service_monitors) {
            for endpoint in monitor["spec"]["endpoints"].items() {
                let name = endpoint["port"].as_str();
                let is_named = |port: &&ServicePort| name.is_some() && port.name.as_deref() == name;
                let found = match service::ports(service).find(is_named) {
                    Some(port) => target(port),
                    None => resolve(pod, &endpoint["targetPort"]),
                };
                ports.extend(found.map(|port| ScrapeTarget::new(port, endpoint["path"].as_str())));
            }
        }
    }
    ports
}

/// Applies the `prometheus.io` annotations. Without a port, all `declared` ports are scraped.
fn annotated_targets(
    object: &impl ObjectExt,
    declared: impl Iterator<Item = u32>,
) -> Vec<ScrapeTarget> {
    if object.annotation("prometheus.io/scrape") != Some("true") {
        return Vec::new();
    }
    let target = |port| ScrapeTarget::new(port, object.annotation("prometheus.io/path"));
    match object.annotation("prometheus.io/port") {
        Some(port) => port.parse::<u32>().into_iter().map(target).collect(),
        None => declared.map(target).collect(),
    }
}

fn monitors_of<'a>(
    target: &'a impl ObjectExt,
    monitors: &'a [Value],
) -> impl Iterator<Item = &'a Value> {
    monitors.iter().filter(move |monitor| {
        let namespaces = &monitor["spec"]["namespaceSelector"];
        let covers = match namespaces["matchNames"].as_array() {
            _ if namespaces["any"] == true => true,
            Some(names) if !names.is_empty() => names.iter().any(|it| it == target.namespace()),
            _ => monitor["metadata"]["namespace"] == target.namespace(),
        };
        covers && selects(&monitor["spec"]["selector"], &target.labels_json())
    })
}

/// Resolves a monitor's port number, or its name of a container port.
fn resolve(pod: &Pod, port: &Value) -> Option<u32> {
    pod::resolve_port(pod, &IntOrString::deserialize(port).ok()?)
}

#[cfg(test)]
mod tests;
