//! Sidecar fixture: runs real proxies for a test's applications, on loopback with explicit
//! listeners.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use tokio::process::Command;
use xds_api::gateway::service_account;
use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT};

use crate::binaries::Binaries;
use crate::clients::admin;
use crate::clients::client;
use crate::cluster::{Cluster, TRUST_DOMAIN};
use crate::ports;
use crate::proc_stats;
use crate::process::Process;
use crate::wait;

/// A proxy needs a certificate and its inbound config to be ready, which takes seconds under load.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// An ACK takes milliseconds, but controllers exchange their client lists only once a second.
const ACK_TIMEOUT: Duration = Duration::from_secs(15);

/// The data plane that handles a workload's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SidecarKind {
    /// `maille-proxy run`.
    #[default]
    Native,
    /// Envoy with `maille-proxy agent`.
    Envoy,
    /// `maille-proxy agent` for a proxyless gRPC app, which the test starts itself.
    Grpc,
}

/// The workload that a sidecar serves.
#[derive(Debug, Clone)]
pub struct SidecarSpec {
    /// The data plane to run.
    pub kind: SidecarKind,
    /// The workload's namespace.
    pub namespace: String,
    /// The workload's name, also used as its `app` label and its service account.
    pub name: String,
    /// The application's ports, as (name, port in the mesh, protocol, listen address).
    pub ports: Vec<(String, u16, String, SocketAddr)>,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
    /// The name of the Gateway that the proxy serves. `None` for a sidecar.
    pub gateway: Option<String>,
}

impl SidecarSpec {
    /// Describes a workload without ports.
    pub fn client(namespace: &str, name: &str) -> SidecarSpec {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        SidecarSpec {
            kind: SidecarKind::Native,
            namespace,
            name,
            ports: Vec::new(),
            labels: BTreeMap::new(),
            gateway: None,
        }
    }

    /// Describes the proxy of a Gateway. The workload is named after the Gateway's service account.
    pub fn gateway(namespace: &str, gateway: &str) -> SidecarSpec {
        SidecarSpec {
            gateway: Some(gateway.to_owned()),
            ..SidecarSpec::client(namespace, &service_account(gateway))
        }
    }

    /// Describes a workload that serves one port.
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

    /// Sets the data plane.
    #[must_use]
    pub fn with_kind(self, kind: SidecarKind) -> SidecarSpec {
        SidecarSpec { kind, ..self }
    }

    /// Adds a label.
    #[must_use]
    pub fn label(mut self, key: &str, value: &str) -> SidecarSpec {
        self.labels.insert(key.to_owned(), value.to_owned());
        self
    }
}

/// A proxy process and its listen addresses.
#[derive(Debug)]
pub struct Sidecar {
    /// The workload that it serves.
    pub plan: SidecarSpec,
    /// The mesh port.
    pub mesh: SocketAddr,
    /// The outbound listener.
    pub outbound: SocketAddr,
    /// The DNS listener.
    pub dns: SocketAddr,
    /// The admin port.
    pub admin: SocketAddr,
    /// The port for probes and metrics.
    pub metrics: SocketAddr,
    /// The proxy process, or the agent's if the data plane is Envoy. `None` while stopped.
    pub process: Option<Process>,
    /// The Envoy process, if it is running.
    pub envoy: Option<Process>,
    /// Envoy's admin address.
    pub envoy_admin: SocketAddr,
    home: PathBuf,
    /// The parent of `home`. Declared last, so that it is dropped after the processes.
    _directory: Arc<TempDir>,
}

impl Sidecar {
    /// Starts a sidecar with a new join token and waits until it is ready.
    pub async fn start(cluster: &Cluster, plan: SidecarSpec) -> anyhow::Result<Sidecar> {
        let mut sidecar = Sidecar::prepare(cluster, plan, |_| ()).await?;
        sidecar.restart().await?;
        sidecar.ready().await?;
        Ok(sidecar)
    }

    /// Writes a join token and a config, which `customize` may modify, without starting the
    /// sidecar.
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

    /// Customizes a config for measurements. At the tests' interval, 50 sidecars would run 750
    /// health checks a second.
    pub fn use_default_health_interval(config: &mut Value) {
        let ports = config["workload"]["ports"].as_array_mut();
        for port in ports.into_iter().flatten() {
            port["health"] = json!({"tcp": {}});
        }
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
            "trustDomain": cluster.trust_domain,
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
        if let Some(name) = &self.plan.gateway {
            config["gateway"] = json!({"name": name, "listen": ["127.0.0.1"]});
            config["listen"] =
                json!({"mesh": [self.mesh], "admin": self.admin, "metrics": [self.metrics]});
        }
        config
    }

    /// Returns the path of the config file.
    pub fn config_path(&self) -> PathBuf {
        self.home.join("proxy.yaml")
    }

    /// Returns the xDS node id, `<namespace>/<workload>`.
    pub fn node(&self) -> String {
        format!("{}/{}", self.plan.namespace, self.plan.name)
    }

    /// Returns the SPIFFE ID.
    pub fn identity(&self) -> String {
        format!(
            "spiffe://{TRUST_DOMAIN}/ns/{}/sa/{}",
            self.plan.namespace, self.plan.name
        )
    }

    /// Starts the process. Kills the previous one first, because both use the same ports and data.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_as(&Binaries::get().proxy()).await
    }

    /// Like [`Sidecar::restart`], but runs the given proxy binary.
    pub async fn restart_as(&mut self, binary: &Path) -> anyhow::Result<()> {
        if let Some(previous) = self.process.take() {
            previous.kill().await?;
        }
        let role = match self.plan.kind {
            SidecarKind::Native if self.plan.gateway.is_some() => "gateway",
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

    /// Waits until the sidecar reports that it is ready. Fails if it exits or times out.
    pub async fn ready(&mut self) -> anyhow::Result<()> {
        let process = self.process.as_mut().context("the proxy is not running")?;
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

    /// Returns the path to set as the app's `GRPC_XDS_BOOTSTRAP`.
    pub fn grpc_bootstrap(&self) -> PathBuf {
        self.home.join("grpc.json")
    }

    /// Starts Envoy unless it is running, and waits until it is ready.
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
        let process = self.envoy.as_mut().context("Envoy is not running")?;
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

    /// Returns the output of `maille envoy bootstrap` or `maille grpc bootstrap`.
    async fn bootstrap(&self, command: &str, args: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = Command::new(Binaries::get().cli())
            .args([command, "bootstrap", "--config"])
            .arg(self.config_path())
            .args(args)
            .output()
            .await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "cannot generate the bootstrap: {stderr}"
        );
        Ok(output.stdout)
    }

    /// Waits until the sidecar has ACKed its config up to a mesh index.
    ///
    /// Fails if it lags or NACKs. The error includes the last NACK.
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

    /// Fetches the traffic statistics as text: the proxy's metrics or Envoy's stats.
    pub async fn stats(&self) -> anyhow::Result<String> {
        match self.plan.kind {
            SidecarKind::Native | SidecarKind::Grpc => self.metrics().await,
            SidecarKind::Envoy => Ok(client::get(self.envoy_admin, "/stats?usedonly").await?.body),
        }
    }

    /// Fetches the metrics as text.
    pub async fn metrics(&self) -> anyhow::Result<String> {
        Ok(client::get(self.metrics, "/metrics").await?.body)
    }

    /// Returns the anonymous resident memory in KiB. Pages of the binary are excluded, because the
    /// proxy releases them once and they are paged back in on demand.
    pub fn resident_kib(&self) -> anyhow::Result<u64> {
        proc_stats::anonymous(self.pid()?)
    }

    /// Returns the PID of the proxy. Fails if it is not running.
    pub fn pid(&self) -> anyhow::Result<u32> {
        let pid = self.process.as_ref().and_then(Process::pid);
        pid.context("the proxy is not running")
    }
}
