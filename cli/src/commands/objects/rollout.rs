//! `maille rollout`: shows, finishes or aborts a change staged to a percentage of the clients.

mod status;

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, eprint};
use serde::Serialize;
use xds_api::generated::maille::v1::{self as api, move_rollout_request::Step};

use crate::args::objects::{Rollout, RolloutCommand};
use crate::convergence;
use crate::objects::results;

#[derive(Serialize)]
struct RolloutView {
    id: u64,
    share: u32,
    author: String,
    objects: Vec<String>,
}

/// Runs the command. `timeout` is the value of `--timeout`, if the user gave one.
pub(in crate::commands) async fn run(
    args: &Rollout,
    timeout: Option<Duration>,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let (step, limit) = match &args.command {
        None => return show(cluster, printer).await,
        Some(RolloutCommand::Status { watch }) => {
            return status::run(*watch, timeout, cluster, printer).await;
        }
        Some(RolloutCommand::Finish(limit)) => (Step::Finish, limit),
        Some(RolloutCommand::Abort(limit)) => (Step::Abort, limit),
    };
    let response = advance(cluster, 0, step, 0).await?;
    match step {
        Step::Abort => {
            results::warn(&response.warnings);
            eprint(&format!("rollout {} was rolled back", response.id));
        }
        _ => results::print(
            printer,
            response.index,
            response.results,
            response.warnings,
            false,
        )?,
    }
    convergence::if_requested(cluster, response.index, limit.wait).await
}

/// Advances a rollout. An `id` of 0 selects the one in progress.
pub(in crate::commands) async fn advance(
    cluster: &Cluster,
    id: u64,
    step: Step,
    share: u32,
) -> Outcome<api::MoveRolloutResponse> {
    let request = api::MoveRolloutRequest {
        id,
        step: step as i32,
        share,
        client: cluster.client_id().to_string(),
        sequence: sequence(step, share),
    };
    let call = async |mut client: Client| client.move_rollout(request.clone()).await;
    cluster.request("cannot update the rollout", call).await
}

/// Returns a write's sequence number: 1 is the start, stages grow with `share`, the end is last.
fn sequence(step: Step, share: u32) -> u64 {
    match step {
        Step::Widen => 1 + u64::from(share),
        _ => 1 + 100,
    }
}

async fn show(cluster: &Cluster, printer: Printer) -> Outcome {
    let response = cluster
        .call(crate::commands::operate::status::fetch_brief)
        .await;
    let response = response.rpc_context("cannot read the rollout status")?;
    let views: Vec<RolloutView> = response.rollout.into_iter().map(to_view).collect();
    if views.is_empty() && !printer.is_structured() {
        eprint("no rollout in progress");
        return Ok(());
    }
    printer.result(&views, || {
        let mut rows = Rows::new(["id", "percent", "author", "objects"]);
        for view in &views {
            rows.push([
                view.id.to_string(),
                format!("{}%", view.share),
                view.author.clone(),
                view.objects.join(", "),
            ]);
        }
        rows
    })
}

fn to_view(rollout: api::Rollout) -> RolloutView {
    RolloutView {
        id: rollout.id,
        share: rollout.share,
        author: rollout.author,
        objects: rollout.objects,
    }
}
