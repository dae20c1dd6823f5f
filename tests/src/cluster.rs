//! Test clusters of real controller processes, each with its own config file, directory and ports.

mod writes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use xds_api::generated::maille::v1 as api;

use crate::binaries::Binaries;
use crate::clients::admin::{AdminCredentials, Client};
use crate::clients::client;
use crate::ports;
use crate::process::{self, Process};
use crate::wait;

pub use writes::{apply, apply_as, delete, new_writer_id};

/// The trust domain of every test's mesh.
pub const TRUST_DOMAIN: &str = "mesh.test";
/// Bootstrapping takes about a second, but other tests may occupy both cores.
pub const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// A graceful shutdown transfers leadership and flushes.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// `init` generates three keys.
const INIT_TIMEOUT: Duration = Duration::from_secs(20);

/// One controller.
#[derive(Debug)]
pub struct Controller {
    pub name: String,
    /// The content of its config file.
    pub config: Value,
    /// The process, while it is running.
    pub process: Option<Process>,
}

impl Controller {
    /// Returns a listen address: `xds`, `peers`, `admin` or `health`. Panics for any other name.
    pub fn address(&self, port: &str) -> SocketAddr {
        let text = self.config["listen"][port]
            .as_str()
            .expect("every listener is in the config");
        text.parse().expect("listeners are written as ip:port")
    }

    /// Returns the PID. Fails if the controller is not running.
    pub fn pid(&self) -> anyhow::Result<u32> {
        let pid = self.process.as_ref().and_then(Process::pid);
        pid.with_context(|| format!("{} is not running", self.name))
    }

    /// Reads a metric without labels, such as `raft_term`. Fails if it is missing.
    pub async fn gauge(&self, name: &str) -> anyhow::Result<u64> {
        let metrics = client::get(self.address("health"), "/metrics").await?;
        let prefix = format!("maille_controller_{name} ");
        let value = metrics.body.lines().find_map(|it| it.strip_prefix(&prefix));
        Ok(value
            .with_context(|| format!("{name} is missing"))?
            .parse()?)
    }

    /// Returns the data directory. Panics if the config has none.
    pub fn data_dir(&self) -> PathBuf {
        self.config["dataDir"]
            .as_str()
            .expect("the data directory is in the config")
            .into()
    }
}

/// A cluster and its directory. Dropping it removes both.
#[derive(Debug)]
pub struct Cluster {
    /// The controllers, running or not.
    pub controllers: Vec<Controller>,
    /// The administrator's credentials.
    pub credentials: AdminCredentials,
    /// The mesh's trust domain.
    pub trust_domain: String,
    directory: Arc<TempDir>,
}

impl Cluster {
    /// Generates secrets and configs for `size` controllers, but starts none. `customize` edits
    /// each config. Fails if `maille-controller init` does.
    pub async fn prepare(size: usize, customize: impl Fn(&mut Value)) -> anyhow::Result<Cluster> {
        Cluster::prepare_with(TRUST_DOMAIN, size, customize, &[]).await
    }

    /// Like [`Cluster::prepare`], in another trust domain.
    pub async fn prepare_in(
        trust_domain: &str,
        size: usize,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Cluster> {
        Cluster::prepare_with(trust_domain, size, customize, &[]).await
    }

    /// Prepares a cluster for restoring a snapshot, with the key-encryption key of the old
    /// `secrets`. Fails if `maille-controller init` does.
    pub async fn prepare_for_restore(size: usize, secrets: &Path) -> anyhow::Result<Cluster> {
        let extra_args = [
            "--keep-kek-of".to_owned(),
            secrets.to_string_lossy().into_owned(),
        ];
        Cluster::prepare_with(TRUST_DOMAIN, size, |_| (), &extra_args).await
    }

    async fn prepare_with(
        trust_domain: &str,
        size: usize,
        customize: impl Fn(&mut Value),
        extra_args: &[String],
    ) -> anyhow::Result<Cluster> {
        let directory = tempfile::Builder::new().prefix("maille-test-").tempdir()?;
        let ports: Vec<[SocketAddr; 4]> =
            (0..size).map(|_| [(); 4].map(|()| ports::free())).collect();
        let endpoints: Vec<String> = ports.iter().map(|ports| ports[2].to_string()).collect();
        init_in(trust_domain, directory.path(), &endpoints, extra_args).await?;
        let peers: Vec<String> = ports.iter().map(|ports| ports[1].to_string()).collect();
        let mut cluster = Cluster {
            controllers: Vec::new(),
            credentials: AdminCredentials::load(&directory.path().join("admin"))?,
            trust_domain: trust_domain.to_owned(),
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

    /// Bootstraps a cluster of `size` with the default config. Fails if it does not become ready.
    pub async fn bootstrap(size: usize) -> anyhow::Result<Cluster> {
        Cluster::bootstrap_with(size, |_| ()).await
    }

    /// Bootstraps a cluster of `size` with edited configs. Fails if it does not become ready.
    pub async fn bootstrap_with(
        size: usize,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Cluster> {
        Cluster::bootstrap_in(TRUST_DOMAIN, size, customize).await
    }

    /// Like [`Cluster::bootstrap_with`], in another trust domain.
    pub async fn bootstrap_in(
        trust_domain: &str,
        size: usize,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare_with(trust_domain, size, customize, &[]).await?;
        for index in 0..size {
            cluster.start(index)?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Builds a controller's config, without bootstrap or join settings.
    fn config(&self, name: &str, ports: &[SocketAddr; 4]) -> Value {
        json!({
            "name": name,
            "dataDir": self.path().join(name),
            "secrets": self.path().join("secrets"),
            "trustDomain": self.trust_domain,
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

    /// Adds a controller that joins with a token, without starting it, and returns its index. Fails
    /// if the token cannot be created or a file cannot be written.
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
        // Simulate a separate host, which has only the token.
        config["secrets"] = json!(self.path().join(format!("{name}.secrets")));
        self.add(config)
    }

    /// Returns the directory that holds all of the cluster's files.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Keeps the directory alive for a process that writes to it and may outlive the cluster.
    pub(crate) fn share_directory(&self) -> Arc<TempDir> {
        Arc::clone(&self.directory)
    }

    /// Returns the path of a controller's config file.
    pub fn config_file(&self, name: &str) -> PathBuf {
        self.path().join(format!("{name}.yaml"))
    }

    /// Starts a controller. Fails if the binary cannot be run.
    pub fn start(&mut self, index: usize) -> anyhow::Result<()> {
        self.start_binary(index, &Binaries::get().controller())
    }

    /// Starts a controller from another binary. Fails if it cannot be run.
    pub fn start_binary(&mut self, index: usize, binary: &Path) -> anyhow::Result<()> {
        let name = self.controllers[index].name.clone();
        let arguments = ["run".into(), "--config".into(), self.config_file(&name)];
        let process = Process::start(&name, self.directory.path(), binary, &arguments)?;
        self.controllers[index].process = Some(process);
        Ok(())
    }

    /// Starts a controller with only these variables, each written as `NAME=value`.
    pub fn start_with_environment(
        &mut self,
        index: usize,
        variables: &[&str],
    ) -> anyhow::Result<()> {
        let name = self.controllers[index].name.clone();
        let mut arguments: Vec<PathBuf> = vec!["-i".into()];
        arguments.extend(variables.iter().map(PathBuf::from));
        arguments.extend([
            Binaries::get().controller(),
            "run".into(),
            "--config".into(),
            self.config_file(&name),
        ]);
        let process = Process::start(&name, self.path(), Path::new("env"), &arguments)?;
        self.controllers[index].process = Some(process);
        Ok(())
    }

    /// Starts a controller so that a crash dumps core in the cluster's directory, provided that the
    /// kernel's `core_pattern` is a plain file name. Fails if it cannot be run.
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

    /// Kills a controller with SIGKILL. Fails if it is not running.
    pub async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        let process = self.controllers[index].process.take();
        process
            .context("the controller is not running")?
            .kill()
            .await
    }

    /// Stops a controller gracefully. Fails if it is not running, or exits with an error.
    pub async fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        let process = self.controllers[index].process.take();
        let status = process
            .context("the controller is not running")?
            .stop(STOP_TIMEOUT)
            .await?;
        ensure!(
            status.success(),
            "{} exited with {status}",
            self.controllers[index].name
        );
        Ok(())
    }

    /// Connects to one controller's admin API. Fails if it is unreachable.
    pub async fn admin(&self, index: usize) -> anyhow::Result<Client> {
        self.credentials
            .connect(self.controllers[index].address("admin"))
            .await
    }

    /// Returns the indexes of the running controllers.
    pub fn running(&self) -> Vec<usize> {
        let is_running = |index: &usize| self.controllers[*index].process.is_some();
        (0..self.controllers.len()).filter(is_running).collect()
    }

    /// Connects to the first reachable controller. Fails if there is none.
    pub async fn any_admin(&self) -> anyhow::Result<Client> {
        let mut last_error = anyhow!("none is running");
        for index in self.running() {
            match self.admin(index).await {
                Ok(client) => return Ok(client),
                Err(error) => last_error = error,
            }
        }
        Err(last_error.context("no controller can be reached"))
    }

    /// Reads one controller's status. Fails if it is unreachable.
    pub async fn status(&self, index: usize) -> anyhow::Result<api::StatusResponse> {
        let mut client = self.admin(index).await?;
        Ok(client.status(api::StatusRequest {}).await?.into_inner())
    }

    /// Reads the status of every running controller. Fails if one is unreachable or has exited.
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

    /// Waits until all running controllers follow one leader, are unsealed and have applied
    /// everything. Returns the leader's index. Fails on timeout, or if one exits.
    pub async fn ready(&mut self) -> anyhow::Result<usize> {
        let what = "every controller follows one leader and has applied the whole log";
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
                ensure!(response.status == 200, "/ready returned: {}", response.body);
            }
            // A founding leader is reported by its node ID until its name has been applied.
            let index = self.controllers.iter().position(|one| one.name == leader);
            index.with_context(|| format!("the leader `{leader}` is not one of these controllers"))
        })
        .await
    }

    /// Waits until all running controllers have the same mesh at the same index, and returns its
    /// hash. Fails on timeout.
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
            let first = statuses
                .first()
                .map(view)
                .context("no controller is running")?;
            ensure!(
                statuses.iter().all(|status| view(status) == first),
                "{}",
                summarize(&statuses)
            );
            Ok::<_, anyhow::Error>(first.1)
        })
        .await
    }

    /// Runs the CLI against the cluster. Fails if it cannot start, or hangs.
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

/// Runs `maille-controller init`, which writes the cluster's secrets and the first administrator's
/// credentials under `directory`. Fails if the command does.
pub async fn init(
    directory: &Path,
    endpoints: &[String],
    extra_args: &[String],
) -> anyhow::Result<()> {
    init_in(TRUST_DOMAIN, directory, endpoints, extra_args).await
}

async fn init_in(
    trust_domain: &str,
    directory: &Path,
    endpoints: &[String],
    extra_args: &[String],
) -> anyhow::Result<()> {
    let path = |name: &str| directory.join(name).to_string_lossy().into_owned();
    let mut arguments = vec![
        "init".to_owned(),
        "--trust-domain".into(),
        trust_domain.into(),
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
