//! The client that has Vault's PKI secrets engine sign the mesh's roots.
//!
//! It logs in for each request. A token that it kept would have expired long before the next one.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use serde_json::{Value, json};

use super::authority::RootSigner;
use super::external::SigningRequest;
use crate::config::{VaultConfig, VaultLogin};
use crate::http_client::{Dialer, HttpClient};
use crate::security::pki;

/// The default of Vault's own client is a minute, but `maille ca rotate` waits for the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A Vault server as the external CA.
#[derive(Debug)]
pub struct VaultSigner(pub VaultConfig);

impl fmt::Display for VaultSigner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Vault at {}", self.0.address)
    }
}

impl RootSigner for VaultSigner {
    fn sign<'a>(
        &'a self,
        request: &'a SigningRequest,
        lifetime: Duration,
    ) -> BoxFuture<'a, Result<String, String>> {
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
            let client = self.client().await?;
            let token = self.login(&client).await?;
            let response = self
                .post(&client, &self.0.path, Some(&token), &body)
                .await?;
            let data = &response["data"];
            let chain = data["ca_chain"].as_array().into_iter().flatten();
            let fields = [&data["certificate"], &data["issuing_ca"]].into_iter();
            let blocks = fields.chain(chain).filter_map(Value::as_str);
            Ok(blocks.collect::<Vec<_>>().join("\n"))
        }
        .boxed()
    }
}

impl VaultSigner {
    async fn client(&self) -> Result<HttpClient, String> {
        let mut dialer = Dialer {
            // The operator of the controllers chose the address, which may be a local agent's.
            allowed_networks: vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()],
            ..Dialer::default()
        };
        if let Some(path) = &self.0.ca_file {
            let certificates = pki::parse_pem(read_file(path).await?.as_bytes());
            let certificates = certificates.map_err(|it| format!("{}: {it}", path.display()))?;
            dialer.ca_certificates = Some(pki::to_pem(&certificates));
        }
        Ok(HttpClient {
            dialer,
            timeout: REQUEST_TIMEOUT,
            requires_ok: false,
        })
    }

    /// Returns a token.
    async fn login(&self, client: &HttpClient) -> Result<String, String> {
        let (mount, body) = match &self.0.login {
            VaultLogin::TokenFile(path) => return read_file(path).await,
            VaultLogin::AppRole {
                mount,
                role_id,
                secret_id_file,
            } => {
                let secret_id = read_file(secret_id_file).await?;
                (mount, json!({"role_id": role_id, "secret_id": secret_id}))
            }
            VaultLogin::Jwt {
                mount,
                role,
                token_file,
            } => (
                mount,
                json!({"role": role, "jwt": read_file(token_file).await?}),
            ),
        };
        let path = format!("auth/{mount}/login");
        let response = self.post(client, &path, None, &body).await?;
        let token = response["auth"]["client_token"].as_str().map(str::to_owned);
        token.ok_or_else(|| format!("{path} returned no token"))
    }

    async fn post(
        &self,
        client: &HttpClient,
        path: &str,
        token: Option<&str>,
        body: &Value,
    ) -> Result<Value, String> {
        let headers = [
            ("content-type", Some("application/json")),
            // Vault's agent and proxy can be configured to require it.
            ("x-vault-request", Some("true")),
            ("x-vault-namespace", self.0.namespace.as_deref()),
            ("x-vault-token", token),
        ];
        let mut request = Request::post("/");
        for (name, value) in headers {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        let request = request.body(Bytes::from(body.to_string()));
        let request = request.map_err(|_| "the token file must contain only the token")?;
        let url = format!("{}/v1/{path}", self.0.address);
        let response = client.send(&url, request).await;
        let response = response.map_err(|error| format!("cannot reach {path}: {error}"))?;
        parse_response(&response).map_err(|error| format!("{path} returned {error}"))
    }
}

fn parse_response(response: &Response<Bytes>) -> Result<Value, String> {
    let status = response.status();
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if status == StatusCode::OK && body.is_object() {
        return Ok(body);
    }
    if status.is_redirection() {
        return Err(format!("{status}; use the address of the active server"));
    }
    let errors = body["errors"].as_array().into_iter().flatten();
    let words = errors
        .filter_map(Value::as_str)
        .flat_map(str::split_whitespace);
    Err(match words.collect::<Vec<_>>().join(" ").as_str() {
        "" => format!("{status} without Vault's JSON; check the address and its scheme"),
        text => format!("{status}: {text}"),
    })
}

/// Reads a text file, without the byte order mark and the line break that editors add.
async fn read_file(path: &Path) -> Result<String, String> {
    let owned = path.to_owned();
    let text = tokio::task::spawn_blocking(move || xds_api::yaml::read_file(&owned)).await;
    let text = text.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    match text.trim() {
        "" => Err(format!("{} is empty", path.display())),
        text => Ok(text.to_owned()),
    }
}
