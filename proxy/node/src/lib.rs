//! The node daemon: runs one ordinary proxy for each enrolled pod of a Kubernetes node, in that
//! pod's network namespace. It never handles traffic or keys.
//!
//! The container's first process is the `supervisor`, which restarts the `daemon`. Proxies are in
//! child cgroups of the container and outlive the daemon. All state is in a directory of the node,
//! where the daemon of the next DaemonSet pod finds it. That daemon starts new proxies, which take
//! over the listening sockets, and the old pod exits once its proxies have drained.

mod netns;
mod process;
mod sockets;
mod sandbox;
mod plaintext;
mod ruleset_version;
mod cgroups;
mod layout;
mod rules;
mod decision;
mod launch;
mod oom_kills;
mod pod;
mod stream;
mod daemon;
mod supervisor;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use maille_process::logging::{self, FilterRules, LogFormat};
use proxy_core::config::HostPort;
use std::path::Path;
use std::time::Duration;

/// The last line that a starting proxy sends to the daemon.
pub const READY_LINE: &str = "ready";
/// The start of that line if the proxy cannot start.
pub const FAILURE_PREFIX: &str = "the proxy cannot start: ";
/// The system's roots in the proxy's image.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// `maille-proxy node`
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The process to run.
    #[arg(value_enum, default_value = "supervisor")]
    role: Role,
    /// The controllers' address.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "maille.maille-system.svc:4700"
    )]
    controllers: HostPort,
    /// The trust domain with which the mesh was installed.
    #[arg(long, default_value = "cluster.local")]
    trust_domain: String,
    /// How long the connections of a replaced proxy stay open.
    #[arg(long, default_value = "1h", value_parser = xds_api::duration::parse)]
    drain_timeout: Duration,
    /// The daemon's log filter.
    #[arg(long, default_value = "info")]
    log: String,
    /// Log as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Role {
    /// Copy this program to where the daemon's container, which has another image, finds it.
    Install,
    /// Run the daemon, and restart it if it fails.
    Supervisor,
    /// Manage the node's proxies.
    Daemon,
    /// Fail unless the daemon has taken over all of the node's proxies.
    Ready,
}

/// Runs one process of the DaemonSet's pod.
pub fn run(args: &NodeArgs) -> anyhow::Result<()> {
    match args.role {
        Role::Install => return install(),
        Role::Ready => {
            let reason =
                "the daemon has not reached a controller, or has not taken over all proxies";
            ensure!(
                Path::new(layout::READY_FILE).exists(),
                "{reason}; see its log"
            );
            return Ok(());
        }
        Role::Supervisor | Role::Daemon => {}
    }
    let format = if args.json {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    logging::start(&args.log, format, FilterRules::default()).context("cannot set up logging")?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let outcome = if args.role == Role::Supervisor {
        runtime.block_on(supervisor::run())
    } else {
        runtime.block_on(daemon::run(args))
    };
    runtime.shutdown_background();
    outcome
}

fn install() -> anyhow::Result<()> {
    let directory = Path::new(layout::PROGRAMS);
    let copied = std::fs::copy("/proc/self/exe", directory.join(layout::PROXY));
    copied.with_context(|| format!("cannot copy the proxy to {}", layout::PROGRAMS))?;
    if Path::new(SYSTEM_ROOTS).exists() {
        let copied = std::fs::copy(SYSTEM_ROOTS, directory.join(layout::ROOTS));
        copied.context("cannot copy the system's root certificates")?;
    }
    Ok(())
}
