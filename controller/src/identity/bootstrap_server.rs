//! The cluster's secrets for a new controller's host: handed out to the holder of a controller's join token.
//!
//! The token is not used up by it: that happens as the controller joins, and a download that broke off can be repeated until then.

use std::path::Path;

use xds_api::join_token::JoinToken;
use xds_api::maille::v1::SecretsResponse;

use super::{TokenError, now, tokens};
use crate::model::{State, TokenPurpose};
use crate::peer_ca::{self, SecretsError};

/// Why the secrets stay here.
#[derive(Debug, thiserror::Error)]
pub(super) enum SecretsRequestError {
    /// The token does not grant them.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// This controller's own cannot be read.
    #[error("this controller cannot read its own secrets")]
    Secrets(#[from] SecretsError),
}

/// The secrets in `directory`, for `token`.
pub(super) fn secrets_for_token(
    state: &State,
    token: &str,
    directory: &Path,
) -> Result<(String, SecretsResponse), SecretsRequestError> {
    let join_token: JoinToken = token.parse().map_err(TokenError::Malformed)?;
    tokens::validate(state, &join_token, TokenPurpose::Controller, now())?;
    Ok((join_token.id, peer_ca::read_bundle(directory)?))
}
