//! Child processes of tests. Each has a log file, is killed by PID, never outlives its test, and
//! fails the test if it panics.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::process::{Child, Command};

/// Number of log lines quoted in an error.
const QUOTED_LINES: usize = 30;

/// A running process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    /// Kept open, because the directory may be removed before the process exits.
    log: Mutex<File>,
}

impl Process {
    /// Starts a program whose output is appended to `<directory>/<name>.log`. Fails if it cannot
    /// start.
    pub fn start(
        name: &str,
        directory: &Path,
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
    ) -> anyhow::Result<Process> {
        let path = directory.join(format!("{name}.log"));
        let log_file = File::options().create(true).append(true).open(&path)?;
        let log = Mutex::new(File::open(&path)?);
        let child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        Ok(Process {
            name: name.to_owned(),
            child,
            log,
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the PID, until the process has been reaped.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends a signal. Fails if the process has exited.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.live_pid();
        let pid = pid.with_context(|| format!("{} has already exited", self.name))?;
        kill_process(pid, signal).with_context(|| format!("signalling {}", self.name))
    }

    fn live_pid(&self) -> Option<Pid> {
        Pid::from_raw(self.pid()?.cast_signed())
    }

    /// Kills the process with SIGKILL. Fails if the signal cannot be sent.
    pub async fn kill(mut self) -> anyhow::Result<()> {
        self.child
            .kill()
            .await
            .with_context(|| format!("killing {}", self.name))
    }

    /// Sends SIGTERM and returns the exit status. Fails if there is no exit within `limit`.
    pub async fn stop(mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_exit(limit).await
    }

    /// Waits for the exit. Fails if there is none within `limit`.
    pub async fn wait_exit(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        match tokio::time::timeout(limit, self.child.wait()).await {
            Ok(status) => Ok(status?),
            Err(_) => bail!(
                "{} did not exit within {limit:?}\n{}",
                self.name,
                self.tail()
            ),
        }
    }

    /// Fails with the end of the log if the process has exited.
    pub fn ensure_alive(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} exited: {status}\n{}", self.name, self.tail()),
        }
    }

    /// Returns the log, which includes the output of earlier processes with the same name.
    pub fn log(&self) -> String {
        let mut file = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        read_all(&mut file).unwrap_or_else(|error| format!("(no log: {error})"))
    }

    /// Returns the end of the log.
    pub fn tail(&self) -> String {
        tail(&self.name, &self.log())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(pid) = self.live_pid()
            && kill_process(pid, Signal::KILL).is_ok()
        {
            // Wait for the exit, because the process may write to a directory that is removed next.
            // tokio reaps it.
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), options).ok();
        }
        // The log helps to diagnose the failed test.
        if std::thread::panicking() {
            eprintln!("{}", self.tail());
            return;
        }
        // A program survives a panic in one of its tasks, which would otherwise go unnoticed.
        let log = self.log();
        if let Some((_, panic)) = log.split_once(" panicked at ") {
            let lines: Vec<&str> = panic.lines().take(QUOTED_LINES).collect();
            panic!("{} panicked at {}", self.name, lines.join("\n"));
        }
    }
}

fn read_all(file: &mut File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn tail(name: &str, log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let from = lines.len().saturating_sub(QUOTED_LINES);
    let quoted: Vec<String> = lines[from..]
        .iter()
        .map(|line| format!("  {line}"))
        .collect();
    format!("the log of {name} ends with:\n{}", quoted.join("\n"))
}

/// The output and exit code of a finished program.
#[derive(Debug, Clone)]
pub struct ProcessOutput {
    /// The exit code, or `None` if a signal killed the program.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a program to completion. Fails if it cannot start, or is killed for exceeding `limit`.
pub async fn run(
    program: &Path,
    arguments: &[impl AsRef<OsStr>],
    limit: Duration,
) -> anyhow::Result<ProcessOutput> {
    run_to_exit(program, arguments, Stdio::null(), limit).await
}

/// Like `run`, with a file as stdin. Also fails if the file cannot be opened.
pub async fn run_with_stdin(
    input: &Path,
    program: &Path,
    arguments: &[impl AsRef<OsStr>],
    limit: Duration,
) -> anyhow::Result<ProcessOutput> {
    let opened = File::open(input).with_context(|| format!("opening {}", input.display()))?;
    run_to_exit(program, arguments, opened.into(), limit).await
}

async fn run_to_exit(
    program: &Path,
    arguments: &[impl AsRef<OsStr>],
    input: Stdio,
    limit: Duration,
) -> anyhow::Result<ProcessOutput> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(input).kill_on_drop(true);
    let Ok(output) = tokio::time::timeout(limit, command.output()).await else {
        bail!("{} did not exit within {limit:?}", program.display());
    };
    let output = output.with_context(|| format!("running {}", program.display()))?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(ProcessOutput {
        code: output.status.code(),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait;

    #[tokio::test]
    #[should_panic(expected = "sidecar panicked at main.rs")]
    async fn child_panic_fails_the_test_after_its_log_directory_is_removed() {
        let directory = tempfile::tempdir().expect("temp dir");
        let script = ["-c", "echo it panicked at main.rs; exec sleep 60"];
        let process = Process::start("sidecar", directory.path(), Path::new("sh"), &script);
        let process = process.expect("sh starts");
        let has_output = async || wait::ensure(!process.log().is_empty(), "the log is empty");
        let result = wait::until(
            "the process has written output",
            Duration::from_secs(30),
            has_output,
        )
        .await;
        result.expect("echo runs promptly");
        drop(directory);
    }
}
