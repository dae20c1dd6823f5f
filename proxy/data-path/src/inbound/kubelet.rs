//! The kubelet's probes of a pod that the node daemon meshes. They cannot be rewritten, so they
//! arrive in plaintext at the application's ports.
//!
//! Other clients can have the node's address too, behind a NodePort. The proxy therefore never
//! forwards a connection past the policy. It runs the declared probe itself, and sends only the
//! result. A hook has effects, so its request must also have the secret from the pod's spec.

use super::request::InboundCaller;
use bytes::Bytes;
use h2::Reason;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use prost::Message;
use proxy_control::health::{ContainerProbes, ProbeFailure};
use proxy_core::config::{Config, ProbeAction, ProbeScheme};
use proxy_wire::detect::{DetectedProtocol, detect};
use proxy_wire::http::{Body, BoxedRequest, Failure, Handler, ResponseStyle, failure_response};
use proxy_wire::tcp::Stream;
use proxy_wire::transport::ClientKind;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use xds_api::hooks::SECRET_HEADER;

const GRPC_METHOD: &str = "/grpc.health.v1.Health/Check";
/// The starts of the kubelet's user agents for probes and hooks.
const USER_AGENTS: [&str; 2] = ["kube-probe/", "kube-lifecycle/"];
/// The kubelet sends its request, or closes the connection, at once.
pub(super) const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(250);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A health check has only the name of a service.
const MAX_GRPC_REQUEST_BYTES: usize = 1_024;
/// The prefix of a gRPC message: a flag and the length.
const GRPC_PREFIX_LEN: usize = 5;
/// A framed `HealthCheckResponse` with `SERVING`.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// The probes that the kubelet may run, and its addresses.
#[derive(Debug)]
pub struct KubeletProbes {
    addresses: Vec<IpAddr>,
    probes: ContainerProbes,
}

impl KubeletProbes {
    /// Returns `None` for a sidecar, whose pod's probes are rewritten.
    pub fn new(config: &Config) -> Option<Self> {
        Some(Self {
            addresses: config.node.as_ref()?.addresses.clone(),
            probes: ContainerProbes::new(&config.workload, false, &config.probes),
        })
    }

    /// Returns whether a connection may be the kubelet's.
    pub(super) fn may_probe(&self, client: IpAddr, port: u16) -> bool {
        self.addresses.contains(&client) && self.probes.actions().any(|it| it.port() == port)
    }

    /// Returns whether a request is one of the probes of a port.
    pub(super) fn is_probe(&self, port: u16, request: &Request<Body>) -> bool {
        let mut actions = self.probes.actions();
        actions.any(|action| action.port() == port && matches(action, request))
    }

    /// Runs the probe that a request stands for.
    pub(super) async fn respond(&self, port: u16, request: BoxedRequest) -> Response<Body> {
        let denied = failure_response(Failure::Denied, ResponseStyle::from_request(&request));
        if request.uri().path() == GRPC_METHOD {
            return self.check_grpc(port, request).await.unwrap_or(denied);
        }
        let is_requested = |it: &ProbeAction| it.port() == port && matches(it, &request);
        let Some(running) = self.probes.run_matching(is_requested) else {
            return denied;
        };
        let mut response = Response::new(Body::empty());
        if let Err(ProbeFailure { status, .. }) = running.await {
            let status = StatusCode::from_u16(status);
            *response.status_mut() = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        }
        response
    }

    async fn check_grpc(&self, port: u16, request: BoxedRequest) -> Option<Response<Body>> {
        let body = Limited::new(request.into_body(), MAX_GRPC_REQUEST_BYTES).collect();
        let body = timeout(HANDSHAKE_TIMEOUT, body)
            .await
            .ok()?
            .ok()?
            .to_bytes();
        let HealthCheckRequest { service } = Message::decode(body.get(GRPC_PREFIX_LEN..)?).ok()?;
        let requested = ProbeAction::Grpc { port, service };
        let result = self
            .probes
            .run_matching(|action| *action == requested)?
            .await;
        let mut status = HeaderMap::new();
        // 14 is UNAVAILABLE.
        let code = if result.is_ok() { "0" } else { "14" };
        status.insert("grpc-status", HeaderValue::from_static(code));
        let mut response = Response::new(Body::empty());
        if result.is_ok() {
            *response.body_mut() = Body::with_trailers(Bytes::from_static(SERVING), status);
        } else {
            *response.headers_mut() = status;
        }
        let grpc = HeaderValue::from_static("application/grpc");
        response.headers_mut().insert(CONTENT_TYPE, grpc);
        Some(response)
    }

    fn has_https(&self, port: u16) -> bool {
        let is_https = |it: &ProbeAction| matches!(it, ProbeAction::Http(http) if http.scheme == ProbeScheme::Https);
        self.probes
            .actions()
            .any(|it| it.port() == port && is_https(it))
    }
}

fn matches(action: &ProbeAction, request: &Request<Body>) -> bool {
    let agent = request.headers().get(USER_AGENT);
    let is_kubelet = |it: &HeaderValue| {
        USER_AGENTS
            .iter()
            .any(|name| it.as_bytes().starts_with(name.as_bytes()))
    };
    match action {
        ProbeAction::Http(http) => {
            let declared = http.headers.iter().find(|(name, _)| name == USER_AGENT);
            // An empty user agent in a probe removes the header.
            let has_agent = declared.map_or(agent.is_some_and(is_kubelet), |(_, declared)| {
                agent.map_or(declared.is_empty(), |agent| agent == declared)
            });
            let secret = http.headers.iter().find(|(name, _)| name == SECRET_HEADER);
            let has_secret =
                secret.is_none_or(|(name, secret)| request.headers().get(name) == Some(secret));
            let target = request.uri().path_and_query().map(|it| it.as_str());
            request.method() == Method::GET && target == Some(&http.path) && has_agent && has_secret
        }
        ProbeAction::Grpc { .. } => {
            request.uri().path() == GRPC_METHOD && agent.is_some_and(is_kubelet)
        }
        ProbeAction::Tcp { .. } => false,
    }
}

/// Serves only probes, on a connection that has sent data but may not reach the application.
/// Returns the connection if it cannot carry a probe.
pub(super) async fn serve_probes(
    caller: &InboundCaller,
    probes: Arc<KubeletProbes>,
    port: u16,
    mut stream: Stream,
) -> Result<(), Stream> {
    let shared = &caller.inbound.shared;
    let tls = shared.tls_context.borrow().clone();
    let is_http2 = match (detect(stream.buffered()), tls) {
        (Some(DetectedProtocol::Http1), _) => false,
        (Some(DetectedProtocol::Http2), _) => true,
        (Some(DetectedProtocol::Tls), Some(tls)) if probes.has_https(port) => {
            let accepting = tls.anonymous_acceptor().accept(stream.into_io());
            let Ok(Ok(accepted)) = timeout(HANDSHAKE_TIMEOUT, accepting).await else {
                return Ok(());
            };
            stream = Stream::new(tokio_rustls::TlsStream::from(accepted));
            false
        }
        _ => return Err(stream),
    };
    let handler = ProbeHandler { probes, port };
    if is_http2 {
        shared
            .serve_http2(stream, ClientKind::Unknown, pending(), handler)
            .await;
    } else {
        shared.serve_http1(stream, pending(), handler).await;
    }
    Ok(())
}

struct ProbeHandler {
    probes: Arc<KubeletProbes>,
    port: u16,
}

impl Handler for ProbeHandler {
    async fn handle(&self, request: BoxedRequest) -> Result<Response<Body>, Reason> {
        Ok(self.probes.respond(self.port, request).await)
    }

    fn count_rejection(&self, _failure: Failure) {}
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::config::HttpGetAction;

    #[test]
    fn a_hook_needs_its_secret() {
        let hook = ProbeAction::Http(HttpGetAction {
            port: 8080,
            path: "/shutdown".to_owned(),
            scheme: ProbeScheme::Http,
            host: String::new(),
            headers: vec![(SECRET_HEADER.parse().unwrap(), "right".parse().unwrap())],
        });
        for (secret, expected) in [(None, false), (Some("wrong"), false), (Some("right"), true)] {
            let mut request = Request::get("/shutdown").header(USER_AGENT, "kube-lifecycle/1.34");
            if let Some(secret) = secret {
                request = request.header(SECRET_HEADER, secret);
            }
            let request = request.body(Body::empty()).unwrap();
            assert_eq!(matches(&hook, &request), expected, "{secret:?}");
        }
    }
}
