//! Vault's HTTP API: its headers, the redirects of standby servers, and its statuses.

use std::time::Duration;

use bytes::Bytes;
use http::header::LOCATION;
use http::{Request, Response};
use jiff::Timestamp;
use serde_json::Value;
use xds_api::backoff::Backoff;

use crate::config::VaultConfig;
use crate::http_client::HttpClient;
use crate::identity::authority::SignerError;

/// Bridges an election or a standby's lag. The caller retries after a longer outage.
const MAX_RETRIES: usize = 2;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));
/// A standby may redirect to a load balancer, which may pick a standby again.
const MAX_REDIRECTS: usize = 4;
/// An error goes to logs and to `maille check`.
const MAX_QUOTED_CHARS: usize = 500;

/// A failed call.
#[derive(Debug, Default)]
pub(super) struct VaultError {
    pub(super) text: String,
    /// `None` without a response.
    pub(super) status: Option<u16>,
    is_transient: bool,
    retry_after: Option<Duration>,
}

impl From<String> for VaultError {
    fn from(text: String) -> Self {
        Self {
            text,
            ..Self::default()
        }
    }
}

impl From<VaultError> for SignerError {
    fn from(error: VaultError) -> Self {
        match error.retry_after {
            Some(delay) => Self::Throttled(error.text, delay),
            None => Self::Unavailable(error.text),
        }
    }
}

/// A client for one login and its calls.
pub(super) struct VaultApi<'a> {
    pub(super) config: &'a VaultConfig,
    pub(super) client: HttpClient,
    /// The credential from the file, which Vault's errors may quote.
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl VaultApi<'_> {
    /// Calls a path below `/v1/`, and retries transient failures. Returns null for status 204.
    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, VaultError> {
        let (request, mut backoff) = (self.request(body)?, BACKOFF);
        for _ in 0..MAX_RETRIES {
            match self.send(path, &request).await {
                Err(error) if error.is_transient && error.retry_after <= Some(BACKOFF.max()) => {
                    let delay = backoff
                        .next_delay()
                        .max(error.retry_after.unwrap_or_default());
                    tokio::time::sleep(delay).await;
                }
                result => return result,
            }
        }
        self.send(path, &request).await
    }

    fn request(&self, body: &Value) -> Result<Request<Bytes>, String> {
        let headers = [
            ("content-type", Some("application/json")),
            // Vault's agent and proxy can be configured to require it.
            ("x-vault-request", Some("true")),
            ("x-vault-namespace", self.config.namespace.as_deref()),
            ("x-vault-token", self.token.as_deref()),
        ];
        let mut request = Request::post("/");
        for (name, value) in headers {
            if let Some(value) = value {
                request = request.header(name, value.as_bytes());
            }
        }
        let request = request.body(Bytes::from(body.to_string()));
        request.map_err(|_| "the token file must contain only the token".to_owned())
    }

    async fn send(&self, path: &str, request: &Request<Bytes>) -> Result<Value, VaultError> {
        let mut url = format!("{}/v1/{path}", self.config.address);
        for _ in 0..=MAX_REDIRECTS {
            let response = self.client.send(&url, request.clone()).await;
            let response = response.map_err(|error| VaultError {
                is_transient: error.is_connection_failure(),
                ..VaultError::from(format!("cannot reach {url}: {error}"))
            })?;
            if !matches!(response.status().as_u16(), 301 | 302 | 307 | 308) {
                return parse_response(path, &response, &self.secret);
            }
            let location = response.headers().get(LOCATION);
            let location = location.and_then(|it| it.to_str().ok()).unwrap_or_default();
            check_redirect(&url, location, path)?;
            location.clone_into(&mut url);
        }
        Err(format!("{path} is redirected in a loop; check the servers' `api_addr`").into())
    }
}

/// The request has credentials, so it must reach neither a plaintext port nor a sign-in page.
pub(super) fn check_redirect(url: &str, location: &str, path: &str) -> Result<(), String> {
    let fault = if !location.ends_with(&format!("/v1/{path}")) {
        "another path"
    } else if url.starts_with("https://") && !location.starts_with("https://") {
        "a URL without TLS"
    } else {
        return Ok(());
    };
    Err(format!(
        "{path} is redirected to {fault}; check the address, and the servers' `api_addr`"
    ))
}

fn parse_response(
    path: &str,
    response: &Response<Bytes>,
    secret: &str,
) -> Result<Value, VaultError> {
    let status = response.status().as_u16();
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let (is_transient, remedy) = match status {
        200 if body.is_object() => return Ok(body),
        204 => return Ok(Value::Null),
        412 => (
            true,
            "the server lags behind the active one; check its replication",
        ),
        429 => (true, "check Vault's rate limit and lease count quotas"),
        472 => (
            true,
            "this is a disaster recovery secondary; use the primary's address",
        ),
        473 | 474 => (
            true,
            "this is a standby; check that it reaches the active server",
        ),
        501 => (false, "initialize Vault"),
        503 => (
            true,
            "check that Vault is unsealed and has an active server",
        ),
        500.. => (true, "see the logs of Vault and of its load balancer"),
        _ if !body.is_object() => (
            false,
            "this is not Vault's JSON; check the address and its scheme",
        ),
        401 | 403 => (
            false,
            "check the credentials, their policy, the mount and the namespace",
        ),
        404 | 405 => (false, "check the path, the mount and the namespace"),
        _ => (
            false,
            "check `externalCA` and its files against Vault's settings",
        ),
    };
    let errors = body["errors"].as_array().into_iter().flatten();
    let words = errors
        .filter_map(Value::as_str)
        .flat_map(str::split_whitespace)
        .map(|word| {
            if secret.split_whitespace().any(|it| word.contains(it)) {
                "<redacted>"
            } else {
                word
            }
        });
    let cause = words.collect::<Vec<_>>().join(" ");
    let colon = if cause.is_empty() { "" } else { ": " };
    Err(VaultError {
        text: format!("{path} returned {status}{colon}{cause:.MAX_QUOTED_CHARS$}; {remedy}"),
        status: Some(status),
        is_transient,
        retry_after: xds_api::retry_after::delay(response.headers(), Timestamp::now()),
    })
}
