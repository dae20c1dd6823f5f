//! Root CA rotation RPCs: start, abort and progress.

use std::sync::Arc;

use tonic::Status;
use xds_api::maille::v1 as api;

use super::root_view;
use crate::admin::Principal;
use crate::consensus::accepted;
use crate::fleet::ClientsBackend;
use crate::identity::{Authority, RootUsage, RotationError, inactive_root, now};
use crate::model::{Command, RootPhase};

#[derive(Debug, Clone)]
pub(in crate::admin) struct RotationHandler {
    authority: Authority,
    clients: Arc<dyn ClientsBackend>,
}

impl RotationHandler {
    pub(in crate::admin) fn new(authority: Authority, clients: Arc<dyn ClientsBackend>) -> Self {
        Self { authority, clients }
    }

    pub(in crate::admin) async fn rotate(
        &self,
        principal: &Principal,
        request: api::RotateRequest,
    ) -> Result<api::RotateResponse, Status> {
        let consensus = self.authority.consensus();
        let state = consensus.read().await?;
        // A retried request would otherwise conflict with the rotation that it started.
        let cached = principal.cached_response(&state, &request.client, request.sequence);
        let applied = match cached.cloned() {
            Some(cached) => cached,
            None => {
                let trust = if request.abort {
                    self.authority.cancel_rotation(&state)
                } else {
                    self.authority.prepare_root(&state)
                };
                let command = Command::SetTrust(trust.map_err(|error| to_status(&error))?);
                let idempotency_key = (request.client, request.sequence);
                consensus
                    .propose(principal.proposal(idempotency_key, command))
                    .await?
            }
        };
        let index = accepted(applied)?.index;
        Ok(api::RotateResponse { index })
    }

    /// Reports the current progress. Lists only the lagging clients that the principal may view.
    pub(in crate::admin) async fn describe(
        &self,
        principal: Principal,
    ) -> Result<api::RotationResponse, Status> {
        let state = self.authority.consensus().read().await?;
        let active = state.mesh().active_root().map(root_view).transpose()?;
        let mut response = api::RotationResponse {
            active,
            ..Default::default()
        };
        let Some(other) = inactive_root(&state) else {
            return Ok(response);
        };
        response.other = Some(root_view(other)?);
        response.since = other.since;
        if other.phase() == RootPhase::Prepared {
            let visible = Box::new(move |node: &str| principal.can_view_node(node));
            response.lagging_peerings = state.mesh().lagging_peerings();
            response.trust = Some(self.clients.trust_progress(visible).await);
            return Ok(response);
        }
        let remaining = RootUsage::at(&state, other, now());
        response.remaining = remaining.certificates;
        response.remaining_until = remaining.until;
        response.late_controllers = remaining.signers.into_iter().collect();
        Ok(response)
    }
}

fn to_status(error: &RotationError) -> Status {
    match error {
        RotationError::Root(_) => Status::internal(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}
