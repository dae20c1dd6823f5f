//! A process that a test started: its log is kept, it is ended by its pid, it never outlives its test, and none may panic.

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

/// How much of a log stands in an error.
const QUOTED_LINES: usize = 30;

/// A running process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    /// Open all the time: its directory may go before the process does.
    log: Mutex<File>,
}

impl Process {
    /// Starts a program; what it prints goes to `<directory>/<name>.log`, behind what an earlier one of the name has printed.
    ///
    /// # Errors
    /// It cannot be started.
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

    /// What it was called when it was started.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its pid, while it has not been waited for.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// It has ended already.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.live_pid();
        let pid = pid.with_context(|| format!("{} has ended already", self.name))?;
        kill_process(pid, signal).with_context(|| format!("signalling {}", self.name))
    }

    fn live_pid(&self) -> Option<Pid> {
        Pid::from_raw(self.pid()?.cast_signed())
    }

    /// Ends it as `kill -9` does.
    ///
    /// # Errors
    /// The system refuses.
    pub async fn kill(mut self) -> anyhow::Result<()> {
        self.child
            .kill()
            .await
            .with_context(|| format!("killing {}", self.name))
    }

    /// Has it end by itself (SIGTERM) and answers how it did.
    ///
    /// # Errors
    /// It does not end within `limit`.
    pub async fn stop(mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_exit(limit).await
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// It does not end within `limit`.
    pub async fn wait_exit(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        match tokio::time::timeout(limit, self.child.wait()).await {
            Ok(status) => Ok(status?),
            Err(_) => bail!(
                "{} did not end within {limit:?}\n{}",
                self.name,
                self.tail()
            ),
        }
    }

    /// Whether it runs; where it has ended, an error with the end of its log.
    ///
    /// # Errors
    /// It has ended.
    pub fn ensure_alive(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} ended: {status}\n{}", self.name, self.tail()),
        }
    }

    /// All that it and earlier ones of its name have printed.
    pub fn log(&self) -> String {
        let mut file = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        read_all(&mut file).unwrap_or_else(|error| format!("(no log: {error})"))
    }

    /// The end of that.
    pub fn tail(&self) -> String {
        tail(&self.name, &self.log())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(pid) = self.live_pid()
            && kill_process(pid, Signal::KILL).is_ok()
        {
            // Until its end it may write into a directory that is removed next. To reap it is tokio's part.
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), options).ok();
        }
        // What it said helps whoever reads the failed test.
        if std::thread::panicking() {
            eprintln!("{}", self.tail());
            return;
        }
        // A program goes on after a panic in one of its tasks, and nobody else would notice.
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

/// What a program printed and how it ended.
#[derive(Debug, Clone)]
pub struct ProcessOutput {
    /// The exit code; `None` where a signal ended it.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs a program to its end.
///
/// # Errors
/// It cannot be started, or does not end within `limit`; then it is killed.
pub async fn run(
    program: &Path,
    arguments: &[impl AsRef<OsStr>],
    limit: Duration,
) -> anyhow::Result<ProcessOutput> {
    run_to_exit(program, arguments, Stdio::null(), limit).await
}

/// The same with a file as its standard input.
///
/// # Errors
/// The file cannot be opened; else as `run`.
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
        bail!("{} did not end within {limit:?}", program.display());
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
        let directory = tempfile::tempdir().expect("there is room");
        let script = ["-c", "echo it panicked at main.rs; exec sleep 60"];
        let process = Process::start("sidecar", directory.path(), Path::new("sh"), &script);
        let process = process.expect("there is a shell");
        let has_output = async || wait::ensure(!process.log().is_empty(), "it says nothing");
        let result = wait::until("it has spoken", Duration::from_secs(30), has_output).await;
        result.expect("echo takes no time");
        drop(directory);
    }
}
