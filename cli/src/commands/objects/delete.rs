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
        match &objects[..] {
            [] => {
                let nothing = api::DeleteResponse {
                    index,
                    ..Default::default()
                };
                return print(printer, nothing, request.dry_run);
            }
            // Older controllers understand this form too.
            [only] => {
                request.kind.clone_from(&only.kind);
                request.namespace.clone_from(&only.namespace);
                request.name.clone_from(&only.name);
            }
            _ => request.objects = objects,
        }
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
    let has_new_fields = request.dry_run
        || request.ignore_not_found
        || !request.objects.is_empty()
        || (!request.documents.is_empty() && !request.namespace.is_empty());
    let call = async |mut client: Client| client.delete(request.clone()).await;
    let documents = &request.documents;
    let response = manifests::send(cluster, "cannot delete", documents, has_new_fields, call);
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use cli_core::cluster::Endpoint;
    use tokio_stream::wrappers::UnixListenerStream;
    use tonic::{service::Routes, transport::Server};

    use super::*;

    #[tokio::test]
    async fn a_dry_run_is_not_sent_to_a_controller_that_would_ignore_the_flag() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("admin.sock");
        let incoming = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket).unwrap());
        // This server implements no RPC, so the message shows which one was sent first.
        let server = Server::builder().add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(incoming));
        let cluster = Cluster::new(vec![Endpoint::Socket(socket)], Duration::from_secs(30));
        for dry_run in [true, false] {
            let request = api::DeleteRequest {
                dry_run,
                ..Default::default()
            };
            let failure = send(&request, &cluster).await.unwrap_err().to_string();
            assert_eq!(failure.contains("too old"), dry_run, "{failure}");
        }
    }
}
