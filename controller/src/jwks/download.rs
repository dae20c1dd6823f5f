//! The HTTP client that downloads a discovery document and a JWK Set.
//!
//! It resolves a name once and connects only to addresses that it has checked, so DNS rebinding
//! cannot bypass the guard. An HTTP proxy resolves the name again, and must guard its own network.
//! The client follows no redirects. Users see its errors, so they never quote a response that is
//! not a discovery document.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use xds_api::jwt::{JwkSet, JwkSetError};
use xds_api::runtime::server_trust::ServerVerifier;

use super::guard;
use super::http_proxy::HttpProxy;
use crate::model::kinds::{fields::key_url::KeyUrl, jwt_policy::JwtSettings};
use crate::model::policies::key_sets::KeySource;

/// The limit for one document, from name resolution to the end of the body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for one address, which leaves time to try others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Fits dozens of keys with their certificate chains.
const MAX_BODY_BYTES: usize = 256 * 1024;

/// The system's roots, or else Mozilla's: the controller's image has no files besides binaries.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    Arc::new(roots)
});

/// A failed download.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch {url}: {reason}")]
pub(super) struct FetchError {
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
    #[error("the issuer publishes an empty JWK Set")]
    EmptySet,
    #[error("through the HTTP proxy: {0}; without it: {1}")]
    BothWays(Box<Self>, Box<Self>),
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
    if serde_json::from_slice(&body).is_ok_and(|set: Value| set["keys"] == json!([])) {
        return Err(FetchFailure::EmptySet.at(&url));
    }
    let keys = JwkSet::parse(&body).map_err(|error| FetchFailure::InvalidKeys(error).at(&url))?;
    Ok(keys.to_json())
}

/// Downloads a document through the environment's HTTP proxy. If there is none or that fails,
/// connects directly, because `NO_PROXY` often omits the issuers of a private network.
async fn download(settings: &JwtSettings, text: &str) -> Result<Vec<u8>, FetchError> {
    let url = KeyUrl::parse(text).map_err(|reason| FetchFailure::InvalidUrl(reason).at(text))?;
    if !guard::allows_url(settings, text) {
        return Err(FetchFailure::UrlNotAllowed.at(text));
    }
    let mut proxy_failure = None;
    if let Some(proxy) = HttpProxy::from_environment(text) {
        match with_timeout(get_through(&proxy, settings, &url)).await {
            Ok(body) => return Ok(body),
            Err(failure) => proxy_failure = Some(failure),
        }
    }
    let direct = with_timeout(async { get(connect(settings, &url).await?, settings, &url).await });
    direct
        .await
        .map_err(|failure| match (proxy_failure, failure) {
            (None, failure) | (_, failure @ FetchFailure::AddressNotAllowed(_)) => failure.at(text),
            (Some(first), second) => FetchFailure::BothWays(first.into(), second.into()).at(text),
        })
}

async fn with_timeout(
    request: impl Future<Output = Result<Vec<u8>, FetchFailure>>,
) -> Result<Vec<u8>, FetchFailure> {
    let result = timeout(REQUEST_TIMEOUT, request).await;
    result.unwrap_or(Err(FetchFailure::Timeout))
}

async fn get_through(
    proxy: &HttpProxy,
    settings: &JwtSettings,
    url: &KeyUrl,
) -> Result<Vec<u8>, FetchFailure> {
    // Often only the proxy can resolve the name.
    let resolved = timeout(CONNECT_TIMEOUT, lookup_host((url.host.clone(), url.port))).await;
    let mut addresses = resolved.into_iter().flatten().flatten().map(|it| it.ip());
    if let Some(address) = addresses.find(|it| !guard::allows_address(settings, *it)) {
        return Err(FetchFailure::AddressNotAllowed(address));
    }
    if url.is_tls {
        return get(proxy.tunnel(url).await?, settings, url).await;
    }
    let target = format!("http://{}{}", url.authority, url.target);
    exchange(proxy.connect().await?, url, (&target, proxy.credentials())).await
}

/// Requests a document on a connection to its server.
async fn get<S>(stream: S, settings: &JwtSettings, url: &KeyUrl) -> Result<Vec<u8>, FetchFailure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    if !url.is_tls {
        return exchange(stream, url, (&url.target, None)).await;
    }
    let name = ServerName::try_from(url.host.clone()).map_err(io::Error::other)?;
    let connector = tls_connector(settings).map_err(io::Error::other)?;
    let stream = connector.connect(name, stream).await?;
    exchange(stream, url, (&url.target, None)).await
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
    let pem = settings.ca_certificates.as_deref().unwrap_or_default();
    let listed = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    let provider = crate::security::tls::provider();
    let verifier = ServerVerifier::new(Arc::clone(&SYSTEM_ROOTS), listed.collect(), &provider);
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Sends a GET for `target`. `credentials` are those of an HTTP proxy.
async fn exchange<S>(
    stream: S,
    url: &KeyUrl,
    (target, credentials): (&str, Option<&HeaderValue>),
) -> Result<Vec<u8>, FetchFailure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut request = Request::get(target)
        .header(HOST, url.authority.as_str())
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .header(USER_AGENT, "maille-controller");
    if let Some(credentials) = credentials {
        request = request.header(PROXY_AUTHORIZATION, credentials);
    }
    let request = request.body(Empty::new()).map_err(io::Error::other)?;
    let (sender, connection) = http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream)).await?;
    // The request fails too if the connection does.
    let driving = async move {
        connection.await.ok();
        std::future::pending::<Result<Vec<u8>, FetchFailure>>().await
    };
    tokio::select! {
        result = read_response(sender, request) => result,
        result = driving => result,
    }
}

async fn read_response(
    mut sender: SendRequest<Empty<Bytes>>,
    request: Request<Empty<Bytes>>,
) -> Result<Vec<u8>, FetchFailure> {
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
