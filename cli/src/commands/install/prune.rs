//! What an earlier installation has brought and the present values do not. `kubectl apply` leaves it where it is: a load balancer stays open, a webhook goes
//! on refusing pods.

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::args::ClusterReach;
use crate::chart::{Chart, Manifest, plural};
use crate::failure::Outcome;
use crate::kubernetes::Kubernetes;

use super::identified;

/// What `maille install` has brought. Helm takes its own away itself.
const OURS: &str = "labelSelector=app.kubernetes.io%2Fpart-of%3Dmaille%2Capp.kubernetes.io%2Finstance%3Dmaille%2Capp.kubernetes.io%2Fmanaged-by%21%3DHelm";

/// Everything of ours that the cluster has and that is not among `installed`.
pub(super) async fn find(
    kubernetes: &Kubernetes,
    namespace: &str,
    installed: &[Manifest],
) -> Outcome<Vec<Manifest>> {
    let kinds = Chart::control_plane().installable();
    let lists = kinds.into_iter().map(async |(version, kind)| {
        let root = if version.contains('/') { "apis" } else { "api" };
        let path = format!("/{root}/{version}/{}?{OURS}", plural(kind));
        let mut found = kubernetes.list(&path).await?;
        for object in &mut found {
            object["apiVersion"] = json!(version);
            object["kind"] = json!(kind);
        }
        Ok(found)
    });
    let found: Outcome<Vec<Vec<Value>>> = join_all(lists).await.into_iter().collect();
    let left = left(found?.concat(), namespace, installed);
    left.into_iter().map(Manifest::new).collect()
}

/// Those that nobody wants. What stands in another namespace is another installation's.
fn left(found: Vec<Value>, namespace: &str, installed: &[Manifest]) -> Vec<Value> {
    let installed = installed.iter().map(|one| identified(&one.object));
    let installed: Vec<Value> = installed.collect();
    let mut left = found;
    left.retain(|object| {
        let place = object["metadata"]["namespace"].as_str();
        place.is_none_or(|place| place == namespace) && !installed.contains(&identified(object))
    });
    left
}

/// The command that takes them away, from the cluster that was asked: kubectl's own context may be another.
pub(super) fn removal(left: &[Manifest], reach: &ClusterReach) -> String {
    let mut command = match &reach.kubeconfig {
        Some(file) => format!("KUBECONFIG={} kubectl", file.display()),
        None => "kubectl".to_owned(),
    };
    if let Some(context) = &reach.context {
        command.push_str(&format!(" --context {context}"));
    }
    command.push_str(&format!(" delete -n {}", reach.control_plane_namespace));
    for manifest in left {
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
    fn what_is_switched_off_is_left_and_named_in_the_command_that_takes_it_away() {
        let all = render(json!({"hosts": {"service": "LoadBalancer"}}));
        let mut found: Vec<Value> = all.into_iter().map(|one| one.object).collect();
        let mut other = found[0].clone();
        other["metadata"]["namespace"] = json!("other");
        found.push(other);
        let left = left(
            found,
            SYSTEM,
            &render(json!({"injector": {"enabled": false}})),
        );
        let left: Vec<Manifest> = left
            .into_iter()
            .map(|one| Manifest::new(one).unwrap())
            .collect();
        let mut reach = ClusterReach {
            context: None,
            kubeconfig: None,
            control_plane_namespace: SYSTEM.to_owned(),
            is_meant: false,
        };
        assert_eq!(
            removal(&left, &reach),
            "kubectl delete -n maille-system services/maille-hosts mutatingwebhookconfigurations.admissionregistration.k8s.io/maille-injector"
        );
        (reach.context, reach.kubeconfig) = (Some("prod".to_owned()), Some("a/b".into()));
        let elsewhere = removal(&left, &reach);
        let expected = "KUBECONFIG=a/b kubectl --context prod delete -n maille-system services/";
        assert!(elsewhere.starts_with(expected), "{elsewhere}");
    }

    #[test]
    fn every_kind_that_an_installation_may_have_is_looked_for() {
        let kinds = Chart::control_plane().installable();
        let more = json!({"podMonitor": {"enabled": true}, "networkPolicy": {"enabled": true}});
        for manifest in render(more) {
            let version = manifest.object["apiVersion"].as_str().unwrap();
            assert!(kinds.contains(&(version, manifest.kind())), "{manifest:?}");
        }
        assert!(!kinds.contains(&("v1", "Pod")), "that is Helm's test");
    }
}
