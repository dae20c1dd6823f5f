//! Handles to the load generator processes.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::proc_stats;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::generator::{GeneratorPlan, RoundReport};

/// A process may open 20,000 files here. This leaves headroom for reconnecting streams.
const STREAMS_PER_PROCESS: usize = 5000;
const ROUND_TIMEOUT: Duration = Duration::from_secs(180);

/// A number of xDS streams. Dropping this closes them.
pub(crate) struct GeneratorFleet {
    generators: Vec<Generator>,
}

struct Generator {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl GeneratorFleet {
    /// Starts enough generators for `streams` streams.
    pub(crate) fn start(
        identity: &Path,
        servers: &[SocketAddr],
        streams: usize,
    ) -> anyhow::Result<GeneratorFleet> {
        let starts = (0..streams).step_by(STREAMS_PER_PROCESS);
        let generators = starts.map(|first| {
            Generator::start(&GeneratorPlan {
                identity: identity.to_owned(),
                servers: servers.to_owned(),
                first,
                count: STREAMS_PER_PROCESS.min(streams - first),
            })
        });
        Ok(GeneratorFleet {
            generators: generators.collect::<anyhow::Result<_>>()?,
        })
    }

    /// Waits until every stream has finished a round, and returns the ACK times in Unix
    /// microseconds.
    pub(crate) async fn round(&mut self, number: usize) -> anyhow::Result<Vec<u64>> {
        let mut ack_times = Vec::new();
        for generator in &mut self.generators {
            let line = tokio::time::timeout(ROUND_TIMEOUT, generator.lines.next_line()).await;
            let line = line.with_context(|| format!("round {number} timed out"))??;
            let round: RoundReport =
                serde_json::from_str(&line.context("a generator has exited")?)?;
            ensure!(
                round.number == number,
                "round {} finished, expected {number}",
                round.number
            );
            ack_times.extend(round.acknowledged);
        }
        Ok(ack_times)
    }

    /// Returns the total CPU time of the generators.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        let pids = self.generators.iter().filter_map(|one| one.child.id());
        pids.map(proc_stats::cpu).sum()
    }
}

impl Generator {
    fn start(plan: &GeneratorPlan) -> anyhow::Result<Generator> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["generate", &serde_json::to_string(plan)?])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        let lines = BufReader::new(stdout).lines();
        Ok(Generator { child, lines })
    }
}
