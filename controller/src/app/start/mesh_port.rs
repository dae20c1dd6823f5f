//! The mesh port: xDS, identity and registration over mesh TLS.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use xds_api::maille::v1::MemoryStatus;

use super::components::AppContext;
use crate::fleet::RefusalGuard;
use crate::overload::handshake_interval;
use crate::peering::ForeignGuard;
use controller_core::identity::ServerTls;
use controller_core::security::audit::Audit;
use controller_core::security::tls;
use controller_core::security::tls::{AcceptLimits, Http2Limits};
use controller_core::util::backlog::BACKLOG;
use controller_core::util::quota::Quota;
use controller_core::util::supervise::Stage;
use controller_xds::DiscoveryService;

/// The limit on concurrent handshakes. A whole mesh reconnects after a controller dies.
const MAX_HANDSHAKES: usize = 64;
/// The time between handshakes while they must fail, because the port has no certificate yet. A few
/// clients still move on to another controller at once, but a whole mesh waits instead of retrying.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(10);
/// The limit per workload. A sidecar has one or two connections; a load generator has ten thousand.
const MAX_CONNECTIONS: usize = 16_384;
/// A sidecar has three streams and one or two concurrent RPCs; the agent of a proxyless gRPC app
/// relays two per target. A client without a certificate needs only a moment to get its first.
const HTTP2_LIMITS: Http2Limits = Http2Limits {
    keepalive: Duration::from_secs(15),
    keepalive_timeout: Duration::from_secs(10),
    max_streams: 1_024,
    anonymous_lifetime: Duration::from_secs(30),
};

/// Serves until the stage stops, at which point the streams close themselves.
pub(in crate::app) fn serve(
    stage: &Stage,
    listener: TcpListener,
    tls: &ServerTls,
    context: &AppContext,
    audit: &Audit,
    services: RefusalGuard<DiscoveryService>,
    memory: watch::Receiver<MemoryStatus>,
) {
    let limits = AcceptLimits {
        handshakes: MAX_HANDSHAKES,
        per_second: context.config.accept_per_second,
        burst: context.config.accept_burst,
    };
    let port_tls = tls.clone();
    let throttle = move || {
        let interval = handshake_interval(*memory.borrow());
        if port_tls.is_ready() {
            interval
        } else {
            interval.max(REFUSAL_INTERVAL)
        }
    };

    let connections = tls::accept_throttled(
        stage,
        "xds",
        listener,
        tls.config(),
        limits,
        throttle,
        Some(&BACKLOG),
    );
    let connections = tls.trust_watch().enforce(connections);
    let quota = Quota::new("connections", MAX_CONNECTIONS);
    quota.register_metrics(&context.metrics, "connections_over_limit");
    let serving = stage.clone();
    let services = ForeignGuard::new(&context.config.trust_domain, services);
    let service = audit.wrap("xds", services);
    stage.spawn_critical("xds port", async move {
        tls::serve(&serving, connections, HTTP2_LIMITS, &quota, service).await;
    });
}
