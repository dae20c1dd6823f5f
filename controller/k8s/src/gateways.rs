//! The Kubernetes objects that run ingress gateways.
//!
//! `objects` (pure) derives a ServiceAccount, a Deployment, a Service, a PodDisruptionBudget and
//! an autoscaler from a Gateway. `provisioner` applies them, and `deployed` (pure) reads from them
//! what the Gateway's status reports. `class` creates the default GatewayClass.

mod class;
pub(super) mod deployed;
mod objects;
mod owned;
pub(super) mod provisioner;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use serde_json::Value;

use crate::client::cache::NamespaceCache;
use crate::client::resource_policy::{ResourcePolicies, ResourcePolicy};
use controller_core::config::GatewaysConfig;
use controller_core::identity::KeySealer;
use controller_model::Mesh;
use controller_model::kinds::gateway::parameters::ContainerResources;

/// The field manager for server-side apply, and the value of `MANAGED_BY_LABEL`.
const MANAGER: &str = "maille-controller";
const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";

/// The source of a gateway's pod template.
pub trait GatewayPods: Debug + Send + Sync {
    /// Returns the pod template, whose only container is the proxy. `annotations` are those of the
    /// Gateway's `spec.infrastructure`. Fails if they hold an invalid setting. `namespace` is the
    /// `metadata` of the Gateway's namespace.
    fn template(
        &self,
        gateway: &str,
        annotations: &BTreeMap<String, String>,
        namespace: &Value,
    ) -> Result<Value, String>;

    /// Returns the repository of the proxy's image.
    fn repository(&self) -> &str;

    /// Returns the container's `resources` in a namespace with this policy.
    fn resources(&self, configured: &ContainerResources, policy: &ResourcePolicy) -> Value;
}

/// The dependencies of the sync that only gateways need.
#[derive(Debug, Clone)]
pub struct GatewaySupport {
    /// The `kubernetes.gateways` section.
    pub config: GatewaysConfig,
    /// Builds the pods.
    pub pods: Arc<dyn GatewayPods>,
    /// The quotas and limit ranges that the pods must satisfy.
    pub resource_policies: ResourcePolicies,
    /// The namespaces, which on OpenShift limit the user IDs of the pods.
    pub namespaces: NamespaceCache,
    /// Seals the private keys of Secrets before they are proposed.
    pub sealer: KeySealer,
}

/// Whether two meshes have the same objects that configure Gateways, apart from routes,
/// certificates and parameters. Takes constant time, and may report a difference that is none.
pub(super) fn same_gateways(one: &Mesh, other: &Mesh) -> bool {
    one.gateways().ptr_eq(other.gateways())
        && one.listener_sets().ptr_eq(other.listener_sets())
        && one.gateway_classes().ptr_eq(other.gateway_classes())
        && one.reference_grants().ptr_eq(other.reference_grants())
        && one.namespaces().ptr_eq(other.namespaces())
}

#[cfg(test)]
mod tests;
