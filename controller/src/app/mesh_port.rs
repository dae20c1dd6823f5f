//! The port for the mesh: xDS, identity and registration over the mesh's own TLS.

use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::net::TcpListener;

use crate::audit::Audit;
use crate::config::Config;
use crate::quota::Quota;
use crate::supervise::Stage;
use crate::telemetry::Metrics;
use crate::tls::{self, AcceptLimits, Http2Limits};
use crate::xds::DiscoveryService;

/// A whole mesh reconnects after a controller's death: of its handshakes so many are under way at once.
const MAX_HANDSHAKES: usize = 64;
/// Of one workload. A sidecar has one or two; a load generator has ten thousand.
const MAX_CONNECTIONS: usize = 16_384;
/// A sidecar has one stream and a call or two at once; a gRPC program's agent relays two for each of its targets. Whoever has no certificate comes for the
/// first, which takes a moment.
const HTTP2_LIMITS: Http2Limits = Http2Limits {
    keepalive: Duration::from_secs(15),
    keepalive_timeout: Duration::from_secs(10),
    max_streams: 1_024,
    anonymous_lifetime: Duration::from_secs(30),
};

/// Serves until the stage stops; streams end then by themselves.
pub(super) fn serve(
    stage: &Stage,
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    config: &Config,
    audit: &Audit,
    metrics: &Metrics,
    services: DiscoveryService,
) {
    let limits = AcceptLimits {
        handshakes: MAX_HANDSHAKES,
        per_second: config.accept_per_second,
        burst: config.accept_burst,
    };
    let connections = tls::accept(stage, "xds", listener, tls, limits);
    let quota = Quota::new("connections", MAX_CONNECTIONS);
    quota.register_metrics(metrics, "connections_over_limit");
    let serving = stage.clone();
    let service = audit.wrap("xds", services);
    stage.spawn_critical("xds port", async move {
        tls::serve(&serving, connections, HTTP2_LIMITS, &quota, service).await;
    });
}
