//! The HTTP client that downloads a discovery document and a JWK Set.
//!
//! It resolves a name once and connects only to addresses that it has checked, so DNS rebinding
//! cannot bypass the guard. It follows no redirects. Users see its errors, so they never quote a
//! response that is not a discovery document.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use xds_api::jwt::{JwkSet, JwkSetError};

use super::guard;
use crate::model::key_sets::KeySource;
use crate::model::kinds::{jwt_policy::JwtSettings, key_url::KeyUrl};

/// The limit for one document, from name resolution to the end of the body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for one address, which leaves time to try others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Fits dozens of keys with their certificate chains.
const MAX_BODY_BYTES: usize = 256 * 1024;

/// The system's roots, or else Mozilla's: the controller's image has no files besides binaries.
static SYSTEM_ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
});

/// A failed download.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch {url}: {reason}")]
pub(super) struct FetchError {
    url: String,
    reason: FetchFailure,
}

#[derive(Debug, thiserror::Error)]
enum FetchFailure {
    #[error("{0}")]
    InvalidUrl(&'static str),
    #[error(
        "the URL is not allowed; an administrator can add it to `jwt.allowedUrls` in MeshSettings"
    )]
    UrlNotAllowed,
    #[error(
        "the address {0} is not allowed; an administrator can add it to `jwt.allowedNetworks` in MeshSettings"
    )]
    AddressNotAllowed(IpAddr),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("the request timed out")]
    Timeout,
    #[error("the response has status {0}; expected 200, and redirects are not followed")]
    Status(StatusCode),
    #[error("the response is larger than {MAX_BODY_BYTES} bytes")]
    TooLarge,
    #[error("expected a discovery document with `issuer` and `jwks_uri`")]
    InvalidDiscovery,
    #[error("the document is for the issuer {0:?}; set `issuer` to exactly that value")]
    OtherIssuer(String),
    #[error("{0}")]
    InvalidKeys(JwkSetError),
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
pub(super) async fn fetch_keys(
    settings: &JwtSettings,
    source: &KeySource,
) -> Result<String, FetchError> {
    let mut url = source.url.clone();
    if !source.discovered_issuer.is_empty() {
        let body = download(settings, &url).await?;
        let document: DiscoveryDocument =
            serde_json::from_slice(&body).map_err(|_| FetchFailure::InvalidDiscovery.at(&url))?;
        // OpenID Connect Discovery 1.0 §4.3 requires this check.
        if document.issuer != source.discovered_issuer {
            return Err(FetchFailure::OtherIssuer(document.issuer).at(&url));
        }
        url = document.jwks_uri;
    }
    let body = download(settings, &url).await?;
    let keys = JwkSet::parse(&body).map_err(|error| FetchFailure::InvalidKeys(error).at(&url))?;
    Ok(keys.to_json())
}

async fn download(settings: &JwtSettings, url: &str) -> Result<Vec<u8>, FetchError> {
    let result = timeout(REQUEST_TIMEOUT, get(settings, url)).await;
    let result = result.unwrap_or(Err(FetchFailure::Timeout));
    result.map_err(|reason| reason.at(url))
}

async fn get(settings: &JwtSettings, text: &str) -> Result<Vec<u8>, FetchFailure> {
    let url = KeyUrl::parse(text).map_err(FetchFailure::InvalidUrl)?;
    if !guard::allows_url(settings, text) {
        return Err(FetchFailure::UrlNotAllowed);
    }
    let stream = connect(settings, &url).await?;
    if !url.is_tls {
        return exchange(stream, &url).await;
    }
    let name = ServerName::try_from(url.host.clone()).map_err(io::Error::other)?;
    let connector = tls_connector(settings).map_err(io::Error::other)?;
    let stream = connector.connect(name, stream).await?;
    exchange(stream, &url).await
}

async fn connect(settings: &JwtSettings, url: &KeyUrl) -> Result<TcpStream, FetchFailure> {
    let addresses: Vec<SocketAddr> = lookup_host((url.host.clone(), url.port)).await?.collect();
    let mut failure = None;
    for address in addresses {
        if !guard::allows_address(settings, address.ip()) {
            failure.get_or_insert(FetchFailure::AddressNotAllowed(address.ip()));
            continue;
        }
        failure = Some(
            match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => FetchFailure::Io(error),
                Err(_) => FetchFailure::Timeout,
            },
        );
    }
    Err(failure.unwrap_or(FetchFailure::InvalidUrl("the host has no address")))
}

fn tls_connector(settings: &JwtSettings) -> Result<TlsConnector, rustls::Error> {
    let mut roots = RootCertStore::clone(&SYSTEM_ROOTS);
    let pem = settings.ca_certificates.as_deref().unwrap_or_default();
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
    roots.add_parsable_certificates(certificates.map_while(Result::ok));
    let config = ClientConfig::builder_with_provider(crate::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn exchange<S>(stream: S, url: &KeyUrl) -> Result<Vec<u8>, FetchFailure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sender, connection) = http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream)).await?;
    // The request fails too if the connection does.
    let driving = async move {
        connection.await.ok();
        std::future::pending::<Result<Vec<u8>, FetchFailure>>().await
    };
    tokio::select! {
        result = read_response(sender, url) => result,
        result = driving => result,
    }
}

async fn read_response(
    mut sender: SendRequest<Empty<Bytes>>,
    url: &KeyUrl,
) -> Result<Vec<u8>, FetchFailure> {
    let request = Request::get(url.target.as_str())
        .header(HOST, url.authority.as_str())
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .header(USER_AGENT, "maille-controller")
        .body(Empty::new())
        .map_err(io::Error::other)?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::OK {
        return Err(FetchFailure::Status(response.status()));
    }
    let (mut body, mut bytes) = (response.into_body(), Vec::new());
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        if bytes.len() + data.len() > MAX_BODY_BYTES {
            return Err(FetchFailure::TooLarge);
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
