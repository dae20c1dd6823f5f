//! A cluster of three controller processes that tests start, kill and replace.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use controller_core::security::peer_ca::{AdminCertificateSpec, AdminGrant, init};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tonic::Code;
use xds_api::maille::v1 as api;

use crate::admin::{self, Client};
use crate::stall::Stall;
use crate::variant::{self, Variant};

const TRUST_DOMAIN: &str = "mesh.test";
/// Bootstrap takes about a second and an election less, but other tests may occupy both cores.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The log message of a controller that has installed a peer's snapshot.
const SNAPSHOT_INSTALLED: &str = "installed a snapshot from a peer";
/// Log lines to include in an error.
const TAIL_LINES: usize = 20;

/// Settings for the controllers.
#[derive(Debug, Clone, Copy)]
pub struct ClusterOptions {
    pub variant: Variant,
    /// Extra sync latency of the first controller's disk.
    pub delay: Duration,
    pub snapshot_every: u64,
    pub keep_log: u64,
}

/// One controller, running or stopped.
#[derive(Debug)]
pub struct Controller {
    pub name: String,
    pub client: Client,
    /// A client with a longer timeout, for slow calls.
    pub slow_client: Client,
    data: PathBuf,
    config: Value,
    delay: Duration,
    process: Option<Child>,
}

/// The test cluster. Dropping it kills the processes and deletes their files.
#[derive(Debug)]
pub struct Cluster {
    pub controllers: Vec<Controller>,
    options: ClusterOptions,
    temp_dir: TempDir,
}

/// The error for a controller that exited without being killed.
#[derive(Debug, thiserror::Error)]
#[error("{name} exited unexpectedly: {status}\n{log}")]
pub struct UnexpectedExit {
    name: String,
    status: std::process::ExitStatus,
    log: String,
}

impl Cluster {
    /// Bootstraps a three-node cluster.
    pub async fn bootstrap(options: ClusterOptions) -> anyhow::Result<Self> {
        let temp_dir = tempfile::Builder::new().prefix("maille-kills-").tempdir()?;
        let administrator = AdminCertificateSpec {
            grant: AdminGrant::full_access(),
            name: "ada".to_owned(),
            directory: temp_dir.path().join("admin"),
            endpoints: vec!["localhost:4702".to_owned()],
        };
        init(
            &temp_dir.path().join("secrets"),
            TRUST_DOMAIN,
            &administrator,
            None,
        )?;
        let connector = admin::connector(&administrator.directory)?;
        // Use a private loopback subnet, so that no other process takes a port while its controller
        // is down.
        let net = format!(
            "127.{}.{}",
            rand::random_range(16..=254),
            rand::random_range(1..=254)
        );
        let peers: Vec<String> = (1..=3).map(|host| format!("{net}.{host}:4701")).collect();
        let mut controllers = Vec::new();
        for host in 1..=3 {
            let name = format!("c{host}");
            let addr = |port: u16| format!("{net}.{host}:{port}");
            let data = temp_dir.path().join(&name);
            let config = json!({
                "name": name,
                "dataDir": data,
                "secrets": temp_dir.path().join("secrets"),
                "trustDomain": TRUST_DOMAIN,
                "listen": {"xds": addr(4700), "peers": addr(4701), "admin": addr(4702), "health": addr(4704)},
                "peers": peers,
                "bootstrapExpect": 3,
                "snapshotEvery": options.snapshot_every,
                "keepLog": options.keep_log,
                "log": {"level": "info"},
            });
            controllers.push(Controller {
                client: admin::client(&connector, &addr(4702), admin::CALL_TIMEOUT)?,
                slow_client: admin::client(&connector, &addr(4702), admin::SLOW_CALL_TIMEOUT)?,
                delay: if host == 1 {
                    options.delay
                } else {
                    Duration::ZERO
                },
                process: None,
                name,
                data,
                config,
            });
        }
        let mut cluster = Self {
            controllers,
            options,
            temp_dir,
        };
        for index in 0..3 {
            cluster.start(index)?;
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    /// Starts a stopped controller.
    pub fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let (file, log) = (self.file(index, "yaml"), self.file(index, "log"));
        let node = &mut self.controllers[index];
        fs::write(&file, format!("{:#}\n", node.config))?;
        let log = fs::File::options().create(true).append(true).open(log)?;
        let process = Command::new(std::env::current_exe()?)
            .args(variant::arguments(&file, self.options.variant, node.delay))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        node.process = Some(process);
        Ok(())
    }

    /// Kills a controller with SIGKILL.
    pub async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.check_alive()?;
        let process = self.controllers[index].process.take();
        Ok(process
            .context("the controller is not running")?
            .kill()
            .await?)
    }

    /// Kills all controllers at once: sends every SIGKILL before waiting for any exit.
    pub async fn kill_all(&mut self) -> anyhow::Result<()> {
        self.check_alive()?;
        for node in &mut self.controllers {
            node.process
                .as_mut()
                .context("the controller is not running")?
                .start_kill()?;
        }
        for node in &mut self.controllers {
            node.process
                .take()
                .context("the controller is not running")?
                .wait()
                .await?;
        }
        Ok(())
    }

    /// Fails if a controller has exited without being killed.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        for index in 0..self.controllers.len() {
            let process = self.controllers[index].process.as_mut();
            if let Some(status) = process.map(Child::try_wait).transpose()?.flatten() {
                bail!(UnexpectedExit {
                    name: self.controllers[index].name.clone(),
                    status,
                    log: self.tail(index)
                });
            }
        }
        Ok(())
    }

    /// Simulates a disk failure: kills a controller, removes the member, and joins a new one with
    /// an empty data directory.
    pub async fn replace(&mut self, index: usize) -> anyhow::Result<()> {
        self.kill(index).await?;
        let name = self.controllers[index].name.clone();
        let removal = api::RemoveMemberRequest {
            member: name.clone(),
        };
        let goal = format!("{name} is removed");
        self.call_others(index, &goal, async |mut client| {
            match client.remove_member(removal.clone()).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(status) if status.code() == Code::NotFound => {
                    Ok(tonic::Response::new(api::RemoveMemberResponse::default()))
                }
                response => response,
            }
        })
        .await?;
        let request = api::CreateTokenRequest {
            purpose: api::create_token_request::Purpose::Controller.into(),
            client: format!("replacement {:016x}", rand::random::<u64>()),
            sequence: 1,
            ..Default::default()
        };
        let created = self
            .call_others(
                index,
                "a controller token is created",
                async |mut client| client.create_token(request.clone()).await,
            )
            .await?;
        let token = self.file(index, "token");
        fs::write(&token, created.token)?;
        let node = &mut self.controllers[index];
        fs::remove_dir_all(&node.data)?;
        node.config["joinTokenFile"] = json!(token);
        node.config["bootstrapExpect"] = json!(0);
        self.start(index)?;
        let goal = format!("the new {name} votes");
        self.call_others(index, &goal, async |mut client| {
            let members = client
                .members(api::MembersRequest {})
                .await?
                .into_inner()
                .members;
            let is_voter = members
                .iter()
                .any(|node| node.name == name && node.voter && node.reachable);
            if is_voter {
                Ok(tonic::Response::new(()))
            } else {
                Err(tonic::Status::unavailable(format!("{members:?}")))
            }
        })
        .await
    }

    /// Calls the other controllers in turn until one succeeds.
    async fn call_others<T>(
        &mut self,
        except: usize,
        goal: &str,
        call: impl AsyncFn(Client) -> Result<tonic::Response<T>, tonic::Status>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut errors = Vec::new();
            for index in (0..self.controllers.len()).filter(|index| *index != except) {
                match call(self.controllers[index].client.clone()).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => errors.push(status.message().to_owned()),
                }
            }
            self.check_alive()?;
            ensure!(
                Instant::now() < deadline,
                "{goal}: timed out after {TIMEOUT:?}; last errors: {errors:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all running controllers agree on a leader, and returns its index.
    pub async fn leader(&mut self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut leaders = Vec::new();
            for node in self
                .controllers
                .iter_mut()
                .filter(|node| node.process.is_some())
            {
                let response = node.client.members(api::MembersRequest {}).await;
                let members = response
                    .map(|response| response.into_inner().members)
                    .unwrap_or_default();
                let leader = members.into_iter().find(|member| member.leader);
                leaders.push(leader.map(|member| member.name));
            }
            // A member has no known name until it has published its details.
            let index_of = |name: &Option<String>| {
                self.controllers
                    .iter()
                    .position(|node| Some(&node.name) == name.as_ref())
            };
            if let Some(index) = leaders.first().and_then(index_of)
                && leaders.iter().all(|leader| index_of(leader) == Some(index))
            {
                return Ok(index);
            }
            self.check_alive()?;
            ensure!(
                Instant::now() < deadline,
                "no common leader within {TIMEOUT:?}: {leaders:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the switch that stalls a controller's disk.
    pub fn stall(&self, index: usize) -> Stall {
        Stall::beside(&self.file(index, "yaml"))
    }

    /// Returns the number of snapshots that controllers installed from peers.
    pub fn snapshots_installed(&self) -> anyhow::Result<usize> {
        let mut count = 0;
        for index in 0..self.controllers.len() {
            let log = fs::read_to_string(self.file(index, "log"))?;
            count += log.matches(SNAPSHOT_INSTALLED).count();
        }
        Ok(count)
    }

    /// Returns the last lines of a controller's log.
    pub fn tail(&self, index: usize) -> String {
        let log =
            fs::read_to_string(self.file(index, "log")).unwrap_or_else(|error| error.to_string());
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    fn file(&self, index: usize, extension: &str) -> PathBuf {
        self.temp_dir
            .path()
            .join(format!("{}.{extension}", self.controllers[index].name))
    }
}
