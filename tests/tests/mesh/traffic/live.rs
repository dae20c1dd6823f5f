//! A `maille tap` or `maille top` that runs while a test sends requests.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::process::Process;
use maille_tests::{subset, wait};
use serde_json::Value;

use super::fixture::TIMEOUT;
use super::user::User;

/// A running command. The log of its process has both stdout and stderr.
pub(crate) struct LiveCommand {
    pub(super) process: Process,
}

impl LiveCommand {
    /// Starts a command, and waits until it reports that this many sidecars have confirmed the tap.
    pub(crate) async fn start(
        user: &User,
        line: &str,
        sidecars: usize,
    ) -> anyhow::Result<LiveCommand> {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let name = format!("tap-{}", STARTED.fetch_add(1, Ordering::Relaxed));
        let (cli, arguments) = (Binaries::get().cli(), user.arguments(line));
        let process = Process::start(&name, &user.directory, &cli, &arguments)?;
        let command = LiveCommand { process };
        command
            .await_text(&format!("tapping {sidecars} sidecar"))
            .await?;
        Ok(command)
    }

    /// Waits until the output contains `text`, and returns all of it.
    pub(super) async fn await_text(&self, text: &str) -> anyhow::Result<String> {
        wait::until(&format!("the CLI prints {text:?}"), TIMEOUT, async || {
            let output = self.process.log();
            ensure!(output.contains(text), "{output}");
            anyhow::Ok(output)
        })
        .await
    }

    /// Returns the events that `tap -o json` has printed.
    pub(super) fn events(&self) -> Vec<Value> {
        let output = self.process.log();
        let lines = output.lines();
        lines
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// Waits until the tap has printed exactly the events of an array.
    pub(crate) async fn await_events(&self, expected: &Value) -> anyhow::Result<()> {
        wait::until(&format!("the tap shows {expected}"), TIMEOUT, async || {
            let events = Value::Array(self.events());
            wait::ensure(subset::matches(&events, expected), self.process.tail())
        })
        .await
    }
}
