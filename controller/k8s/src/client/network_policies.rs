//! The cluster's NetworkPolicies, to find the pods that they would cut off.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use xds_api::network_policy::CutOff;
use xds_api::port_set::PortSet;

use super::cache::WatchCache;
use controller_core::util::supervise::Stage;
use controller_model::Mesh;
use controller_model::kinds::MtlsPort;

/// A cache of all NetworkPolicies. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NetworkPolicies(WatchCache<NetworkPolicy>);

impl NetworkPolicies {
    /// Watches until the stage stops.
    pub fn start(stage: &Stage, client: Client) -> Self {
        let key = |it: &NetworkPolicy| Some(format!("{}/{}", it.namespace()?, it.name_any()));
        Self(WatchCache::start(
            stage,
            client,
            watcher::Config::default(),
            key,
        ))
    }

    /// Returns why a pod would lose traffic in the mesh. `redirected` is `None` if its proxy knows
    /// only the mesh port.
    pub fn cut_off(
        &self,
        namespace: &str,
        pod: &Value,
        redirected: Option<&PortSet>,
        mesh: &Mesh,
    ) -> Option<CutOff> {
        let (policies, prefix) = (self.0.snapshot(), format!("{namespace}/"));
        let policies = policies.range(prefix.clone()..);
        let policies = policies.take_while(|(key, _)| key.starts_with(&prefix));
        // Converting a policy costs far more than comparing its labels.
        let policies =
            policies.filter(|(_, policy)| may_select(policy, &pod["metadata"]["labels"]));
        let policies: Vec<Value> = policies.map(|(_, policy)| json!(**policy)).collect();
        if policies.is_empty() {
            return None;
        }
        // A pod that is being created may not name its namespace.
        let mut pod = pod.clone();
        let metadata = pod.get_mut("metadata")?.as_object_mut()?;
        metadata.insert("namespace".to_owned(), json!(namespace));
        let redirected = redirected.filter(|_| mesh.mtls_port() >= MtlsPort::PreferApplication);
        CutOff::find(&policies, &pod, redirected)
    }
}

/// Returns whether a pod's labels include the `matchLabels` of a policy.
fn may_select(policy: &NetworkPolicy, labels: &Value) -> bool {
    let selector = policy.spec.as_ref().and_then(|it| it.pod_selector.as_ref());
    let required = selector.and_then(|it| it.match_labels.as_ref());
    let mut required = required.into_iter().flatten();
    required.all(|(key, value)| labels[key].as_str() == Some(value))
}
