//! Why a pod stays as it is.

use std::fmt;

use serde_json::Value;

use super::annotations::{IDENTITY_VOLUME, INJECTED, INJECTED_CONTAINERS};

/// What the kubelet writes on the API server's copy of a pod that it has from a file.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// What a node with Windows is called.
const OS_LABEL: &str = "kubernetes.io/os";
/// What EKS writes on pods that are to run on Fargate, before we are asked.
const FARGATE_SCHEDULER: &str = "fargate-scheduler";
/// Sidecars of other meshes, and what redirects traffic for them.
const OTHER_MESHES: [(&str, &str); 8] = [
    ("linkerd-proxy", "Linkerd"),
    ("linkerd-init", "Linkerd"),
    ("istio-proxy", "Istio"),
    ("istio-init", "Istio"),
    ("consul-dataplane", "Consul"),
    ("consul-connect-inject-init", "Consul"),
    ("kuma-sidecar", "Kuma"),
    ("kuma-init", "Kuma"),
];

/// A reason for leaving a pod alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipReason {
    /// Neither it nor its namespace asks for a sidecar.
    NotRequested,
    /// It, or its namespace, says that it is not to have one.
    Disabled,
    /// It has one.
    Injected,
    /// It is in the node's own network.
    HostNetwork,
    /// It runs on Windows.
    Windows,
    /// It runs on Fargate.
    Fargate,
    /// A kubelet has it from a file.
    Mirror,
    /// It has no service account, so nothing could prove who it is.
    NoAccount,
    /// It is in another mesh.
    OtherMesh(&'static str),
}

impl SkipReason {
    /// For a metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotRequested => "not_asked",
            Self::Disabled => "disabled",
            Self::Injected => "injected",
            Self::HostNetwork => "host_network",
            Self::Windows => "windows",
            Self::Fargate => "fargate",
            Self::Mirror => "mirror",
            Self::NoAccount => "no_account",
            Self::OtherMesh(_) => "other_mesh",
        }
    }

    /// Whether somebody who asked for a sidecar does not get it.
    pub fn is_unexpected(self) -> bool {
        !matches!(
            self,
            Self::NotRequested | Self::Disabled | Self::Injected | Self::Mirror
        )
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NotRequested => {
                "neither the pod nor its namespace has maille.dev/inject: enabled"
            }
            Self::Disabled => "maille.dev/inject is disabled",
            Self::Injected => "the pod already has a sidecar",
            Self::HostNetwork => {
                "the pod uses hostNetwork, so redirection would capture all of the node's traffic"
            }
            Self::Windows => "Windows pods are not supported",
            Self::Fargate => "Fargate does not allow traffic redirection",
            Self::Mirror => "this is a static pod; inject its manifest file on the node",
            Self::NoAccount => "the pod has no service account to derive an identity from",
            Self::OtherMesh(mesh) => {
                return write!(
                    out,
                    "the pod already has a sidecar from {mesh}; remove it first"
                );
            }
        })
    }
}

/// What speaks against a sidecar in this pod, whoever asks for it.
pub(super) fn ineligible_reason(pod: &Value) -> Option<SkipReason> {
    let spec = &pod["spec"];
    let annotations = &pod["metadata"]["annotations"];
    if annotations.get(MIRROR_ANNOTATION).is_some() {
        return Some(SkipReason::Mirror);
    }
    if spec["hostNetwork"] == true {
        return Some(SkipReason::HostNetwork);
    }
    if spec["os"]["name"] == "windows" || spec["nodeSelector"][OS_LABEL] == "windows" {
        return Some(SkipReason::Windows);
    }
    if spec["schedulerName"] == FARGATE_SCHEDULER {
        return Some(SkipReason::Fargate);
    }
    let names = containers(spec).filter_map(|container| container["name"].as_str());
    let other = |name: &str| OTHER_MESHES.iter().find(|(other, _)| *other == name);
    let other = names.into_iter().find_map(other);
    other.map(|(_, mesh)| SkipReason::OtherMesh(mesh))
}

/// Whether a pod has what we put into it.
pub(super) fn is_injected(pod: &Value) -> bool {
    let mut names = containers(&pod["spec"]).filter_map(|item| item["name"].as_str());
    names.any(|name| INJECTED_CONTAINERS.contains(&name))
        && pod["metadata"]["annotations"].get(INJECTED).is_some()
}

/// Whether it is a copy of a pod with a sidecar, as `kubectl debug --copy-to` makes them: without the annotations, and perhaps without init containers. What
/// a sidecar proves itself with is always left, and nobody else projects a volume of that name.
pub(super) fn is_copied(pod: &Value) -> bool {
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    volumes.any(|item| item["name"] == IDENTITY_VOLUME && item["projected"].is_object())
}

/// The containers and the init containers of a pod.
pub(super) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["initContainers", "containers"];
    lists
        .into_iter()
        .flat_map(|list| spec[list].as_array().into_iter().flatten())
}
