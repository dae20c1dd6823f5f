//! Finds resources to prune: those of an earlier installation that the current values omit.
//! `kubectl apply` keeps them, so a load balancer stays open, or a webhook keeps rejecting pods.

use cli_charts::{Chart, Manifest, plural};
use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::object_ref;

/// Selects the resources of `maille install`. Helm prunes its own.
const OWNED_SELECTOR: &str = "labelSelector=app.kubernetes.io%2Fpart-of%3Dmaille%2Capp.kubernetes.io%2Finstance%3Dmaille%2Capp.kubernetes.io%2Fmanaged-by%21%3DHelm";

/// Returns Maille's resources in the cluster that are not in `installed`.
pub(super) async fn find(
    kubernetes: &Kubernetes,
    namespace: &str,
    installed: &[Manifest],
) -> Outcome<Vec<Manifest>> {
    let kinds = Chart::control_plane().installable_kinds();
    let lists = kinds.into_iter().map(async |(version, kind)| {
        let root = if version.contains('/') { "apis" } else { "api" };
        let path = format!("/{root}/{version}/{}?{OWNED_SELECTOR}", plural(kind));
        let mut found = kubernetes.list(&path).await?;
        for object in &mut found {
            object["apiVersion"] = json!(version);
            object["kind"] = json!(kind);
        }
        Ok(found)
    });
    let found: Outcome<Vec<Vec<Value>>> = join_all(lists).await.into_iter().collect();
    let orphans = unwanted(found?.concat(), namespace, installed);
    orphans.into_iter().map(Manifest::new).collect()
}

/// Selects the objects to prune. Those in other namespaces belong to another installation.
fn unwanted(found: Vec<Value>, namespace: &str, installed: &[Manifest]) -> Vec<Value> {
    let installed = installed.iter().map(|one| object_ref(&one.object));
    let installed: Vec<Value> = installed.collect();
    let mut orphans = found;
    orphans.retain(|object| {
        let object_namespace = object["metadata"]["namespace"].as_str();
        object_namespace.is_none_or(|object_namespace| object_namespace == namespace)
            && !installed.contains(&object_ref(object))
    });
    orphans
}

/// Builds the delete command. It names the queried cluster, since kubectl's context may differ.
pub(super) fn delete_command(orphans: &[Manifest], target: &KubernetesArgs) -> String {
    let mut command = match &target.kubeconfig {
        Some(file) => format!("KUBECONFIG={} kubectl", file.display()),
        None => "kubectl".to_owned(),
    };
    if let Some(context) = &target.context {
        command.push_str(&format!(" --context {context}"));
    }
    command.push_str(&format!(" delete -n {}", target.control_plane_namespace));
    for manifest in orphans {
        let (group, resource) = manifest.resource();
        let dot = if group.is_empty() { "" } else { "." };
        let name = manifest.object["metadata"]["name"].as_str();
        let name = name.unwrap_or_default();
        command.push_str(&format!(" {resource}{dot}{group}/{name}"));
    }
    command
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SYSTEM: &str = "maille-system";

    fn render(values: Value) -> Vec<Manifest> {
        Chart::control_plane().render(&values, SYSTEM).unwrap()
    }

    #[test]
    fn disabled_resources_appear_in_the_delete_command() {
        let all = render(json!({"hosts": {"service": "LoadBalancer"}}));
        let mut found: Vec<Value> = all.into_iter().map(|one| one.object).collect();
        let mut other = found[0].clone();
        other["metadata"]["namespace"] = json!("other");
        found.push(other);
        let orphans = unwanted(
            found,
            SYSTEM,
            &render(json!({"injector": {"enabled": false}})),
        );
        let orphans: Vec<Manifest> = orphans
            .into_iter()
            .map(|one| Manifest::new(one).unwrap())
            .collect();
        let mut target = KubernetesArgs {
            context: None,
            kubeconfig: None,
            control_plane_namespace: SYSTEM.to_owned(),
            is_requested: false,
        };
        assert_eq!(
            delete_command(&orphans, &target),
            "kubectl delete -n maille-system services/maille-hosts mutatingwebhookconfigurations.admissionregistration.k8s.io/maille-injector"
        );
        (target.context, target.kubeconfig) = (Some("prod".to_owned()), Some("a/b".into()));
        let elsewhere = delete_command(&orphans, &target);
        let expected = "KUBECONFIG=a/b kubectl --context prod delete -n maille-system services/";
        assert!(elsewhere.starts_with(expected), "{elsewhere}");
    }

    #[test]
    fn every_installable_kind_is_searched() {
        let kinds = Chart::control_plane().installable_kinds();
        let more = json!({"podMonitor": {"enabled": true}, "prometheusRule": {"enabled": true}, "networkPolicy": {"enabled": true}});
        for manifest in render(more) {
            let version = manifest.object["apiVersion"].as_str().unwrap();
            assert!(kinds.contains(&(version, manifest.kind())), "{manifest:?}");
        }
        assert!(
            !kinds.contains(&("v1", "Pod")),
            "the only Pod is Helm's test hook"
        );
    }
}
