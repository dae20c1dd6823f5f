//! `Validate`: the objects of some documents, each compared with its stored version.

use tonic::Status;
use xds_api::maille::v1::{self as api, object_result::Outcome};

use super::{Author, budget, permissions};
use crate::consensus::Agreement;
use crate::model::command::PutObject;

/// Parses the documents. The caller needs permission to read their objects, not to write them.
pub(super) async fn validate(
    author: &Author,
    agreement: &dyn Agreement,
    request: api::ValidateRequest,
) -> Result<api::ValidateResponse, Status> {
    if request.documents.is_empty() {
        return Ok(api::ValidateResponse::default());
    }
    let plan = budget::puts(request.documents, request.namespace).await?;
    for PutObject { key, .. } in &plan.write.puts {
        author.must_with(key, permissions::see(key.kind())).await?;
    }
    let state = agreement.read().await?;
    let result = |PutObject { key, json, .. }: &PutObject| {
        let outcome = match state.mesh().stored(key) {
            None => Outcome::Created,
            Some(stored) if **stored.json == **json => Outcome::Unchanged,
            Some(_) => Outcome::Configured,
        };
        api::ObjectResult {
            kind: key.kind().name().to_owned(),
            namespace: key.name.namespace.clone(),
            name: key.name.name.clone(),
            outcome: outcome.into(),
        }
    };
    Ok(api::ValidateResponse {
        index: state.mesh().index(),
        results: plan.write.puts.iter().map(result).collect(),
        warnings: plan.warnings.clone(),
    })
}
