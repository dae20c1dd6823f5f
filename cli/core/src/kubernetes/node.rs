//! Accessors for a node's status.

use k8s_openapi::api::core::v1::{Node, NodeSystemInfo};

pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|it| &it.conditions).flatten();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Returns the versions and the architecture that the kubelet reports.
pub fn info(node: &Node) -> Option<&NodeSystemInfo> {
    node.status.as_ref()?.node_info.as_ref()
}
