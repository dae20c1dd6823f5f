//! Exec health checks. The command runs as the proxy's user, without a shell, and its exit code is
//! the result.

use super::probe::HealthCheckError;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};

/// The command's only environment variable.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Bytes of output to retain. Only the end matters, because it contains the last line.
const MAX_OUTPUT: usize = 4 * 1024;
const READ_SIZE: usize = 4 * 1024;
/// Bytes to read after the command exits: the capacity of a pipe. An orphaned child may keep
/// writing.
const MAX_DRAIN: usize = 64 * 1024;
/// Maximum length of the logged line, in characters.
const MAX_LINE: usize = 200;

/// Runs the command and succeeds on exit code 0. Dropping the future kills its process group.
pub(super) async fn run(command: &[String]) -> Result<(), HealthCheckError> {
    let (mut group, output) = start(command).map_err(HealthCheckError::Start)?;
    let mut tail = OutputTail::default();
    let status = group.wait(&output, &mut tail).await?;
    if status.success() {
        return Ok(());
    }
    let tail = tail.last_line();
    Err(HealthCheckError::Exit {
        status,
        output: tail,
    })
}

fn start(command: &[String]) -> io::Result<(ProcessGroup, Receiver)> {
    let [program, arguments @ ..] = command else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    // A single pipe keeps stdout and stderr in order.
    let (reader, writer) = io::pipe()?;
    let output = Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let mut command = Command::new(program);
    let child = command
        .args(arguments)
        .env_clear()
        .env("PATH", PATH)
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    Ok((ProcessGroup { child }, output))
}

/// A command in its own process group. The group is killed if this is dropped before the command
/// exits.
struct ProcessGroup {
    child: Child,
}

impl ProcessGroup {
    /// Waits for the command to exit. Reads its output meanwhile, so that a full pipe cannot block
    /// it.
    async fn wait(&mut self, output: &Receiver, tail: &mut OutputTail) -> io::Result<ExitStatus> {
        let mut open = true;
        loop {
            tokio::select! {
                status = self.child.wait() => {
                    tail.drain_pipe(output);
                    return status;
                }
                readable = output.readable(), if open => {
                    readable?;
                    open = tail.read_from(output)? != Some(0);
                }
            }
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A reaped child has no PID, and another process may have reused the number.
        let pid = self.child.id();
        let group = pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
        if let Some(group) = group
            && let Err(error) = kill_process_group(group, Signal::KILL)
        {
            tracing::debug!(%error, "health check command exited before it could be killed");
        }
    }
}

#[derive(Default)]
struct OutputTail(Vec<u8>);

impl OutputTail {
    /// Reads the available bytes and returns their count, or `None` if the read would block.
    fn read_from(&mut self, output: &Receiver) -> io::Result<Option<usize>> {
        let mut chunk = [0; READ_SIZE];
        match output.try_read(&mut chunk) {
            Ok(length) => {
                self.push(&chunk[..length]);
                Ok(Some(length))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the output left in the pipe. Ignores errors, which only affect a log line.
    fn drain_pipe(&mut self, output: &Receiver) {
        let mut total = 0;
        while total < MAX_DRAIN {
            match self.read_from(output) {
                Ok(Some(length)) if length > 0 => total += length,
                _ => return,
            }
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        let excess = self.0.len().saturating_sub(MAX_OUTPUT);
        self.0.drain(..excess);
    }

    /// Returns the last non-blank line, without control characters.
    fn last_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.0);
        let line = text.lines().rev().map(str::trim);
        let line = line.into_iter().find(|line| !line.is_empty());
        let line = line.unwrap_or_default().chars();
        line.filter(|c| !c.is_control()).take(MAX_LINE).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::eventually;
    use std::time::Duration;

    fn shell(script: &str) -> Vec<String> {
        ["/bin/sh", "-c", script].map(str::to_owned).into()
    }

    async fn check(command: &[String], expected: &str) {
        let outcome = tokio::time::timeout(Duration::from_secs(20), run(command)).await;
        let actual = match outcome.unwrap() {
            Ok(()) => "healthy".to_owned(),
            Err(failure) => failure.to_string(),
        };
        assert_eq!(actual, expected, "for {command:?}");
    }

    #[tokio::test]
    async fn exit_code_is_the_result_and_the_last_line_is_the_reason() {
        check(&shell("echo up"), "healthy").await;
        check(&shell("exit 3"), "the command failed with exit status: 3").await;
        let script = "echo begin; echo 'no database' >&2; echo; exit 1";
        let expected = "the command failed with exit status: 1; output: no database";
        check(&shell(script), expected).await;
        let script = "kill -9 $$";
        let expected = "the command failed with signal: 9 (SIGKILL)";
        check(&shell(script), expected).await;
        let missing = ["/nowhere/at-all".to_owned()];
        let expected = "cannot start the command: No such file or directory (os error 2)";
        check(&missing, expected).await;
    }

    #[tokio::test]
    async fn program_is_found_in_path_and_arguments_are_not_expanded() {
        check(&["true".to_owned()], "healthy").await;
        let arguments = ["sh", "-c", "echo \"$1\"; exit 1", "-", "$(echo x); a b"];
        let expected = "the command failed with exit status: 1; output: $(echo x); a b";
        check(&arguments.map(str::to_owned), expected).await;
    }

    #[tokio::test]
    async fn proxy_environment_is_not_inherited() {
        // Cargo sets this for every test.
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
        let script = "echo \"$CARGO_MANIFEST_DIR$HOME|$PATH|$PWD\"; exit 1";
        let expected = format!("the command failed with exit status: 1; output: |{PATH}|/");
        check(&shell(script), &expected).await;
    }

    #[tokio::test]
    async fn large_output_is_read_but_not_retained() {
        // The output exceeds the capacity of a pipe, and ends with the message.
        let script = "head -c 1000000 /dev/zero | tr '\\0' x; echo; echo 'the end'; exit 1";
        let expected = "the command failed with exit status: 1; output: the end";
        check(&shell(script), expected).await;
        let mut tail = OutputTail::default();
        tail.push(&vec![b'x'; 3 * MAX_OUTPUT]);
        assert_eq!(
            (tail.0.len(), tail.last_line().len()),
            (MAX_OUTPUT, MAX_LINE)
        );
        tail.push("\x1b[31mred\n".as_bytes());
        assert_eq!(tail.last_line().len(), MAX_LINE);
        let mut tail = OutputTail::default();
        tail.push("one\n\x1b[31mred\n".as_bytes());
        assert_eq!(tail.last_line(), "[31mred");
    }

    #[tokio::test]
    async fn cancellation_kills_the_process_group() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("children");
        // The script writes its own PID and a child's, then both wait.
        let path = file.display();
        let script = format!("sleep 1000 & echo $$ $! > {path}.new; mv {path}.new {path}; wait");
        let command = shell(&script);
        let task = tokio::spawn(async move { run(&command).await });
        let read_pids = || std::fs::read_to_string(&file).ok();
        let pids = eventually("the command's PIDs", read_pids).await;
        let pids: Vec<i32> = pids
            .split_whitespace()
            .map(|pid| pid.parse().unwrap())
            .collect();
        assert_eq!(pids.len(), 2);
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        for pid in pids {
            eventually("the process to exit", || (!is_alive(pid)).then_some(())).await;
        }
    }

    /// Returns whether the process is running. A zombie counts as dead.
    fn is_alive(pid: i32) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").map(|(_, rest)| rest.to_owned());
        state.is_some_and(|rest| !rest.starts_with(['Z', 'X']))
    }
}
