//! Sets up a demo workload: its redirection rules, its sidecar and its application.

pub(super) mod envoy;
pub(super) mod proxyless;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use xds_api::generated::maille::v1 as api;

use crate::args::dev::Family;
use crate::binaries;
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};

use super::app::app_tls;
use super::demo::{BANNER_DIRECT, DataPlane, NAMESPACE, SECURE, TRUST_DOMAIN, Workload};
use super::layout::{CONTROLLERS, Layout, PortRole};
use super::namespaces::HUB;
use super::process::{AppProcess, LaunchSpec, Launcher, Process};
use super::run_directory::RunDirectory;

use envoy::EnvoyProcess;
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
    launch: LaunchSpec,
    /// The `maille-proxy` process. With Envoy, this is the agent.
    process: Option<Process>,
    envoy: Option<EnvoyProcess>,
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
        // A proxyless gRPC app needs no redirection.
        if !self.layout.has_namespaces() || workload.kind == DataPlane::Grpc {
            return Ok(());
        }
        let ports = workload
            .ports
            .iter()
            .map(|port| port.number.to_string())
            .collect::<Vec<_>>()
            .join(",");
        let mut arguments = ["--mode", "host", "--dns", "servers", "--proxy-uid"]
            .map(OsString::from)
            .to_vec();
        arguments.push(PROXY_UID.to_string().into());
        if !ports.is_empty() {
            arguments.extend(["--inbound-ports".into(), ports.into()]);
        }
        let name = format!("init-{}", workload.name);
        let launch = LaunchSpec {
            name,
            host: workload.name.into(),
            uid: None,
            program: self.init.clone(),
            arguments,
        };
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
            DataPlane::Native => "run",
            DataPlane::Envoy | DataPlane::Grpc => "agent",
        };
        let mut arguments: Vec<OsString> =
            vec![role.into(), "--config".into(), config.clone().into()];
        if workload.kind == DataPlane::Envoy {
            let admin = self.layout.envoy_admin(workload).to_string();
            arguments.extend(["--envoy-admin".into(), admin.into()]);
        }
        let launch = LaunchSpec {
            name: format!("{}-proxy", workload.name),
            host: workload.name.into(),
            uid: namespaces.then_some(PROXY_UID),
            program: self.proxy.clone(),
            arguments,
        };
        let envoy = match workload.kind {
            DataPlane::Native => None,
            DataPlane::Envoy => Some(self.prepare_envoy(workload, &config).await?),
            DataPlane::Grpc => {
                self.write_bootstrap(workload, &config).await?;
                None
            }
        };
        let mut sidecar = Sidecar {
            workload: *workload,
            launch,
            process: None,
            envoy,
        };
        sidecar.start(&self.launcher)?;
        Ok(sidecar)
    }

    async fn create_token(&self, workload: &Workload, cluster: &Cluster) -> Outcome<String> {
        let request = api::CreateTokenRequest {
            purpose: api::create_token_request::Purpose::Workload.into(),
            namespace: NAMESPACE.into(),
            service_account: workload.account.into(),
            lifetime_seconds: 0,
            client: format!("{}-{}", cluster.client_id(), workload.name),
            sequence: 1,
        };
        let response = cluster
            .call(async |mut client| Ok(client.create_token(request.clone()).await?.into_inner()))
            .await;
        Ok(response
            .map_err(|status| {
                Failure::from_status(
                    &format!("cannot create a join token for {}", workload.name),
                    &status,
                    &[],
                )
            })?
            .token)
    }

    fn config(&self, workload: &Workload, home: &Path, token: &Path) -> Value {
        let labels = workload
            .labels
            .iter()
            .map(|(key, value)| (key.to_string(), json!(value)))
            .collect::<serde_json::Map<_, _>>();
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
                "namespace": NAMESPACE, "name": workload.name, "labels": labels,
                "addresses": self.layout.addresses(workload), "ports": ports.collect::<Vec<_>>(),
            },
            "drainTimeout": "5s",
        });
        if workload.kind == DataPlane::Grpc {
            config["agent"] = json!({"kind": "grpc"});
        }
        if !self.layout.has_namespaces() {
            let listen = |usage| self.layout.sidecar(workload, usage).to_string();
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
        result.map_err(|failure| sidecar.failure(&format!("is not ready: {failure}")))?;
        let Some(envoy) = &mut sidecar.envoy else {
            return Ok(());
        };
        envoy.start(&self.launcher)?;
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
        let exe = std::env::current_exe().map_err(|error| {
            Failure::failed("cannot find the path of this binary").caused_by(error)
        })?;
        let address = address.to_string();
        let limit = limit.as_secs().to_string();
        let arguments = [
            "dev-app",
            "fetch",
            "--address",
            &address,
            "--path",
            path,
            "--limit",
            &limit,
        ]
        .map(OsString::from)
        .to_vec();
        let launch = LaunchSpec {
            name: format!("fetch-{address}"),
            host: host.into(),
            uid: None,
            program: exe,
            arguments,
        };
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
        let mut arguments = vec![kind.to_string(), "--name".into(), workload.name.into()];
        let direct = (kind == "banner").then_some(BANNER_DIRECT);
        for port in workload.ports.iter().map(|port| port.number).chain(direct) {
            let flag = if port == SECURE.number {
                "--secure"
            } else {
                "--listen"
            };
            let address = self.layout.application(workload, port).to_string();
            arguments.extend([flag.into(), address]);
        }
        if kind == "api" {
            let certificate = self.certificate.display().to_string();
            arguments.extend(["--certificate".into(), certificate]);
        }
        if kind == "web" {
            let set = workload.set();
            let backends = [
                ("--api", set.api_http()),
                ("--greeter", set.greeter_grpc()),
                ("--banner", set.banner_tcp()),
            ];
            for (flag, target) in backends {
                let target = self.layout.target(workload, target, Family::V4);
                arguments.extend([flag.into(), target]);
            }
        }
        let mut app = self
            .launcher
            .app(workload.name, workload.name, &arguments)?;
        app.ready().await?;
        Ok(Some(app))
    }
}

impl Sidecar {
    /// Starts or restarts `maille-proxy`, as sidecar or as agent.
    pub(crate) fn start(&mut self, launcher: &Launcher) -> Outcome {
        self.process = Some(launcher.spawn_daemon(&self.launch)?);
        Ok(())
    }

    /// Kills the sidecar and its agent with SIGKILL.
    pub(crate) async fn kill(&mut self) -> Outcome {
        if let Some(envoy) = &mut self.envoy {
            envoy.kill().await?;
        }
        self.kill_proxy().await
    }

    /// Kills only `maille-proxy`. With Envoy, this is the agent.
    pub(crate) async fn kill_proxy(&mut self) -> Outcome {
        match self.process.take() {
            Some(mut process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Drains and stops the sidecar.
    pub(crate) async fn drain(&mut self) -> Outcome {
        if let Some(mut process) = self.process.take() {
            process.stop(DRAIN_TIMEOUT).await?;
        }
        match &mut self.envoy {
            Some(envoy) => envoy.stop().await,
            None => Ok(()),
        }
    }

    fn failure(&self, problem: &str) -> Failure {
        self.process.as_ref().map_or_else(
            || Failure::failed(problem),
            |process| process.failure(problem),
        )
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
    installed.map_err(|error| {
        Failure::failed(format!("cannot copy {}", binary.display())).caused_by(error)
    })?;
    Ok(dest)
}

fn chown_to_proxy(path: &Path) -> Outcome {
    chown(path, Some(PROXY_UID), Some(PROXY_UID)).map_err(|error| {
        Failure::failed(format!(
            "cannot change the owner of {} to the sidecar's user",
            path.display()
        ))
        .caused_by(error)
    })
}
