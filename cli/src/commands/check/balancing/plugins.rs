//! Finds the installations of Cilium and Calico, in any namespace.

use cli_core::failure::{Exit, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{ConfigMap, Container, DaemonSet, ObjectExt};
use serde_json::Value;

const CALICO_API: &str = "crd.projectcalico.org/v1";
pub(super) const FELIX_CONTAINER: &str = "calico-node";

/// Returns the ConfigMaps of Cilium's agents. Outside `kube-system`, one counts only beside running
/// agents, because any tenant can create it.
pub(in crate::commands::check) async fn cilium_configs(
    kubernetes: &Kubernetes,
) -> Outcome<Vec<ConfigMap>> {
    let path = |namespace: &str| format!("/api/v1/namespaces/{namespace}/configmaps/cilium-config");
    if let Some(config) = kubernetes.get_as::<ConfigMap>(&path("kube-system")).await? {
        return Ok(vec![config]);
    }
    let mut configs = Vec::new();
    for set in daemon_sets(kubernetes, "cilium-agent").await? {
        configs.extend(
            kubernetes
                .get_as::<ConfigMap>(&path(set.namespace()))
                .await?,
        );
    }
    Ok(configs)
}

/// Returns the DaemonSets that run Calico's Felix.
pub(in crate::commands::check) async fn calico_agents(
    kubernetes: &Kubernetes,
) -> Outcome<Vec<DaemonSet>> {
    daemon_sets(kubernetes, FELIX_CONTAINER).await
}

/// Returns all FelixConfigurations, or the default one if the user may read only that.
pub(super) async fn felix_configurations(kubernetes: &Kubernetes) -> Outcome<Vec<Value>> {
    match kubernetes
        .list_if_served(CALICO_API, "felixconfigurations")
        .await
    {
        Err(failure) if failure.exit() == Exit::Denied => {
            let default = format!("/apis/{CALICO_API}/felixconfigurations/default");
            Ok(Vec::from_iter(kubernetes.get(&default).await?))
        }
        result => result,
    }
}

/// Lists the DaemonSets that have this container and select at least one node.
async fn daemon_sets(kubernetes: &Kubernetes, name: &str) -> Outcome<Vec<DaemonSet>> {
    let mut sets = kubernetes.list_in::<DaemonSet>(None).await?;
    sets.retain(|set| {
        let nodes = set.status.as_ref().map(|it| it.desired_number_scheduled);
        container(set, name).is_some() && nodes != Some(0)
    });
    Ok(sets)
}

pub(super) fn container<'a>(set: &'a DaemonSet, name: &str) -> Option<&'a Container> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    pod.containers.iter().find(|it| it.name == name)
}
