//! Starts the sidecar's components in dependency order and runs until shutdown.

use super::common::Components;
use super::data_path::DataPath;
use super::gateway::GatewayReadiness;
use super::shutdown::Signals;
use super::workload::RunningWorkload;
use anyhow::Context;
use futures_util::future::join_all;
use maille_process::logging::LogLevel;
use proxy_control::registration::Registration;
use proxy_core::config::ProxyConfig;
use proxy_core::util::drain::Drain;
use proxy_core::util::handover::Handover;
use proxy_core::util::net;
use proxy_core::util::supervise::{Readiness, ReadinessGuard};
use proxy_rules::snapshot::DestinationResolver;
use std::time::Duration;
use xds_api::maille::v1::Mesh;

/// The time allowed for a committed registration to reach the callers' proxies. The push takes
/// some 20 ms at the 99th percentile; the rest is margin for a busy host.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// Runs the sidecar or the gateway of a pod.
pub(super) async fn serve(configs: ProxyConfig, log: LogLevel) -> anyhow::Result<()> {
    start(configs, Handover::default(), log)?.run().await
}

/// A proxy that has started, but not yet registered its workloads.
pub(super) struct StartedProxy {
    pub(super) components: Components,
    pub(super) drain: Drain,
    pub(super) signals: Signals,
    registration: ReadinessGuard,
}

/// Starts all components of a sidecar or a gateway, except the registration.
pub(super) fn start(
    configs: ProxyConfig,
    handover: Handover,
    log: LogLevel,
) -> anyhow::Result<StartedProxy> {
    let signals = Signals::new().context("cannot install signal handlers")?;
    let readiness = Readiness::default();
    let conditions = ReadyConditions::for_workloads(&configs, &readiness);
    let gateway = configs
        .workloads()
        .iter()
        .find_map(|it| it.gateway.as_ref());
    let gateway = gateway.map(|gateway| GatewayReadiness::new(&readiness, gateway));
    let multiple = matches!(configs, ProxyConfig::Multiple(..));
    let components = Components::start(configs, None, handover, log, readiness)?;
    // Pending before `/ready` can succeed, because `await` queries the two in that order.
    let registration = components
        .registration
        .wait_for("the workload's registration");
    if let Some(timeout) = components.config.tcp.shortened_dead_peer_timeout() {
        let sweep = net::close_dead_peers(timeout);
        components
            .tasks
            .spawn_vital_until_stopped("dead peers", sweep);
    }
    let drain = Drain::default();
    let mut listeners = Vec::new();
    for (workload, conditions) in components.workloads.iter().zip(conditions) {
        listeners.push(conditions.listeners);
        let readiness_task = track_readiness(
            workload.clone(),
            conditions.certificate,
            conditions.configuration,
        );
        let xds = workload.xds.clone();
        let is_sidecar = gateway.is_none();
        workload.tasks.spawn(async move {
            readiness_task.await;
            // Only now, so that it cannot delay readiness. A gateway has its routes' backends.
            if is_sidecar {
                xds.start_preloading();
            }
        });
        workload.start_reporting();
    }
    DataPath::new(&components, multiple)?.start(&drain, listeners)?;
    if let (Some(gateway), Some(workload)) = (gateway, components.workloads.first()) {
        workload.tasks.spawn(gateway.track(workload.xds.clone()));
    }
    components.start_dns(&drain)?;
    Ok(StartedProxy {
        components,
        drain,
        signals,
        registration,
    })
}

impl StartedProxy {
    /// Registers the workloads, and runs until shutdown.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let running = self.components.register(Mesh::Native, self.drain);
        if running.registrations.is_empty() {
            // A pod does not register: Kubernetes publishes its endpoints.
            drop(self.registration);
        } else {
            let propagated = release_when_propagated(&running.registrations, self.registration);
            running.tasks.spawn(propagated);
        }
        running.run(self.signals).await
    }
}

/// Drops `pending` once every workload is registered as healthy, and callers can have learnt it.
fn release_when_propagated(
    registrations: &[Registration],
    pending: ReadinessGuard,
) -> impl Future<Output = ()> + use<> {
    let registered = join_all(registrations.iter().map(Registration::registered_healthy));
    async move {
        registered.await;
        tokio::time::sleep(PROPAGATION_DELAY).await;
        drop(pending);
    }
}

/// One workload's readiness conditions.
struct ReadyConditions {
    certificate: ReadinessGuard,
    configuration: ReadinessGuard,
    listeners: ReadinessGuard,
}

impl ReadyConditions {
    /// Creates the conditions of each workload, labelled with its name if there are several.
    fn for_workloads(configs: &ProxyConfig, readiness: &Readiness) -> Vec<Self> {
        let name = |config: &proxy_core::config::Config| match configs {
            ProxyConfig::Single(_) => String::new(),
            ProxyConfig::Multiple(..) => format!(" of {}", config.workload.node()),
        };
        let conditions = |suffix: String| Self {
            certificate: readiness.wait_for(format!("a certificate{suffix}")),
            configuration: readiness.wait_for(format!("the control plane's configuration{suffix}")),
            listeners: readiness.wait_for(format!("listeners{suffix}")),
        };
        let suffixes = configs.workloads().iter().map(name);
        suffixes.map(conditions).collect()
    }
}

/// Drops each readiness condition once it is met. Losing the control plane later does not make the
/// sidecar unready.
async fn track_readiness(
    workload: RunningWorkload,
    certificate: ReadinessGuard,
    configuration: ReadinessGuard,
) {
    workload.clone().await_certificate(certificate).await;
    let mut snapshots = workload.xds.snapshots().clone();
    let result = snapshots
        .wait_for(|it| it.inbound_policies().is_some())
        .await;
    // An error means that the xDS client has stopped, so the process is exiting.
    if result.is_ok() {
        drop(configuration);
    }
}
