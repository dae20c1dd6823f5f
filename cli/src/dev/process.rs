//! Starts and stops the demo's processes, each in its host's namespace and as its own user.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;

use crate::failure::{Failure, Outcome};

use super::app::tally::{Tally, TallyReport};
use super::namespaces::Namespaces;
use super::run_directory::RunDirectory;

/// How long an application may take to start listening, or to exit when stopped.
const APP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of log lines quoted in an error.
const QUOTED_LINES: usize = 12;

/// Starts the processes of one run.
#[derive(Clone, Debug)]
pub(crate) struct Launcher {
    run: RunDirectory,
    namespaces: Option<Namespaces>,
    exe: PathBuf,
}

/// The description of a process to start.
#[derive(Clone, Debug)]
pub(crate) struct LaunchSpec {
    /// The name of the process and of its log file.
    pub(crate) name: String,
    /// The host (namespace) to run in.
    pub(crate) host: String,
    /// The user to run as, or `None` for the current one.
    pub(crate) uid: Option<u32>,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<OsString>,
}

/// A running process. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    log: PathBuf,
    child: Child,
}

impl Launcher {
    /// Creates a launcher. Without namespaces, every host is this machine.
    pub(crate) fn new(run: &RunDirectory, namespaces: Option<Namespaces>) -> Outcome<Launcher> {
        let exe = std::env::current_exe().map_err(|error| {
            Failure::failed("cannot find the path of this binary").caused_by(error)
        })?;
        Ok(Launcher {
            run: run.clone(),
            namespaces,
            exe,
        })
    }

    /// Starts a program whose output goes only to its log.
    pub(crate) fn spawn_daemon(&self, launch: &LaunchSpec) -> Outcome<Process> {
        let (mut command, log) = self.command(launch)?;
        let output = log_file(&log)?;
        // Envoy reopens its stdout, so its user must own the file.
        fchown(&output, launch.uid, launch.uid).map_err(|error| {
            Failure::failed(format!(
                "cannot change the owner of {} to the user of {}",
                log.display(),
                launch.name
            ))
            .caused_by(error)
        })?;
        command.stdin(Stdio::null()).stdout(output);
        self.spawn(launch, command, log)
    }

    /// Starts an application of the demo.
    pub(crate) fn app(&self, host: &str, name: &str, arguments: &[String]) -> Outcome<AppProcess> {
        let arguments = std::iter::once("dev-app".to_string())
            .chain(arguments.iter().cloned())
            .map(OsString::from)
            .collect();
        let launch = LaunchSpec {
            name: name.to_string(),
            host: host.to_string(),
            uid: None,
            program: self.exe.clone(),
            arguments,
        };
        self.spawn_app(&launch)
    }

    /// Starts a program that uses the demo applications' stdin and stdout protocol.
    pub(crate) fn spawn_app(&self, launch: &LaunchSpec) -> Outcome<AppProcess> {
        let (mut command, log) = self.command(launch)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = self.spawn(launch, command, log)?;
        let (Some(input), Some(output)) = (process.child.stdin.take(), process.child.stdout.take())
        else {
            return Err(Failure::failed(format!(
                "cannot open the stdin and stdout pipes of {}",
                launch.name
            )));
        };
        Ok(AppProcess::new(process, input, output))
    }

    /// Runs a program to completion and returns its stdout.
    pub(crate) async fn run(&self, launch: &LaunchSpec) -> Outcome<String> {
        let (mut command, log) = self.command(launch)?;
        let output = command
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .output()
            .await;
        let output = output.map_err(|error| {
            Failure::failed(format!("cannot start {}", launch.program.display())).caused_by(error)
        })?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        std::fs::write(&log, format!("{stdout}{stderr}")).map_err(|error| {
            Failure::failed(format!("cannot write {}", log.display())).caused_by(error)
        })?;
        if output.status.success() {
            return Ok(stdout);
        }
        Err(Failure::failed(format!(
            "{} failed ({}): {}",
            launch.name,
            output.status,
            stderr.trim()
        )))
    }

    fn command(&self, launch: &LaunchSpec) -> Outcome<(Command, PathBuf)> {
        let log = self
            .run
            .path()
            .join("logs")
            .join(format!("{}.log", launch.name));
        let dir = log.parent().map_or(Ok(()), std::fs::create_dir_all);
        dir.map_err(|error| {
            Failure::failed(format!("cannot create the directory for {}", log.display()))
                .caused_by(error)
        })?;
        let program = if launch.uid.is_some() {
            &self.exe
        } else {
            &launch.program
        };
        let mut command = match &self.namespaces {
            Some(namespaces) => namespaces.enter(&launch.host, program),
            None => Command::new(program),
        };
        if let Some(uid) = launch.uid {
            command
                .args(["dev-app", "as", "--uid", &uid.to_string()])
                .arg("--")
                .arg(&launch.program);
        }
        command
            .args(&launch.arguments)
            .stderr(log_file(&log)?)
            .kill_on_drop(true);
        // Use a separate process group: only the demo gets Ctrl-C, and stops its processes in
        // order.
        command.process_group(0);
        Ok((command, log))
    }

    fn spawn(&self, launch: &LaunchSpec, mut command: Command, log: PathBuf) -> Outcome<Process> {
        let child = command.spawn().map_err(|error| {
            Failure::failed(format!("cannot start {}", launch.program.display())).caused_by(error)
        })?;
        if let Some(pid) = child.id() {
            self.run.record(pid)?;
        }
        Ok(Process {
            name: launch.name.clone(),
            log,
            child,
        })
    }
}

fn log_file(path: &Path) -> Outcome<File> {
    let file = File::options().create(true).append(true).open(path);
    file.map_err(|error| {
        Failure::failed(format!("cannot open {}", path.display())).caused_by(error)
    })
}

impl Process {
    /// Returns the exit status, if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            // The process may have exited already, which the next wait reports.
            let _ignored = kill_process(pid, signal);
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) async fn kill(&mut self) -> Outcome {
        self.child
            .kill()
            .await
            .map_err(|error| Failure::failed(format!("cannot kill {}", self.name)).caused_by(error))
    }

    /// Sends SIGTERM and waits. After `limit`, kills the process and fails.
    pub(crate) async fn stop(&mut self, limit: Duration) -> Outcome {
        self.signal(Signal::TERM);
        match tokio::time::timeout(limit, self.child.wait()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => {
                Err(Failure::failed(format!("cannot wait for {}", self.name)).caused_by(error))
            }
            Err(_) => {
                self.kill().await?;
                Err(self.failure(&format!(
                    "did not exit within {} s of SIGTERM and was killed",
                    limit.as_secs()
                )))
            }
        }
    }

    /// Reads the log, which includes the output of earlier processes with the same name.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Builds an error that quotes the end of the log.
    pub(crate) fn failure(&self, problem: &str) -> Failure {
        let tail = log_tail(&self.log());
        Failure::failed(format!("{} {problem}{tail}", self.name)).hint(format!(
            "the full log is {} (pass --keep to keep it)",
            self.log.display()
        ))
    }
}

/// Returns the end of a log without access log lines, which are the only JSON lines in the demo.
fn log_tail(log: &str) -> String {
    let relevant = log.lines().filter(|line| !line.starts_with("{\""));
    let lines = relevant.rev().take(QUOTED_LINES).collect::<Vec<_>>();
    lines
        .into_iter()
        .rev()
        .map(|line| format!("\n  | {line}"))
        .collect()
}

/// A running application of the demo.
#[derive(Debug)]
pub(crate) struct AppProcess {
    process: Process,
    input: Option<ChildStdin>,
    output: watch::Receiver<AppOutput>,
}

/// The parsed output of an application.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppOutput {
    /// Whether it is listening.
    pub(crate) ready: bool,
    /// The latest counts, by destination.
    pub(crate) lines: BTreeMap<String, TallyReport>,
}

impl AppProcess {
    fn new(process: Process, input: ChildStdin, output: ChildStdout) -> AppProcess {
        let (sender, receiver) = watch::channel(AppOutput::default());
        // The task exits when the application's stdout closes.
        tokio::spawn(read_output(output, sender));
        AppProcess {
            process,
            input: Some(input),
            output: receiver,
        }
    }

    /// Waits until the application is listening.
    pub(crate) async fn ready(&mut self) -> Outcome {
        let result =
            tokio::time::timeout(APP_TIMEOUT, self.output.wait_for(|state| state.ready)).await;
        match result {
            Ok(Ok(_)) => Ok(()),
            _ => Err(self.process.failure("did not start")),
        }
    }

    pub(crate) fn last_output(&self) -> AppOutput {
        self.output.borrow().clone()
    }

    /// Waits for the next report and returns the totals so far.
    pub(crate) async fn next_tally(&mut self) -> Outcome<Tally> {
        match tokio::time::timeout(APP_TIMEOUT, self.output.changed()).await {
            Ok(Ok(())) => Ok(self.tally()),
            _ => Err(self.process.failure("printed no request counts")),
        }
    }

    fn tally(&self) -> Tally {
        self.output
            .borrow()
            .lines
            .values()
            .next()
            .map(|line| line.tally.clone())
            .unwrap_or_default()
    }

    /// Waits until a client has finished its batch of calls.
    pub(crate) async fn wait(mut self, limit: Duration) -> Outcome<Tally> {
        match tokio::time::timeout(limit, self.process.child.wait()).await {
            Ok(Ok(status)) if status.success() => {}
            Ok(Ok(status)) => return Err(self.process.failure(&format!("failed ({status})"))),
            Ok(Err(error)) => {
                return Err(
                    Failure::failed(format!("cannot wait for {}", self.process.name))
                        .caused_by(error),
                );
            }
            Err(_) => {
                let tally = self.tally();
                self.process.kill().await?;
                let message = format!(
                    "did not finish within {} s: {} sent, errors: {:?}",
                    limit.as_secs(),
                    tally.sent,
                    tally.errors
                );
                return Err(self.process.failure(&message));
            }
        }
        self.drain_output().await;
        Ok(self.tally())
    }

    /// Closes stdin, waits for calls in flight, and returns the final counts.
    pub(crate) async fn stop(mut self) -> Outcome<Tally> {
        self.input = None;
        self.wait(APP_TIMEOUT).await
    }

    /// Stops a server that ignores its stdin. It must have no clients left.
    pub(crate) async fn terminate(mut self) -> Outcome {
        self.process.stop(APP_TIMEOUT).await
    }

    /// Waits until all output has been read, which closes the channel.
    async fn drain_output(&mut self) {
        while self.output.changed().await.is_ok() {}
    }
}

async fn read_output(output: ChildStdout, state: watch::Sender<AppOutput>) {
    let mut lines = BufReader::new(output).lines();
    // A read error counts as EOF.
    while let Ok(Some(text)) = lines.next_line().await {
        state.send_modify(|state| match serde_json::from_str::<TallyReport>(&text) {
            Ok(line) => drop(state.lines.insert(line.to.clone(), line)),
            Err(_) => state.ready |= text == "ready",
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_tail_omits_access_log_lines() {
        let calls = "{\"bytes_in\":2,\"protocol\":\"tcp\"}\n".repeat(QUOTED_LINES);
        let log = format!("[info] starting\n{calls}[critical] no memory\n{calls}");
        assert_eq!(
            log_tail(&log),
            "\n  | [info] starting\n  | [critical] no memory"
        );
    }
}
