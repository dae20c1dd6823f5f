//! Peering RPCs: invite and accept. `Get` and `Delete` list and remove Peerings.

use std::sync::Arc;

use tonic::Status;
use xds_api::maille::v1 as api;

use super::Principal;
use crate::peering::{self, Acceptance, Invitation};
use controller_capabilities::{bundle_warning, export_warning};
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::now;
use controller_model::{Command, State};

#[derive(Debug, Clone)]
pub(super) struct PeeringHandler {
    pub(super) consensus: Arc<dyn Consensus>,
}

impl PeeringHandler {
    pub(super) async fn invite(
        &self,
        principal: &Principal,
        request: api::InvitePeeringRequest,
    ) -> Result<api::InvitePeeringResponse, Status> {
        let (state, options) = (self.read().await?, request.options.unwrap_or_default());
        let listed = &options.export_namespaces;
        let is_shared = |name: &str| listed.is_empty() || listed.iter().any(|it| it == name);
        let export_warning = export_warning(state.mesh(), is_shared).unwrap_or_default();
        let bundle_warning = bundle_warning(&state, now()).unwrap_or_default();
        if request.is_declarative {
            return Ok(api::InvitePeeringResponse {
                manifest: peering::own_manifest(&state, &options)?,
                export_warning,
                bundle_warning,
                ..Default::default()
            });
        }
        let Invitation { record, text } =
            Invitation::new(&state, &options, request.lifetime_seconds)?;
        let response = api::InvitePeeringResponse {
            id: record.id.clone(),
            invitation: text,
            expires_at: record.expires_at,
            export_warning,
            bundle_warning,
            ..Default::default()
        };
        // Not idempotent, like the creation of a join token.
        let proposal = principal.proposal((String::new(), 0), Command::CreateToken(record));
        accepted(self.consensus.propose(proposal).await?)?;
        Ok(response)
    }

    pub(super) async fn accept(
        &self,
        principal: &Principal,
        request: api::AcceptPeeringRequest,
    ) -> Result<api::AcceptPeeringResponse, Status> {
        let (state, options) = (self.read().await?, request.options.unwrap_or_default());
        let acceptance = Acceptance::new(&state, &request.invitation, &options)?;
        // A retried request would otherwise conflict with the Peering that it created.
        let cached = principal.cached_response(&state, &request.client, request.sequence);
        let applied = match cached {
            Some(cached) => cached,
            None => {
                let command = Command::WriteObjects(acceptance.redeem(&state).await?);
                let proposal = principal.proposal((request.client, request.sequence), command);
                self.consensus.propose(proposal).await?
            }
        };
        Ok(api::AcceptPeeringResponse {
            name: acceptance.name().to_owned(),
            trust_domain: acceptance.trust_domain().to_owned(),
            index: accepted(applied)?.index,
        })
    }

    /// Reads the state, and fails if not every controller supports peerings.
    async fn read(&self) -> Result<Arc<State>, Status> {
        let state = self.consensus.read().await?;
        match state.too_new(controller_model::Kind::Peering, r#"{"spec":{}}"#) {
            Some((_, message)) => Err(Status::failed_precondition(format!("Peering: {message}"))),
            None => Ok(state),
        }
    }
}
