//! Process wiring: components start in order and stop in reverse.

mod agent;
mod common;
mod trust;
mod data_path;
mod gateway;
mod join;
mod workload;
mod ready;
mod shutdown;
mod sidecar;
mod hot_restart;
mod node_proxy;

pub use hot_restart::HostStartup;
pub use join::JoinError;
pub use ready::{NotReady, Registered, wait_until_ready};

use anyhow::{Context, ensure};
use maille_process::logging::{self, FilterRules, LogLevel};
use proxy_core::config::{Config, ProxyConfig, Redirection};
use proxy_core::util::net;
use proxy_core::util::net::TransparentSockets;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tracing::{Instrument, error_span};

/// The name of the blocking pool's threads, which resolve hosts and write files.
const BLOCKING_THREAD_NAME: &str = "blocking";
/// Blocking threads per workload. They never exit, so there are few. Further lookups queue.
const BLOCKING_THREADS: usize = 16;

/// Runs a sidecar for one or more workloads, or an ingress gateway, until shutdown or a fatal
/// error. A gateway is a sidecar with public listeners and without an application.
pub fn run_proxy(configs: ProxyConfig, startup: HostStartup) -> anyhow::Result<()> {
    let first = configs.workloads().first();
    let first = first.context("no workload is configured")?.clone();
    if first.node.is_some() {
        return run(&first.clone(), 1, async |log| {
            let span = error_span!("workload", name = first.workload.node());
            node_proxy::serve(first, log).instrument(span).await
        });
    }
    let workloads = configs.workloads().len();
    let mut transparent = TransparentSockets::default();
    if !first.client_address.preserve_ports.is_empty() {
        net::acquire_capability()?;
    } else if first.pod.is_none() && first.gateway.is_none() {
        // TPROXY, which leaves the host's firewall in effect, needs a transparent mesh port.
        let addresses = first.listen.mesh.iter().map(|bind| bind.address);
        transparent = TransparentSockets::create(addresses, first.workers);
        net::drop_capability().context("cannot drop the capability CAP_NET_RAW")?;
    }
    if first.pod.is_none() {
        return run(&first, workloads, async |log| {
            hot_restart::serve(&first, configs, startup, transparent, log).await
        });
    }
    ensure!(
        !startup.take_over,
        "--take-over works only on hosts; replace a pod with a rollout"
    );
    run(&first, workloads, async |log| {
        sidecar::serve(configs, log).await
    })
}

/// Runs the agent for an Envoy or a proxyless gRPC app until shutdown or a fatal error.
/// `envoy_admin` is the Envoy's admin address.
pub fn run_agent(config: Config, envoy_admin: SocketAddr) -> anyhow::Result<()> {
    run(&config.clone(), 1, async |log| {
        agent::serve(config, envoy_admin, log).await
    })
}

fn run(
    config: &Config,
    workloads: usize,
    serve: impl AsyncFnOnce(LogLevel) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    check_redirection(config)?;
    let log = logging::start(&config.log, config.log_format, FilterRules::default())
        .context("cannot set up logging")?;
    raise_open_files();
    disable_core_dumps();
    // A sidecar usually gets one core, so one thread serves everything. Additional workers have
    // their own runtimes.
    let runtime = runtime(workloads).context("cannot start the runtime")?;
    let outcome = runtime.block_on(serve(log));
    // Do not wait for connections that outlived the drain, or for lookups in the blocking pool.
    runtime.shutdown_background();
    outcome
}

/// Builds a runtime that starts a blocking thread up front and keeps it. The application may
/// exhaust the pod's thread limit, and tokio panics if it has no blocking thread and cannot spawn
/// one.
fn runtime(workloads: usize) -> io::Result<Runtime> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .thread_name(BLOCKING_THREAD_NAME)
        .max_blocking_threads(BLOCKING_THREADS * workloads)
        .thread_keep_alive(Duration::MAX)
        .build()?;
    runtime.block_on(runtime.spawn_blocking(|| {}))?;
    Ok(runtime)
}

/// Raises the open file limit. Each connection needs two descriptors, and container runtimes
/// default to 1,024.
fn raise_open_files() {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: now.maximum,
        maximum: now.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, limit = ?now.current, "cannot raise the open file limit");
    }
}

/// Disables core dumps, which would contain the workload's key. With a limit of 0, the kernel still
/// pipes a dump to a handler, which most systems have. A limit of 1 prevents that
/// (`fs/coredump.c`).
fn disable_core_dumps() {
    let limit = Rlimit {
        current: Some(1),
        maximum: Some(1),
    };
    if let Err(error) = setrlimit(Resource::Core, limit) {
        tracing::warn!(%error, "cannot disable core dumps; a core dump would contain the private key");
    }
}

/// Fails if traffic is not redirected, so that later containers cannot bypass the sidecar. The
/// error appears in the pod's status, from which the control plane learns which pods to evict.
fn check_redirection(config: &Config) -> anyhow::Result<()> {
    let addresses = &config.workload.addresses;
    let is_redirected = config.redirection == Redirection::Unchecked
        || net::is_redirected(addresses, &config.virtual_ranges);
    ensure!(
        is_redirected,
        "this pod's traffic is not redirected to the sidecar: the CNI plugin was not installed on the node when the pod was created. Check that the maille-cni DaemonSet is ready on the node, then delete the pod. Only a new pod is redirected; restarting the container does not help"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use parking_lot::Mutex;
    use std::fs;
    use std::sync::Arc;

    #[test]
    fn core_dumps_are_disabled() {
        let before = getrlimit(Resource::Core);
        let unlimited = Rlimit {
            current: before.maximum,
            ..before
        };
        setrlimit(Resource::Core, unlimited).unwrap();
        disable_core_dumps();
        // A hard limit of 0 cannot be raised.
        assert!(matches!(getrlimit(Resource::Core).current, Some(0 | 1)));
    }

    #[test]
    fn one_workloads_lookups_do_not_block_another() {
        let runtime = runtime(2).unwrap();
        let slow = Arc::new(Mutex::new(()));
        let guard = slow.lock();
        for _ in 0..BLOCKING_THREADS {
            let slow = Arc::clone(&slow);
            runtime.spawn_blocking(move || drop(slow.lock()));
        }
        let other = runtime.spawn_blocking(|| {});
        let other = async { tokio::time::timeout(Duration::from_secs(20), other).await };
        let result = runtime.block_on(other);
        drop(guard);
        result.unwrap().unwrap();
    }

    #[test]
    fn blocking_thread_is_started_up_front() {
        let _runtime = runtime(1).unwrap();
        let threads = fs::read_dir("/proc/self/task").unwrap();
        // Other tests' threads may exit during the scan.
        let mut names = threads.filter_map(|thread| {
            let name = thread.ok()?.path().join("comm");
            fs::read_to_string(name).ok()
        });
        assert!(names.any(|name| name.trim_end() == BLOCKING_THREAD_NAME));
    }
}
