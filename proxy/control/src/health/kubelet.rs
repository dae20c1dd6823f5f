//! `httpGet` probes as the kubelet runs them: 200 to 399 is a success, redirects to the same host
//! are followed, and certificates are not verified.
//! <https://github.com/kubernetes/kubernetes/tree/master/pkg/probe/http>

mod exchange;
pub(super) mod tls;

use super::probe::HealthCheckError;
use super::targets::ProbeTargets;
use http::header::{ACCEPT, HOST, LOCATION, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use proxy_core::config::{HostPort, HttpGetAction, ProbeScheme};
use std::io;
use tokio::net::TcpStream;
use url::{Position, Url};

const MAX_REDIRECTS: usize = 10;
/// Applications recognize probes by the `kube-probe/` prefix.
const PROBE_USER_AGENT: &str = "kube-probe/1 (maille-proxy)";

/// The URL of the next request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProbeUrl {
    scheme: ProbeScheme,
    host: String,
    port: u16,
    /// The path and query.
    path: String,
}

/// Runs the probe, following redirects.
pub(super) async fn http(
    probe: &HttpGetAction,
    targets: &ProbeTargets,
) -> Result<(), HealthCheckError> {
    let mut url = ProbeUrl {
        scheme: probe.scheme,
        host: match probe.host.as_str() {
            "" => targets.primary().to_string(),
            host => host.to_owned(),
        },
        port: probe.port,
        path: probe.path.clone(),
    };
    for _ in 0..=MAX_REDIRECTS {
        let response = url.send(probe, targets).await?;
        let status = response.status();
        if !(200..=399).contains(&status.as_u16()) {
            return Err(HealthCheckError::Status(status.as_u16()));
        }
        let location = response.headers().get(LOCATION);
        let next = location.filter(|_| is_redirect(status));
        // A redirect to another host counts as a success and is not followed.
        match next.and_then(|next| url.redirect_target(next.to_str().ok()?)) {
            Some(next) => url = next,
            None => return Ok(()),
        }
    }
    Err(HealthCheckError::Redirects(MAX_REDIRECTS))
}

fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

impl ProbeUrl {
    async fn send(
        &self,
        probe: &HttpGetAction,
        targets: &ProbeTargets,
    ) -> Result<Response<()>, HealthCheckError> {
        let stream = if probe.host.is_empty() {
            TcpStream::connect(&targets.resolve(self.port)[..]).await?
        } else {
            xds_api::runtime::dial::connect(&self.host, self.port).await?
        };
        let request = self.request(probe)?;
        if self.scheme == ProbeScheme::Http {
            return exchange::http1(stream, request).await;
        }
        let stream = tls::connect(&self.host, stream).await?;
        if stream.get_ref().1.alpn_protocol() == Some(tls::H2) {
            exchange::http2(stream, request).await
        } else {
            exchange::http1(stream, request).await
        }
    }

    fn request(&self, probe: &HttpGetAction) -> Result<Request<()>, HealthCheckError> {
        let mut request = Request::get(&self.path)
            .body(())
            .map_err(io::Error::other)?;
        let headers = request.headers_mut();
        let host = HeaderValue::try_from(self.authority()).map_err(io::Error::other)?;
        headers.insert(HOST, host);
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
        headers.insert(USER_AGENT, HeaderValue::from_static(PROBE_USER_AGENT));
        for (name, value) in &probe.headers {
            headers.insert(name, value.clone());
        }
        Ok(request)
    }

    fn authority(&self) -> String {
        let (host, port) = (self.host.clone(), self.port);
        HostPort { host, port }.to_string()
    }

    /// Resolves `location`. Returns `None` if it is invalid or names another host.
    fn redirect_target(&self, location: &str) -> Option<Self> {
        let base = format!("{}://{}{}", self.scheme.name(), self.authority(), self.path);
        let base = Url::parse(&base).ok()?;
        let target = base.join(location).ok()?;
        if target.host() != base.host() {
            return None;
        }
        let scheme = match target.scheme() {
            "http" => ProbeScheme::Http,
            "https" => ProbeScheme::Https,
            _ => return None,
        };
        Some(Self {
            scheme,
            host: self.host.clone(),
            port: target.port_or_known_default()?,
            path: target[Position::BeforePath..Position::AfterQuery].to_owned(),
        })
    }
}

#[cfg(test)]
mod tests;
