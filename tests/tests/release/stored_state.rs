//! Today's controller opens the data directories and the backup that each release wrote.
//!
//! The proxy's unit tests open the state of the proxies and the node daemon: their certificates
//! have long expired, and only they can choose the time.

mod keys;
mod trust;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::mesh::service;
use maille_tests::process::{self, Process};
use maille_tests::wait;
use serde_json::{Value, json};
use tempfile::TempDir;
use xds_api::node::{LEVEL, OLDEST_SERVED_LEVEL};

const CONTROLLERS: [&str; 3] = ["c1", "c2", "c3"];
/// For a start, an election, or a command.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An unpacked copy of the recorded cluster. Its configuration files have relative paths.
struct Recording {
    release: Release,
    directory: TempDir,
}

impl Recording {
    async fn unpack(release: Release) -> anyhow::Result<Recording> {
        let recording = Recording {
            release,
            directory: tempfile::tempdir()?,
        };
        let archive = release.recording("state.tar.gz");
        let arguments = ["--no-same-owner", "-xzf", &archive.to_string_lossy()];
        recording.run(Path::new("tar"), &arguments).await?;
        Ok(recording)
    }

    /// The arguments with which `env` runs a program in the recording's directory.
    fn in_directory(&self, program: &Path, arguments: &[&str]) -> Vec<String> {
        let (directory, program) = (
            self.directory.path().to_string_lossy(),
            program.to_string_lossy(),
        );
        let words = [&["-C", &directory, &program], arguments].concat();
        words.into_iter().map(str::to_owned).collect()
    }

    async fn run(&self, program: &Path, arguments: &[&str]) -> anyhow::Result<String> {
        let arguments = self.in_directory(program, arguments);
        let output = process::run(Path::new("env"), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "{arguments:?}: {output:?}");
        Ok(output.stdout)
    }

    /// Runs a command line of `maille-controller`.
    async fn controller(&self, line: &str) -> anyhow::Result<String> {
        let arguments: Vec<&str> = line.split(' ').collect();
        self.run(&Binaries::get().controller(), &arguments).await
    }

    /// Runs a command line of `maille` against one controller.
    async fn cli(&self, controller: &str, line: &str) -> anyhow::Result<String> {
        let line = format!("--socket {controller}/admin.sock {line}");
        let arguments: Vec<&str> = line.split(' ').collect();
        self.run(&Binaries::get().cli(), &arguments).await
    }

    async fn json(&self, controller: &str, line: &str) -> anyhow::Result<Value> {
        let output = self.cli(controller, &format!("{line} -o json")).await?;
        Ok(serde_json::from_str(&output)?)
    }

    fn start(&self, name: &str) -> anyhow::Result<Process> {
        let arguments = ["run", "--config", &format!("{name}.yaml")];
        let arguments = self.in_directory(&Binaries::get().controller(), &arguments);
        Process::start(name, self.directory.path(), Path::new("env"), &arguments)
    }

    /// Returns what the release printed when the state was recorded.
    fn expected(&self, name: &str) -> anyhow::Result<String> {
        let path = self.directory.path().join("expected").join(name);
        Ok(std::fs::read_to_string(path)?)
    }

    fn expected_json(&self, name: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.expected(name)?)?)
    }

    /// Checks that a controller has everything that was recorded, can issue, and accepts writes.
    async fn verify(&self, controller: &str) -> anyhow::Result<()> {
        wait::until_slow("the mesh is served", TIMEOUT, async || {
            let status = self.json(controller, "status").await?;
            ensure!(status[0]["sealed"] == false, "{status}");
            let level = status[0]["featureLevel"].as_u64();
            ensure!(level >= Some(OLDEST_SERVED_LEVEL.into()), "{status}");
            Ok(())
        })
        .await?;
        let found = stored_objects(&self.json(controller, "get all -A").await?)?;
        let expected = stored_objects(&self.expected_json("objects.json")?)?;
        ensure!(found == expected, "{found:#}");
        let revoked = self.json(controller, "ca revoked").await?;
        let expected = self.expected_json("revoked.json")?;
        ensure!(covers(&revoked, &expected), "{revoked:#}");
        let roots = self.cli(controller, "ca roots --pem").await?;
        ensure!(roots == self.expected("roots.pem")?, "{roots}");
        self.verify_external_ca(controller).await?;
        // Fails if the issuance log's hash chain is broken. A restart appends to the log, and old
        // records are pruned, so only the number of its last record can be compared.
        let log = self.json(controller, "ca verify").await?;
        let end = |log: &Value| Some(log["first"].as_u64()? + log["records"].as_u64()?);
        let recorded = end(&self.expected_json("issuance.json")?);
        ensure!(recorded.is_some() && end(&log) >= recorded, "{log}");

        let new = service("new", "new", "http").to_string();
        std::fs::write(self.directory.path().join("new.json"), new)?;
        self.cli(controller, "apply -f new.json").await?;
        self.cli(controller, "delete -f new.json").await.map(drop)
    }
}

/// Returns the objects of a `get`, with the only part of their status that is stored.
fn stored_objects(list: &Value) -> anyhow::Result<Value> {
    let items = list["items"].as_array().context("a list has items")?;
    let stored = |item: &Value| {
        let addresses = &item["status"]["virtualIPs"];
        json!([
            item["kind"],
            item["metadata"],
            item["spec"],
            item["data"],
            addresses
        ])
    };
    Ok(items.iter().map(stored).collect())
}

/// Returns whether `found` equals `expected`, apart from keys that a later release has added.
fn covers(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(keys)) => {
            keys.iter().all(|(key, value)| covers(&found[key], value))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| covers(a, b))
        }
        _ => found == expected,
    }
}

/// One test, because all its parts share the addresses that the Raft membership records.
#[tokio::test]
async fn the_released_data_directories_and_backup_open_without_loss() -> anyhow::Result<()> {
    for release in Release::ALL {
        let opened = async {
            each_controller_alone_has_the_recorded_mesh(release).await?;
            the_cluster_resumes(release).await?;
            the_backup_is_restored(release).await
        };
        opened.await.context(release.version)?;
    }
    Ok(())
}

/// Without a quorum, a controller can neither repair itself from a peer nor expire a lease.
async fn each_controller_alone_has_the_recorded_mesh(release: Release) -> anyhow::Result<()> {
    let recording = Recording::unpack(release).await?;
    let recorded = &recording.expected_json("status.json")?[0];
    ensure!(recorded["meshHash"].is_string(), "{recorded}");
    ensure!(recorded["featureLevel"] == release.level, "{recorded}");
    // At one feature level, every release that serves it translates the mesh into the same bytes.
    let is_served = release.level >= OLDEST_SERVED_LEVEL;
    let hashes = |status: &Value| {
        let resources = is_served.then_some(&status["resourceHashes"]);
        json!([status["featureLevel"], status["meshHash"], resources])
    };
    for name in CONTROLLERS {
        let process = recording.start(name)?;
        wait::until_slow("the log is replayed", TIMEOUT, async || {
            let status = &recording.json(name, "status --hashes").await?[0];
            ensure!(hashes(status) == hashes(recorded), "{status}");
            Ok(())
        })
        .await
        .with_context(|| process.tail())?;
    }
    Ok(())
}

async fn the_cluster_resumes(release: Release) -> anyhow::Result<()> {
    let recording = Recording::unpack(release).await?;
    let processes = CONTROLLERS.map(|name| recording.start(name));
    let processes = processes.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    for process in &processes {
        let verified = recording.verify(process.name()).await;
        verified.with_context(|| process.tail())?;
    }
    recording.verify_keys(CONTROLLERS[0]).await?;
    recording.verify_peering(CONTROLLERS[0]).await?;
    // Only the operator, a newer object or seven days raise a level that is served.
    let status = recording.json(CONTROLLERS[0], "status").await?;
    let level = release.level.max(OLDEST_SERVED_LEVEL);
    ensure!(status[0]["featureLevel"] == level, "{status}");
    recording.cli(CONTROLLERS[1], "upgrade finalize").await?;
    let status = recording.json(CONTROLLERS[1], "status").await?;
    ensure!(status[0]["featureLevel"] == LEVEL, "{status}");
    recording.verify(CONTROLLERS[1]).await
}

async fn the_backup_is_restored(release: Release) -> anyhow::Result<()> {
    let recording = Recording::unpack(release).await?;
    let config = "{name: restored, dataDir: restored, secrets: new, trustDomain: mesh.test, \
        bootstrapExpect: 1, listen: {xds: '127.61.16.1:4700', peers: '127.61.16.1:4701', \
        admin: '127.61.16.1:4702', health: '127.61.16.1:4704'}}";
    std::fs::write(recording.directory.path().join("restored.yaml"), config)?;
    let init =
        "init --secrets new --admin-dir admin --trust-domain mesh.test --keep-kek-of secrets";
    recording.controller(init).await?;
    let restore = "restore --config restored.yaml --snapshot backup.snapshot";
    recording.controller(restore).await?;
    let process = recording.start("restored")?;
    let verified = recording.verify("restored").await;
    verified.with_context(|| process.tail())?;
    recording.verify_keys("restored").await?;
    recording.verify_peering("restored").await
}
