//! Join token RPCs: create, list and revoke.

use std::sync::Arc;

use tonic::Status;
use xds_api::maille::v1::create_token_request::Purpose;
use xds_api::maille::v1::{
    CreateTokenRequest, CreateTokenResponse, ListTokensResponse, RevokeTokenRequest,
    RevokeTokenResponse, Token as TokenView,
};

use crate::admin::Principal;
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::{TokenError, TokenSpec, fetch_issuer_keys, new_token};
use controller_model::command::RevokeToken;
use controller_model::{Command, TokenPurpose};

#[derive(Debug, Clone)]
pub(in crate::admin) struct TokenHandler {
    consensus: Arc<dyn Consensus>,
}

impl TokenHandler {
    pub(in crate::admin) fn new(consensus: Arc<dyn Consensus>) -> Self {
        Self { consensus }
    }

    pub(in crate::admin) async fn create(
        &self,
        principal: &Principal,
        request: CreateTokenRequest,
    ) -> Result<CreateTokenResponse, Status> {
        let purpose = match Purpose::try_from(request.purpose) {
            Ok(Purpose::Workload) => TokenPurpose::Workload,
            Ok(Purpose::Controller) => TokenPurpose::Controller,
            Ok(Purpose::Unspecified) | Err(_) => TokenPurpose::Unspecified,
        };
        let spec = TokenSpec {
            purpose,
            namespace: request.namespace,
            service_account: request.service_account,
            lifetime_seconds: request.lifetime_seconds,
            terms: request.terms,
        };
        // A linearizable read, so that the token includes the latest members and roots.
        let state = self.consensus.read().await?;
        let (token, join_token) = new_token(&state, &spec).map_err(|error| match error {
            // Clients retry `Unavailable` until their timeout.
            TokenError::NoRoot => Status::unavailable(error.to_string()),
            _ => Status::invalid_argument(error.to_string()),
        })?;
        // A wrong URL must fail here, and not when the group first grows.
        if let Some(rule) = spec.terms.as_ref().and_then(|terms| terms.jwt.as_ref()) {
            let keys = fetch_issuer_keys(state.mesh(), rule).await;
            keys.map_err(Status::failed_precondition)?;
        }
        let id = token.id.clone();
        let expires_at = token.expires_at;
        let spiffe_id = state.mesh().current_identity(&token.spiffe_id).into_owned();
        // Not idempotent: the secret is never stored, so a retry cannot return the first token. It
        // creates another, and the first expires unused.
        let proposal = principal.proposal((String::new(), 0), Command::CreateToken(token));
        let applied = accepted(self.consensus.propose(proposal).await?)?;
        Ok(CreateTokenResponse {
            id,
            token: join_token.to_string(),
            expires_at,
            spiffe_id,
            index: applied.index,
            terms: spec.terms,
        })
    }

    pub(in crate::admin) async fn list(&self) -> Result<ListTokensResponse, Status> {
        let state = self.consensus.read().await?;
        let view = |token: &controller_model::TokenRecord| TokenView {
            id: token.id.clone(),
            purpose: match token.purpose() {
                TokenPurpose::Workload => Purpose::Workload,
                TokenPurpose::Controller => Purpose::Controller,
                TokenPurpose::Peering | TokenPurpose::Unspecified => Purpose::Unspecified,
            }
            .into(),
            spiffe_id: state.mesh().current_identity(&token.spiffe_id).into_owned(),
            expires_at: token.expires_at,
            used_at: token.used_at,
            author: token.author.clone(),
            is_invitation: token.purpose() == TokenPurpose::Peering,
            terms: token.terms.as_deref().cloned(),
            joined: token.joined,
        };
        Ok(ListTokensResponse {
            tokens: state.tokens().values().map(|token| view(token)).collect(),
        })
    }

    pub(in crate::admin) async fn revoke(
        &self,
        principal: &Principal,
        request: RevokeTokenRequest,
    ) -> Result<RevokeTokenResponse, Status> {
        // Idempotent, so that a retry succeeds instead of reporting an unknown token.
        let idempotency_key = (request.client, request.sequence);
        let command = Command::RevokeToken(RevokeToken {
            id: request.id.clone(),
        });
        let proposal = principal.proposal(idempotency_key, command);
        let index = accepted(self.consensus.propose(proposal).await?)?.index;
        let state = self.consensus.read().await?;
        let joined = state
            .hosts()
            .values()
            .filter(|host| host.token == request.id);
        let hosts = joined.map(|host| host.key.name.to_string()).collect();
        Ok(RevokeTokenResponse { index, hosts })
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use controller_core::consensus::testing::FakeConsensus;

    #[tokio::test]
    async fn a_cluster_without_a_root_is_unavailable_so_that_clients_retry() {
        let request = CreateTokenRequest {
            purpose: Purpose::Controller.into(),
            ..CreateTokenRequest::default()
        };
        let principal = Principal::named("spiffe://mesh.local/admin/ann");
        let outcome = TokenHandler::new(FakeConsensus::new())
            .create(&principal, request)
            .await;
        assert_eq!(
            outcome.err().map(|status| status.code()),
            Some(Code::Unavailable)
        );
    }
}
