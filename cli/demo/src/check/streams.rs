//! Tracks xDS streams, to check that a client that switches controllers is not resent resources.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cli_core::failure::{Failure, Outcome};
use xds_api::generated::maille::v1 as api;
use xds_api::node::GRPC_AGENTS;

use crate::mesh::DemoMesh;

use super::poll_until;

/// Long enough for all sidecars to finish their backoff and reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the clients that have an xDS stream.
pub(super) async fn connected_nodes(mesh: &DemoMesh) -> Outcome<BTreeSet<String>> {
    let connected = proxies(mesh)
        .await?
        .into_iter()
        .filter(|proxy| proxy.connected_at > 0);
    Ok(connected.map(|proxy| proxy.node).collect())
}

/// Waits until every sidecar has ACKed everything. Updates in flight when the controllers are
/// killed would legitimately be resent.
pub(super) async fn await_converged(mesh: &DemoMesh) -> Outcome {
    let is_converged = |all: &Vec<api::Proxy>| all.iter().all(|proxy| proxy.behind_seconds == 0);
    let probe = async || proxies(mesh).await;
    let last = poll_until(RECONNECT_TIMEOUT, probe, is_converged).await?;
    if is_converged(&last) {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "sidecars have not converged: {last:?}"
        )))
    }
}

/// Waits until each of `clients` has converged on a stream opened at `since` or later. Also returns
/// all proxies.
pub(super) async fn await_reconnected(
    mesh: &DemoMesh,
    clients: &BTreeSet<String>,
    since: i64,
) -> Outcome<(bool, Vec<api::Proxy>)> {
    let all_reconnected = |proxies: &Vec<api::Proxy>| {
        let current = proxies
            .iter()
            .filter(|proxy| proxy.connected_at >= since && proxy.behind_seconds == 0);
        clients.is_subset(&current.map(|proxy| proxy.node.clone()).collect())
    };
    let probe = async || proxies(mesh).await;
    let last = poll_until(RECONNECT_TIMEOUT, probe, all_reconnected).await?;
    Ok((all_reconnected(&last), last))
}

/// Returns the resource bytes per client on streams opened at `since` or later: first for delta
/// clients, then for proxyless gRPC apps, whose state-of-the-world streams always start with
/// everything.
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
    Ok(mesh.controllers.cluster().proxies().await?.proxies)
}
