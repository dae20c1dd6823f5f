//! The kinds that share a file with the mesh's resources, and that `apply` skips.

use crate::Kind;

/// The API groups in which an unlisted kind counts as misspelled, with their other kinds.
const GROUPS: [(&str, &str); 9] = [
    (
        "",
        "Binding ComponentStatus Endpoints Event LimitRange Node \
         PersistentVolume PersistentVolumeClaim Pod PodTemplate ReplicationController \
         ResourceQuota ServiceAccount",
    ),
    (
        "apps",
        "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet",
    ),
    ("autoscaling", "HorizontalPodAutoscaler"),
    ("batch", "CronJob Job"),
    (
        "extensions",
        "DaemonSet Deployment Ingress NetworkPolicy PodSecurityPolicy ReplicaSet",
    ),
    ("policy", "PodDisruptionBudget PodSecurityPolicy"),
    (
        "networking.k8s.io",
        "IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR",
    ),
    (
        "rbac.authorization.k8s.io",
        "ClusterRole ClusterRoleBinding Role RoleBinding",
    ),
    ("gateway.networking.k8s.io", "BackendLBPolicy UDPRoute"),
];

/// Returns whether an object belongs to Kubernetes or to another project.
///
/// An object with the name of one of our kinds is never foreign, except for Knative's Service,
/// and for the gateway and multi-cluster kinds, whose names many projects use. Skipping another
/// mesh's AuthorizationPolicy would leave its workloads unprotected.
pub(super) fn is_foreign(api_version: &str, kind: &str) -> bool {
    let group = group(api_version);
    if group == "serving.knative.dev" {
        return true;
    }
    let is_ours = |ours: &Kind| {
        let has_common_name = ours.is_gateway_kind() || ours.is_multicluster();
        ours.name() == kind && (!has_common_name || group == self::group(ours.api_version()))
    };
    if Kind::ALL.iter().any(is_ours) {
        return false;
    }
    if GROUPS.iter().any(|(known, _)| *known == group) {
        return kinds(api_version).any(|known| known == kind);
    }
    // `maille.io` is a misspelling of our group, not another project.
    group.contains('.') && !group.split('.').any(|label| label == "maille")
}

/// Returns the foreign kinds that are known in the group of an API version.
pub(super) fn kinds(api_version: &str) -> impl Iterator<Item = &'static str> {
    let found = GROUPS
        .iter()
        .find(|(known, _)| *known == group(api_version));
    found.map_or("", |(_, kinds)| *kinds).split_whitespace()
}

/// Returns the group of an API version, which is empty for the core group.
pub(super) fn group(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}
