//! `httpGet` probes as the kubelet runs them: 200 to 399 is a success, redirects to the same host
//! are followed, and certificates are not verified.
//! <https://github.com/kubernetes/kubernetes/tree/master/pkg/probe/http>

mod exchange;
mod tls;

use super::probe::Failure;
use super::targets::ProbeTargets;
use crate::config::{HttpQuestion, Scheme};
use http::header::{ACCEPT, HOST, LOCATION, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use std::io;
use tokio::net::TcpStream;

/// How many redirects are followed.
const REDIRECTS: usize = 10;
/// Programs know probes by how this begins.
const AGENT: &str = "kube-probe/1 (maille-proxy)";

/// Where the next request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    scheme: Scheme,
    host: String,
    port: u16,
    /// With its query.
    path: String,
}

/// Runs the probe, following redirects.
pub(super) async fn http(question: &HttpQuestion, targets: &ProbeTargets) -> Result<(), Failure> {
    let mut place = Place {
        scheme: question.scheme,
        host: match question.host.as_str() {
            "" => targets.primary().to_string(),
            host => host.to_owned(),
        },
        port: question.port,
        path: question.path.clone(),
    };
    for _ in 0..=REDIRECTS {
        let response = place.ask(question, targets).await?;
        let status = response.status();
        if !(200..=399).contains(&status.as_u16()) {
            return Err(Failure::Status(status.as_u16()));
        }
        let next = match follows(status) {
            true => response.headers().get(LOCATION),
            false => None,
        };
        // Whoever sends elsewhere is there; where that is, is not asked.
        match next.and_then(|next| place.redirected(next.to_str().ok()?)) {
            Some(next) => place = next,
            None => return Ok(()),
        }
    }
    Err(Failure::Redirects(REDIRECTS))
}

fn follows(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

impl Place {
    async fn ask(
        &self,
        question: &HttpQuestion,
        targets: &ProbeTargets,
    ) -> Result<Response<()>, Failure> {
        let stream = if question.host.is_empty() {
            TcpStream::connect(&targets.resolve(self.port)[..]).await?
        } else {
            TcpStream::connect((self.host.as_str(), self.port)).await?
        };
        let request = self.request(question)?;
        if self.scheme == Scheme::Http {
            return exchange::http1(stream, request).await;
        }
        let stream = tls::connect(&self.host, stream).await?;
        if stream.get_ref().1.alpn_protocol() == Some(tls::H2) {
            exchange::http2(stream, request).await
        } else {
            exchange::http1(stream, request).await
        }
    }

    fn request(&self, question: &HttpQuestion) -> Result<Request<()>, Failure> {
        let mut request = Request::get(&self.path)
            .body(())
            .map_err(io::Error::other)?;
        let headers = request.headers_mut();
        let host = HeaderValue::try_from(self.authority()).map_err(io::Error::other)?;
        headers.insert(HOST, host);
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        for (name, value) in &question.headers {
            headers.insert(name, value.clone());
        }
        Ok(request)
    }

    fn authority(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }

    /// Where `location` leads. None: to another host, or nowhere.
    fn redirected(&self, location: &str) -> Option<Self> {
        let location = location.split('#').next()?;
        let absolute = match location.strip_prefix("//") {
            Some(rest) => format!("{}://{rest}", self.scheme.name()),
            None => location.to_owned(),
        };
        if !absolute.contains("://") {
            let path = self.resolve(location);
            return Some(Self {
                path,
                ..self.clone()
            });
        }
        let to: Uri = absolute.parse().ok()?;
        let (scheme, port) = match to.scheme_str()? {
            "http" => (Scheme::Http, 80),
            "https" => (Scheme::Https, 443),
            _ => return None,
        };
        let host = to.host()?.trim_start_matches('[').trim_end_matches(']');
        (host == self.host).then(|| Self {
            scheme,
            host: host.to_owned(),
            port: to.port_u16().unwrap_or(port),
            path: to
                .path_and_query()
                .map_or("/", |path| path.as_str())
                .to_owned(),
        })
    }

    /// A path as seen from the one that was asked for.
    fn resolve(&self, path: &str) -> String {
        let here = self.path.split('?').next().unwrap_or("/");
        match path.chars().next() {
            Some('/') => path.to_owned(),
            Some('?') | None => format!("{here}{path}"),
            Some(_) => {
                let folder = here.rfind('/').map_or("/", |last| &here[..=last]);
                format!("{folder}{path}")
            }
        }
    }
}

#[cfg(test)]
mod tests;
