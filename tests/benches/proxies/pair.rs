//! The sidecars of a client and its servers, with mTLS between them, and their CPU and memory use.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use maille_tests::gateway::{EdgeClient, HttpVersion};
use maille_tests::load::Load;
use maille_tests::load::LoadProtocol::{Grpc, TcpBulk, TcpEcho};
use maille_tests::{ports, proc_stats};

use crate::cases::Case;
use crate::comparison::contender::Contender;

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

/// One sidecar of a peer.
pub(crate) struct Hop {
    pub(crate) is_client: bool,
    /// Whether HTTP/1 requests travel over HTTP/2 between sidecars, as in Maille.
    pub(crate) multiplexes: bool,
    listen: Addresses,
    upstreams: Vec<Addresses>,
}

impl Hop {
    /// Returns a server's sidecar for each backend, and then the client's.
    pub(crate) fn between(entry: Addresses, backends: &[Addresses], multiplexes: bool) -> Vec<Hop> {
        let mut hops = Vec::from_iter(backends.iter().map(|backend| Hop {
            is_client: false,
            multiplexes,
            listen: Addresses::free(),
            upstreams: vec![*backend],
        }));
        let upstreams = hops.iter().map(|server| server.listen).collect();
        hops.push(Hop {
            is_client: true,
            multiplexes,
            listen: entry,
            upstreams,
        });
        hops
    }

    /// Returns whether a protocol uses HTTP/2 between sidecars.
    pub(crate) fn has_http2_link(&self, protocol: &str) -> bool {
        protocol == "grpc" || (protocol == "http1" && self.multiplexes)
    }

    /// Returns each protocol's name, listen address and upstream addresses.
    pub(crate) fn protocols(&self) -> [(&'static str, SocketAddr, Vec<SocketAddr>); 3] {
        std::array::from_fn(|index| {
            let (name, listen) = self.listen.named()[index];
            let upstreams = self.upstreams.iter().map(|it| it.named()[index].1);
            (name, listen, upstreams.collect())
        })
    }
}

/// One measurement of one pair under one load.
pub(crate) struct PairSample {
    /// CPU time per request.
    pub(crate) cpu_micros: f64,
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

    /// Converts the pair for the ordinary loads. `owner` keeps its tracked processes running.
    pub(crate) fn into_contender(self, owner: impl std::any::Any) -> Contender {
        Contender {
            name: self.name,
            http1: EdgeClient::http(self.entry.http1),
            http2: EdgeClient::http(self.entry.grpc).with_version(HttpVersion::Http2),
            pids: self.pids.clone(),
            supports_jwt: true,
            _processes: Box::new((self, owner)),
        }
    }

    /// Sends a load. Fails unless all its requests succeed.
    pub(crate) async fn measure(
        &self,
        case: Case,
        duration: Duration,
    ) -> anyhow::Result<PairSample> {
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
        Ok(PairSample {
            cpu_micros: spent.as_secs_f64() * 1e6 / report.succeeded as f64,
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
