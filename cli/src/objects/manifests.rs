//! Shared handling of `-f`: recursion with `-R`, and validation by a controller.

use std::path::{Path, PathBuf};

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use tonic::{Response, Status};
use xds_api::generated::maille::v1 as api;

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
    let call = async |mut client: Client| client.validate(request.clone()).await;
    send(
        cluster,
        "cannot validate the input",
        &request.documents,
        call,
    )
    .await
}

/// Sends a request with `documents`, whose lines an error quotes.
pub(crate) async fn send<T>(
    cluster: &Cluster,
    context: &str,
    documents: &[api::Document],
    call: impl AsyncFn(Client) -> Result<Response<T>, Status>,
) -> Outcome<T> {
    let failed = |status| Failure::from_input_status(context, &status, documents);
    Ok(cluster.call(call).await.map_err(failed)?.into_inner())
}
