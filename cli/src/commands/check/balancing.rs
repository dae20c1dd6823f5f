//! Checks for load balancing by the cluster's network that conflicts with the proxies' own.

pub(super) mod plugins;
pub(super) mod settings;
pub(super) mod global_services;
mod probe;

use cli_core::kubernetes::Kubernetes;

use super::{CheckId, Finding};

/// Checks the pods and Services of an installation. `only` limits the pods to one namespace.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    control_plane: &str,
    only: Option<&str>,
) -> Vec<Finding> {
    let probed = probe::finding(kubernetes, control_plane, only).await;
    let global = global_services::finding(kubernetes).await;
    [
        (CheckId::SocketBalancing, probed),
        (CheckId::GlobalServices, global),
    ]
    .into_iter()
    .filter_map(|(id, result)| Some(Finding::from_result(id, result.transpose()?)))
    .collect()
}
