//! `maille rollout status`: waits until the rollout in progress ends.

use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, eprint};
use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::commands::operate::status::fetch_brief;
use crate::objects::query;

/// The delay between two reads of the status. It limits the load in a busy mesh.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "camelCase")]
enum RolloutProgress {
    None,
    #[serde(rename = "inProgress")]
    Running {
        id: u64,
        share: u32,
    },
    Finished {
        id: u64,
    },
}

/// Reports the rollout. If `watch`, first waits for its end, for at most `limit` if that is not 0.
pub(super) async fn run(
    watch: bool,
    limit: Option<Duration>,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let progress = match (current(cluster).await?, limit) {
        ((_, None), _) => RolloutProgress::None,
        ((_, Some(api::Rollout { id, share, .. })), _) if !watch => {
            RolloutProgress::Running { id, share }
        }
        ((index, Some(rollout)), None | Some(Duration::ZERO)) => {
            follow(index, &rollout, cluster).await?
        }
        ((index, Some(rollout)), Some(limit)) => {
            let ended = tokio::time::timeout(limit, follow(index, &rollout, cluster)).await;
            ended.map_err(|_| {
                Failure::failed(format!("rollout {} did not end in {limit:?}", rollout.id))
                    .hint("end it with `maille rollout finish` or `maille rollout abort`")
            })??
        }
    };
    printer.text(&progress, || match progress {
        RolloutProgress::None => "no rollout in progress\n".to_owned(),
        RolloutProgress::Running { id, share } => format!("rollout {id} is at {share}%\n"),
        RolloutProgress::Finished { id } => format!("rollout {id} finished\n"),
    })
}

/// Reads the mesh index and the rollout in progress.
async fn current(cluster: &Cluster) -> Outcome<(u64, Option<api::Rollout>)> {
    let response = cluster.call(async |mut client| {
        // The status shows the local state, which this request brings up to date.
        let request = api::AwaitChangeRequest::default();
        let index = client.await_change(request).await?.into_inner().index;
        Ok((index, fetch_brief(client).await?.rollout))
    });
    response.await.map_err(failed)
}

async fn follow(
    mut index: u64,
    rollout: &api::Rollout,
    cluster: &Cluster,
) -> Outcome<RolloutProgress> {
    let id = rollout.id;
    let (mut reported, mut latest) = (None, Some(rollout.clone()));
    while let Some(api::Rollout { share, .. }) = latest.filter(|latest| latest.id == id) {
        if reported.replace(share) != Some(share) {
            eprint(&format!("waiting for rollout {id}, which is at {share}%"));
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        cluster.await_change(index).await.map_err(failed)?;
        (index, latest) = current(cluster).await?;
    }
    if was_written(rollout, cluster).await? {
        Ok(RolloutProgress::Finished { id })
    } else {
        Err(Failure::failed(format!("rollout {id} was rolled back")))
    }
}

/// Returns whether an ended rollout was finished. Only finishing writes its objects, and a
/// rollout's ID is the mesh index at which it started.
async fn was_written(rollout: &api::Rollout, cluster: &Cluster) -> Outcome<bool> {
    for key in &rollout.objects {
        let (kind, name) = key.split_once(' ').unwrap_or_default();
        let (namespace, name) = name.split_once('/').unwrap_or_default();
        let request = api::GetRequest {
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..Default::default()
        };
        let objects = query::fetch(&request, cluster)
            .await
            .map_err(failed)?
            .objects;
        let is_newer = |object: &api::Object| !object.implicit && object.changed_at > rollout.id;
        if objects.iter().any(is_newer) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn failed(status: tonic::Status) -> Failure {
    Failure::from_status("cannot read the rollout status", &status)
}
