//! Checks for load balancing by the cluster's network that conflicts with the proxies' own.

pub(super) mod plugins;
pub(super) mod settings;
pub(super) mod global_services;
mod probe;

use cli_core::cluster::Cluster;
use cli_core::kubernetes::Kubernetes;
use xds_api::maille::v1::StatusRequest;
use xds_api::node::PROTECTION_LEVEL;

use super::{CheckId, Finding};

/// Checks the pods and Services of an installation. `only` limits the pods to one namespace.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    control_plane: &str,
    only: Option<&str>,
) -> Vec<Finding> {
    let status = cluster.call(async |mut client| client.status(StatusRequest {}).await);
    // Only an upgrade that is known to be open softens a failure.
    let level = status
        .await
        .map_or(PROTECTION_LEVEL, |it| it.get_ref().feature_level);
    let probed = probe::finding(kubernetes, control_plane, only).await;
    let global = global_services::finding(kubernetes).await;
    [
        (CheckId::SocketBalancing, probed),
        (CheckId::GlobalServices, global),
    ]
    .into_iter()
    .filter_map(|(id, result)| Some(Finding::from_result(id, result.transpose()?)))
    .map(|finding| finding.or_warning_until_finalized(level))
    .collect()
}
