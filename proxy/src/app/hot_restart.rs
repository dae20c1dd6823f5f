//! Runs a sidecar or a gateway on a host. It inherits the sockets of the previous process, and
//! passes them on.

use super::gateway::find_problem;
use super::sidecar::{self, StartedProxy};
use super::workload::RunningWorkload;
use anyhow::{Context, bail};
use futures_util::future::join_all;
use maille_process::logging::LogLevel;
use proxy_core::config::{Config, ProxyConfig};
use proxy_core::util::handover::{Handover, Predecessor, StartupGuard, StartupReport};
use proxy_core::util::net::{ServiceManager, TransparentSockets};
use proxy_core::util::supervise::Readiness;
use proxy_rules::snapshot::DestinationResolver;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a successor may take to be ready. That includes a failover to another controller.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long clients may wait on an inherited port that this process cannot serve yet.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a successor may look up the controllers, to detect its address.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks of a successor's readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a proxy on a host starts.
#[derive(Debug)]
pub struct HostStartup {
    /// Whether it replaces a running proxy.
    pub take_over: bool,
    /// The command that waits for the takeover, if it runs in the background.
    pub report: Option<StartupReport>,
    /// Closes the inherited sockets if it cannot start.
    pub guard: StartupGuard,
}

/// Runs the proxy. `config` is that of its first workload.
pub(super) async fn serve(
    config: &Config,
    configs: ProxyConfig,
    startup: HostStartup,
    transparent: TransparentSockets,
    log: LogLevel,
) -> anyhow::Result<()> {
    let directory = match &configs {
        ProxyConfig::Single(config) => config.data_directory.clone(),
        ProxyConfig::Multiple(parent, _) => parent.clone(),
    };
    // This blocks, but no task runs yet.
    let connect = || Predecessor::connect(&directory, config.listen.admin);
    let mut predecessor = startup.take_over.then(connect).transpose()?.flatten();
    let handover = Handover::inherit(predecessor.as_mut());
    handover.use_transparent(transparent);
    // A UDP socket in the store would keep a sidecar from moving its DNS port to another address.
    let manager = config.gateway.is_none().then(|| handover.clear_store());
    let mut proxy = sidecar::start(configs, handover.clone(), log)?;
    startup.guard.disarm();
    match predecessor {
        Some(predecessor) => take_over(predecessor, &mut proxy).await?,
        None => handover.activate(manager.flatten()),
    }
    let components = &proxy.components;
    let workloads = components.workloads.clone();
    let index = move || {
        let indexes = workloads.iter().map(|it| it.xds.current().index);
        indexes.max().unwrap_or_default()
    };
    handover.serve_successors(&directory, index, &proxy.drain, &components.tasks);
    let readiness = components.readiness.clone();
    components.tasks.spawn(async move {
        timeout(UNCLAIMED_TIMEOUT, readiness.ready()).await.ok();
        handover.close_unclaimed();
    });
    if let Some(report) = startup.report {
        report.succeed();
    }
    // Only now does the workload register, because the predecessor could not reclaim its name.
    proxy.run().await
}

/// Waits until this process can serve all that `predecessor` does, and replaces it.
async fn take_over(predecessor: Predecessor, proxy: &mut StartedProxy) -> anyhow::Result<()> {
    let components = &mut proxy.components;
    let (readiness, workloads) = (&components.readiness, &components.workloads);
    let outcome = tokio::select! {
        ready = wait_until_ready(readiness, workloads, predecessor.index) => ready,
        signal = proxy.signals.next() => Err(anyhow::anyhow!("received {signal}")),
        exit = components.task_exits.next() => Err(exit.into()),
    };
    let manager = ServiceManager::of_reload();
    let outcome = outcome.and_then(|()| {
        let result = manager.as_ref().map(ServiceManager::become_main_process);
        result.transpose().context("cannot notify systemd")
    });
    if let Err(error) = outcome {
        components.tasks.stop().await;
        return Err(error.context("cannot take over, so the running proxy keeps serving"));
    }
    components.handover.activate(manager);
    predecessor.replace();
    components.handover.close_unclaimed();
    Ok(())
}

async fn wait_until_ready(
    readiness: &Readiness,
    workloads: &[RunningWorkload],
    index: u64,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    // An application that listens only on that address would otherwise fail its health check.
    let detected = join_all(workloads.iter().map(RunningWorkload::detect_address));
    timeout(LOOKUP_TIMEOUT, detected).await.ok();
    loop {
        let mut missing = readiness.missing();
        for workload in workloads {
            // The config from the disk may be older than the predecessor's.
            if workload.xds.current().index < index {
                missing.push(format!("the config of mesh index {index}"));
            }
            // Registering an unchecked port would take it from its clients.
            let unchecked = workload.unchecked_ports().into_iter();
            missing.extend(unchecked.map(|port| format!("the health check of port {port}")));
            if missing.is_empty() && workload.config.gateway.is_some() {
                missing.extend(workload.xds.status().borrow().gateway_waits_for.clone());
                missing.extend(find_problem(&workload.xds).await);
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let missing = missing.join(", ");
            bail!(
                "not ready after {TAKEOVER_TIMEOUT:?}; waiting for: {missing}; a new workload, or a change of a workload's name, service account, labels or named ports, or of a listener's address, needs a restart instead"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
