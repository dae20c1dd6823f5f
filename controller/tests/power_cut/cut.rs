//! The power cut cycle: write to a store, cut the power, verify, and write again.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, bail};
use controller_store::file_system::Disk;
use rand::RngExt;
use rand::rngs::StdRng;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::expected::{ExpectedState, WriterEvent};
use crate::fault::SyncFault;
use crate::image::{ImageDir, MountedImage};
use crate::writer::{self, Store};

/// Opening a store takes milliseconds, but other tests may occupy both cores.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the writer runs before a cut.
const RUN_MILLIS: std::ops::RangeInclusive<u64> = 20..=1200;

/// The result of one power cut.
#[derive(Debug)]
pub enum Outcome {
    /// Nothing was lost. Holds the number of acknowledgements since the last cut.
    Intact { promises: usize },
    /// The durability violations found.
    Violated(Vec<String>),
}

/// One store, across successive power cuts.
#[derive(Debug)]
pub struct StoreUnderTest<'a> {
    images: &'a ImageDir,
    fault: SyncFault,
    disk: Option<MountedImage>,
    expected: ExpectedState,
    cuts: usize,
}

impl<'a> StoreUnderTest<'a> {
    /// Starts with an empty disk.
    pub fn new(images: &'a ImageDir, fault: SyncFault) -> anyhow::Result<Self> {
        let disk = images
            .create(&format!("life-{:08x}", rand::random::<u32>()))?
            .mount()?;
        Ok(Self {
            images,
            fault,
            disk: Some(disk),
            expected: ExpectedState::default(),
            cuts: 0,
        })
    }

    /// Writes for a while, cuts the power and verifies the store. The next cut continues from the
    /// resulting disk.
    pub fn cut(&mut self, rng: &mut StdRng) -> anyhow::Result<Outcome> {
        self.cuts += 1;
        let before = self.expected.acknowledged;
        let disk = self.disk.take().context("no disk is mounted")?;
        let mut writer = WriterProcess::start(&disk.data(), self.fault)?;
        self.expected.record(writer.first_line()?);
        std::thread::sleep(Duration::from_millis(rng.random_range(RUN_MILLIS)));
        writer.freeze()?;
        let cut = self
            .images
            .cut(&disk, &format!("cut-{:08x}", rand::random::<u32>()))?;
        for line in writer.kill_and_drain()? {
            self.expected.record(line);
        }
        drop(disk);
        let disk = cut.mount()?;
        let violations = self.verify(&disk.data());
        self.disk = Some(disk);
        Ok(if violations.is_empty() {
            Outcome::Intact {
                promises: self.expected.acknowledged - before,
            }
        } else {
            Outcome::Violated(violations)
        })
    }

    fn verify(&self, data: &Path) -> Vec<String> {
        let store = match Store::open(data, Arc::new(Disk)) {
            Ok(store) => store,
            Err(error) => {
                return vec![format!("the store cannot be opened: {}", error.full_text())];
            }
        };
        match self.expected.verify(&store) {
            Ok(violations) => violations,
            Err(error) => vec![format!("the store cannot be read: {error:#}")],
        }
    }
}

/// The writer child process, which is killed on drop.
struct WriterProcess {
    child: Child,
    lines: Receiver<String>,
}

impl WriterProcess {
    fn start(data: &Path, fault: SyncFault) -> anyhow::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(writer::WRITER)
            .arg(data)
            .arg(fault.name())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let out = child
            .stdout
            .take()
            .context("the writer's stdout is not piped")?;
        Ok(Self {
            child,
            lines: read_lines(out),
        })
    }

    fn first_line(&mut self) -> anyhow::Result<WriterEvent> {
        match self.lines.recv_timeout(STARTUP_TIMEOUT) {
            Ok(line) => line.parse(),
            Err(_) => bail!(
                "the writer printed nothing; exit status: {:?}",
                self.child.try_wait()?
            ),
        }
    }

    /// Stops the process with SIGSTOP and waits until none of its threads runs.
    fn freeze(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            bail!("the writer exited unexpectedly: {status}");
        }
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::STOP)?;
        let (_, status) =
            waitpid(Some(pid), WaitOptions::UNTRACED)?.context("waitpid returned no status")?;
        anyhow::ensure!(status.stopped(), "the writer did not stop: {status:?}");
        Ok(())
    }

    /// Kills the process and returns its remaining output.
    fn kill_and_drain(mut self) -> anyhow::Result<Vec<WriterEvent>> {
        self.child.kill()?;
        self.child.wait()?;
        self.lines.iter().map(|line| line.parse()).collect()
    }
}

impl Drop for WriterProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads the writer's lines on a thread. Drops a final line that the kill truncated.
fn read_lines(out: ChildStdout) -> Receiver<String> {
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        let mut out = BufReader::new(out);
        let mut line = String::new();
        while out.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
            let Some(complete) = line.strip_suffix('\n') else {
                return;
            };
            if sender.send(complete.to_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    lines
}
