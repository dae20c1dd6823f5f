//! A workload's distributed tracing settings, with the resource attributes that name its spans.

use std::collections::BTreeMap;

use crate::names::ServicePortRef;
use controller_model::kinds::TracingSettings;
use controller_model::{Mesh, Name};

/// The resource attribute that all replicas of an application share.
pub(crate) const SERVICE_NAME: &str = "service.name";
/// The labels that name the application of a workload without an owner, in order of precedence.
const NAME_LABELS: [&str; 2] = ["app.kubernetes.io/name", "app"];
/// The owners for which OpenTelemetry defines the attribute `k8s.<kind>.name`.
const OWNER_KINDS: [&str; 5] = [
    "DaemonSet",
    "Deployment",
    "Job",
    "ReplicaSet",
    "StatefulSet",
];

/// The tracing settings of one workload.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WorkloadTracing {
    pub(crate) collector: ServicePortRef,
    pub(crate) sampled_per_million: u32,
    /// The OpenTelemetry resource attributes.
    pub(crate) resource: BTreeMap<String, String>,
    /// Whether only native proxies support these settings.
    pub(crate) is_native_only: bool,
    /// The path for OTLP/HTTP.
    pub(crate) http_path: Option<String>,
    /// The host of an external collector, with its port unless that is the scheme's.
    pub(crate) authority: Option<String>,
    pub(crate) headers_id: Option<String>,
}

impl WorkloadTracing {
    /// Returns a workload's settings, or `None` if tracing is off.
    pub(crate) fn new(mesh: &Mesh, workload: &Name) -> Option<Self> {
        let (settings, collector) = (settings(mesh)?, collector(mesh)?);
        let secret = settings.headers_secret();
        let secret = secret.and_then(|name| mesh.secrets().get(&name));
        Some(Self {
            authority: mesh.external_authority(&collector.service, collector.port),
            collector,
            sampled_per_million: settings.sampling.per_million(),
            resource: resource(mesh, workload),
            is_native_only: settings.native_only_field().is_some(),
            http_path: settings.http_path().map(str::to_owned),
            headers_id: secret.and_then(|entry| entry.object.spec.headers_id()),
        })
    }
}

/// Returns the collector's port, which may not exist, or `None` if tracing is off.
pub(crate) fn collector(mesh: &Mesh) -> Option<ServicePortRef> {
    let collector = &settings(mesh)?.collector;
    Some(ServicePortRef {
        service: collector.service(),
        port: collector.port,
    })
}

fn settings(mesh: &Mesh) -> Option<&TracingSettings> {
    mesh.settings()?.object.spec.tracing.as_ref()
}

fn resource(mesh: &Mesh, workload: &Name) -> BTreeMap<String, String> {
    let mut resource = BTreeMap::new();
    let mut set = |key: &str, value: &str| {
        if !value.is_empty() {
            resource.insert(key.to_owned(), value.to_owned());
        }
    };
    let pod = mesh.instance(workload).filter(|instance| instance.is_pod());
    let owner = pod.and_then(|pod| pod.owner.as_ref());
    let labels = mesh.merged_labels(workload);
    let mut names = NAME_LABELS.iter().filter_map(|key| labels.get(*key));
    let label = names.find(|name| !name.is_empty());
    let name = owner.map(|owner| &owner.name).or(label);
    set(SERVICE_NAME, name.unwrap_or(&workload.name));
    set("service.namespace", &workload.namespace);
    set("service.instance.id", &workload.to_string());
    if let Some(pod) = pod {
        set("k8s.namespace.name", &workload.namespace);
        set("k8s.pod.name", &workload.name);
        set("k8s.node.name", &pod.node);
    }
    if let Some(owner) = owner.filter(|owner| OWNER_KINDS.contains(&owner.kind.as_str())) {
        let key = format!("k8s.{}.name", owner.kind.to_lowercase());
        set(&key, &owner.name);
    }
    resource
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::testing::observe::{shop, user_settings};
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Instance, Owner};

    const COLLECTOR: &str = "collector: {name: otel, namespace: shop, port: 4317}";

    /// Applies `command`, and checks a workload's attributes, written as `key=value` in order.
    fn check_resource(command: Command, namespace: &str, expected: &[&str]) {
        let mut log = TestLog::new();
        log.run(command).into_result().unwrap();
        let found = resource(log.state.mesh(), &Name::new(namespace, "web-1"));
        let found = found.iter().map(|(key, value)| format!("{key}={value}"));
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn pod_is_named_after_its_owner() {
        let mut observed = shop(1);
        observed.pods[0].owner = Some(Owner::new("Deployment", "store").into());
        observed.pods[0].node = "n1".to_owned();
        let expected = [
            "k8s.deployment.name=store",
            "k8s.namespace.name=shop",
            "k8s.node.name=n1",
            "k8s.pod.name=web-1",
            "service.instance.id=shop/web-1",
            "service.name=store",
            "service.namespace=shop",
        ];
        check_resource(Command::Observe(observed), "shop", &expected);
    }

    #[test]
    fn host_is_named_after_its_labels() {
        let check = |labels: &[(&str, &str)], name: &str| {
            let labels = labels.iter();
            let labels = labels.map(|&(key, value)| (key.to_owned(), value.to_owned()));
            let host = Instance {
                labels: labels.collect(),
                ..instance("web-1", 1)
            };
            let name = format!("service.name={name}");
            let expected = [
                "service.instance.id=default/web-1",
                name.as_str(),
                "service.namespace=default",
            ];
            check_resource(Command::Register(host), "default", &expected);
        };
        check(&[("app", "a"), ("app.kubernetes.io/name", "b")], "b");
        check(&[("app", "a")], "a");
        check(&[("tier", "a")], "web-1");
    }

    #[test]
    fn sampling_is_converted_to_parts_per_million() {
        let check = |sampling: &str, expected: u32| {
            let mut log = TestLog::new();
            let spec = format!("{{tracing: {{{COLLECTOR}{sampling}}}}}");
            log.run(user_settings(&spec)).into_result().unwrap();
            let found = WorkloadTracing::new(log.state.mesh(), &Name::new("shop", "web-1"));
            assert_eq!(found.unwrap().sampled_per_million, expected, "{sampling}");
        };
        check("", 10_000);
        check(", sampling: {percent: 0}", 0);
        check(", sampling: {percent: 100}", 1_000_000);
        check(
            ", sampling: {fraction: {numerator: 1, denominator: 1000}}",
            1_000,
        );
    }

    #[test]
    fn collector_is_a_service_port() {
        let mut log = TestLog::new();
        let settings = user_settings(&format!("{{tracing: {{{COLLECTOR}}}}}"));
        log.run(settings).into_result().unwrap();
        let found = collector(log.state.mesh()).unwrap();
        assert_eq!(found.to_string(), "shop/otel:4317");
    }
}
