//! Two proxy processes with mTLS between them, and their CPU and memory use.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use maille_tests::load::Load;
use maille_tests::load::LoadProtocol::{Grpc, TcpBulk, TcpEcho};
use maille_tests::{ports, proc_stats};

use crate::cases::Case;

const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses at which one hop accepts each protocol.
#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) http1: SocketAddr,
    pub(crate) grpc: SocketAddr,
    pub(crate) tcp: SocketAddr,
}

impl Addresses {
    pub(crate) fn free() -> Self {
        Self {
            http1: ports::free(),
            grpc: ports::free(),
            tcp: ports::free(),
        }
    }

    /// Returns each protocol's name and address.
    pub(crate) fn named(self) -> [(&'static str, SocketAddr); 3] {
        [
            ("http1", self.http1),
            ("grpc", self.grpc),
            ("tcp", self.tcp),
        ]
    }
}

/// One measurement of one pair under one load.
pub(crate) struct Sample {
    /// CPU time per 1,000 requests.
    pub(crate) cpu_millis: f64,
    pub(crate) rate: f64,
    pub(crate) requests: u64,
}

/// A pair under measurement. Dropping it kills its child processes.
pub(crate) struct ProxyPair {
    pub(crate) name: &'static str,
    entry: Addresses,
    /// The bearer token of every request.
    pub(crate) token: Option<String>,
    children: Vec<Child>,
    pub(crate) pids: Vec<u32>,
}

impl ProxyPair {
    pub(crate) fn new(name: &'static str, entry: Addresses) -> Self {
        Self {
            name,
            entry,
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

    /// Sends a load. Fails unless all its requests succeed.
    pub(crate) async fn measure(&self, case: Case, duration: Duration) -> anyhow::Result<Sample> {
        let load = Load {
            kind: case.kind,
            workers: case.workers,
            rate: case.rate,
            duration,
            address: match case.kind {
                Grpc => self.entry.grpc,
                TcpEcho | TcpBulk => self.entry.tcp,
                _ => self.entry.http1,
            },
            authority: "bench.maille".into(),
            token: self.token.clone(),
        };
        let before = self.cpu()?;
        let report = load.run().await?;
        let spent = self.cpu()?.saturating_sub(before);
        anyhow::ensure!(
            report.failed == 0 && report.succeeded > 0,
            "{}, {}: {} of {} requests failed",
            self.name,
            case.name,
            report.failed,
            report.failed + report.succeeded
        );
        Ok(Sample {
            cpu_millis: spent.as_secs_f64() * 1e6 / report.succeeded as f64,
            rate: report.rate(),
            requests: report.succeeded,
        })
    }

    /// Waits until the pair serves the protocols of `cases`.
    pub(crate) async fn wait_until_ready(&self, cases: &[Case]) -> anyhow::Result<()> {
        let ready = async {
            for &case in cases {
                let (case, interval) = (Case { workers: 1, ..case }, Duration::from_millis(20));
                while self.measure(case, interval).await.is_err() {
                    tokio::time::sleep(interval).await;
                }
            }
        };
        let result = tokio::time::timeout(READY_TIMEOUT, ready).await;
        result.with_context(|| format!("{} does not respond", self.name))
    }

    /// Returns the total CPU time of its processes.
    fn cpu(&self) -> anyhow::Result<Duration> {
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
