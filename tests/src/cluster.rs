//! Clusters of real controllers: each a process with its configuration file, its directory and its ports.

mod writes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use xds_api::generated::maille::v1 as api;

use crate::admin::{AdminCredentials, Client};
use crate::binaries::Binaries;
use crate::client;
use crate::ports;
use crate::process::{self, Process};
use crate::wait;

pub use writes::{apply, apply_as, delete, new_writer_id};

/// The trust domain of every test's mesh.
pub const TRUST_DOMAIN: &str = "mesh.test";
/// Founding takes about a second; other tests may hold both cores.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// Ending by SIGTERM hands leadership over and flushes.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// `init` makes three keys.
const INIT_TIMEOUT: Duration = Duration::from_secs(20);

/// One controller.
#[derive(Debug)]
pub struct Controller {
    /// Its name.
    pub name: String,
    /// Its configuration as written to its file.
    pub config: Value,
    /// Its process, while it runs.
    pub process: Option<Process>,
}

impl Controller {
    /// An address that it listens at: `xds`, `peers`, `admin` or `health`.
    ///
    /// # Panics
    /// Where the configuration has none of that name.
    pub fn address(&self, port: &str) -> SocketAddr {
        let text = self.config["listen"][port]
            .as_str()
            .expect("every listener is written out");
        text.parse().expect("listeners are written as ip:port")
    }

    /// Its data directory.
    ///
    /// # Panics
    /// Where the configuration has none.
    pub fn data_dir(&self) -> PathBuf {
        self.config["dataDir"]
            .as_str()
            .expect("the data directory is written out")
            .into()
    }
}

/// A cluster and its directory; all of it goes when this is dropped.
#[derive(Debug)]
pub struct Cluster {
    /// The controllers, running or not.
    pub controllers: Vec<Controller>,
    /// The administrator.
    pub credentials: AdminCredentials,
    directory: Arc<TempDir>,
}

impl Cluster {
    /// Makes secrets and configurations for `size` controllers; `change` may alter each one's configuration. Starts nothing.
    ///
    /// # Errors
    /// `maille-controller init` fails.
    pub async fn prepare(size: usize, customize: impl Fn(&mut Value)) -> anyhow::Result<Cluster> {
        Cluster::prepare_with(size, customize, &[]).await
    }

    /// The same for a cluster that a snapshot is restored into: with the key-encryption key of the old secrets.
    ///
    /// # Errors
    /// `maille-controller init` fails.
    pub async fn prepare_for_restore(size: usize, secrets: &Path) -> anyhow::Result<Cluster> {
        let extra_args = [
            "--keep-kek-of".to_owned(),
            secrets.to_string_lossy().into_owned(),
        ];
        Cluster::prepare_with(size, |_| (), &extra_args).await
    }

    async fn prepare_with(
        size: usize,
        customize: impl Fn(&mut Value),
        extra_args: &[String],
    ) -> anyhow::Result<Cluster> {
        let directory = tempfile::Builder::new().prefix("maille-test-").tempdir()?;
        let ports: Vec<[SocketAddr; 4]> =
            (0..size).map(|_| [(); 4].map(|()| ports::free())).collect();
        let endpoints: Vec<String> = ports.iter().map(|ports| ports[2].to_string()).collect();
        init(directory.path(), &endpoints, extra_args).await?;
        let peers: Vec<String> = ports.iter().map(|ports| ports[1].to_string()).collect();
        let mut cluster = Cluster {
            controllers: Vec::new(),
            credentials: AdminCredentials::load(&directory.path().join("admin"))?,
            directory: Arc::new(directory),
        };
        for (index, ports) in ports.iter().enumerate() {
            let mut config = cluster.config(&format!("c{}", index + 1), ports);
            config["peers"] = json!(peers);
            config["bootstrapExpect"] = json!(size);
            customize(&mut config);
            cluster.add(config)?;
        }
        Ok(cluster)
    }

    /// Founds a cluster of `size` with the defaults.
    ///
    /// # Errors
    /// It does not come about.
    pub async fn bootstrap(size: usize) -> anyhow::Result<Cluster> {
        Cluster::bootstrap_with(size, |_| ()).await
    }

    /// Founds a cluster of `size`.
    ///
    /// # Errors
    /// It does not come about.
    pub async fn bootstrap_with(
        size: usize,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(size, customize).await?;
        for index in 0..size {
            cluster.start(index)?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// A configuration of this cluster without anything about founding or joining.
    fn config(&self, name: &str, ports: &[SocketAddr; 4]) -> Value {
        json!({
            "name": name,
            "dataDir": self.path().join(name),
            "secrets": self.path().join("secrets"),
            "trustDomain": TRUST_DOMAIN,
            "listen": {"xds": ports[0], "peers": ports[1], "admin": ports[2], "health": ports[3]},
            "log": {"level": "info"},
        })
    }

    fn add(&mut self, config: Value) -> anyhow::Result<usize> {
        let name = config["name"]
            .as_str()
            .context("a controller has a name")?
            .to_owned();
        std::fs::write(self.config_file(&name), format!("{config:#}\n"))?;
        self.controllers.push(Controller {
            name,
            config,
            process: None,
        });
        Ok(self.controllers.len() - 1)
    }

    /// Adds one that joins by a token, not started yet. Answers its index.
    ///
    /// # Errors
    /// The token is refused, or a file cannot be written.
    pub async fn join(&mut self, name: &str) -> anyhow::Result<usize> {
        let request = api::CreateTokenRequest {
            purpose: api::create_token_request::Purpose::Controller.into(),
            client: format!("join-{name}"),
            sequence: 1,
            ..Default::default()
        };
        let token = self
            .any_admin()
            .await?
            .create_token(request)
            .await?
            .into_inner()
            .token;
        let file = self.path().join(format!("{name}.token"));
        std::fs::write(&file, token)?;
        let mut config = self.config(name, &[(); 4].map(|()| ports::free()));
        let peers = self
            .controllers
            .iter()
            .map(|other| other.address("peers").to_string());
        config["peers"] = json!(peers.collect::<Vec<_>>());
        config["joinTokenFile"] = json!(file);
        // A host of its own: it has the token and nothing else.
        config["secrets"] = json!(self.path().join(format!("{name}.secrets")));
        self.add(config)
    }

    /// The directory of everything that belongs to the cluster.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Keeps that directory for one who writes there, and may outlive the cluster.
    pub(crate) fn share_directory(&self) -> Arc<TempDir> {
        Arc::clone(&self.directory)
    }

    /// Where a controller's configuration is.
    pub fn config_file(&self, name: &str) -> PathBuf {
        self.path().join(format!("{name}.yaml"))
    }

    /// Starts one.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn start(&mut self, index: usize) -> anyhow::Result<()> {
        self.start_binary(index, &Binaries::get().controller())
    }

    /// Starts one with another binary.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn start_binary(&mut self, index: usize, binary: &Path) -> anyhow::Result<()> {
        let name = self.controllers[index].name.clone();
        let arguments = ["run".into(), "--config".into(), self.config_file(&name)];
        let process = Process::start(&name, self.directory.path(), binary, &arguments)?;
        self.controllers[index].process = Some(process);
        Ok(())
    }

    /// Starts one so that a crash leaves its core file in the cluster's directory, as far as the kernel's `core_pattern` is plain.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start_with_core_dump(&mut self, index: usize) -> anyhow::Result<()> {
        let name = self.controllers[index].name.clone();
        let script = "cd \"$1\" && ulimit -c unlimited && exec \"$2\" run --config \"$3\"";
        let binary = Binaries::get().controller();
        let file = self.config_file(&name);
        let arguments: [&std::ffi::OsStr; 6] = [
            "-c".as_ref(),
            script.as_ref(),
            "sh".as_ref(),
            self.path().as_ref(),
            binary.as_ref(),
            file.as_ref(),
        ];
        let process = Process::start(&name, self.path(), Path::new("/bin/sh"), &arguments)?;
        self.controllers[index].process = Some(process);
        Ok(())
    }

    /// Kills one as `kill -9` does.
    ///
    /// # Errors
    /// It does not run.
    pub async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        let process = self.controllers[index].process.take();
        process.context("the controller does not run")?.kill().await
    }

    /// Ends one in good order.
    ///
    /// # Errors
    /// It does not run, or does not end with success.
    pub async fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        let process = self.controllers[index].process.take();
        let status = process
            .context("the controller does not run")?
            .stop(STOP_TIMEOUT)
            .await?;
        ensure!(
            status.success(),
            "{} ended with {status}",
            self.controllers[index].name
        );
        Ok(())
    }

    /// A client of one controller.
    ///
    /// # Errors
    /// It cannot be reached.
    pub async fn admin(&self, index: usize) -> anyhow::Result<Client> {
        self.credentials
            .connect(self.controllers[index].address("admin"))
            .await
    }

    /// The indices of those that run.
    pub fn running(&self) -> Vec<usize> {
        let is_running = |index: &usize| self.controllers[*index].process.is_some();
        (0..self.controllers.len()).filter(is_running).collect()
    }

    /// A client of the first that runs and answers.
    ///
    /// # Errors
    /// None can be reached.
    pub async fn any_admin(&self) -> anyhow::Result<Client> {
        for index in self.running() {
            if let Ok(client) = self.admin(index).await {
                return Ok(client);
            }
        }
        bail!("no controller can be reached")
    }

    /// What one says of itself.
    ///
    /// # Errors
    /// It cannot be reached.
    pub async fn status(&self, index: usize) -> anyhow::Result<api::StatusResponse> {
        let mut client = self.admin(index).await?;
        Ok(client.status(api::StatusRequest {}).await?.into_inner())
    }

    /// What each that runs says of itself, once all answer.
    ///
    /// # Errors
    /// One cannot be reached, or has ended.
    pub async fn statuses(&mut self) -> anyhow::Result<Vec<api::StatusResponse>> {
        let mut statuses = Vec::new();
        for index in self.running() {
            if let Some(process) = &mut self.controllers[index].process {
                process.ensure_alive()?;
            }
            statuses.push(self.status(index).await?);
        }
        Ok(statuses)
    }

    /// Waits until all that run follow one leader, are unsealed and have applied everything. Answers the leader's index.
    ///
    /// # Errors
    /// It does not come about, or one ends.
    pub async fn ready(&mut self) -> anyhow::Result<usize> {
        let what = "every controller follows one leader and has applied all";
        let limit = BOOTSTRAP_TIMEOUT;
        wait::until(what, limit, async || {
            let statuses = self.statuses().await?;
            let committed = statuses
                .iter()
                .map(|status| status.committed)
                .max()
                .unwrap_or_default();
            let leader = statuses
                .first()
                .map(|status| status.leader.clone())
                .unwrap_or_default();
            let is_caught_up = |status: &api::StatusResponse| {
                status.leader == leader && status.applied >= committed && !status.sealed
            };
            let is_ready = committed > 0 && !leader.is_empty() && statuses.iter().all(is_caught_up);
            ensure!(is_ready, "{}", summarize(&statuses));
            for index in self.running() {
                let health = self.controllers[index].address("health");
                let response = client::get(health, "/ready").await?;
                ensure!(response.status == 200, "/ready answers: {}", response.body);
            }
            // A founding leader is reported by its node ID until its name has been applied.
            let index = self.controllers.iter().position(|one| one.name == leader);
            index.with_context(|| format!("the leader `{leader}` is not one of these controllers"))
        })
        .await
    }

    /// Waits until all that run have the same mesh at the same index; answers the hash.
    ///
    /// # Errors
    /// It does not come about.
    pub async fn converged(&mut self) -> anyhow::Result<String> {
        let what = "every controller has the same mesh";
        wait::until(what, BOOTSTRAP_TIMEOUT, async || {
            let statuses = self.statuses().await?;
            let view = |status: &api::StatusResponse| {
                let index = status
                    .state
                    .as_ref()
                    .map(|state| (state.index, state.incarnation));
                (
                    index,
                    status.mesh_hash.clone(),
                    status.resource_hashes.clone(),
                )
            };
            let first = statuses.first().map(view).context("none runs")?;
            ensure!(
                statuses.iter().all(|status| view(status) == first),
                "{}",
                summarize(&statuses)
            );
            Ok::<_, anyhow::Error>(first.1)
        })
        .await
    }

    /// Runs the CLI against the cluster.
    ///
    /// # Errors
    /// It cannot be started, or hangs.
    pub async fn cli(&self, arguments: &[&str]) -> anyhow::Result<process::ProcessOutput> {
        let directory = self.credentials.directory().to_string_lossy().into_owned();
        let args: Vec<&str> = ["--admin", &directory]
            .iter()
            .chain(arguments)
            .copied()
            .collect();
        process::run(&Binaries::get().cli(), &args, Duration::from_secs(60)).await
    }
}

/// Makes a cluster's secrets and its first administrator's directory under `directory`.
///
/// # Errors
/// `maille-controller init` refuses.
pub async fn init(
    directory: &Path,
    endpoints: &[String],
    extra_args: &[String],
) -> anyhow::Result<()> {
    let path = |name: &str| directory.join(name).to_string_lossy().into_owned();
    let mut arguments = vec![
        "init".to_owned(),
        "--trust-domain".into(),
        TRUST_DOMAIN.into(),
    ];
    arguments.extend([
        "--secrets".into(),
        path("secrets"),
        "--admin-dir".into(),
        path("admin"),
    ]);
    arguments.extend(
        endpoints
            .iter()
            .flat_map(|endpoint| ["--endpoint".into(), endpoint.clone()]),
    );
    arguments.extend_from_slice(extra_args);
    let output = process::run(&Binaries::get().controller(), &arguments, INIT_TIMEOUT).await?;
    ensure!(
        output.code == Some(0),
        "init failed: {}{}",
        output.stdout,
        output.stderr
    );
    Ok(())
}

fn summarize(statuses: &[api::StatusResponse]) -> String {
    let describe = |status: &api::StatusResponse| {
        let state = status.state.clone().unwrap_or_default();
        format!(
            "{}: leader `{}` term {} log {} committed {} applied {} index {} hash {:.8}{}",
            state.controller,
            status.leader,
            status.term,
            status.last_log,
            status.committed,
            status.applied,
            state.index,
            status.mesh_hash,
            if status.sealed { " sealed" } else { "" },
        )
    };
    statuses.iter().map(describe).collect::<Vec<_>>().join("; ")
}
