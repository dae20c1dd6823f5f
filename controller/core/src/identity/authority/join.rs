//! Authentication of a host by its join token, and by the JWT that the token may require.

use std::sync::Arc;

use xds_api::join_token::JoinToken;

use super::Authority;
use super::certify::{CertifyInput, Entitlement};
use crate::identity::csr::VerifiedCsr;
use crate::identity::issue::IssueError;
use crate::identity::tokens::{self, TokenError};
use crate::identity::{join_terms, now};
use crate::security::pki;
use controller_model::{InvalidToken, State, TokenPurpose};

impl Authority {
    pub(super) async fn authenticate_host(
        &self,
        input: CertifyInput<'_>,
        key: &VerifiedCsr,
        mut state: Arc<State>,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let token: JoinToken = input.token.parse().map_err(TokenError::from)?;
        if let Err(InvalidToken::Unknown(_)) = state.lookup_token(&token, TokenPurpose::Workload) {
            // The token may have just been created through another controller.
            state = self.inner.consensus.read().await?;
        }
        let entitlement = token_entitlement(&state, &token, input.workload, key)?;

        let stored = state.lookup_token(&token, TokenPurpose::Workload);
        let stored = stored.map_err(TokenError::from)?;
        join_terms::check(&state, stored, input.workload, input.source)?;
        if let Some(rule) = stored.terms.as_ref().and_then(|terms| terms.jwt.as_ref()) {
            let keys = &self.inner.join_keys;
            keys.verify(state.mesh(), rule, input.jwt).await?;
        }
        Ok((entitlement, state))
    }
}

/// Returns the entitlement of a join token's holder.
fn token_entitlement(
    state: &State,
    token: &JoinToken,
    workload: &str,
    key: &VerifiedCsr,
) -> Result<Entitlement, TokenError> {
    let reason = format!("token {}", token.id);
    let now = now();
    match tokens::validate(state, token, TokenPurpose::Workload, now) {
        Err(used @ TokenError::Used { .. }) => {
            let key = pki::fingerprint(key.spki());
            let previous = tokens::certificate_for(state, token, &key, now).ok_or(used)?;
            Ok(Entitlement {
                rate_limit_key: reason.clone(),
                spiffe_id: previous.spiffe_id.clone(),
                workload: Some(previous.workload.clone()),
                pod_uid: String::new(),
                reason,
                token_id: String::new(),
                renewed_sha256: previous.leaf_sha256.to_vec(),
            })
        }
        granted => {
            // Each further name counts against the hosts that a reusable token admits.
            let stored = state.tokens().get(&token.id);
            let rate_limit_key = if stored.is_some_and(|stored| stored.is_reusable()) {
                format!("{reason} {workload}")
            } else {
                reason.clone()
            };
            Ok(Entitlement {
                rate_limit_key,
                spiffe_id: granted?,
                workload: None,
                pod_uid: String::new(),
                reason,
                token_id: token.id.clone(),
                renewed_sha256: Vec::new(),
            })
        }
    }
}
