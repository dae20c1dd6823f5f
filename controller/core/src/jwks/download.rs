//! Downloads a discovery document and a JWK Set.
//!
//! Users see the errors, so they never quote a response that is not a discovery document.

use std::time::Duration;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderValue, Request, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use xds_api::jwt::{JwkSet, JwkSetError};
use xds_api::text::{self, TextError};

use super::guard;
use crate::http_client::{Dialer, HttpClient, RequestError};
use controller_model::kinds::{fields::key_url::KeyUrl, jwt_policy::JwtSettings};
use controller_model::policies::key_sets::KeySource;

/// The limit for one document, from name resolution to the end of the body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MEDIA_TYPES: &str = "application/json, application/jwk-set+json";

/// A failed download.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch {url}: {reason}")]
pub(crate) struct FetchError {
    url: String,
    reason: FetchFailure,
}

impl FetchError {
    /// Returns whether the issuer publishes a valid set, which has no usable key.
    pub(super) const fn is_withdrawal(&self) -> bool {
        matches!(
            self.reason,
            FetchFailure::EmptySet | FetchFailure::InvalidKeys(JwkSetError::Unusable(_))
        )
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchFailure {
    #[error("{0}")]
    InvalidUrl(&'static str),
    #[error(
        "the URL is not allowed; an administrator can add it to `jwt.allowedUrls` in MeshSettings"
    )]
    UrlNotAllowed,
    #[error("{0}")]
    Request(RequestError),
    #[error("{0}")]
    NotText(TextError),
    #[error("expected a discovery document with `issuer` and `jwks_uri`")]
    InvalidDiscovery,
    #[error("the document is for the issuer {0:?}; set `issuer` to exactly that value")]
    OtherIssuer(String),
    #[error("{0}")]
    InvalidKeys(JwkSetError),
    #[error("the issuer publishes an empty JWK Set")]
    EmptySet,
}

impl FetchFailure {
    fn at(self, url: &str) -> FetchError {
        FetchError {
            url: url.to_owned(),
            reason: self,
        }
    }
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

/// Downloads the keys of a source, and returns them as a canonical JWK Set.
pub(crate) async fn fetch_keys(
    settings: &JwtSettings,
    source: &KeySource,
) -> Result<String, FetchError> {
    let mut url = source.url.clone();
    if !source.discovered_issuer.is_empty() {
        let body = download(settings, &url).await?;
        let document: DiscoveryDocument =
            serde_json::from_str(&body).map_err(|_| FetchFailure::InvalidDiscovery.at(&url))?;
        // OpenID Connect Discovery 1.0 §4.3 requires this check.
        if document.issuer != source.discovered_issuer {
            return Err(FetchFailure::OtherIssuer(document.issuer).at(&url));
        }
        url = document.jwks_uri;
    }
    let body = download(settings, &url).await?;
    if serde_json::from_str(&body).is_ok_and(|set: Value| set["keys"] == json!([])) {
        return Err(FetchFailure::EmptySet.at(&url));
    }
    let keys = JwkSet::parse(body.as_bytes())
        .map_err(|error| FetchFailure::InvalidKeys(error).at(&url))?;
    Ok(keys.to_json())
}

async fn download(settings: &JwtSettings, url: &str) -> Result<String, FetchError> {
    KeyUrl::parse(url).map_err(|reason| FetchFailure::InvalidUrl(reason).at(url))?;
    if !guard::allows_url(settings, url) {
        return Err(FetchFailure::UrlNotAllowed.at(url));
    }
    let client = HttpClient {
        dialer: Dialer {
            allowed_networks: settings.allowed_networks.clone(),
            networks_field: "jwt.allowedNetworks",
            ca_certificates: settings.ca_certificates.clone(),
        },
        timeout: REQUEST_TIMEOUT,
    };
    let mut request = Request::new(Bytes::new());
    let headers = request.headers_mut();
    headers.insert(ACCEPT, HeaderValue::from_static(MEDIA_TYPES));
    let failed = |error| FetchFailure::Request(error).at(url);
    let response = client.send(url, request).await.map_err(failed)?;
    if response.status() != StatusCode::OK {
        return Err(failed(RequestError::Status(response.status())));
    }
    text::decode(response.body()).map_err(|error| FetchFailure::NotText(error).at(url))
}

#[cfg(test)]
mod tests;
