//! `maille apply --wait`. A proxy's rejection of an earlier change does not fail the wait, unless
//! that change may have been to one of the applied objects.

use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use xds_api::generated::maille::v1::{self as api, object_result::Outcome as Change};

use crate::convergence;
use crate::objects::query;

/// Waits up to `limit`, if there is one, until all proxies have ACKed the applied objects.
pub(super) async fn if_requested(
    cluster: &Cluster,
    index: u64,
    results: &[api::ObjectResult],
    limit: Option<Duration>,
) -> Outcome {
    let Some(limit) = limit else { return Ok(()) };
    let unchanged = results
        .iter()
        .filter(|it| it.outcome() == Change::Unchanged);
    // The apply may have corrected a rejected object, so rejections count only after it.
    let converged = convergence::await_acks(cluster, index, limit).await?;
    require_accepted(cluster, &Vec::from_iter(unchanged)).await?;
    convergence::report(&converged);
    Ok(())
}

/// Fails if a proxy has been rejecting config since the last change of one of these objects.
async fn require_accepted(cluster: &Cluster, unchanged: &[&api::ObjectResult]) -> Outcome {
    if unchanged.is_empty() {
        return Ok(());
    }
    let mut rejecting = cluster.proxies().await?.proxies;
    rejecting.retain(|proxy| !proxy.last_nack.is_empty());
    if rejecting.is_empty() {
        return Ok(());
    }
    for result in unchanged {
        let request = api::GetRequest {
            kind: result.kind.clone(),
            namespace: result.namespace.clone(),
            name: result.name.clone(),
            ..Default::default()
        };
        let stored = query::fetch(&request, cluster).await;
        for object in stored.rpc_context("cannot wait for the proxies")?.objects {
            if let Some(proxy) = rejecting.iter().find(|it| it.has_nacked(object.changed_at)) {
                return Err(still_rejected(proxy, &object));
            }
        }
    }
    Ok(())
}

fn still_rejected(proxy: &api::Proxy, object: &api::Object) -> Failure {
    let message = format!(
        "{} has been rejecting config since the last change of {}: {}",
        proxy.node,
        query::key(object),
        proxy.last_nack
    );
    Failure::new(Exit::Failed, message).hint(convergence::REJECTION_HINT)
}
