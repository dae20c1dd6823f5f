//! The CPU time and memory of the controller, the dashboard and the CLI.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::proc_stats;

const WINDOW: Duration = Duration::from_millis(25);
/// The windows in which the controller's background work is measured.
const BACKGROUND_WINDOWS: usize = 41;
/// The controller is idle in a window in which it uses less than this and twice its background.
const IDLE_MARGIN: Duration = Duration::from_micros(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The cost of one run in one process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) cpu: Duration,
    pub(crate) kib: u64,
}

impl Usage {
    /// Returns the usage of a running process since its start.
    pub(crate) fn of_process(pid: u32) -> anyhow::Result<Self> {
        Ok(Self {
            cpu: proc_stats::cpu(pid)?,
            kib: proc_stats::peak_memory(pid)?,
        })
    }

    /// Extends a command line, so that bash writes its usage to `file` for [`Usage::parse`].
    ///
    /// GNU time rounds CPU time to 10 ms, so bash reports that. The benchmark cannot read the peak
    /// memory of its own child, because the kernel counts that of the parent before `exec` too.
    pub(crate) fn record(line: &str, file: &str) -> String {
        format!("command time -q -f %M -o {file} {line}; code=$?; times >> {file}; exit $code")
    }

    /// Parses the peak memory, the times of the shell, and those of its children.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let words = Vec::from_iter(text.split_whitespace());
        let [kib, _, _, user, system] = words[..] else {
            anyhow::bail!("cannot parse the usage `{text}`; install GNU time");
        };
        Ok(Self {
            cpu: parse_time(user)? + parse_time(system)?,
            kib: kib.parse()?,
        })
    }
}

/// Parses a time such as `0m1.250s`.
fn parse_time(text: &str) -> anyhow::Result<Duration> {
    let parts = text.trim_end_matches('s').split_once('m');
    let (minutes, seconds) = parts.with_context(|| format!("`{text}` is not a time"))?;
    let seconds = 60.0 * minutes.parse::<f64>()? + seconds.parse::<f64>()?;
    Ok(Duration::from_secs_f64(seconds))
}

/// Measures the controller.
pub(crate) struct ControllerMeter {
    pid: u32,
    /// The last known CPU time of each thread. An idle one of the blocking pool exits.
    threads: BTreeMap<PathBuf, Duration>,
    /// The cores that its timers use in a typical [`WINDOW`], whatever else it does.
    background: f64,
}

/// The start of a measurement.
pub(crate) struct Start {
    time: Instant,
    usage: Usage,
}

impl ControllerMeter {
    /// Measures the background work of a controller that has nothing else to do.
    pub(crate) async fn calibrate(pid: u32) -> anyhow::Result<Self> {
        let mut meter = Self {
            pid,
            threads: BTreeMap::new(),
            background: 0.0,
        };
        let mut cores = Vec::new();
        for _ in 0..BACKGROUND_WINDOWS {
            let started = Instant::now();
            cores.push(
                meter
                    .next_window()
                    .await?
                    .div_duration_f64(started.elapsed()),
            );
        }
        cores.sort_by(f64::total_cmp);
        meter.background = cores[BACKGROUND_WINDOWS / 2];
        Ok(meter)
    }

    /// Starts a measurement once the controller is idle after a pause of `quiet`.
    pub(crate) async fn start(&mut self, quiet: Duration) -> anyhow::Result<Start> {
        self.wait_until_idle(quiet).await?;
        proc_stats::reset_peak(self.pid)?;
        let usage = Usage {
            cpu: self.cpu()?,
            kib: proc_stats::memory(self.pid)?,
        };
        let time = Instant::now();
        Ok(Start { time, usage })
    }

    /// Returns the CPU time since the start, and the peak memory above that at the start. Includes
    /// the pushes and reviews that outlast a response.
    pub(crate) async fn finish(&mut self, start: &Start, quiet: Duration) -> anyhow::Result<Usage> {
        self.wait_until_idle(quiet).await?;
        Ok(Usage {
            cpu: self.cpu()? - start.usage.cpu,
            kib: proc_stats::peak_memory(self.pid)?.saturating_sub(start.usage.kib),
        })
    }

    /// Estimates the CPU time of the background work since the start.
    pub(crate) fn background_since(&self, start: &Start) -> Duration {
        start.time.elapsed().mul_f64(self.background)
    }

    fn cpu(&mut self) -> anyhow::Result<Duration> {
        self.threads.extend(proc_stats::cpu_by_thread(self.pid)?);
        Ok(self.threads.values().sum())
    }

    async fn next_window(&mut self) -> anyhow::Result<Duration> {
        let before = self.cpu()?;
        tokio::time::sleep(WINDOW).await;
        Ok(self.cpu()? - before)
    }

    async fn wait_until_idle(&mut self, quiet: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        let limit = IDLE_MARGIN + WINDOW.mul_f64(2.0 * self.background);
        while self.next_window().await? >= limit || started.elapsed() < quiet {
            ensure!(
                started.elapsed() < IDLE_TIMEOUT,
                "the controller stays busy"
            );
        }
        Ok(())
    }
}
