//! Checks that three reachable controllers agree on the leader and on the mesh state.

use std::collections::BTreeSet;

use cli_core::failure::{FailureContext, Outcome};
use serde_json::json;

use crate::mesh::DemoMesh;

use super::DemoCheck;

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    mesh.controllers.ready().await?;
    let leader = mesh.controllers.leader().await?;
    let name = mesh.controllers.members[leader].name;
    let cluster = mesh.controllers.cluster();
    let members = cluster.members().await;
    let members = members.rpc_context("cannot list the cluster members")?;
    let members = members.members;
    let views = mesh
        .controllers
        .statuses()
        .await
        .into_iter()
        .filter_map(Result::ok)
        .collect::<Vec<_>>();
    let hashes = views
        .iter()
        .map(|view| {
            (
                view.state.as_ref().map_or(0, |state| state.index),
                view.mesh_hash.clone(),
            )
        })
        .collect::<BTreeSet<_>>();
    let indices = hashes
        .iter()
        .map(|(index, _)| index)
        .collect::<BTreeSet<_>>();
    let reachable = members
        .iter()
        .filter(|member| member.reachable && member.voter)
        .count();
    let passed = reachable == 3
        && views.len() == 3
        && views.iter().all(|view| view.leader == name)
        && indices.len() == hashes.len();
    let detail = json!({
        "leader": name,
        "voters": reachable,
        "term": views.iter().map(|view| view.term).max(),
        "meshIndex": indices.iter().max(),
        "hashes": hashes,
    });
    Ok(vec![DemoCheck::new("controllers", passed, detail)])
}
