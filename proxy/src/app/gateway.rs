//! The wiring of an ingress gateway: its listeners on each worker, and its readiness.

use super::common::dns_upstreams;
use super::workload::RunningWorkload;
use crate::xds::XdsHandle;
use proxy_core::config::GatewayConfig;
use proxy_core::util::dns_client::HostResolver;
use proxy_core::util::supervise::{Readiness, ReadinessGuard};
use proxy_data_path::gateway::{GatewayServer, GatewaySettings};
use proxy_data_path::shared::WorkerContext;
use proxy_rules::jwt::KeyRefreshQueue;
use proxy_rules::snapshot::{DestinationResolver, Gateway, Locality};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the reason for not being ready is updated.
const REASON_INTERVAL: Duration = Duration::from_millis(200);

/// The state that a gateway's workers share.
#[derive(Clone)]
pub(super) struct GatewayWorkers {
    settings: GatewaySettings,
    xds: XdsHandle,
}

impl GatewayWorkers {
    /// Returns `None` unless the workload is a gateway.
    pub(super) fn new(
        workload: &RunningWorkload,
        locality: Locality,
        key_refresh: KeyRefreshQueue,
    ) -> Option<Self> {
        let config = &workload.config;
        let gateway = config.gateway.as_ref()?;
        let settings = GatewaySettings {
            listen: gateway.listen.clone(),
            port_offset: gateway.port_offset,
            workers: config.workers,
            handover: workload.handover.clone(),
            locality,
            dns: Arc::new(HostResolver::new(dns_upstreams(config))),
            key_refresh,
            controllers: Some(workload.controllers.clone()),
            shared: Arc::default(),
        };
        let xds = workload.xds.clone();
        Some(Self { settings, xds })
    }

    /// Serves the Gateway's ports on the current worker, until the drain starts.
    pub(super) fn start_worker(&self, context: WorkerContext) {
        let tasks = context.tasks.clone();
        let ports = self.xds.gateway_ports().register_worker();
        let report = move |gateway: Option<&Arc<Gateway>>, errors: &[String]| {
            ports.report(gateway, errors);
        };
        let server = GatewayServer::new(context, self.settings.clone());
        tasks.spawn_vital_until_stopped("gateway", async move {
            server.run(Box::new(report)).await;
            std::future::pending().await
        });
    }
}

/// The readiness condition that the Gateway is published and its ports are open.
pub(super) struct GatewayReadiness {
    readiness: Readiness,
    name: String,
    pending: ReadinessGuard,
}

impl GatewayReadiness {
    pub(super) fn new(readiness: &Readiness, gateway: &GatewayConfig) -> Self {
        let name = format!("the Gateway {}", gateway.name);
        Self {
            pending: readiness.wait_for(name.as_str()),
            readiness: readiness.clone(),
            name,
        }
    }

    /// Tracks the condition, once all workers have started. It is unmet again only if the Gateway
    /// is deleted: one port that fails later must not take every replica out of service.
    pub(super) async fn track(self, xds: XdsHandle) {
        let mut pending = self.pending;
        let mut snapshots = xds.snapshots().clone();
        loop {
            loop {
                tokio::select! {
                    problem = find_problem(&xds) => match problem {
                        Some(problem) => pending.set_reason(Some(problem)),
                        None => break,
                    },
                    // The workers may never report the version that was being waited for.
                    Ok(()) = snapshots.changed() => {}
                }
            }
            drop(pending);
            // An error means that the xDS client has stopped, so the process is exiting.
            if snapshots.wait_for(|it| it.gateway.is_none()).await.is_err() {
                return;
            }
            pending = self.readiness.wait_for(self.name.as_str());
        }
    }
}

/// Returns `None` as soon as the Gateway is served, or else the reason after a short wait.
pub(super) async fn find_problem(xds: &XdsHandle) -> Option<String> {
    let published = xds.current().gateway.clone();
    let Some(published) = published.filter(|it| !it.gateway.is_partial) else {
        sleep(REASON_INTERVAL).await;
        let status = xds.status().borrow().clone();
        return Some(match status.gateway_waits_for {
            Some(missing) => format!("waiting for {missing}"),
            None if status.controller.is_none() => "no controller is connected".to_owned(),
            None => "not received; check that it exists in the workload's namespace".to_owned(),
        });
    };
    let (ports, deadline) = (xds.gateway_ports(), Instant::now() + REASON_INTERVAL);
    ports.bind_error(Some(&published.gateway), deadline).await
}
