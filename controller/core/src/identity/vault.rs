//! The client that has Vault's PKI secrets engine sign the mesh's roots.
//!
//! It logs in for each request. A token that it kept would have expired long before the next one.

mod api;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::debug;

use super::authority::{RootSigner, SignerError};
use super::external::SigningRequest;
use crate::config::{VaultConfig, VaultLogin};
use crate::http_client::{Dialer, HttpClient};
use crate::security::pki;
use api::{VaultApi, VaultError};

/// The default of Vault's own client is a minute, but `maille ca rotate` waits for the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// By default, Vault locks an AppRole after five failed logins that are less than 15 minutes apart.
/// One controller with a wrong secret ID would then lock out the others.
const REJECTED_SECRET_DELAY: Duration = Duration::from_secs(16 * 60);

/// A Vault server as the external CA.
#[derive(Debug)]
pub struct VaultSigner {
    config: VaultConfig,
    rejected: Mutex<Option<RejectedSecret>>,
}

/// The secret ID with which the last login failed.
#[derive(Debug, Clone)]
struct RejectedSecret {
    digest: [u8; 32],
    time: Instant,
    failure: String,
}

impl fmt::Display for VaultSigner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Vault at {}", self.config.address)
    }
}

impl RootSigner for VaultSigner {
    fn sign<'a>(
        &'a self,
        request: &'a SigningRequest,
        lifetime: Duration,
    ) -> BoxFuture<'a, Result<String, SignerError>> {
        let body = json!({
            "csr": request.csr,
            "common_name": request.common_name,
            "exclude_cn_from_sans": true,
            "use_csr_values": true,
            "max_path_length": 1,
            "ttl": format!("{}s", lifetime.as_secs()),
            "format": "pem",
        });
        async move {
            if !request.is_retry {
                *self.rejected.lock() = None;
            }
            let api = self.login().await?;
            let response = api.post(&self.config.path, &body).await;
            self.logout(api).await;
            let response = response?;
            let data = &response["data"];
            let chain = data["ca_chain"].as_array().into_iter().flatten();
            let fields = [&data["certificate"], &data["issuing_ca"]].into_iter();
            let blocks = fields.chain(chain).filter_map(Value::as_str);
            Ok(blocks.collect::<Vec<_>>().join("\n"))
        }
        .boxed()
    }

    fn check_access(&self) -> BoxFuture<'_, Result<(), SignerError>> {
        async move {
            let api = self.login().await?;
            let result = check_permission(&api, &self.config.path).await;
            self.logout(api).await;
            Ok(result?)
        }
        .boxed()
    }

    fn credentials_digest(&self) -> BoxFuture<'_, Result<[u8; 32], String>> {
        async move {
            let mut files = self.read_secret().await?;
            if let Some(path) = &self.config.ca_file {
                files.push_str(&read_file(path).await?);
            }
            Ok(pki::fingerprint(files.as_bytes()))
        }
        .boxed()
    }
}

impl VaultSigner {
    pub fn new(config: VaultConfig) -> Self {
        let rejected = Mutex::default();
        Self { config, rejected }
    }

    async fn client(&self) -> Result<HttpClient, String> {
        let mut dialer = Dialer {
            // The operator of the controllers chose the address, which may be a local agent's.
            allowed_networks: vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()],
            ..Dialer::default()
        };
        if let Some(path) = &self.config.ca_file {
            let file = read_file(path).await?;
            xds_api::runtime::pem::stored::warn_if_malformed(path.display(), file.as_bytes());
            let certificates = pki::parse_mounted_pem(file.as_bytes());
            let certificates = certificates.map_err(|it| format!("{}: {it}", path.display()))?;
            dialer.ca_certificates = Some(pki::to_pem(&certificates));
        }
        Ok(HttpClient {
            dialer,
            timeout: REQUEST_TIMEOUT,
        })
    }

    async fn read_secret(&self) -> Result<String, String> {
        let path = match &self.config.login {
            VaultLogin::TokenFile(token_file) | VaultLogin::Jwt { token_file, .. } => token_file,
            VaultLogin::AppRole { secret_id_file, .. } => secret_id_file,
        };
        read_file(path).await
    }

    /// Returns a client that has a token.
    async fn login(&self) -> Result<VaultApi<'_>, VaultError> {
        let secret = self.read_secret().await?;
        let mut api = VaultApi {
            secret: secret.clone(),
            config: &self.config,
            client: self.client().await?,
            token: None,
        };
        api.token = Some(match &self.config.login {
            VaultLogin::TokenFile(_) => secret,
            VaultLogin::AppRole { mount, role_id, .. } => {
                self.app_role_token(&api, mount, role_id, &secret).await?
            }
            VaultLogin::Jwt { mount, role, .. } => {
                fetch_token(&api, mount, json!({"role": role, "jwt": secret})).await?
            }
        });
        Ok(api)
    }

    async fn app_role_token(
        &self,
        api: &VaultApi<'_>,
        mount: &str,
        role_id: &str,
        secret_id: &str,
    ) -> Result<String, VaultError> {
        let digest = pki::fingerprint(secret_id.as_bytes());
        let rejected = self
            .rejected
            .lock()
            .clone()
            .filter(|it| it.digest == digest);
        if let Some(rejected) = rejected.filter(|it| it.time.elapsed() < REJECTED_SECRET_DELAY) {
            return Err(rejected.failure.into());
        }
        let body = json!({"role_id": role_id, "secret_id": secret_id});
        let result = fetch_token(api, mount, body).await;
        let rejection = result.as_ref().err().filter(|it| it.status == Some(400));
        *self.rejected.lock() = rejection.map(|error| RejectedSecret {
            digest,
            time: Instant::now(),
            failure: error.text.clone(),
        });
        result
    }

    /// Revokes the token of a login, because Vault would by default store it for 32 days.
    async fn logout(&self, api: VaultApi<'_>) {
        if matches!(self.config.login, VaultLogin::TokenFile(_)) {
            return;
        }
        if let Err(error) = api.post("auth/token/revoke-self", &json!({})).await {
            debug!(
                reason = error.text,
                "cannot revoke the Vault token; it will expire"
            );
        }
    }
}

async fn fetch_token(api: &VaultApi<'_>, mount: &str, body: Value) -> Result<String, VaultError> {
    let path = format!("auth/{mount}/login");
    let response = api.post(&path, &body).await?;
    let token = response["auth"]["client_token"].as_str();
    let token = token.filter(|it| !it.is_empty()).map(str::to_owned);
    token.ok_or_else(|| format!("{path} returned no token; the role must not require MFA").into())
}

/// Checks that the signing `path` exists, and that the token may call it. Vault checks both before
/// it finds that the CSR is missing.
async fn check_permission(api: &VaultApi<'_>, path: &str) -> Result<(), VaultError> {
    match api.post(path, &json!({})).await {
        Err(error) if error.status != Some(400) => Err(error),
        _ => Ok(()),
    }
}

/// Reads a text file, without the byte order mark and the line break that editors add.
async fn read_file(path: &Path) -> Result<String, String> {
    let owned = path.to_owned();
    let text = tokio::task::spawn_blocking(move || xds_api::text::read(&owned)).await;
    let text = text.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    match text.trim() {
        "" => Err(format!("{} is empty", path.display())),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests;
