//! The egress gateway: connects peers to the external services that name this proxy's Gateway.
//!
//! A service has a [`PortView`], so its requests take the path of any inbound request. The gateway
//! resolves the hosts itself, and never retries, because the workload's sidecar does.

use super::Inbound;
use super::mesh::PendingTunnel;
use super::opaque::relay_reason;
use super::port::PortView;
use super::request::InboundCaller;
use crate::router::{ExternalClient, ExternalUser};
use h2::Reason;
use http::Response;
use parking_lot::Mutex;
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::dns_client::DialledAddress;
use proxy_rules::policy::{authorize, for_host};
use proxy_rules::snapshot::{EgressService, HostSource, Snapshot};
use proxy_wire::http::{Body, BoxedRequest, EgressTarget, Failure, Handler};
use proxy_wire::tcp::{FirstLine, Stream, relay};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::time::Instant;

/// One worker's connections to external services.
#[derive(Debug, Default)]
pub(super) struct EgressClients {
    upstreams: Mutex<HashMap<Arc<str>, EgressUpstream>>,
    /// Takes the traffic statistics, because the workloads' sidecars report the same flows.
    pub(super) unreported: TrafficMonitor,
}

/// An external service with its connections.
#[derive(Debug, Clone)]
pub(super) struct EgressUpstream {
    pub(super) service: Arc<EgressService>,
    pub(super) client: Arc<ExternalClient>,
}

impl EgressUpstream {
    /// Returns whether this is the snapshot's version of the service.
    pub(super) fn is_in(&self, snapshot: &Snapshot) -> bool {
        let current = find_service(snapshot, &self.service.name);
        current.is_some_and(|current| Arc::ptr_eq(current, &self.service))
    }

    /// Fails unless the service lists the host. Policies name hosts, so no other may stand in.
    pub(super) fn listed_host(&self, host: Option<Arc<str>>) -> Result<Arc<str>, Failure> {
        let listed = host.filter(|host| self.service.lists(host));
        listed.ok_or(Failure::Denied)
    }
}

fn find_service<'a>(snapshot: &'a Snapshot, cluster: &str) -> Option<&'a Arc<EgressService>> {
    snapshot.gateway.as_ref()?.gateway.egress_service(cluster)
}

impl Inbound {
    pub(super) fn egress_service(&self, cluster: &str) -> Option<Arc<EgressService>> {
        self.shared
            .snapshot(|snapshot| find_service(snapshot, cluster).cloned())
    }

    /// Returns a service with its connections, which outlive changes of its policies.
    pub(super) fn egress_upstream(&self, cluster: &str) -> Option<EgressUpstream> {
        let service = self.egress_service(cluster)?;
        let mut upstreams = self.egress.upstreams.lock();
        if let Some(upstream) = upstreams.get_mut(cluster)
            && upstream.service.servers == service.servers
            && upstream.service.connect_timeout == service.connect_timeout
        {
            upstream.service = service;
            return Some(upstream.clone());
        }
        upstreams.retain(|name, _| self.egress_service(name).is_some());
        let client = Arc::new(ExternalClient::new(
            &self.shared,
            self.settings.dns.clone(),
            service.servers.clone(),
            service.connect_timeout,
            ExternalUser::EgressGateway,
        ));
        let upstream = EgressUpstream { service, client };
        upstreams.insert(upstream.service.name.clone(), upstream.clone());
        Some(upstream)
    }
}

/// Serves a CONNECT stream to the external service of `view`.
pub(super) async fn serve_tunnel(
    caller: &Arc<InboundCaller>,
    view: Arc<PortView>,
    target: EgressTarget,
    tunnel: PendingTunnel,
) {
    let shared = &caller.inbound.shared;
    let Some(upstream) = &view.egress else {
        return tunnel.reject(Failure::Refused).await;
    };
    // A sidecar tunnels the requests of a client whose login belongs to its connection.
    if upstream.service.host_source == HostSource::Authority {
        if let Some(client) = tunnel.accept(&view) {
            let handler = TunnelledRequests {
                caller: caller.clone(),
                cluster: target.cluster,
            };
            let expired = caller.cert_expired();
            shared.serve_http1(client, expired, handler).await;
        }
        return;
    }

    let mut recorder = caller.record_connection(&view);
    let (host, server) = match connect(&view, upstream, &target, &mut recorder.record).await {
        Ok(connected) => connected,
        Err(failure) => {
            recorder.fail(failure.name());
            return tunnel.reject(failure).await;
        }
    };
    let Some(client) = tunnel.accept(&view) else {
        return;
    };
    let open = recorder.open(&shared.metrics);
    let revoked = wait_until_denied(caller, &view, &host);
    if let Err(error) = relay(client, server, FirstLine::DONE, &open.metrics, revoked).await {
        tracing::debug!(%error, %host, "a connection to an external service failed");
        recorder.record.reason = relay_reason(&error);
    }
}

/// Authorizes an opaque connection, and connects to its host.
async fn connect(
    view: &PortView,
    upstream: &EgressUpstream,
    target: &EgressTarget,
    record: &mut Record,
) -> Result<(Arc<str>, Stream), Failure> {
    let host = upstream.listed_host(target.host.clone())?;
    record.host = Some(host.clone());
    let policy = for_host(&view.policy, &host);
    let verdict = view.count(authorize(&policy, view.client(), None));
    record.policy = verdict.policy().map(Into::into);
    record.audit = verdict.audit().map(Into::into);
    if !verdict.is_allowed() {
        return Err(Failure::Denied);
    }

    let dialled = target.address.map(|address| DialledAddress {
        address,
        at: Instant::now(),
        may_fail_over: upstream.service.host_source != HostSource::Address,
    });
    record.attempts = 1;
    match upstream.client.connect(Some(host.clone()), dialled).await {
        Ok(server) => Ok((host, server)),
        Err(error) => {
            tracing::debug!(%error, %host, "cannot connect to an external service");
            Err(Failure::Connect)
        }
    }
}

/// Completes when a policy denies an open connection. The removal of its service does not close it.
async fn wait_until_denied(caller: &InboundCaller, view: &PortView, host: &str) {
    let mut snapshots = caller.inbound.shared.resolver.snapshots().clone();
    loop {
        snapshots.mark_unchanged();
        if let Some(service) = caller.inbound.egress_service(&view.service) {
            let policy = for_host(&service.policy.access, host);
            if !authorize(&policy, view.client(), None).is_allowed() {
                return;
            }
        }
        if snapshots.changed().await.is_err() {
            // The policy can no longer change.
            return std::future::pending().await;
        }
    }
}

/// The handler of the HTTP/1 requests in a tunnel.
struct TunnelledRequests {
    caller: Arc<InboundCaller>,
    cluster: Arc<str>,
}

impl Handler for TunnelledRequests {
    async fn handle(&self, request: BoxedRequest) -> Result<Response<Body>, Reason> {
        let view = self.caller.egress_view(&self.cluster);
        self.caller.respond_to_peer(view, request).await
    }

    fn count_rejection(&self, failure: Failure) {
        let view = self.caller.egress_view(&self.cluster);
        self.caller.count_rejection(view.as_deref(), failure);
    }
}
