//! Finds the backends of GKE's Ingress whose health check depends on a rewritten readiness probe.
//!
//! GKE takes the path and the `Host` header from an HTTP readiness probe on the serving port. A
//! BackendConfig can override the path, which is otherwise `/`.

use std::collections::BTreeSet;

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{
    Ingress, IntOrString, ObjectExt, Pod, Service, ServicePort, find_named,
};
use cli_core::kubernetes::{Kubernetes, path, pod, service};
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::Value;

use super::{CheckId, Finding};

const GKE_API: &str = "/apis/cloud.google.com/v1";
/// The annotations that name a Service's BackendConfigs, in order of precedence.
const CONFIG_ANNOTATIONS: [&str; 2] = [
    "cloud.google.com/backend-config",
    "beta.cloud.google.com/backend-config",
];
/// The annotations that map a Service's port names to protocols.
const PROTOCOL_ANNOTATIONS: [&str; 2] = [
    "service.alpha.kubernetes.io/app-protocols",
    "cloud.google.com/app-protocols",
];

/// Returns `None` if the cluster has no Ingress of GKE's. `only` limits the check to a namespace.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    only: Option<&str>,
) -> Outcome<Option<Finding>> {
    if kubernetes.get(GKE_API).await?.is_none() {
        return Ok(None);
    }
    let mut ingresses = kubernetes.list_in::<Ingress>(only).await?;
    ingresses.retain(is_served_by_gke);
    if ingresses.is_empty() {
        return Ok(None);
    }
    let namespaces = ingresses.iter().map(Ingress::namespace);
    let mut offenders = BTreeSet::new();
    for namespace in namespaces.collect::<BTreeSet<_>>() {
        let scope = Some(namespace);
        let objects = NamespaceObjects {
            services: kubernetes.list_in(scope).await?,
            pods: kubernetes.list_in(scope).await?,
            configs: kubernetes
                .list(&path(GKE_API, scope, "backendconfigs"))
                .await?,
        };
        let local = ingresses.iter().filter(|it| it.namespace() == namespace);
        for (name, port) in local.flat_map(service::ingress_backends) {
            let hidden = objects.hidden_setting(name, &port);
            offenders.extend(hidden.map(|it| format!("{namespace}/{name} ({it})")));
        }
    }
    Ok(Some(Finding::from_offenders(
        CheckId::GkeHealthChecks,
        &Vec::from_iter(offenders),
        "no health check of GKE's Ingress depends on a rewritten probe",
        "GKE cannot read a rewritten readiness probe, so a new health check lacks its path and host; \
         set the path as `healthCheck.requestPath` in a BackendConfig, or keep both with the pod \
         annotation `config.maille.dev/rewrite-readiness-probes: disabled`, once mTLS settings and \
         policies admit plaintext probes on every probed port (see docs/reference/injection.md)",
    )))
}

fn is_served_by_gke(ingress: &Ingress) -> bool {
    match ingress.annotation("kubernetes.io/ingress.class") {
        Some(class) => matches!(class, "gce" | "gce-internal" | "gce-regional-external"),
        None => ingress
            .spec
            .iter()
            .all(|it| it.ingress_class_name.is_none()),
    }
}

/// The objects of one namespace from which GKE derives health checks.
struct NamespaceObjects {
    services: Vec<Service>,
    pods: Vec<Pod>,
    configs: Vec<Value>,
}

impl NamespaceObjects {
    /// Returns the host or path that GKE would use if the backend's probes were not rewritten.
    fn hidden_setting(&self, name: &str, port: &IntOrString) -> Option<String> {
        let service = find_named(&self.services, name)?;
        let port = service::ports(service).find(|it| service::is_port(it, port))?;
        let config = self.config(service, port).unwrap_or(&Value::Null);
        let has_path = config["spec"]["healthCheck"]["requestPath"].is_string();
        let protocols = PROTOCOL_ANNOTATIONS
            .iter()
            .find_map(|key| json_annotation(service, key));
        let port_name = port.name.as_deref().unwrap_or_default();
        let is_tls = protocols.is_some_and(|it| matches!(it[port_name].text(), "HTTPS" | "HTTP2"));
        let target = port.target_port.as_ref()?;
        let pods = self.pods.iter().filter(|it| pod::is_active(it));
        let mut pods = pods.filter(|it| service::selects(service, it));
        let probe = pods.find_map(|it| original_probe(it, target, is_tls))?;
        if let Some(host) = probe["httpHeaders"][0]["value"].as_str() {
            return Some(format!("Host: {host}"));
        }
        let path = probe["path"].as_str()?;
        (!has_path && path != "/").then(|| path.to_owned())
    }

    fn config(&self, service: &Service, port: &ServicePort) -> Option<&Value> {
        let names = CONFIG_ANNOTATIONS
            .iter()
            .find_map(|key| json_annotation(service, key))?;
        let by_name = names["ports"].get(port.name.as_deref().unwrap_or_default());
        let by_number = names["ports"].get(port.port.to_string());
        let name = by_name.or(by_number).unwrap_or(&names["default"]);
        self.configs
            .iter()
            .find(|it| it["metadata"]["name"] == *name)
    }
}

/// Returns the original `httpGet` of a rewritten readiness probe that GKE would use for `port`.
fn original_probe(pod: &Pod, port: &IntOrString, is_tls: bool) -> Option<Value> {
    let original = json_annotation(pod, "maille.dev/original")?;
    let port = pod::resolve_port(pod, port)?;
    pod::app_containers(pod).find_map(|container| {
        let probe = &original["probes"][&container.name]["readinessProbe"]["httpGet"];
        let probed = IntOrString::deserialize(&probe["port"]).ok()?;
        // GKE ignores a probe of an undeclared port, and one with other headers than `Host`.
        let is_usable = pod::resolve_port(pod, &probed) == Some(port)
            && (probe["scheme"] == "HTTPS") == is_tls
            && pod::declared_ports(container).any(|declared| declared == port)
            && probe["httpHeaders"].items().all(|it| it["name"] == "Host");
        is_usable.then(|| probe.clone())
    })
}

fn json_annotation(object: &impl ObjectExt, key: &str) -> Option<Value> {
    serde_json::from_str(object.annotation(key)?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::check::testing::typed;

    #[track_caller]
    fn check(probe: &Value, health_check: &Value, protocol: &str, expected: Option<&str>) {
        let original = json!({"probes": {"app": {"readinessProbe": {"httpGet": probe}}}});
        let annotations = json!({"maille.dev/original": original.to_string()});
        let pod = json!({
            "metadata": {"labels": {"app": "web"}, "annotations": annotations},
            "spec": {"containers": [{"name": "app", "ports": [{"containerPort": 8080}]}]},
        });
        let annotations = json!({
            "cloud.google.com/backend-config": r#"{"default": "web"}"#,
            "cloud.google.com/app-protocols": json!({"main": protocol}).to_string(),
        });
        let service = json!({
            "metadata": {"name": "web", "annotations": annotations},
            "spec": {"selector": {"app": "web"}, "ports": [{"name": "main", "targetPort": 8080}]},
        });
        let config = json!({"metadata": {"name": "web"}, "spec": {"healthCheck": health_check}});
        let objects = NamespaceObjects {
            services: vec![typed(&service)],
            pods: vec![typed(&pod)],
            configs: vec![config],
        };
        let port = IntOrString::String("main".to_owned());
        assert_eq!(objects.hidden_setting("web", &port).as_deref(), expected);
    }

    #[test]
    fn only_settings_that_gke_would_have_used_are_reported() {
        let (interval, path) = (
            json!({"checkIntervalSec": 5}),
            json!({"requestPath": "/up"}),
        );
        let mut probe = json!({"port": 8080, "path": "/up"});
        check(&probe, &interval, "HTTP", Some("/up"));
        check(&probe, &path, "HTTP", None);
        check(&json!({"port": 8080, "path": "/"}), &interval, "HTTP", None);
        check(&json!({"port": 81, "path": "/up"}), &interval, "HTTP", None);
        probe["scheme"] = json!("HTTPS");
        check(&probe, &interval, "HTTP", None);
        check(&probe, &interval, "HTTP2", Some("/up"));
        probe["httpHeaders"] = json!([{"name": "Host", "value": "shop"}]);
        check(&probe, &path, "HTTPS", Some("Host: shop"));
    }
}
