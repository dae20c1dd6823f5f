//! The preflight check of an Amazon EKS cluster.

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{DaemonSet, Node, ObjectExt, entry};
use cli_core::kubernetes::{Kubernetes, node};

use crate::commands::check::balancing::plugins::{calico_agents, cilium_configs};
use crate::commands::check::{CheckId, Finding};

const VPC_CNI: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/aws-node";

/// Returns `None` if no node belongs to EKS.
pub(super) async fn finding(kubernetes: &Kubernetes, nodes: &[Node]) -> Outcome<Option<Finding>> {
    let is_eks = |it: &Node| node::info(it).is_some_and(|it| it.kubelet_version.contains("-eks-"));
    if !nodes.iter().any(is_eks) {
        return Ok(None);
    }
    let is_fargate = |node: &Node| node.label("eks.amazonaws.com/compute-type") == Some("fargate");
    if nodes.iter().all(is_fargate) {
        let detail = "all nodes are on Fargate, where pods cannot redirect traffic to a proxy; add an EC2 node group, and remove the namespaces to mesh from the Fargate profiles";
        return Ok(Some(Finding::failed(CheckId::Eks, detail.to_owned())));
    }
    let finding = Finding::new(
        CheckId::Eks,
        !has_overlay(kubernetes).await?,
        "the nodes' security group must admit the API server on TCP 8443, as it does by default".to_owned(),
        "the API server of EKS cannot reach webhooks on an overlay network; install with --set hostNetwork=true".to_owned(),
    );
    // The cluster needs no change, so a failure could never be resolved.
    Ok(Some(finding.or_warning()))
}

/// Cilium and Calico can also run on top of the VPC CNI, and Cilium can assign VPC addresses.
async fn has_overlay(kubernetes: &Kubernetes) -> Outcome<bool> {
    let vpc_cni = kubernetes
        .get_as::<DaemonSet>(VPC_CNI)
        .await?
        .unwrap_or_default();
    if vpc_cni.status.unwrap_or_default().desired_number_scheduled > 0 {
        return Ok(false);
    }
    let cilium = cilium_configs(kubernetes).await?;
    Ok(cilium
        .iter()
        .any(|it| entry(&it.data, "ipam") != Some("eni"))
        || !calico_agents(kubernetes).await?.is_empty())
}
