//! Runs a gateway on a host, which inherits the sockets of the previous process and passes them on.

use super::gateway::find_problem;
use super::sidecar::{self, StartedProxy};
use crate::xds::XdsHandle;
use anyhow::{Context, bail};
use proxy_core::config::{Config, ProxyConfig};
use proxy_core::telemetry::logging::LogLevel;
use proxy_core::util::handover::{Handover, Predecessor, StartupGuard, StartupReport, TakeOver};
use proxy_core::util::net::{FdStore, ServiceManager};
use proxy_core::util::supervise::Readiness;
use proxy_rules::snapshot::DestinationResolver;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a successor may take to be ready. That includes a failover to another controller.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long clients may wait on an inherited port that this process cannot serve yet.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks of a successor's readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a gateway starts.
#[derive(Debug)]
pub struct GatewayStartup {
    /// `None` unless it replaces a running gateway.
    pub take_over: Option<TakeOver>,
    /// The command that waits for the takeover, if it runs in the background.
    pub report: Option<StartupReport>,
    /// Closes the inherited sockets if it cannot start.
    pub guard: StartupGuard,
}

/// Runs the gateway.
pub(super) async fn serve(
    config: Config,
    startup: GatewayStartup,
    log: LogLevel,
) -> anyhow::Result<()> {
    let directory = config.data_directory.clone();
    // This blocks, but no task runs yet.
    let connect = |it: TakeOver| it.connect(&directory, config.listen.admin);
    let mut predecessor = startup.take_over.map(connect).transpose()?.flatten();
    let handover = Handover::inherit(predecessor.as_mut());
    let configs = ProxyConfig::Single(Box::new(config));
    let mut proxy = sidecar::start(configs, FdStore::default(), handover.clone(), log).await?;
    startup.guard.disarm();
    let workload = proxy.components.workloads.first();
    let xds = workload.context("no workload is configured")?.xds.clone();
    match predecessor {
        Some(predecessor) => take_over(predecessor, &mut proxy, &xds).await?,
        None => handover.activate(None),
    }
    let (components, index) = (&proxy.components, move || xds.current().index);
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
async fn take_over(
    predecessor: Predecessor,
    proxy: &mut StartedProxy,
    xds: &XdsHandle,
) -> anyhow::Result<()> {
    let components = &mut proxy.components;
    let outcome = tokio::select! {
        ready = wait_until_ready(&components.readiness, xds, predecessor.index) => ready,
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
        return Err(error.context("cannot take over, so the running gateway keeps serving"));
    }
    components.handover.activate(manager);
    predecessor.replace();
    components.handover.close_unclaimed();
    Ok(())
}

async fn wait_until_ready(
    readiness: &Readiness,
    xds: &XdsHandle,
    index: u64,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    loop {
        let mut missing = readiness.missing();
        // The config from the disk may be older than the predecessor's.
        if xds.current().index < index {
            missing.push(format!("the config of mesh index {index}"));
        }
        if missing.is_empty() {
            missing.extend(xds.status().borrow().gateway_waits_for.clone());
            missing.extend(find_problem(xds).await);
        }
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let missing = missing.join(", ");
            bail!(
                "not ready after {TAKEOVER_TIMEOUT:?}; waiting for: {missing}; a change of the workload's name or of a port's address needs a restart instead"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
