//! `Validate`: the objects of some documents, each compared with its stored version.

use tonic::Status;
use xds_api::maille::v1::{self as api, object_result::Outcome};

use super::budget;
use crate::admin::{Principal, permissions};
use controller_core::consensus::Consensus;
use controller_core::identity::KeySealer;
use controller_model::command::PutObject;

/// Parses the documents. The caller needs permission to read their objects, not to write them.
pub(in crate::admin) async fn validate(
    principal: &Principal,
    consensus: &dyn Consensus,
    sealer: &KeySealer,
    request: api::ValidateRequest,
) -> Result<api::ValidateResponse, Status> {
    if request.documents.is_empty() {
        return Ok(api::ValidateResponse::default());
    }
    let mut plan = budget::plan_puts(request.documents, request.namespace).await?;
    plan.complete(principal, consensus, Some(sealer)).await?;
    for PutObject { key, .. } in &plan.write.puts {
        principal
            .require_on_object(key, permissions::view(key.kind()))
            .await?;
    }
    let state = consensus.read().await?;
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
