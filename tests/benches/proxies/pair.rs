//! Two proxy processes with mTLS between them, and their CPU and memory use.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use maille_tests::proc_stats;

/// A pair under measurement. Dropping it kills its child processes.
pub(crate) struct ProxyPair {
    pub(crate) name: &'static str,
    pub(crate) http1: SocketAddr,
    pub(crate) grpc: SocketAddr,
    /// The `Host` that is routed to the backend.
    pub(crate) authority: String,
    /// The bearer token of every request.
    pub(crate) token: Option<String>,
    children: Vec<Child>,
    pids: Vec<u32>,
}

impl ProxyPair {
    pub(crate) fn new(name: &'static str, http1: SocketAddr, grpc: SocketAddr) -> Self {
        let authority = "bench.maille".into();
        Self {
            name,
            http1,
            grpc,
            authority,
            token: None,
            children: Vec::new(),
            pids: Vec::new(),
        }
    }

    pub(crate) fn spawn(&mut self, program: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        let child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        self.pids.push(child.id());
        self.children.push(child);
        Ok(())
    }

    /// Includes a process that was started elsewhere in the measurements.
    pub(crate) fn track(&mut self, pid: u32) {
        self.pids.push(pid);
    }

    /// Returns the total CPU time of its processes.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        self.pids.iter().map(|pid| proc_stats::cpu(*pid)).sum()
    }

    /// Returns the resident memory of its largest process, in KiB.
    pub(crate) fn memory(&self) -> anyhow::Result<u64> {
        let sizes: anyhow::Result<Vec<u64>> = self
            .pids
            .iter()
            .map(|pid| proc_stats::memory(*pid))
            .collect();
        Ok(sizes?.into_iter().max().unwrap_or(0))
    }
}

impl Drop for ProxyPair {
    fn drop(&mut self) {
        for child in &mut self.children {
            // The process may have exited already.
            child.kill().ok();
            child.wait().ok();
        }
    }
}
