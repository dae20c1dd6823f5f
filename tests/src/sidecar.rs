//! Real proxies beside a test's applications, on loopback with explicit listeners.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use tokio::process::Command;
use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT};

use crate::admin;
use crate::binaries::Binaries;
use crate::client;
use crate::cluster::{Cluster, TRUST_DOMAIN};
use crate::ports;
use crate::proc_stats;
use crate::process::Process;
use crate::wait;

/// From its start to its readiness a proxy needs a certificate and its inbound resource; under load some seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// An acknowledgement takes milliseconds; the roster is exchanged once a second.
const ACK_TIMEOUT: Duration = Duration::from_secs(15);

/// What takes a workload's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SidecarKind {
    /// `maille-proxy run`.
    #[default]
    Native,
    /// Envoy, with `maille-proxy agent` beside it.
    Envoy,
    /// A program with gRPC's xDS in it, which the test starts itself; here is `maille-proxy agent` beside it.
    Grpc,
}

/// What a sidecar stands beside.
#[derive(Debug, Clone)]
pub struct SidecarSpec {
    /// What it is.
    pub kind: SidecarKind,
    /// The workload's namespace.
    pub namespace: String,
    /// The workload's name; its label `app` and its service account are the same.
    pub name: String,
    /// The application's ports: name, number by which the mesh knows it, protocol, where the application listens.
    pub ports: Vec<(String, u16, String, SocketAddr)>,
    /// More labels.
    pub labels: BTreeMap<String, String>,
}

impl SidecarSpec {
    /// A workload that only calls.
    pub fn client(namespace: &str, name: &str) -> SidecarSpec {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        SidecarSpec {
            kind: SidecarKind::Native,
            namespace,
            name,
            ports: Vec::new(),
            labels: BTreeMap::new(),
        }
    }

    /// A workload that serves one port.
    pub fn server(
        namespace: &str,
        name: &str,
        protocol: &str,
        application: SocketAddr,
    ) -> SidecarSpec {
        let port = ("main".to_owned(), 80, protocol.to_owned(), application);
        SidecarSpec {
            ports: vec![port],
            ..SidecarSpec::client(namespace, name)
        }
    }

    /// As another kind.
    #[must_use]
    pub fn with_kind(self, kind: SidecarKind) -> SidecarSpec {
        SidecarSpec { kind, ..self }
    }

    /// With one more label.
    #[must_use]
    pub fn label(mut self, key: &str, value: &str) -> SidecarSpec {
        self.labels.insert(key.to_owned(), value.to_owned());
        self
    }
}

/// A proxy's process and where it listens.
#[derive(Debug)]
pub struct Sidecar {
    /// What it stands beside.
    pub plan: SidecarSpec,
    /// The mesh port.
    pub mesh: SocketAddr,
    /// The outbound listener.
    pub outbound: SocketAddr,
    /// The DNS listener.
    pub dns: SocketAddr,
    /// The admin port.
    pub admin: SocketAddr,
    /// Probes and metrics.
    pub metrics: SocketAddr,
    /// Its process, while it runs; of an Envoy, the agent's.
    pub process: Option<Process>,
    /// The Envoy's own, while it runs.
    pub envoy: Option<Process>,
    /// Where that has its administration.
    pub envoy_admin: SocketAddr,
    home: PathBuf,
    /// Where that is. The last: it goes when the processes have.
    _directory: Arc<TempDir>,
}

impl Sidecar {
    /// Starts one with a token of its own and waits until it is ready.
    ///
    /// # Errors
    /// It does not become ready.
    pub async fn start(cluster: &Cluster, plan: SidecarSpec) -> anyhow::Result<Sidecar> {
        let mut sidecar = Sidecar::prepare(cluster, plan, |_| ()).await?;
        sidecar.restart().await?;
        sidecar.ready().await?;
        Ok(sidecar)
    }

    /// Makes its token and its configuration, which `change` may alter, and starts nothing.
    ///
    /// # Errors
    /// The token is refused, or a file cannot be written.
    pub async fn prepare(
        cluster: &Cluster,
        plan: SidecarSpec,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Sidecar> {
        let home = cluster
            .path()
            .join(format!("proxy-{}-{}", plan.namespace, plan.name));
        std::fs::create_dir_all(&home)?;
        let token = home.join("token");
        std::fs::write(&token, cluster.token(&plan.namespace, &plan.name).await?)?;
        let [mesh, outbound, dns, admin, metrics, envoy_admin] = [(); 6].map(|()| ports::free());
        let sidecar = Sidecar {
            plan,
            mesh,
            outbound,
            dns,
            admin,
            metrics,
            process: None,
            envoy: None,
            envoy_admin,
            home,
            _directory: cluster.share_directory(),
        };
        let mut config = sidecar.config(cluster, &token);
        customize(&mut config);
        std::fs::write(sidecar.config_path(), format!("{config:#}\n"))?;
        Ok(sidecar)
    }

    fn config(&self, cluster: &Cluster, token: &Path) -> Value {
        let xds: Vec<_> = cluster
            .controllers
            .iter()
            .map(|controller| controller.address("xds").to_string())
            .collect();
        let mut labels = self.plan.labels.clone();
        labels
            .entry("app".to_owned())
            .or_insert_with(|| self.plan.name.clone());
        let ports = self.plan.ports.iter().map(|(name, port, protocol, application)| {
            let health = json!({"tcp": {}, "interval": "200ms"});
            json!({"name": name, "port": port, "protocol": protocol, "application": application, "health": health})
        });
        let mut config = json!({
            "controllers": xds,
            "joinTokenFile": token,
            "dataDir": self.home.join("data"),
            "trustDomain": TRUST_DOMAIN,
            "workload": {
                "namespace": self.plan.namespace,
                "name": self.plan.name,
                "labels": labels,
                "addresses": ["127.0.0.1"],
                "ports": ports.collect::<Vec<_>>(),
            },
            "listen": {
                "outbound": [self.outbound], "mesh": [self.mesh], "dns": [self.dns],
                "admin": self.admin, "metrics": [self.metrics],
            },
            "drainDelay": "200ms",
            "drainTimeout": "5s",
        });
        if self.plan.kind == SidecarKind::Grpc {
            config["agent"] = json!({"kind": "grpc"});
        }
        config
    }

    /// Where its configuration is.
    pub fn config_path(&self) -> PathBuf {
        self.home.join("proxy.yaml")
    }

    /// `<namespace>/<workload>`.
    pub fn node(&self) -> String {
        format!("{}/{}", self.plan.namespace, self.plan.name)
    }

    /// Its SPIFFE id.
    pub fn identity(&self) -> String {
        format!(
            "spiffe://{TRUST_DOMAIN}/ns/{}/sa/{}",
            self.plan.namespace, self.plan.name
        )
    }

    /// Starts its process (again): two at once would want the same ports and the same data.
    ///
    /// # Errors
    /// The one before cannot be ended, or the binary not be started.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_as(&Binaries::get().proxy()).await
    }

    /// Like [`Sidecar::restart`], with another build of the proxy.
    ///
    /// # Errors
    /// As [`Sidecar::restart`].
    pub async fn restart_as(&mut self, binary: &Path) -> anyhow::Result<()> {
        if let Some(previous) = self.process.take() {
            previous.kill().await?;
        }
        let role = match self.plan.kind {
            SidecarKind::Native => "run",
            SidecarKind::Envoy | SidecarKind::Grpc => "agent",
        };
        let mut args = vec![role.into(), "--config".into(), self.config_path()];
        if self.plan.kind == SidecarKind::Envoy {
            let admin = self.envoy_admin.to_string();
            args.extend(["--envoy-admin".into(), admin.into()]);
        }
        let name = format!("proxy-{}", self.plan.name);
        self.process = Some(Process::start(&name, &self.home, binary, &args)?);
        Ok(())
    }

    /// Waits until it says that it is ready.
    ///
    /// # Errors
    /// It ends, or does not become ready.
    pub async fn ready(&mut self) -> anyhow::Result<()> {
        let process = self.process.as_mut().context("the proxy does not run")?;
        let condition = format!("the proxy of {} is ready", self.plan.name);
        let metrics = self.metrics;
        let ready = wait::until(&condition, READY_TIMEOUT, async || {
            process.ensure_alive()?;
            let response = client::get(metrics, "/ready").await?;
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
            Ok::<_, anyhow::Error>(())
        });
        let result = ready.await;
        result.with_context(|| self.process.as_ref().map(Process::tail).unwrap_or_default())?;
        match self.plan.kind {
            SidecarKind::Native => Ok(()),
            SidecarKind::Envoy => self.envoy_ready().await,
            SidecarKind::Grpc => {
                let bootstrap = self.bootstrap("grpc", &[]).await?;
                Ok(std::fs::write(self.grpc_bootstrap(), bootstrap)?)
            }
        }
    }

    /// What `GRPC_XDS_BOOTSTRAP` of the program names.
    pub fn grpc_bootstrap(&self) -> PathBuf {
        self.home.join("grpc.json")
    }

    /// Starts the Envoy where it does not run, and waits until it serves.
    async fn envoy_ready(&mut self) -> anyhow::Result<()> {
        if self.envoy.is_none() {
            let bootstrap = self.home.join("envoy.yaml");
            let admin = self.envoy_admin.port().to_string();
            let admin = ["--admin-port", admin.as_str()];
            std::fs::write(&bootstrap, self.bootstrap("envoy", &admin).await?)?;
            let base = self.envoy_admin.port().to_string();
            let args = [
                "--config-path".into(),
                bootstrap.into_os_string(),
                "--concurrency".into(),
                "1".into(),
                "--base-id".into(),
                base.into(),
                "--drain-time-s".into(),
                "5".into(),
                "--file-flush-interval-msec".into(),
                "1000".into(),
            ];
            let name = format!("envoy-{}", self.plan.name);
            let program = Binaries::get().envoy();
            self.envoy = Some(Process::start(&name, &self.home, &program, &args)?);
        }
        let process = self.envoy.as_mut().context("it was started")?;
        let condition = format!("the Envoy of {} is ready", self.plan.name);
        let admin = self.envoy_admin;
        let ready = wait::until(&condition, READY_TIMEOUT, async || {
            process.ensure_alive()?;
            let response = client::get(admin, "/ready").await?;
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
            Ok::<_, anyhow::Error>(())
        });
        let result = ready.await;
        result.with_context(|| self.envoy.as_ref().map(Process::tail).unwrap_or_default())
    }

    /// What `maille envoy bootstrap` or `maille grpc bootstrap` prints for it.
    async fn bootstrap(&self, command: &str, args: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = Command::new(Binaries::get().cli())
            .args([command, "bootstrap", "--config"])
            .arg(self.config_path())
            .args(args)
            .output()
            .await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "no bootstrap: {stderr}");
        Ok(output.stdout)
    }

    /// Waits until it has acknowledged all that concerns it up to a mesh index.
    ///
    /// # Errors
    /// It lags, or refuses; the error holds its last refusal.
    pub async fn wait_for_ack(&self, cluster: &Cluster, index: u64) -> anyhow::Result<()> {
        let node = self.node();
        let condition = format!("{node} has acknowledged index {index}");
        let kind = match self.plan.kind {
            SidecarKind::Native => NATIVE_AGENT,
            SidecarKind::Envoy => ENVOY_AGENT,
            SidecarKind::Grpc => GRPC_AGENTS,
        };
        wait::until(&condition, ACK_TIMEOUT, async || {
            admin::acknowledged(&mut cluster.any_admin().await?, (&node, kind), index).await
        })
        .await
    }

    /// What counts the traffic, as text: its metrics, or the Envoy's own.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn stats(&self) -> anyhow::Result<String> {
        match self.plan.kind {
            SidecarKind::Native | SidecarKind::Grpc => self.metrics().await,
            SidecarKind::Envoy => Ok(client::get(self.envoy_admin, "/stats?usedonly").await?.body),
        }
    }

    /// Its metrics as text.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn metrics(&self) -> anyhow::Result<String> {
        Ok(client::get(self.metrics, "/metrics").await?.body)
    }

    /// Its own resident memory in KiB, without pages of its program: it gives those back once, and they come again as they are needed.
    ///
    /// # Errors
    /// It does not run.
    pub fn resident_kib(&self) -> anyhow::Result<u64> {
        let pid = self
            .process
            .as_ref()
            .and_then(Process::pid)
            .context("the proxy does not run")?;
        proc_stats::anonymous(pid)
    }
}
