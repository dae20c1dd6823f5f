//! `maille apply --staged`: rolls a change out in stages, and rolls it back if a client NACKs.

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, eprint, pluralize};
use xds_api::generated::maille::v1::{self as api, move_rollout_request::Step};

use super::wait;
use crate::args::objects::Apply;
use crate::commands::objects::rollout;
use crate::convergence;
use crate::objects::{manifests, results};

pub(super) async fn run(
    args: &Apply,
    documents: Vec<api::Document>,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let shares = parse_stages(&args.staged)?;
    let limit = args.wait.wait.unwrap_or(convergence::DEFAULT_TIMEOUT);
    let Some((first, rest)) = shares.split_first() else {
        return Ok(());
    };
    let request = api::StageRequest {
        documents,
        share: *first,
        client: cluster.client_id().to_string(),
        sequence: 1,
        namespace: args.manifests.namespace.clone(),
    };
    let call = async |mut client: Client| client.stage(request.clone()).await;
    let started = manifests::send(
        cluster,
        "cannot start the rollout",
        &request.documents,
        call,
    )
    .await?;
    if started.id == 0 {
        let (index, unchanged) = (started.index, started.results);
        results::print(printer, index, unchanged.clone(), started.warnings, false)?;
        return wait::if_requested(cluster, index, &unchanged, args.wait.wait).await;
    }
    // The user can still abort the rollout.
    results::warn(&started.warnings);
    print_stage(*first, started.stage);
    await_or_abort(cluster, started.id, started.index, limit).await?;
    for share in rest {
        let widened = rollout::advance(cluster, started.id, Step::Widen, *share).await;
        let widened = widened.map_err(stalled_hint)?;
        print_stage(*share, widened.stage);
        await_or_abort(cluster, started.id, widened.index, limit).await?;
    }
    let finished = rollout::advance(cluster, started.id, Step::Finish, 0).await;
    let finished = finished.map_err(stalled_hint)?;
    let (mut warnings, mut later) = (started.warnings, finished.warnings);
    later.retain(|it| !warnings.contains(it));
    results::warn(&later);
    warnings.extend(later);
    results::print_results(printer, finished.index, finished.results, warnings, false)?;
    wait::if_requested(cluster, finished.index, &started.results, args.wait.wait).await
}

/// Checks that the percentages increase and end with 100, and returns all but the last.
fn parse_stages(percentages: &[u32]) -> Outcome<Vec<u32>> {
    let ascending = percentages.is_sorted_by(|one, next| one < next);
    match percentages.split_last() {
        Some((100, stages)) if ascending && !stages.is_empty() => Ok(stages.to_vec()),
        _ => {
            let message = "--staged requires at least two increasing percentages, ending with 100%";
            Err(Failure::new(Exit::Usage, message).hint("for example --staged 10%,50%,100%"))
        }
    }
}

fn print_stage(share: u32, stage: Option<api::Stage>) {
    // The response to a retried request has no counts.
    let Some(stage) = stage else { return };
    eprint(&format!(
        "stage {share}%: {} of {}",
        stage.reached,
        pluralize(stage.concerned, "affected proxy", "affected proxies")
    ));
}

/// Adds a hint for when a controller failed to advance the rollout. No proxy rejected the change,
/// so those that received it keep it.
fn stalled_hint(failure: Failure) -> Failure {
    failure.hint(
        "the change was not rolled back: check with `maille rollout` whether the rollout is still in progress, then run `maille rollout finish` or `maille rollout abort`",
    )
}

/// Waits until the clients in this stage ACK the change, and rolls it back if they do not.
async fn await_or_abort(cluster: &Cluster, id: u64, index: u64, limit: Duration) -> Outcome {
    let Err(failure) = convergence::until_converged(cluster, index, limit).await else {
        return Ok(());
    };
    eprint("rolling back");
    let aborted = rollout::advance(cluster, id, Step::Abort, 0).await;
    if let Ok(response) = &aborted {
        results::warn(&response.warnings);
    }
    Err(match aborted {
        Ok(_) => failure.hint(
            "the change was rolled back, so nothing has changed; fix the objects and apply again",
        ),
        Err(other) => failure.hint(format!(
            "the rollback failed ({other}); run `maille rollout abort`"
        )),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn failure_to_advance_reports_that_the_rollout_remains() {
        let cluster = Cluster::new(Vec::new(), Duration::from_millis(1));
        let moved = rollout::advance(&cluster, 7, Step::Widen, 50).await;
        let failure = moved.map_err(stalled_hint).unwrap_err();
        assert_eq!(failure.exit(), Exit::Unreachable);
        let text = failure.to_string();
        assert!(text.contains("`maille rollout finish`"), "{text}");
    }

    #[test]
    fn stages_must_increase_to_100_percent() {
        assert_eq!(parse_stages(&[10, 50, 100]).unwrap(), [10, 50]);
        for invalid in [&[10, 50][..], &[100], &[50, 10, 100], &[10, 10, 100]] {
            assert_eq!(
                parse_stages(invalid).unwrap_err().exit(),
                Exit::Usage,
                "{invalid:?}"
            );
        }
    }
}
