//! Starts a proxy in its sandbox, and follows it until it is ready.

use super::layout;
use super::process::ProcessId;
use super::rules::INIT;
use super::sandbox::Sandbox;
use anyhow::Context;
use futures_util::StreamExt;
use proxy_core::util::net::source_address;
use rustix::thread::{UnshareFlags, unshare_unsafe};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio_util::codec::{FramedRead, LinesCodec};

/// The limit on a report of what a proxy waits for.
const MAX_LINE_BYTES: usize = 4_096;

/// Completes a sidecar's configuration as the kubelet would, and makes it a node proxy's.
pub(super) fn configuration(
    template: &str,
    name: &str,
    sandbox: &Sandbox,
    drain: Duration,
) -> String {
    let (namespace, name) = name.split_once('/').unwrap_or_default();
    let addresses: Vec<String> = sandbox.addresses.iter().map(ToString::to_string).collect();
    let expand = |text: &str| {
        let text = text
            .replace("$(POD_NAMESPACE)", namespace)
            .replace("$(POD_NAME)", name);
        text.replace("$(POD_IPS)", &addresses.join(","))
    };
    let text = template
        .split("$$")
        .map(expand)
        .collect::<Vec<_>>()
        .join("$");
    // The kubelet's address may be that of a bridge, and not the node's own.
    let sources = sandbox
        .addresses
        .iter()
        .filter_map(|it| source_address(*it).ok());
    let sources: Vec<String> = sources.map(|it| it.to_string()).collect();
    let node =
        serde_json::json!({"addresses": sources, "drainTimeout": format!("{}s", drain.as_secs())});
    format!("{text}node: {node}\n")
}

/// A proxy that is not ready yet. If this is dropped, it exits at its next report.
#[derive(Debug)]
pub(super) struct StartingProxy {
    pub(super) process: ProcessId,
    pub(super) configuration: String,
    pub(super) since: Instant,
    reports: FramedRead<UnixStream, LinesCodec>,
}

impl StartingProxy {
    /// Starts a proxy as the node's user `uid`. It logs to the container's output.
    pub(super) fn start(
        configuration: String,
        sandbox: &Sandbox,
        (root, uid): (&Path, u32),
        cgroups: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let (reports, theirs) = UnixStream::pair()?;
        let mut command = Command::new(INIT);
        command.args([
            "sandbox",
            "--netns",
            &sandbox.netns_path(),
            "--bin",
            layout::PROGRAMS,
        ]);
        command
            .arg("--uid")
            .arg(uid.to_string())
            .arg("--root")
            .arg(root);
        for cgroup in cgroups {
            command.arg("--cgroup").arg(cgroup);
        }
        command.arg(format!("/bin/{}", layout::PROXY));
        command.args(["--", "run", "--inline", &configuration]);
        command
            .env_clear()
            .env("SSL_CERT_FILE", format!("/bin/{}", layout::ROOTS));
        command.stdin(OwnedFd::from(theirs.into_std()?));
        let pid = spawn_in_pid_namespace(command).context("cannot start the proxy")?;
        let process = pid.and_then(|pid| ProcessId::of(pid.cast_signed()));
        Ok(Self {
            process: process.context("the proxy exited at once; see the node daemon's log")?,
            configuration,
            since: Instant::now(),
            reports: FramedRead::new(reports, LinesCodec::new_with_max_length(MAX_LINE_BYTES)),
        })
    }

    /// Waits for the next report. Returns `None` if the proxy has exited.
    pub(super) async fn report(&mut self) -> Option<String> {
        self.reports.next().await?.ok()
    }
}

/// Returns the child's PID. tokio reaps it.
#[allow(unsafe_code, reason = "rustix has no safe wrapper for `unshare`")]
fn spawn_in_pid_namespace(mut command: Command) -> io::Result<Option<u32>> {
    let runtime = tokio::runtime::Handle::current();
    // A thread can create only one PID namespace, which then has all of its children.
    let spawn = move || {
        let _context = runtime.enter();
        // SAFETY: only unsharing the descriptor table is unsafe, which this flag does not.
        unsafe { unshare_unsafe(UnshareFlags::NEWPID) }?;
        Ok(command.spawn()?.id())
    };
    let spawned = std::thread::Builder::new().spawn(spawn)?.join();
    spawned.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
