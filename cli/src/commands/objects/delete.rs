//! `maille delete`: deletes the selected objects, all or none.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Outcome};
use cli_core::printer::{Printer, eprint};
use xds_api::generated::maille::v1 as api;

use crate::args::objects::{Delete, DryRun};
use crate::convergence;
use crate::objects::query::ObjectQuery;
use crate::objects::{manifests, results};

/// With `--ignore-not-found`, a write still fails if another user deletes one of the objects at the
/// same moment. The next attempt skips that object.
const MAX_ATTEMPTS: u64 = 3;

pub(in crate::commands) async fn run(
    args: &Delete,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let selection = &args.selection;
    let mut request = api::DeleteRequest {
        namespace: args.namespace.clone(),
        client: cluster.client_id().to_string(),
        sequence: 1,
        dry_run: args.dry_run != DryRun::None,
        ignore_not_found: args.ignore_not_found || !selection.selector.is_empty(),
        ..Default::default()
    };
    if !selection.files.is_empty() && selection.selector.is_empty() {
        request.documents = manifests::read(&selection.files, selection.recursive)?;
    } else {
        let (index, objects) = references(args, cluster).await?;
        if objects.is_empty() {
            let nothing = api::DeleteResponse {
                index,
                ..Default::default()
            };
            return print(printer, nothing, request.dry_run);
        }
        request.objects = objects;
    }
    let response = loop {
        match send(&request, cluster).await {
            Err(failure)
                if failure.exit() == Exit::NotFound
                    && request.ignore_not_found
                    && request.sequence < MAX_ATTEMPTS =>
            {
                request.sequence += 1;
            }
            result => break result?,
        }
    };
    let index = response.index;
    print(printer, response, request.dry_run)?;
    let limit = args.wait.wait.filter(|_| !request.dry_run);
    convergence::if_requested(cluster, index, limit).await
}

/// Returns the objects to delete, and the mesh index at which a selector was evaluated.
async fn references(args: &Delete, cluster: &Cluster) -> Outcome<(u64, Vec<api::ObjectReference>)> {
    let base = api::GetRequest {
        namespace: args.namespace.clone(),
        ..Default::default()
    };
    let query = ObjectQuery::new(&args.selection, base, cluster).await?;
    let reference = |kind, namespace, name| api::ObjectReference {
        kind,
        namespace,
        name,
    };
    if args.selection.selector.is_empty() {
        let named = query.requests.into_iter();
        let named = named.map(|one| reference(one.kind, one.namespace, one.name));
        return Ok((0, named.collect()));
    }
    let found = query.run(cluster).await?;
    let stored = found.objects.into_iter().filter(|one| !one.implicit);
    let stored = stored.map(|one| reference(one.kind, one.namespace, one.name));
    Ok((found.state.index, stored.collect()))
}

async fn send(request: &api::DeleteRequest, cluster: &Cluster) -> Outcome<api::DeleteResponse> {
    let call = async |mut client: Client| client.delete(request.clone()).await;
    let documents = &request.documents;
    let response = manifests::send(cluster, "cannot delete", documents, call);
    response.await.map_err(|failure| {
        failure.hint_if(
            Exit::NotFound,
            "`maille get all -A` lists the stored objects; --ignore-not-found skips missing ones",
        )
    })
}

fn print(printer: Printer, response: api::DeleteResponse, dry_run: bool) -> Outcome {
    let api::DeleteResponse {
        index,
        results,
        warnings,
    } = response;
    if results.is_empty() && !printer.is_structured() {
        eprint("nothing to delete");
        return Ok(());
    }
    results::print(printer, index, results, warnings, dry_run)
}
