//! The SPIFFE bundle endpoint, from which verifiers outside the mesh fetch its roots (SPIFFE
//! Federation, section 5). It needs no client certificate and no quorum.

mod certificate;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::StreamExt;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::server::ResolvesServerCert;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::config::BundleEndpointConfig;
use crate::security::tls::{self, AcceptLimits};
use crate::util::connection_limit::ConnectionLimiter;
use crate::util::health::{response, text_response};
use crate::util::supervise::Stage;
use controller_model::{Mesh, Root, State};

pub use certificate::{CertificateFileError, follow_files};

/// Each client polls every few minutes. The port may be public, and must not slow the controller.
const ACCEPT_LIMITS: AcceptLimits = AcceptLimits {
    handshakes: 16,
    per_second: 50,
    burst: 200,
};
const MAX_CONNECTIONS: usize = 256;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// More log entries than a cluster commits in a second. The sequence number still stays below 2^53,
/// which every JSON parser reads exactly.
const SEQUENCE_PER_SECOND: u64 = 1_000_000;

/// Serves the bundle at every path, until the stage stops.
pub fn serve(
    stage: &Stage,
    listener: TcpListener,
    config: &BundleEndpointConfig,
    certificate: Arc<dyn ResolvesServerCert>,
    states: watch::Receiver<Arc<State>>,
) {
    let tls = tls::bundle_server_config(certificate);
    let mut connections = tls::accept(stage, "bundle endpoint", listener, tls, ACCEPT_LIMITS);
    let (spawner, refresh_hint) = (stage.clone(), config.refresh_hint_seconds);
    let (mut limiter, stopping) = (ConnectionLimiter::new(MAX_CONNECTIONS), stage.stopping());
    stage.spawn_critical("bundle endpoint", async move {
        while let Some(connection) = connections.next().await {
            let Ok(connection) = connection else { continue };
            let states = states.clone();
            let service = service_fn(move |request| {
                let response = respond(request.method(), states.borrow().mesh(), refresh_hint);
                std::future::ready(Ok::<_, Infallible>(response))
            });
            let serving = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .keep_alive(false)
                .serve_connection(TokioIo::new(connection), service);
            let closing = limiter.admit(&stopping);
            spawner.spawn("bundle connection", async move {
                closing.run_until_cancelled(serving).await;
                closing.cancel();
            });
        }
    });
}

fn respond(method: &Method, mesh: &Mesh, refresh_hint: u64) -> Response<Full<Bytes>> {
    if method != Method::GET && method != Method::HEAD {
        let text = "method not allowed; use GET or HEAD\n";
        return text_response(StatusCode::METHOD_NOT_ALLOWED, text);
    }
    // An empty bundle would make clients distrust the mesh.
    let keys: Option<Vec<Value>> = mesh.roots().iter().map(json_web_key).collect();
    let Some(keys) = keys.filter(|keys| !keys.is_empty()) else {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, "the mesh has no root CA\n");
    };
    let bundle = json!({
        "keys": keys,
        "spiffe_sequence": sequence(mesh),
        "spiffe_refresh_hint": refresh_hint,
    });
    response(StatusCode::OK, "application/json", format!("{bundle}\n"))
}

/// Returns a number that only increases (SPIFFE Trust Domain and Bundle, section 4.1.1). A restore
/// takes the log index back, but raises the incarnation to the Unix time.
fn sequence(mesh: &Mesh) -> u64 {
    let start = mesh.incarnation().saturating_mul(SEQUENCE_PER_SECOND);
    start.saturating_add(mesh.roots_changed_at())
}

/// Converts a root, whose key is always an uncompressed P-256 point (X.509-SVID, section 6.1).
fn json_web_key(root: &Root) -> Option<Value> {
    let (_, certificate) = X509Certificate::from_der(&root.certificate).ok()?;
    let point = &certificate.public_key().subject_public_key.data;
    let (x, y) = point.strip_prefix(&[4])?.split_at_checked(32)?;
    Some(json!({
        "use": "x509-svid",
        "kty": "EC",
        "crv": "P-256",
        "x": URL_SAFE_NO_PAD.encode(x),
        "y": URL_SAFE_NO_PAD.encode(y),
        "x5c": [STANDARD.encode(&root.certificate)],
    }))
}
