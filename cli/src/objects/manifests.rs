//! Shared handling of `-f`: recursion with `-R`, and validation by a controller.

use std::path::{Path, PathBuf};

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::eprint;
use tonic::{Code, Response, Status};
use xds_api::generated::maille::v1 as api;
use xds_api::node::ENFORCEMENT_HEADER;

use super::documents;

/// Reads the inputs of `-f`. If `recursive`, directories include their subdirectories.
pub(crate) fn read(inputs: &[PathBuf], recursive: bool) -> Outcome<Vec<api::Document>> {
    let mut files = Vec::new();
    for input in inputs {
        if !recursive || !input.is_dir() {
            files.push(input.clone());
            continue;
        }
        let before = files.len();
        walk(input, &mut files)?;
        if files.len() == before {
            let input = input.display();
            let message = format!("there are no *.yaml, *.yml or *.json files below {input}");
            return Err(Failure::new(Exit::NotFound, message));
        }
    }
    documents::read(&files)
}

/// Collects manifests in the order of their paths. Links to directories are not followed, as in
/// kubectl, because they may form a cycle.
fn walk(directory: &Path, files: &mut Vec<PathBuf>) -> Outcome {
    for path in documents::sorted_entries(directory)? {
        if path.is_dir() && !path.is_symlink() {
            walk(&path, files)?;
        } else if documents::is_manifest(&path) {
            files.push(path);
        }
    }
    Ok(())
}

/// Has a controller parse the documents and compare their objects with the stored ones.
pub(crate) async fn validate(
    documents: Vec<api::Document>,
    namespace: &str,
    cluster: &Cluster,
) -> Outcome<api::ValidateResponse> {
    let request = api::ValidateRequest {
        documents,
        namespace: namespace.to_owned(),
    };
    let response = cluster.call(async |mut client| {
        let response = client.validate(request.clone()).await;
        response.map_err(too_old)
    });
    let context = "cannot validate the input";
    let failed = |status| Failure::from_input_status(context, &status, &request.documents);
    Ok(response.await.map_err(failed)?.into_inner())
}

/// Sends a request with `documents`, whose lines an error quotes.
///
/// With `has_new_fields`, fails if the controller predates `Validate`. Such a controller ignores
/// the request fields that were added with it: it would write to the wrong namespace, or carry out
/// a dry run. The probe therefore uses the connection that carries the request.
pub(crate) async fn send<T>(
    cluster: &Cluster,
    context: &str,
    documents: &[api::Document],
    has_new_fields: bool,
    call: impl AsyncFn(Client) -> Result<Response<T>, Status>,
) -> Outcome<T> {
    let response = cluster.call(async |mut client| {
        if has_new_fields {
            let probe = client.validate(api::ValidateRequest::default());
            probe.await.map_err(too_old)?;
        }
        call(client).await
    });
    let failed = |status| Failure::from_input_status(context, &status, documents);
    Ok(response.await.map_err(failed)?.into_inner())
}

/// As [`send`], for a change to the mesh. Warns if the controller cannot name the proxies that
/// would not enforce the change, because its silence would suggest that there are none.
pub(crate) async fn send_change<T>(
    cluster: &Cluster,
    context: &str,
    documents: &[api::Document],
    has_new_fields: bool,
    call: impl AsyncFn(Client) -> Result<Response<T>, Status>,
) -> Outcome<T> {
    let call = async |client| {
        let response = call(client).await?;
        if !response.metadata().contains_key(ENFORCEMENT_HEADER) {
            eprint(
                "warning: this controller is too old to tell whether every proxy can enforce the change; upgrade it, and run `maille check`",
            );
        }
        Ok(response)
    };
    send(cluster, context, documents, has_new_fields, call).await
}

fn too_old(status: Status) -> Status {
    if status.code() == Code::Unimplemented {
        Status::unimplemented("the controller is too old for these options")
    } else {
        status
    }
}
