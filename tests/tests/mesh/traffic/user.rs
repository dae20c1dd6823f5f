//! Runs the CLI with one user's certificate.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::NAMESPACE;
use maille_tests::process::{self, ProcessOutput};
use maille_tests::{subset, wait};
use serde_json::Value;

use super::fixture::TIMEOUT;

/// A user of the CLI, who connects to one controller: by default the first.
pub(crate) struct User {
    /// The directory of the user's certificate.
    pub(super) directory: PathBuf,
    endpoint: String,
}

impl User {
    pub(crate) fn new(cluster: &Cluster, directory: &Path) -> User {
        User {
            directory: directory.to_owned(),
            endpoint: cluster.controllers[0].address("admin").to_string(),
        }
    }

    /// Returns this user with another controller.
    pub(super) fn at(self, cluster: &Cluster, index: usize) -> User {
        let endpoint = cluster.controllers[index].address("admin").to_string();
        User { endpoint, ..self }
    }

    /// Returns the arguments of a command line. The default namespace is that of the tests.
    pub(super) fn arguments(&self, line: &str) -> Vec<String> {
        let mut arguments = vec![
            format!("--admin={}", self.directory.display()),
            format!("--endpoint={}", self.endpoint),
        ];
        arguments.extend(line.split_whitespace().map(str::to_owned));
        if !arguments.iter().any(|it| it == "-A" || it == "-n") {
            arguments.extend(["-n".to_owned(), NAMESPACE.to_owned()]);
        }
        arguments
    }

    /// Runs a command, whatever its exit code.
    pub(crate) async fn try_run(&self, line: &str) -> anyhow::Result<ProcessOutput> {
        process::run(&Binaries::get().cli(), &self.arguments(line), TIMEOUT).await
    }

    /// Runs a command that must succeed.
    pub(crate) async fn run(&self, line: &str) -> anyhow::Result<ProcessOutput> {
        let output = self.try_run(line).await?;
        ensure!(output.code == Some(0), "maille {line}: {output:?}");
        Ok(output)
    }

    /// Runs a command with `-o json`.
    pub(crate) async fn json(&self, line: &str) -> anyhow::Result<Value> {
        let output = self.run(&format!("{line} -o json")).await?;
        serde_json::from_str(&output.stdout).with_context(|| format!("maille {line}: {output:?}"))
    }

    /// Waits until the JSON output of a command has the expected fields, and returns it.
    pub(super) async fn await_json(&self, line: &str, expected: &Value) -> anyhow::Result<Value> {
        let condition = format!("`maille {line}` shows {expected}");
        wait::until_slow(&condition, TIMEOUT, async || {
            let actual = self.json(line).await?;
            ensure!(subset::matches(&actual, expected), "{actual}");
            anyhow::Ok(actual)
        })
        .await
    }

    /// Waits until each `stat` command shows only its row. Then checks them all again, because a
    /// request that is counted twice shows only after both ends have reported.
    pub(crate) async fn await_rows(&self, cases: &[(&str, Value)]) -> anyhow::Result<()> {
        for (line, row) in cases.iter().chain(cases) {
            self.await_json(line, &serde_json::json!({"rows": [row]}))
                .await?;
        }
        Ok(())
    }
}
