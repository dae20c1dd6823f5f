//! The processes that run simulated proxies. One process could not open all their connections.
//!
//! A generator reads a line of JSON with the pods to start, and responds with its observations.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::process::Stdio;

use anyhow::Context;
use maille_tests::simulation::{Observations, SimulatedFleet, SimulatedPod, Topology};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdout, Command};

/// The entry point of a generator. Runs until its input closes.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(plan: &str) -> anyhow::Result<()> {
    let (topology, controllers): (Topology, Vec<SocketAddr>) = serde_json::from_str(plan)?;
    let mut fleet = SimulatedFleet::new(topology, &controllers);
    let stdin = std::io::stdin().as_fd().try_clone_to_owned()?;
    let mut lines = BufReader::new(pipe::Receiver::from_owned_fd(stdin)?).lines();
    while let Some(line) = lines.next_line().await? {
        let pods: Vec<SimulatedPod> = serde_json::from_str(&line)?;
        pods.into_iter().for_each(|pod| fleet.start(pod));
        println!("{}", serde_json::to_string(&fleet.take_observations())?);
    }
    Ok(())
}

/// A generator process. Dropping this kills it.
pub(crate) struct Generator {
    pub(crate) child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Generator {
    pub(crate) fn start(topology: Topology, controllers: &[SocketAddr]) -> anyhow::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args([
                "generate",
                &serde_json::to_string(&(topology, controllers))?,
            ])
            // A restart causes 100,000 errors, whose backtraces would take the controllers' CPU.
            .env("RUST_LIB_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        let lines = BufReader::new(stdout).lines();
        Ok(Self { child, lines })
    }

    /// Starts the proxies of `pods`, and returns the observations since the last call.
    pub(crate) async fn exchange(
        &mut self,
        pods: Vec<SimulatedPod>,
    ) -> anyhow::Result<Observations> {
        let line = serde_json::to_string(&pods)? + "\n";
        let stdin = self.child.stdin.as_mut().context("stdin is piped")?;
        stdin.write_all(line.as_bytes()).await?;
        let response = self.lines.next_line().await?;
        Ok(serde_json::from_str(
            &response.context("a generator has exited")?,
        )?)
    }
}

/// Combines the observations of several generators.
pub(crate) fn merge(all: Vec<Observations>) -> Observations {
    let mut total = Observations::default();
    for part in all {
        total.ack_millis.extend(part.ack_millis);
        total.start_millis.extend(part.start_millis);
        total.issued_at.extend(part.issued_at);
        add_errors(&mut total.errors, part.errors);
        total.handshakes += part.handshakes;
        total.starting += part.starting;
        total.not_reporting += part.not_reporting;
        total.renewed_as_of = total
            .renewed_as_of
            .into_iter()
            .chain(part.renewed_as_of)
            .min();
        total.current_as_of = total
            .current_as_of
            .into_iter()
            .chain(part.current_as_of)
            .min();
    }
    total
}

pub(crate) fn add_errors(total: &mut BTreeMap<String, u64>, more: BTreeMap<String, u64>) {
    for (error, count) in more {
        *total.entry(error).or_default() += count;
    }
}
