//! Upgrade guard. The new controllers would serve neither a mesh nor a proxy below
//! [`OLDEST_SERVED_LEVEL`].

use std::collections::BTreeSet;
use std::time::Duration;

use cli_core::args::connection::KubernetesArgs;
use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{eprint, truncated_list};
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;
use xds_api::node::{OLDEST_SERVED_LEVEL, oldest_served_release};

use super::MAX_LISTED;
use crate::commands::operate::status::fetch_brief;

/// An upgrade also repairs controllers that do not respond, so it does not wait long for them.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if the upgrade would stop serving the mesh or a connected proxy. Only warns if the
/// controllers do not respond.
pub(super) async fn check(target: &KubernetesArgs) -> Outcome {
    let unchecked = |failure: Failure| {
        eprint(&format!(
            "warning: cannot check that the mesh and its proxies are at feature level {OLDEST_SERVED_LEVEL}: {failure}"
        ));
        Ok(())
    };
    let cluster = match Cluster::in_kubernetes(target, TIMEOUT).await {
        Ok(cluster) => cluster,
        Err(failure) => return unchecked(failure),
    };
    let status = cluster.call(fetch_status).await;
    match status.rpc_context("cannot get the status") {
        Ok(status) => check_mesh(&status)?,
        Err(failure) => return unchecked(failure),
    }
    match cluster.proxies().await {
        Ok(response) => check_proxies(&response.proxies),
        Err(failure) => unchecked(failure),
    }
}

async fn fetch_status(mut client: Client) -> Result<api::StatusResponse, Status> {
    match fetch_brief(client.clone()).await {
        // The oldest meshes, which this guard is for, have only the status with hashes.
        Err(status) if status.code() == Code::Unimplemented => {
            Ok(client.status(api::StatusRequest {}).await?.into_inner())
        }
        result => result,
    }
}

fn check_mesh(status: &api::StatusResponse) -> Outcome {
    let level = status.feature_level;
    // A controller that has not joined its cluster has no mesh yet.
    let has_mesh = status.state.as_ref().is_some_and(|state| state.index > 0);
    if level >= OLDEST_SERVED_LEVEL || !has_mesh {
        return Ok(());
    }
    let message = format!(
        "the mesh is at feature level {level}, and this version serves level {OLDEST_SERVED_LEVEL} and later"
    );
    Err(Failure::new(Exit::Refused, message).hint(format!(
        "upgrade to {} and run `maille upgrade finalize` first, or pass --force; see docs/guides/upgrade.md",
        oldest_served_release()
    )))
}

fn check_proxies(proxies: &[api::Proxy]) -> Outcome {
    // Envoy and gRPC report the level 0.
    let outdated = proxies
        .iter()
        .filter(|proxy| (1..OLDEST_SERVED_LEVEL).contains(&proxy.max_level));
    let nodes: BTreeSet<String> = outdated.map(|proxy| proxy.node.clone()).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    let nodes = Vec::from_iter(nodes);
    let message = format!(
        "this version refuses proxies older than {}: {}",
        oldest_served_release(),
        truncated_list(&nodes, nodes.len(), MAX_LISTED)
    );
    Err(Failure::new(Exit::Refused, message).hint(
        "restart their pods or upgrade their hosts first; with --force, they get no changes, and fail when their certificates expire",
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_mesh_below_the_served_level_is_refused() {
        let status = |index, feature_level| api::StatusResponse {
            state: Some(api::ReadState {
                index,
                ..Default::default()
            }),
            feature_level,
            ..Default::default()
        };
        check_mesh(&status(7, OLDEST_SERVED_LEVEL)).unwrap();
        check_mesh(&status(0, 1)).unwrap();
        let error = check_mesh(&status(7, OLDEST_SERVED_LEVEL - 1)).unwrap_err();
        assert!(error.to_string().contains("upgrade finalize"), "{error}");
    }

    #[test]
    fn only_native_proxies_below_the_served_level_are_refused() {
        let proxies = [
            ("envoy", 0),
            ("new", OLDEST_SERVED_LEVEL),
            ("old", 1),
            ("old", 1),
        ];
        let proxies = proxies.map(|(name, max_level)| api::Proxy {
            node: format!("shop/{name}"),
            max_level,
            ..Default::default()
        });
        check_proxies(&proxies[..2]).unwrap();
        let error = check_proxies(&proxies).unwrap_err().to_string();
        assert_eq!(error.matches("shop/").count(), 1, "{error}");
        assert!(error.contains("shop/old"), "{error}");
    }
}
