//! `maille status`: each controller's view of itself and of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Format, Printer, Rows, eprint, or_dash};
use serde::Serialize;
use tonic::{Response, Status};
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Status as StatusArgs;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusView {
    controller: String,
    cluster_id: String,
    trust_domain: String,
    version: String,
    feature_level: u32,
    leader: String,
    term: u64,
    index: u64,
    incarnation: u64,
    age_millis: u64,
    last_log: u64,
    committed: u64,
    applied: u64,
    snapshot: u64,
    purged: u64,
    mesh_hash: String,
    disk_bytes: u64,
    streams: u32,
    sealed: bool,
    objects: BTreeMap<String, u64>,
    resource_hashes: BTreeMap<String, String>,
}

/// Queries every controller. At least one must respond.
pub(in crate::commands) async fn run(
    args: &StatusArgs,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let query = async |mut client: Client| {
        if !args.hashes {
            return fetch_brief(client).await;
        }
        Ok(client.status(api::StatusRequest {}).await?.into_inner())
    };
    let mut views = Vec::new();
    let mut last_error: Option<Status> = None;
    for result in cluster.call_each(query).await {
        match result {
            Ok(status) => views.push(to_view(status)),
            Err(status) => {
                eprint(&format!("warning: {}", status.message()));
                last_error = Some(status);
            }
        }
    }
    if let (true, Some(status)) = (views.is_empty(), last_error) {
        return Err(Failure::from_status("cannot read the status of any controller", &status).hint_if(
            Exit::Unreachable,
            "run `maille check` to find the cause, or pass --socket on a controller's host to bypass the network",
        ));
    }
    if printer.format() == Format::Wide && views.iter().any(|view| view.mesh_hash.is_empty()) {
        eprint("hashes are omitted for a mesh of this size; pass --hashes to compute them");
    }
    printer.result(&views, || table(&views))
}

/// Reads a controller's status at a cost that does not depend on the size of the mesh.
pub(in crate::commands) async fn fetch_brief(
    client: Client,
) -> Result<api::StatusResponse, Status> {
    let health = health(client, Duration::ZERO).await?;
    Ok(health.into_inner().status.unwrap_or_default())
}

/// Reads a controller's health.
pub(in crate::commands) async fn health(
    mut client: Client,
    quorum_timeout: Duration,
) -> Result<Response<api::HealthResponse>, Status> {
    let request = api::HealthRequest {
        quorum_timeout_millis: u32::try_from(quorum_timeout.as_millis()).unwrap_or(u32::MAX),
    };
    client.health(request).await
}

fn to_view(status: api::StatusResponse) -> StatusView {
    let state = status.state.unwrap_or_default();
    StatusView {
        controller: state.controller,
        cluster_id: status.cluster_id,
        trust_domain: status.trust_domain,
        version: status.version,
        feature_level: status.feature_level,
        leader: status.leader,
        term: status.term,
        index: state.index,
        incarnation: state.incarnation,
        age_millis: state.age_millis,
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
        snapshot: status.snapshot,
        purged: status.purged,
        mesh_hash: status.mesh_hash,
        disk_bytes: status.disk_bytes,
        streams: status.streams,
        sealed: status.sealed,
        objects: status.objects.into_iter().collect(),
        resource_hashes: status.resource_hashes.into_iter().collect(),
    }
}

fn table(views: &[StatusView]) -> Rows {
    let columns = [
        "controller",
        "leader",
        "term",
        "index",
        "applied",
        "streams",
        "objects",
        "version",
    ];
    let mut rows = Rows::new(columns).wide([
        "snapshot",
        "purged",
        "disk bytes",
        "feature level",
        "sealed",
        "mesh hash",
    ]);
    for view in views {
        rows.push([
            view.controller.clone(),
            or_dash(&view.leader),
            view.term.to_string(),
            view.index.to_string(),
            view.applied.to_string(),
            view.streams.to_string(),
            view.objects.values().sum::<u64>().to_string(),
            view.version.clone(),
            view.snapshot.to_string(),
            view.purged.to_string(),
            view.disk_bytes.to_string(),
            view.feature_level.to_string(),
            cli_core::printer::yes_no(view.sealed).to_string(),
            or_dash(view.mesh_hash.get(..16).unwrap_or_default()),
        ]);
    }
    rows
}
