//! Loads a controller's secrets at startup, or fetches the cluster's with a join token if it has
//! none.

use tracing::info;
use xds_api::join_token::JoinToken;

use super::consensus;
use crate::app::AppError;
use controller_core::config::Config;
use controller_core::identity;
use controller_core::security::peer_ca;
use controller_core::security::peer_ca::{ClusterSecrets, SecretsError};

pub(in crate::app) async fn load_or_fetch(config: &Config) -> Result<ClusterSecrets, AppError> {
    let loaded = ClusterSecrets::load(&config.secrets);
    let (directory, file) = match (loaded, &config.join_token_file) {
        (Err(SecretsError::Missing { path }), Some(token)) => (path, token),
        (loaded, _) => return Ok(loaded?),
    };
    let token = consensus::read_token(file)?.parse::<JoinToken>();
    let token = token.map_err(|source| AppError::Token {
        path: file.clone(),
        source,
    })?;
    let fetched = identity::fetch_secrets(&token).await?;
    peer_ca::write_bundle(&directory, &fetched)?;
    info!(directory = %directory.display(), "fetched the cluster's secrets with the join token");
    Ok(ClusterSecrets::load(&directory)?)
}
