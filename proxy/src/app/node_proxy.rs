//! Runs one of the node daemon's proxies. It takes over from the pod's previous proxy, if there is
//! one, and reports its startup to the daemon on standard input, which is a socket.

use super::sidecar;
use anyhow::Context;
use maille_process::logging::LogLevel;
use proxy_core::config::{Config, ProxyConfig};
use proxy_core::util::handover::{Handover, Predecessor};
use proxy_node::{FAILURE_PREFIX, READY_LINE};
use proxy_rules::snapshot::DestinationResolver;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between checks of readiness, which a new pod waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval between reports. A report fails if the daemon is gone or has given up.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn serve(config: Config, log: LogLevel) -> anyhow::Result<()> {
    take_over_and_run(config, log).await.inspect_err(|error| {
        // After the startup, nobody listens.
        report(&format!("{FAILURE_PREFIX}{error:#}")).ok();
    })
}

async fn take_over_and_run(config: Config, log: LogLevel) -> anyhow::Result<()> {
    let directory = config.data_directory.clone();
    // This blocks, but no task runs yet.
    let mut predecessor = Predecessor::connect(&directory, config.listen.admin)?;
    let handover = Handover::inherit(predecessor.as_mut());
    let configs = ProxyConfig::Single(Box::new(config));
    let mut proxy = sidecar::start(configs, handover.clone(), log)?;
    let components = &mut proxy.components;
    let workload = components.workloads.first();
    let xds = workload.context("no workload is configured")?.xds.clone();

    // The config from the disk may be older than the predecessor's.
    let index = predecessor.as_ref().map_or(0, |it| it.index);
    let mut reported_at = Instant::now();
    loop {
        let mut missing = components.readiness.missing();
        if xds.current().index < index {
            missing.push(format!("the config of mesh index {index}"));
        }
        if missing.is_empty() {
            break;
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            report(&missing.join(", "))?;
            reported_at = Instant::now();
        }
        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            exit = components.task_exits.next() => return Err(exit.into()),
        }
    }
    report(READY_LINE)?;
    handover.activate(None);
    if let Some(predecessor) = predecessor {
        predecessor.replace();
    }
    handover.close_unclaimed();
    let index = move || xds.current().index;
    handover.serve_successors(&directory, index, &proxy.drain, &components.tasks);
    proxy.run().await
}

fn report(text: &str) -> anyhow::Result<()> {
    let line = format!("{}\n", text.replace('\n', " "));
    let written = rustix::io::write(io::stdin(), line.as_bytes());
    written
        .map(drop)
        .context("the node daemon no longer waits for this proxy")
}
