//! Who has a stream at which controller, and what it was sent on it: nobody is to be sent what it has because it comes to another one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use xds_api::generated::maille::v1 as api;
use xds_api::node::GRPC_AGENTS;

use crate::dev::mesh::Mesh;
use crate::failure::{Failure, Outcome};

use super::until;

/// Sidecars back off before they try again; then all must be back.
const RECONNECT_LIMIT: Duration = Duration::from_secs(60);

/// The clients that have a stream now.
pub(super) async fn connected(mesh: &Mesh) -> Outcome<BTreeSet<String>> {
    let connected = proxies(mesh)
        .await?
        .into_iter()
        .filter(|proxy| proxy.connected_at > 0);
    Ok(connected.map(|proxy| proxy.node).collect())
}

/// Waits until every sidecar has acknowledged everything: what was on its way when the controllers died would rightly be sent again.
pub(super) async fn settled(mesh: &Mesh) -> Outcome {
    let (clean, seen) = until(RECONNECT_LIMIT, async || {
        let proxies = proxies(mesh).await?;
        Ok((
            proxies.iter().all(|proxy| proxy.behind_seconds == 0),
            proxies,
        ))
    })
    .await?;
    if clean {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "sidecars have not converged: {seen:?}"
        )))
    }
}

/// Waits until each of these clients has a stream that began at `since` or later, and is not behind; tells of all clients.
pub(super) async fn returned(
    mesh: &Mesh,
    clients: &BTreeSet<String>,
    since: i64,
) -> Outcome<(bool, Vec<api::Proxy>)> {
    until(RECONNECT_LIMIT, async || {
        let proxies = proxies(mesh).await?;
        let back = |node: &String| {
            proxies.iter().any(|proxy| {
                proxy.node == *node && proxy.connected_at >= since && proxy.behind_seconds == 0
            })
        };
        Ok((clients.iter().all(back), proxies.clone()))
    })
    .await
}

/// Bytes of resources on the streams that began at `since` or later, by client: of those that say what they hold, and of gRPC programs. These speak the state
/// of the world, in which a new stream begins with everything.
pub(super) fn resent(proxies: &[api::Proxy], since: i64) -> [BTreeMap<String, u64>; 2] {
    let bytes = |of_grpc: bool| {
        let new = proxies.iter().filter(|proxy| proxy.connected_at >= since);
        let new = new.filter(|proxy| proxy.kind.starts_with(GRPC_AGENTS) == of_grpc);
        new.filter(|proxy| proxy.resource_bytes > 0)
            .map(|proxy| (proxy.node.clone(), proxy.resource_bytes))
            .collect()
    };
    [bytes(false), bytes(true)]
}

async fn proxies(mesh: &Mesh) -> Outcome<Vec<api::Proxy>> {
    let cluster = mesh.controllers.cluster();
    let answer = cluster
        .call(async |mut client| {
            Ok(client
                .proxies(api::ProxiesRequest {})
                .await?
                .into_inner()
                .proxies)
        })
        .await;
    answer.map_err(|status| Failure::from_status("cannot list the proxies", &status, &[]))
}
