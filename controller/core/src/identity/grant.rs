//! Grants, which stand in for the service account tokens of the node daemon's pods. A daemon gets
//! them only for the pods of its node. They are sealed with the data key, so every controller can
//! verify them, and they are worthless to the API server.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};

use super::seal::SealError;
use super::{KeySealer, ServiceAccount, TokenReviewError};
use controller_model::State;

const PREFIX: &str = "maille-grant.";
/// Keeps other sealed values from passing for a grant.
const LABEL: &str = "node-grant";
/// The seconds for which a pod's grant stays the same. It is valid for two more such periods.
const PERIOD: i64 = 180;

#[derive(Serialize, Deserialize)]
struct Grant {
    account: ServiceAccount,
    /// Unix seconds.
    expires: i64,
}

impl KeySealer {
    /// Returns a pod's grant at `now`, in Unix seconds. Fails until the CA has created the data key.
    pub fn grant(
        &self,
        state: &State,
        account: ServiceAccount,
        now: i64,
    ) -> Result<String, SealError> {
        let expires = (now / PERIOD + 3) * PERIOD;
        let text =
            serde_json::to_vec(&Grant { account, expires }).expect("a grant is serializable");
        let sealed = self.keyring.data_key(state)?.seal_inline(LABEL, &text)?;
        Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(sealed)))
    }

    /// Returns the pod that a grant proves, or `None` if the token is not a grant.
    pub(super) fn review_grant(
        &self,
        state: &State,
        token: &str,
        now: i64,
    ) -> Option<Result<ServiceAccount, TokenReviewError>> {
        let encoded = token.strip_prefix(PREFIX)?;
        let open = || -> Option<Grant> {
            let sealed = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
            let text = self
                .keyring
                .data_key(state)
                .ok()?
                .unseal_inline(LABEL.to_owned(), sealed.into());
            serde_json::from_slice(&text.ok()?).ok()
        };
        let reason = match open() {
            Some(grant) if now <= grant.expires => return Some(Ok(grant.account)),
            Some(_) => {
                "the node daemon's grant has expired; check that the daemon reaches a controller"
            }
            None => "the node daemon's grant is not from this mesh",
        };
        Some(Err(TokenReviewError::Rejected(reason.to_owned())))
    }
}
