//! TLS for the controller: TLS 1.3, hot certificate rotation, and caller identification.

mod accept;
mod config;
mod connect;
mod rotating;
mod serve;
mod handshake_limit;
mod handshake_queue;
mod trust_watch;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub(crate) use accept::TlsConnection;
pub use accept::{AcceptLimits, Caller, accept, accept_throttled};
pub use config::client_builder;
pub(crate) use config::{
    ALGORITHMS, bundle_server_config, client_verifier, root_store, server_config, signature_methods,
};
pub use connect::Connector;
pub use rotating::RotatingCertificate;
pub use serve::{DrainHandle, Http2Limits, serve};
pub use trust_watch::TrustWatch;

/// The ALPN protocol of the controller's ports.
pub const ALPN_H2: &[u8] = b"h2";

/// The ALPN protocol that the Kubernetes API server uses for webhooks.
pub(crate) const ALPN_HTTP1: &[u8] = b"http/1.1";

/// Returns the aws-lc crypto provider, which prefers X25519MLKEM768.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(xds_api::runtime::crypto::provider())
}

/// The only TLS version in use, except at the bundle endpoint.
pub const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
