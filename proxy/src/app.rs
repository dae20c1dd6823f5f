//! The process: parts are started in order and stopped in reverse.

mod agent;
mod common;
mod data_path;
mod join;
mod workload;
mod ready;
mod shutdown;
mod sidecar;
mod trim;

pub use join::JoinError;
pub use ready::{NotReady, Registered, wait_until_ready};

use crate::config::{Config, ProxyConfig, Redirection};
use crate::net::{self, FdStore};
use crate::telemetry::{self, LogLevel};
use anyhow::{Context, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The name of the threads that look up hosts and write files.
const BLOCKING_THREAD_NAME: &str = "blocking";
/// For each workload. They stay, so there are few. More lookups than this at a time wait for each other.
const BLOCKING_THREADS: usize = 16;

/// Takes the connections of one workload or of several, until it is told to stop; `kept` is what the sidecar before has left. An
/// error is a reason not to go on.
pub fn run_sidecar(configs: ProxyConfig, fd_store: FdStore) -> anyhow::Result<()> {
    let first = configs.workloads().first();
    let first = first.context("no workload is configured")?.clone();
    let workloads = configs.workloads().len();
    if !first.client_address.preserve_ports.is_empty() {
        crate::net::acquire_capability()?;
    }
    run(&first, workloads, async |log| {
        sidecar::serve(configs, fd_store, log).await
    })
}

/// Stands beside a program that takes its connections itself, until it is told to stop. Where that is an Envoy, `envoy_admin` is
/// its administration. An error is a reason not to go on.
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
    let log = telemetry::start(&config.log, config.log_format).context("cannot set up logging")?;
    raise_open_files();
    disable_core_dumps();
    // One thread serves everything: a sidecar mostly gets one core. Further workers have runtimes of their own.
    let runtime = runtime(workloads).context("cannot start the runtime")?;
    let outcome = runtime.block_on(serve(log));
    // What is left are connections that the drain has given up and lookups in the thread pool.
    runtime.shutdown_background();
    outcome
}

/// Has a thread for what blocks from the start, and keeps it: an application can use up all that its pod may have, and tokio
/// panics where there is none and none can be made.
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

/// Each connection takes two descriptors, and container runtimes leave a process at 1,024 until it asks for more.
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

/// A core would hold the workload's key. With a limit of 0 the kernel still gives it to a program that takes cores from a pipe, as most systems have one; with
/// 1 to nobody (`fs/coredump.c`).
fn disable_core_dumps() {
    let limit = Rlimit {
        current: Some(1),
        maximum: Some(1),
    };
    if let Err(error) = setrlimit(Resource::Core, limit) {
        tracing::warn!(%error, "cannot disable core dumps; a core dump would contain the private key");
    }
}

/// Whatever starts after the sidecar must not pass it by. The last words of a process stand in its pod's status, and by them the control plane knows which
/// pods to evict.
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
    use std::fs;
    use std::sync::{Arc, Mutex};

    #[test]
    fn core_dumps_are_disabled() {
        let before = getrlimit(Resource::Core);
        let unlimited = Rlimit {
            current: before.maximum,
            ..before
        };
        setrlimit(Resource::Core, unlimited).unwrap();
        disable_core_dumps();
        // Where the test may have none at all it keeps that.
        assert!(matches!(getrlimit(Resource::Core).current, Some(0 | 1)));
    }

    #[test]
    fn one_workloads_lookups_do_not_block_another() {
        let runtime = runtime(2).unwrap();
        let slow = Arc::new(Mutex::new(()));
        let guard = slow.lock().unwrap();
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
        // Those of other tests come and go.
        let mut names = threads.filter_map(|thread| {
            let name = thread.ok()?.path().join("comm");
            fs::read_to_string(name).ok()
        });
        assert!(names.any(|name| name.trim_end() == BLOCKING_THREAD_NAME));
    }
}
