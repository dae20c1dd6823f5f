//! Sends one request on its own connection, directly or through an HTTP proxy.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use http::{HeaderValue, Request, Response, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use xds_api::runtime::dial::connect_any;
use xds_api::runtime::http_proxy;
use xds_api::runtime::http1::{ExchangeError, exchange};

use super::dial::Dialer;
use super::error::RequestError;
use super::proxied;
use controller_model::kinds::fields::key_url::KeyUrl;

/// Fits dozens of keys with their certificate chains.
pub(crate) const MAX_BODY_BYTES: usize = 256 * 1024;
/// The time to connect to another server after one has declined. An unreachable address must not
/// turn that server's response into a timeout.
const NEXT_SERVER_TIMEOUT: Duration = Duration::from_secs(3);

type Connection = Either<TcpStream, TlsStream<TcpStream>>;
type RequestResult = Result<Response<Bytes>, RequestError>;

/// An HTTP/1.1 client without a connection pool.
#[derive(Clone, Debug)]
pub struct HttpClient {
    pub dialer: Dialer,
    /// The limit for one request, from name resolution to the end of the body.
    pub timeout: Duration,
}

impl HttpClient {
    /// Sends a request, through the HTTP proxy if the environment selects one. `url` replaces the
    /// request's URI.
    pub async fn send(&self, url: &str, request: Request<Bytes>) -> RequestResult {
        let url = KeyUrl::parse(url).map_err(RequestError::InvalidUrl)?;
        let proxy = http_proxy::for_url(&absolute_uri(&url)?);
        self.send_with(proxy.as_ref(), &url, request).await
    }

    async fn send_with(
        &self,
        proxy: Option<&Intercept>,
        url: &KeyUrl,
        request: Request<Bytes>,
    ) -> RequestResult {
        let request = with_target(request, url)?;
        let Some(proxy) = proxy else {
            return self.with_timeout(self.send_directly(url, request)).await;
        };
        let sending = self.send_through(proxy, url, request);
        let result = self.with_timeout(sending).await;
        result.map_err(|error| match error {
            RequestError::AddressNotAllowed(..) => error,
            _ => RequestError::ThroughProxy(Box::new(error)),
        })
    }

    async fn with_timeout(&self, request: impl Future<Output = RequestResult>) -> RequestResult {
        let result = timeout(self.timeout, request).await;
        result.unwrap_or(Err(RequestError::Timeout))
    }

    async fn send_through(
        &self,
        proxy: &Intercept,
        url: &KeyUrl,
        mut request: Request<Bytes>,
    ) -> RequestResult {
        self.dialer.check_host(url).await?;
        let stream = if url.is_tls {
            let tunnel = proxied::tunnel(proxy, absolute_uri(url)?).await?;
            Either::Right(self.dialer.handshake(tunnel, url).await?)
        } else {
            *request.uri_mut() = absolute_uri(url)?;
            if let Some(credentials) = proxy.basic_auth() {
                let headers = request.headers_mut();
                headers.insert(PROXY_AUTHORIZATION, credentials.clone());
            }
            Either::Left(proxied::connect(proxy.uri().clone()).await?)
        };
        Ok(exchange(stream, request, MAX_BODY_BYTES).await?)
    }

    /// Sends a request to one address of the host after another, while their servers decline it.
    async fn send_directly(&self, url: &KeyUrl, request: Request<Bytes>) -> RequestResult {
        let mut untried = self.dialer.addresses(url).await?;
        let (mut address, stream) = self.connect(url, untried.clone()).await?;
        let mut response = exchange(stream, request.clone(), MAX_BODY_BYTES).await?;
        for _ in 1..untried.len() {
            if !is_declined(&response) {
                break;
            }
            untried.retain(|it| it.ip() != address.ip());
            let connecting = timeout(NEXT_SERVER_TIMEOUT, self.connect(url, untried.clone()));
            let Ok(Ok((next, stream))) = connecting.await else {
                break;
            };
            address = next;
            match exchange(stream, request.clone(), MAX_BODY_BYTES).await {
                // The earlier response explains more than a broken connection.
                Err(ExchangeError::Http(_)) => {}
                result => response = result?,
            }
        }
        Ok(response)
    }

    async fn connect(
        &self,
        url: &KeyUrl,
        addresses: Vec<SocketAddr>,
    ) -> io::Result<(SocketAddr, Connection)> {
        let handshake = |stream: TcpStream| async move {
            let address = stream.peer_addr()?;
            let stream = if url.is_tls {
                Either::Right(self.dialer.handshake(stream, url).await?)
            } else {
                Either::Left(stream)
            };
            Ok((address, stream))
        };
        connect_any(addresses, handshake).await
    }
}

/// Returns whether another server of the same name may serve the request. Vault responds with these
/// statuses while it is a standby, uninitialized or sealed.
fn is_declined(response: &Response<Bytes>) -> bool {
    matches!(response.status().as_u16(), 472..=474 | 501..=503)
        && !response.headers().contains_key(RETRY_AFTER)
}

fn absolute_uri(url: &KeyUrl) -> io::Result<Uri> {
    let scheme = if url.is_tls { "https" } else { "http" };
    let text = format!("{scheme}://{}{}", url.authority, url.target);
    text.parse().map_err(io::Error::other)
}

fn with_target(mut request: Request<Bytes>, url: &KeyUrl) -> io::Result<Request<Bytes>> {
    *request.uri_mut() = url.target.parse().map_err(io::Error::other)?;
    let host = HeaderValue::try_from(&url.authority).map_err(io::Error::other)?;
    let headers = request.headers_mut();
    headers.insert(HOST, host);
    headers.insert(USER_AGENT, HeaderValue::from_static("maille-controller"));
    Ok(request)
}

#[cfg(test)]
mod tests;
