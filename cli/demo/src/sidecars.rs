//! Sets up a demo workload: its redirection rules, its sidecar and its application.

pub(super) mod envoy;
pub(super) mod proxyless;

use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use cli_core::util::binaries;
use serde_json::{Value, json};
use xds_api::generated::maille::v1 as api;

use crate::args::Family;

use super::app::app_tls;
use super::demo::{BANNER_DIRECT, DataPlane, NAMESPACE, SECURE, TRUST_DOMAIN, Workload};
use super::layout::{CONTROLLERS, Layout, PortRole};
use super::namespaces::HUB;
use super::process::{AppProcess, Daemon, LaunchSpec, Launcher};
use super::run_directory::RunDirectory;

use proxyless::GrpcPeer;

/// The user that sidecars run as. Its traffic is exempt from redirection.
const PROXY_UID: u32 = 2740;
/// A sidecar is ready once it has a certificate and its inbound resource.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// A drain lasts as long as the longest request; the demo's are short.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The paths and services of a run that workloads need.
#[derive(Clone, Debug)]
pub(crate) struct DemoContext {
    pub(crate) run: RunDirectory,
    pub(crate) layout: Layout,
    pub(crate) launcher: Launcher,
    /// The certificate for application-level TLS.
    pub(crate) certificate: PathBuf,
    proxy: PathBuf,
    init: PathBuf,
    envoy: Option<PathBuf>,
    proxyless: Option<GrpcPeer>,
}

/// A running sidecar.
#[derive(Debug)]
pub(crate) struct Sidecar {
    pub(crate) workload: Workload,
    /// The `maille-proxy` process. With Envoy, this is the agent.
    pub(crate) proxy: Daemon,
    /// Envoy starts once its agent has a certificate.
    envoy: Option<Daemon>,
}

impl DemoContext {
    /// Finds the binaries, and copies the sidecars' to where their user can run them.
    pub(crate) fn new(
        run: &RunDirectory,
        layout: &Layout,
        launcher: &Launcher,
        (envoy, python): (Option<&Path>, Option<&Path>),
    ) -> Outcome<DemoContext> {
        let proxy = install_binary(run, &binaries::locate("maille-proxy")?)?;
        let envoy = envoy.map(|envoy| install_binary(run, envoy)).transpose()?;
        let certificate = run.write("application.pem", &app_tls::certificate()?)?;
        let init = binaries::locate("maille-init")?;
        Ok(DemoContext {
            run: run.clone(),
            layout: layout.clone(),
            launcher: launcher.clone(),
            certificate,
            proxy,
            init,
            envoy,
            proxyless: python
                .map(|python| GrpcPeer::install(python, run))
                .transpose()?,
        })
    }

    /// Installs the redirection rules in a workload's namespace.
    pub(crate) async fn redirect(&self, workload: &Workload) -> Outcome {
        let needs_redirection = workload.kind != DataPlane::Grpc && !workload.is_gateway();
        if !self.layout.has_namespaces() || !needs_redirection {
            return Ok(());
        }
        let ports = workload
            .ports
            .iter()
            .map(|port| port.number.to_string())
            .collect::<Vec<_>>()
            .join(",");
        let name = format!("init-{}", workload.name);
        let mut launch = LaunchSpec::new(&name, workload.name, &self.init)
            .args(["--mode", "host", "--dns", "servers"])
            .flag("--proxy-uid", PROXY_UID.to_string());
        if !ports.is_empty() {
            launch = launch.flag("--inbound-ports", ports);
        }
        self.launcher.run(&launch).await.map(drop)
    }

    /// Writes a sidecar's config and join token, and starts it.
    pub(crate) async fn start_sidecar(
        &self,
        workload: &Workload,
        cluster: &Cluster,
    ) -> Outcome<Sidecar> {
        let home = self.run.path().join(workload.name);
        let token = self.run.write_secret(
            &format!("{}/token", workload.name),
            &self.create_token(workload, cluster).await?,
        )?;
        let config = self.run.write(
            &format!("{}/proxy.yaml", workload.name),
            &format!("{:#}\n", self.config(workload, &home, &token)),
        )?;
        let namespaces = self.layout.has_namespaces();
        if namespaces {
            chown_to_proxy(&home)?;
            chown_to_proxy(&token)?;
        }
        let role = match workload.kind {
            DataPlane::Native if workload.is_gateway() => "gateway",
            DataPlane::Native => "run",
            DataPlane::Envoy | DataPlane::Grpc => "agent",
        };
        let name = format!("{}-proxy", workload.name);
        let launch = LaunchSpec::new(&name, workload.name, &self.proxy);
        let mut launch = launch.args([role]).flag("--config", &config);
        launch.uid = namespaces.then_some(PROXY_UID);
        let mut envoy = None;
        match workload.kind {
            DataPlane::Native => {}
            DataPlane::Envoy => {
                let admin = self.layout.envoy_admin(workload);
                launch = launch.flag("--envoy-admin", admin.to_string());
                envoy = Some(self.prepare_envoy(workload, &config).await?);
            }
            DataPlane::Grpc => self.write_bootstrap(workload, &config).await?,
        }
        let mut proxy = self.launcher.daemon(launch);
        proxy.start()?;
        Ok(Sidecar {
            workload: *workload,
            proxy,
            envoy,
        })
    }

    async fn create_token(&self, workload: &Workload, cluster: &Cluster) -> Outcome<String> {
        let request = api::CreateTokenRequest {
            purpose: api::create_token_request::Purpose::Workload.into(),
            namespace: NAMESPACE.into(),
            service_account: workload.account.into(),
            lifetime_seconds: 0,
            client: format!("{}-{}", cluster.client_id(), workload.name),
            sequence: 1,
            terms: None,
        };
        let call = async |mut client: Client| client.create_token(request.clone()).await;
        let context = format!("cannot create a join token for {}", workload.name);
        Ok(cluster.request(&context, call).await?.token)
    }

    fn config(&self, workload: &Workload, home: &Path, token: &Path) -> Value {
        let ports = workload.ports.iter().map(|port| {
            let mut value = json!({"name": port.name, "port": port.number, "protocol": port.protocol, "health": {"tcp": {}, "interval": "1s"}});
            let application = self.layout.application(workload, port.number);
            if workload.kind == DataPlane::Grpc {
                value["port"] = json!(application.port());
            } else if !self.layout.has_namespaces() {
                value["application"] = json!(application.to_string());
            }
            value
        });
        let mut config = json!({
            "controllers": CONTROLLERS.map(|member| self.layout.controller(member, PortRole::Xds).to_string()),
            "joinTokenFile": token,
            "dataDir": home.join("data"),
            "trustDomain": TRUST_DOMAIN,
            "workload": {
                "namespace": NAMESPACE, "name": workload.name, "labels": workload.labels(),
                "addresses": self.layout.addresses(workload), "ports": ports.collect::<Vec<_>>(),
            },
            "drainTimeout": "5s",
        });
        if workload.kind == DataPlane::Grpc {
            config["agent"] = json!({"kind": "grpc"});
        }
        if workload.is_gateway() {
            let listen = [self.layout.gateway().ip()];
            config["gateway"] = json!({"name": workload.name, "listen": listen});
        }
        if !self.layout.has_namespaces() {
            let listen = |role| self.layout.sidecar(workload, role).to_string();
            config["listen"] = json!({
                "outbound": [], "dns": [], "mesh": [listen(PortRole::Mesh)], "admin": listen(PortRole::Admin), "metrics": [listen(PortRole::Metrics)],
            });
        }
        config
    }

    /// Waits until a sidecar is ready. With Envoy, waits for the agent, then starts and awaits
    /// Envoy.
    pub(crate) async fn ready(&self, sidecar: &mut Sidecar) -> Outcome {
        let workload = sidecar.workload;
        let address = self.layout.sidecar(&workload, PortRole::Metrics);
        let result = self.fetch(HUB, address, "/ready", READY_TIMEOUT).await;
        result.map_err(|failure| sidecar.proxy.failure(&format!("is not ready: {failure}")))?;
        let Some(envoy) = &mut sidecar.envoy else {
            return Ok(());
        };
        envoy.start()?;
        let address = self.layout.envoy_admin(&workload);
        let result = self.fetch(workload.name, address, "/ready", READY_TIMEOUT);
        let result = result.await.map(drop);
        result.map_err(|failure| envoy.failure(&format!("is not ready: {failure}")))
    }

    /// Fetches the metrics of a sidecar, or of an Envoy's agent.
    pub(crate) async fn metrics(&self, workload: &Workload) -> Outcome<String> {
        let address = self.layout.sidecar(workload, PortRole::Metrics);
        self.fetch(HUB, address, "/metrics", Duration::ZERO).await
    }

    async fn fetch(
        &self,
        host: &str,
        address: SocketAddr,
        path: &str,
        limit: Duration,
    ) -> Outcome<String> {
        let launch = self.launcher.dev_app(&format!("fetch-{address}"), host);
        let launch = launch
            .args(["fetch", "--path", path])
            .flag("--address", address.to_string())
            .flag("--limit", limit.as_secs().to_string());
        self.launcher.run(&launch).await
    }

    /// Starts a workload's application, if it has one, and waits until it listens.
    pub(crate) async fn start_application(
        &self,
        workload: &Workload,
    ) -> Outcome<Option<AppProcess>> {
        let Some(kind) = workload.app else {
            return Ok(None);
        };
        if workload.kind == DataPlane::Grpc {
            return self.serve_grpc(workload).await;
        }
        let launch = self.launcher.dev_app(workload.name, workload.name);
        let mut launch = launch.args([kind, "--name", workload.name]);
        let direct = (kind == "banner").then_some(BANNER_DIRECT);
        for port in workload.ports.iter().map(|port| port.number).chain(direct) {
            let flag = if port == SECURE.number {
                "--secure"
            } else {
                "--listen"
            };
            launch = launch.flag(flag, self.layout.application(workload, port).to_string());
        }
        if kind == "api" {
            launch = launch.flag("--certificate", &self.certificate);
        }
        if kind == "web" {
            let set = workload.set();
            let backends = [
                ("--api", set.api_http()),
                ("--greeter", set.greeter_grpc()),
                ("--banner", set.banner_tcp()),
            ];
            for (flag, target) in backends {
                launch = launch.flag(flag, self.layout.target(workload, target, Family::V4));
            }
        }
        let mut app = self.launcher.spawn_app(&launch)?;
        app.ready().await?;
        Ok(Some(app))
    }
}

impl Sidecar {
    /// Kills the sidecar and its agent with SIGKILL.
    pub(crate) async fn kill(&mut self) -> Outcome {
        if let Some(envoy) = &mut self.envoy {
            envoy.kill().await?;
        }
        self.proxy.kill().await
    }

    /// Drains and stops the sidecar.
    pub(crate) async fn drain(&mut self) -> Outcome {
        self.proxy.stop(DRAIN_TIMEOUT).await?;
        match &mut self.envoy {
            Some(envoy) => envoy.stop(envoy::STOP_TIMEOUT).await,
            None => Ok(()),
        }
    }
}

/// Links or copies a binary to where any user can run it, unlike a private home directory.
fn install_binary(run: &RunDirectory, binary: &Path) -> Outcome<PathBuf> {
    let dest = run
        .path()
        .join("bin")
        .join(binary.file_name().unwrap_or_default());
    let dir = dest.parent().map_or(Ok(()), std::fs::create_dir_all);
    let installed = dir.and_then(|()| {
        std::fs::hard_link(binary, &dest).or_else(|_| std::fs::copy(binary, &dest).map(drop))
    });
    installed.context(format!("cannot copy {}", binary.display()))?;
    Ok(dest)
}

fn chown_to_proxy(path: &Path) -> Outcome {
    let name = path.display();
    let message = format!("cannot change the owner of {name} to the sidecar's user");
    chown(path, Some(PROXY_UID), Some(PROXY_UID)).context(message)
}
