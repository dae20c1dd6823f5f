//! Starts and stops the demo's processes, each in its host's namespace and as its own user.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::util::binaries;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;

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

impl LaunchSpec {
    /// Describes a program that runs as the current user.
    pub(crate) fn new(name: &str, host: &str, program: &Path) -> LaunchSpec {
        LaunchSpec {
            name: name.to_owned(),
            host: host.to_owned(),
            uid: None,
            program: program.to_owned(),
            arguments: Vec::new(),
        }
    }

    /// Appends arguments.
    pub(crate) fn args(mut self, arguments: impl IntoIterator<Item: Into<OsString>>) -> LaunchSpec {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Appends a flag and its value.
    pub(crate) fn flag(self, name: &str, value: impl Into<OsString>) -> LaunchSpec {
        self.args([name.into(), value.into()])
    }
}

/// A program that can be stopped and started again. Its output goes only to its log.
#[derive(Debug)]
pub(crate) struct Daemon {
    launcher: Launcher,
    launch: LaunchSpec,
    process: Option<Process>,
}

impl Daemon {
    /// Starts the program unless it is running.
    pub(crate) fn start(&mut self) -> Outcome {
        if !self.is_running() {
            self.process = Some(self.launcher.spawn_daemon(&self.launch)?);
        }
        Ok(())
    }

    /// Returns whether the program was started and has not been stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Fails if the program has exited on its own.
    pub(crate) fn check_alive(&mut self) -> Outcome {
        let exited = self
            .process
            .take_if(|process| matches!(process.child.try_wait(), Ok(Some(_))));
        exited.map_or(Ok(()), |process| Err(process.failure("exited")))
    }

    /// Kills the program with SIGKILL.
    pub(crate) async fn kill(&mut self) -> Outcome {
        match self.process.take() {
            Some(mut process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Stops the program with SIGTERM. After `limit`, kills it and fails.
    pub(crate) async fn stop(&mut self, limit: Duration) -> Outcome {
        match self.process.take() {
            Some(mut process) => process.stop(limit).await,
            None => Ok(()),
        }
    }

    /// Reads the log, if the program is running.
    pub(crate) fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Builds an error that quotes the end of the log, if the program is running.
    pub(crate) fn failure(&self, problem: &str) -> Failure {
        match &self.process {
            Some(process) => process.failure(problem),
            None => Failure::failed(problem),
        }
    }
}

/// A running process. It is killed when this is dropped.
#[derive(Debug)]
struct Process {
    name: String,
    log: PathBuf,
    child: Child,
}

impl Launcher {
    /// Creates a launcher. Without namespaces, every host is this machine.
    pub(crate) fn new(run: &RunDirectory, namespaces: Option<Namespaces>) -> Outcome<Launcher> {
        let exe = binaries::current()?;
        Ok(Launcher {
            run: run.clone(),
            namespaces,
            exe,
        })
    }

    /// Creates a daemon, without starting it.
    pub(crate) fn daemon(&self, launch: LaunchSpec) -> Daemon {
        Daemon {
            launcher: self.clone(),
            launch,
            process: None,
        }
    }

    fn spawn_daemon(&self, launch: &LaunchSpec) -> Outcome<Process> {
        let (mut command, log) = self.command(launch)?;
        let output = log_file(&log)?;
        // Envoy reopens its stdout, so its user must own the file.
        let (path, name) = (log.display(), &launch.name);
        let message = format!("cannot change the owner of {path} to the user of {name}");
        fchown(&output, launch.uid, launch.uid).context(message)?;
        command.stdin(Stdio::null()).stdout(output);
        self.spawn(launch, command, log)
    }

    /// Describes a run of `maille dev-app`.
    pub(crate) fn dev_app(&self, name: &str, host: &str) -> LaunchSpec {
        LaunchSpec::new(name, host, &self.exe).args(["dev-app"])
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
        let output = output.context(format!("cannot start {}", launch.program.display()))?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        std::fs::write(&log, format!("{stdout}{stderr}"))
            .context(format!("cannot write {}", log.display()))?;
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
        let dir = self.run.path().join("logs");
        let log = dir.join(format!("{}.log", launch.name));
        std::fs::create_dir_all(dir)
            .context(format!("cannot create the directory for {}", log.display()))?;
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
        let child = command
            .spawn()
            .context(format!("cannot start {}", launch.program.display()))?;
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
    file.context(format!("cannot open {}", path.display()))
}

impl Process {
    /// Sends SIGKILL and waits for the exit.
    async fn kill(&mut self) -> Outcome {
        self.child
            .kill()
            .await
            .context(format!("cannot kill {}", self.name))
    }

    /// Sends SIGTERM and waits. After `limit`, kills the process and fails.
    async fn stop(&mut self, limit: Duration) -> Outcome {
        if let Some(pid) = self.child.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            // The process may have exited already, which the wait reports.
            let _ignored = kill_process(pid, Signal::TERM);
        }
        match tokio::time::timeout(limit, self.child.wait()).await {
            Ok(exit) => exit
                .map(drop)
                .context(format!("cannot wait for {}", self.name)),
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
    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Builds an error that quotes the end of the log.
    fn failure(&self, problem: &str) -> Failure {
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
            Ok(exit) => {
                let status = exit.context(format!("cannot wait for {}", self.process.name))?;
                if !status.success() {
                    return Err(self.process.failure(&format!("failed ({status})")));
                }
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
        // The channel closes once all output has been read.
        while self.output.changed().await.is_ok() {}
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
