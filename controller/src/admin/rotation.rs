//! The change of the mesh's root as an operator sees it: begun, taken back, and how far it is.

use std::sync::Arc;

use tonic::Status;
use xds_api::maille::v1 as api;

use super::authority::root_view;
use super::{Author, Clients};
use crate::consensus::refusal_status;
use crate::identity::{Authority, Remaining, RotationError, now, other_root};
use crate::model::{Command, RootPhase};

/// The rotation's calls.
#[derive(Debug, Clone)]
pub(super) struct Rotation {
    authority: Authority,
    clients: Arc<dyn Clients>,
}

impl Rotation {
    pub(super) fn new(authority: Authority, clients: Arc<dyn Clients>) -> Self {
        Self { authority, clients }
    }

    pub(super) async fn rotate(
        &self,
        author: &Author,
        request: api::RotateRequest,
    ) -> Result<api::RotateResponse, Status> {
        let agreement = self.authority.agreement();
        let state = agreement.read().await?;
        // Asked again, it would find its own change under way.
        let before = author.answered(&state, &request.client, request.sequence);
        let applied = match before.cloned() {
            Some(before) => before,
            None => {
                let trust = match request.abort {
                    false => self.authority.prepare_root(&state),
                    true => self.authority.abandon_root(&state),
                };
                let command = Command::SetTrust(trust.map_err(|failure| refused(&failure))?);
                let write = (request.client, request.sequence);
                agreement.propose(author.proposal(write, command)).await?
            }
        };
        let applied = applied.accepted();
        let index = applied.map_err(|refusal| refusal_status(&refusal))?.index;
        Ok(api::RotateResponse { index })
    }

    /// From a state of this moment; of those that are waited for, whom the author may see.
    pub(super) async fn describe(&self, author: Author) -> Result<api::RotationResponse, Status> {
        let state = self.authority.agreement().read().await?;
        let active = state.mesh().active_root().map(root_view).transpose()?;
        let mut answer = api::RotationResponse {
            active,
            ..Default::default()
        };
        let Some(other) = other_root(&state) else {
            return Ok(answer);
        };
        answer.other = Some(root_view(other)?);
        answer.since = other.since;
        if other.phase() == RootPhase::Prepared {
            let sees = Box::new(move |node: &str| author.sees_node(node));
            answer.trust = Some(self.clients.trust(sees).await);
            return Ok(answer);
        }
        let remaining = Remaining::of(&state, other, now());
        answer.remaining = remaining.certificates;
        answer.remaining_until = remaining.until;
        answer.late_controllers = remaining.signers.into_iter().collect();
        Ok(answer)
    }
}

fn refused(failure: &RotationError) -> Status {
    match failure {
        RotationError::Root(_) => Status::internal(failure.to_string()),
        _ => Status::failed_precondition(failure.to_string()),
    }
}
