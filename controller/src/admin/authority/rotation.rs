//! Root CA rotation RPCs: start, abort, progress, and the exchange with an external CA.

use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use tonic::Status;
use xds_api::maille::v1 as api;

use super::root_view;
use crate::admin::Principal;
use crate::fleet::ClientsBackend;
use controller_core::config::RequestSubject;
use controller_core::consensus::accepted;
use controller_core::identity::{Authority, RootUsage, RotationError, inactive_root, now};
use controller_model::{Command, Root, RootPhase, RootRequest, SetRootRequest, State};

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
        let applied = match cached {
            Some(cached) => cached,
            None => {
                let command = self.rotation_command(&state, &request);
                let command = command.map_err(|error| to_status(&error))?;
                let idempotency_key = (request.client, request.sequence);
                consensus
                    .propose(principal.proposal(idempotency_key, command))
                    .await?
            }
        };
        let index = accepted(applied)?.index;
        Ok(api::RotateResponse { index })
    }

    fn rotation_command(
        &self,
        state: &State,
        request: &api::RotateRequest,
    ) -> Result<Command, RotationError> {
        let other = inactive_root(state).map(Root::phase);
        if request.abort {
            if state.root_request().is_some() && other != Some(RootPhase::Prepared) {
                return Ok(replace_request(state, None));
            }
            return self.authority.cancel_rotation(state).map(Command::SetTrust);
        }
        let external = self.authority.external_status(state).unwrap_or_default();
        if request.self_signed && !external.signer.is_empty() {
            return Err(RotationError::HasSigner(external.signer));
        }
        if other.is_none() && !request.self_signed {
            if !external.signer.is_empty() {
                // Without a failure on record, the leader does not wait for its backoff.
                let mut request = self.authority.root_request(state)?;
                request.failure.clear();
                return Ok(replace_request(state, Some(request)));
            }
            if state.mesh().active_root().is_some_and(Root::is_external) {
                return Err(RotationError::SignedByHand);
            }
        }
        self.authority.prepare_root(state).map(Command::SetTrust)
    }

    pub(in crate::admin) async fn request_root(
        &self,
        principal: &Principal,
        subject: Option<String>,
    ) -> Result<api::RequestRootResponse, Status> {
        let parsed = subject.map(|it| it.parse::<RequestSubject>()).transpose();
        let parsed =
            parsed.map_err(|it| Status::invalid_argument(format!("invalid subject: {it}")))?;
        let state = self.authority.consensus().read().await?;
        let request = self.authority.root_request(&state);
        let request = request.map_err(|error| to_status(&error))?;
        let csr = self.authority.csr(&state, &request, parsed);
        let csr = csr.map_err(|error| to_status(&error))?;
        if state.root_request().is_none() {
            let command = replace_request(&state, Some(request));
            self.commit(principal, command).await?;
        }
        Ok(api::RequestRootResponse { csr })
    }

    pub(in crate::admin) async fn import_root(
        &self,
        principal: &Principal,
        request: api::ImportRootRequest,
    ) -> Result<api::RotateResponse, Status> {
        let state = self.authority.consensus().read().await?;
        // A retry finds the result of the first call.
        let signed = inactive_root(&state).filter(|root| root.phase() == RootPhase::Prepared);
        let signed = signed.and_then(|root| root.external_chain.first());
        if signed.is_some_and(|signed| request.certificates.contains(signed)) {
            let index = state.mesh().roots_changed_at();
            return Ok(api::RotateResponse { index });
        }
        let certificates = request.certificates.iter().map(|der| der[..].into());
        let certificates: Vec<CertificateDer<'_>> = certificates.collect();
        let trust = self.authority.import_root(&state, &certificates);
        let command = Command::SetTrust(trust.map_err(|error| to_status(&error))?);
        let index = self.commit(principal, command).await?;
        Ok(api::RotateResponse { index })
    }

    /// Proposes a command whose precondition replaces an idempotency key. Returns the mesh index.
    async fn commit(&self, principal: &Principal, command: Command) -> Result<u64, Status> {
        let proposal = principal.proposal((String::new(), 0), command);
        Ok(accepted(self.authority.consensus().propose(proposal).await?)?.index)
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
            external_ca: self.authority.external_status(&state),
            activate_after: self.authority.activation_time(&state).unwrap_or(0),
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

fn replace_request(state: &State, request: Option<RootRequest>) -> Command {
    let expected_id = state.root_request().map(|pending| pending.id.clone());
    Command::SetRootRequest(SetRootRequest {
        expected_id: expected_id.unwrap_or_default(),
        request,
    })
}

fn to_status(error: &RotationError) -> Status {
    match error {
        RotationError::Root(_) => Status::internal(error.to_string()),
        RotationError::Chain(_) | RotationError::Confusable => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::failed_precondition(error.to_string()),
    }
}
