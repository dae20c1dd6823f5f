//! Who has a stream at which controller, and what it was sent on it: nobody is to be sent what it has because it comes to another one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use xds_api::generated::maille::v1 as api;
use xds_api::node::GRPC_AGENTS;

use crate::dev::mesh::DemoMesh;
use crate::failure::{Failure, Outcome};

use super::poll_until;

/// Sidecars back off before they try again; then all must be back.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The clients that have a stream now.
pub(super) async fn connected_nodes(mesh: &DemoMesh) -> Outcome<BTreeSet<String>> {
    let connected = proxies(mesh)
        .await?
        .into_iter()
        .filter(|proxy| proxy.connected_at > 0);
    Ok(connected.map(|proxy| proxy.node).collect())
}

/// Waits until every sidecar has acknowledged everything: what was on its way when the controllers died would rightly be sent again.
pub(super) async fn await_converged(mesh: &DemoMesh) -> Outcome {
    let (converged, last) = poll_until(RECONNECT_TIMEOUT, async || {
        let proxies = proxies(mesh).await?;
        Ok((
            proxies.iter().all(|proxy| proxy.behind_seconds == 0),
            proxies,
        ))
    })
    .await?;
    if converged {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "sidecars have not converged: {last:?}"
        )))
    }
}

/// Waits until each of these clients has a stream that began at `since` or later, and is not behind; tells of all clients.
pub(super) async fn await_reconnected(
    mesh: &DemoMesh,
    clients: &BTreeSet<String>,
    since: i64,
) -> Outcome<(bool, Vec<api::Proxy>)> {
    poll_until(RECONNECT_TIMEOUT, async || {
        let proxies = proxies(mesh).await?;
        let is_reconnected = |node: &String| {
            proxies.iter().any(|proxy| {
                proxy.node == *node && proxy.connected_at >= since && proxy.behind_seconds == 0
            })
        };
        Ok((clients.iter().all(is_reconnected), proxies.clone()))
    })
    .await
}

/// Bytes of resources on the streams that began at `since` or later, by client: of those that say what they hold, and of gRPC programs. These speak the state
/// of the world, in which a new stream begins with everything.
pub(super) fn resent_bytes(proxies: &[api::Proxy], since: i64) -> [BTreeMap<String, u64>; 2] {
    let bytes = |is_grpc: bool| {
        let new = proxies.iter().filter(|proxy| proxy.connected_at >= since);
        let new = new.filter(|proxy| proxy.kind.starts_with(GRPC_AGENTS) == is_grpc);
        new.filter(|proxy| proxy.resource_bytes > 0)
            .map(|proxy| (proxy.node.clone(), proxy.resource_bytes))
            .collect()
    };
    [bytes(false), bytes(true)]
}

async fn proxies(mesh: &DemoMesh) -> Outcome<Vec<api::Proxy>> {
    let cluster = mesh.controllers.cluster();
    let response = cluster
        .call(async |mut client| {
            Ok(client
                .proxies(api::ProxiesRequest {})
                .await?
                .into_inner()
                .proxies)
        })
        .await;
    response.map_err(|status| Failure::from_status("cannot list the proxies", &status, &[]))
}
