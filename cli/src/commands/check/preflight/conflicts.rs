//! Preflight checks for policies and other software that would conflict with sidecars.

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{
    MutatingWebhookConfiguration, Namespace, ObjectExt, Pod, StatefulSet,
};
use cli_core::kubernetes::{Kubernetes, path, pod};

use super::name;
use crate::commands::check::{CheckId, Finding, network};

/// Substrings of the injector webhook names of other meshes.
const OTHER_MESHES: [(&str, &str); 4] = [
    ("linkerd", "Linkerd"),
    ("istio", "Istio"),
    ("consul", "Consul"),
    ("kuma", "Kuma"),
];

pub(super) fn pod_security(namespaces: &[Namespace]) -> Finding {
    let forbids = |namespace: &&Namespace| {
        let level = namespace.label("pod-security.kubernetes.io/enforce");
        !is_maille(*namespace) && matches!(level, Some("baseline" | "restricted"))
    };
    let strict: Vec<String> = namespaces.iter().filter(forbids).map(name).collect();
    Finding::from_offenders(
        CheckId::PodSecurity,
        &strict,
        "no namespace's Pod Security level blocks the sidecar's init container",
        "the Pod Security level forbids NET_ADMIN, which the sidecar's init container needs; to mesh pods in these namespaces, install the CNI plugin (`maille install-cni`) or set the level to `privileged`",
    )
    .or_warning()
}

pub(super) fn other_meshes(webhooks: &[MutatingWebhookConfiguration]) -> Finding {
    let names = webhooks.iter().map(name);
    let others = names.filter_map(|name| {
        let (_, mesh) = OTHER_MESHES.iter().find(|(word, _)| name.contains(word))?;
        Some(format!("{mesh} ({name})"))
    });
    Finding::from_offenders(
        CheckId::OtherMeshes,
        &others.collect::<Vec<_>>(),
        "no other mesh injects sidecars",
        "another mesh also injects sidecars; a pod can join only one mesh, so enable injection for only one of them in each namespace",
    )
    .or_warning()
}

pub(super) fn not_installed(sets: &[StatefulSet]) -> Finding {
    let namespace = |set: &StatefulSet| set.namespace().to_owned();
    Finding::from_offenders(
        CheckId::NotInstalled,
        &sets.iter().map(namespace).collect::<Vec<_>>(),
        "Maille is not installed yet",
        "Maille is already installed; use `maille upgrade | kubectl apply -f -` to change it",
    )
    .or_warning()
}

/// On OpenShift, a pod's permissions depend on its creator, so an administrator's test pod proves
/// nothing about other pods.
pub(super) fn on_openshift() -> Finding {
    let detail = "this cluster runs OpenShift, where pods cannot redirect traffic; install the CNI plugin (see docs/reference/platforms.md for the values and security context constraints), then install with --set openshift=true,cni.enabled=true";
    Finding::failed(CheckId::OpenShift, detail.to_owned()).or_warning()
}

pub(super) async fn policies(kubernetes: &Kubernetes, only: Option<&str>) -> Outcome<Finding> {
    let policies = path("/apis/networking.k8s.io/v1", only, "networkpolicies");
    let policies = kubernetes.list(&policies).await?;
    let pods = kubernetes.list_in::<Pod>(only).await?;
    let pods: Vec<&Pod> = pods.iter().filter(|pod| may_get_sidecar(pod)).collect();
    Ok(network::check_unmeshed(&policies, &pods))
}

/// Returns whether the pod could get a sidecar if its namespace enabled injection.
fn may_get_sidecar(pod: &Pod) -> bool {
    let is_system = pod.namespace() == "kube-system";
    !is_maille(pod) && !is_system && pod::can_have_sidecar(pod) && pod::is_active(pod)
}

fn is_maille(object: &impl ObjectExt) -> bool {
    object.label("app.kubernetes.io/part-of") == Some("maille")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::commands::check::preflight::tests::check;
    use crate::commands::check::testing::typed;

    #[test]
    fn potential_conflicts_are_warnings() {
        let named = |name: &str| json!({"metadata": {"name": name, "namespace": "x", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
        check(
            &pod_security(&[typed(&named("shop"))]),
            false,
            "maille install-cni",
        );
        check(
            &other_meshes(&[typed(&named("cert-manager"))]),
            true,
            "no other mesh",
        );
        check(
            &other_meshes(&[typed(&named("linkerd-proxy-injector-webhook-config"))]),
            false,
            "Linkerd (",
        );
        check(&on_openshift(), false, "openshift=true");
        check(
            &not_installed(&[typed(&named("maille-controller"))]),
            false,
            "x: Maille is already installed",
        );
    }

    #[test]
    fn network_policies_of_pods_that_never_get_sidecars_do_not_matter() {
        let check = |overrides: Value, expected: bool| {
            let mut pod = json!({"metadata": {"namespace": "shop"}, "spec": {}});
            for (key, value) in overrides.as_object().unwrap() {
                pod[key] = value.clone();
            }
            assert_eq!(may_get_sidecar(&typed(&pod)), expected, "{pod}");
        };
        check(json!({}), true);
        check(json!({"spec": {"hostNetwork": true}}), false);
        check(json!({"status": {"phase": "Succeeded"}}), false);
        check(json!({"metadata": {"namespace": "kube-system"}}), false);
        let labels = json!({"app.kubernetes.io/part-of": "maille"});
        check(json!({"metadata": {"labels": labels}}), false);
    }
}
