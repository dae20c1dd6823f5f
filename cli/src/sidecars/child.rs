//! A child process of `maille envoy run`.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

/// A running process. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    name: &'static str,
    process: tokio::process::Child,
}

impl ChildProcess {
    /// Starts a program that inherits stdout and stderr. Fails if it is missing or cannot start.
    pub(crate) fn start(
        name: &'static str,
        program: &Path,
        arguments: &[OsString],
    ) -> Outcome<ChildProcess> {
        let process = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            // Use a separate process group: only this process gets Ctrl-C, and stops its children
            // in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| {
                let missing = error.kind() == std::io::ErrorKind::NotFound;
                let exit = if missing {
                    Exit::NotFound
                } else {
                    Exit::Failed
                };
                let message = format!("cannot start {name} ({})", program.display());
                Failure::new(exit, message).caused_by(error)
            })?;
        Ok(ChildProcess { name, process })
    }

    /// Waits for the exit. Repeated calls return the same status.
    pub(crate) async fn wait(&mut self) -> Outcome<ExitStatus> {
        let status = self.process.wait().await;
        status.context(format!("cannot wait for {} to exit", self.name))
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.process.id().and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The process may have just exited, and then needs no signal.
            let _ignored = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM, then SIGKILL after `limit`. Fails if waiting for the process fails.
    pub(crate) async fn stop(&mut self, limit: Duration) -> Outcome<ExitStatus> {
        self.signal(Signal::TERM);
        if let Ok(status) = tokio::time::timeout(limit, self.wait()).await {
            return status;
        }
        cli_core::printer::eprint(&format!("{} did not exit in time; killing it", self.name));
        self.signal(Signal::KILL);
        self.wait().await
    }
}

/// Converts an exit status to an exit code as a shell does: 128 + N for signal N.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn shell(script: &str) -> ChildProcess {
        let arguments = ["-c".into(), script.into()];
        ChildProcess::start("the shell", Path::new("/bin/sh"), &arguments).unwrap()
    }

    #[tokio::test]
    async fn exit_code_follows_the_shell_convention() {
        assert_eq!(exit_code(shell("exit 7").wait().await.unwrap()), 7);
        let mut killed = shell("kill -9 $$");
        assert_eq!(exit_code(killed.wait().await.unwrap()), 137);
        assert_eq!(exit_code(killed.wait().await.unwrap()), 137);
    }

    #[tokio::test]
    async fn process_that_ignores_sigterm_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let started_file = directory.path().join("deaf");
        let script = "trap '' TERM; : > $0; while :; do sleep 1; done";
        let arguments = [
            "-c".into(),
            script.into(),
            started_file.clone().into_os_string(),
        ];
        let mut child = ChildProcess::start("the shell", Path::new("/bin/sh"), &arguments).unwrap();
        let started = tokio::time::Instant::now();
        while !started_file.exists() {
            assert!(
                started.elapsed() < Duration::from_secs(10),
                "the shell did not start"
            );
            tokio::task::yield_now().await;
        }
        let status = child.stop(Duration::from_millis(100)).await.unwrap();
        assert_eq!(status.signal(), Some(9));
    }

    #[test]
    fn error_names_the_missing_program() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let failure = runtime.unwrap().block_on(async {
            ChildProcess::start("Envoy", Path::new("/no/envoy"), &[]).unwrap_err()
        });
        assert_eq!(failure.exit(), Exit::NotFound);
        assert!(
            failure
                .to_string()
                .starts_with("cannot start Envoy (/no/envoy): ")
        );
    }
}
