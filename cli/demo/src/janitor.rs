//! Cleanup of a run: processes, network namespaces (with their interfaces, routes and rules) and
//! files. It runs at the end of every run, again in a separate process that outlives a killed run,
//! and at the next start for anything that remains.

use std::io::Read;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::util::binaries;
use cli_core::util::retry::poll_until;
use rustix::process::{Pid, Signal, kill_process};

use crate::args::DevJanitor;

use super::namespaces::Namespaces;
use super::run_directory::RunDirectory;

/// How long a killed process may take to exit before it is reported.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the process that cleans up after a killed run. It waits for EOF on its stdin, whose other
/// end this process holds.
pub(crate) fn start(run: &RunDirectory) -> Outcome<tokio::process::Child> {
    tokio::process::Command::new(binaries::current()?)
        .args(["dev-janitor", "--run"])
        .arg(run.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Use a separate process group, so that Ctrl-C at the terminal does not reach it.
        .process_group(0)
        .spawn()
        .context("cannot start the cleanup process")
}

/// Runs `maille dev-janitor`. Fails if something cannot be removed.
pub async fn wait_and_clean(args: &DevJanitor) -> Outcome {
    let mut rest = Vec::new();
    // An error also means that the parent has exited.
    let _ignored = std::io::stdin().lock().read_to_end(&mut rest);
    match RunDirectory::open(&args.run) {
        Some(run) => clean(&run, false).await,
        None => Ok(()),
    }
}

/// Removes every run below `root`, and every network namespace, whose owner has exited.
pub(crate) async fn clean_abandoned(root: &Path) -> Outcome {
    let mut result = Ok(());
    for run in RunDirectory::abandoned(root) {
        cli_core::printer::eprint(&format!("cleaning up abandoned run {}", run.id()));
        result = result.and(clean(&run, false).await);
    }
    if rustix::process::geteuid().is_root() {
        for namespaces in Namespaces::abandoned() {
            kill_all(&namespaces.processes().await);
            result = result.and(namespaces.remove().await);
        }
    }
    result
}

/// Removes one run. Attempts every step, and returns the first failure.
pub(crate) async fn clean(run: &RunDirectory, keep: bool) -> Outcome {
    let namespaces = Namespaces::new(run.id());
    let killed = kill_and_wait(run, &namespaces).await;
    let removed = namespaces.remove().await;
    let files = run
        .remove(keep)
        .context(format!("cannot remove {}", run.path().display()));
    killed.and(removed).and(files)
}

async fn kill_and_wait(run: &RunDirectory, namespaces: &Namespaces) -> Outcome {
    let kill_remaining = async || {
        let mut pids = namespaces.processes().await;
        pids.extend(run.processes().iter().map(|process| process.pid));
        kill_all(&pids);
        pids
    };
    let pids = poll_until(EXIT_TIMEOUT, POLL_INTERVAL, kill_remaining, Vec::is_empty).await;
    if pids.is_empty() {
        return Ok(());
    }
    let pids: Vec<String> = pids.iter().map(ToString::to_string).collect();
    let (id, pids) = (run.id(), pids.join(", "));
    Err(Failure::failed(format!(
        "some processes of run {id} did not exit: {pids}"
    )))
}

fn kill_all(pids: &[u32]) {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid as i32)) {
        // The process may have exited already. The caller checks again.
        let _ignored = kill_process(pid, Signal::KILL);
    }
}
