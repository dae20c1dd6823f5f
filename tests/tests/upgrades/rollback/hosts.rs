//! On hosts, with a single gateway and no load balancer in front of it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, TestAuthority, gateway_spec, http_route, https_listener, prefix_rule,
};
use maille_tests::mesh::{HOST, NAMESPACE, object, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, process, wait};

use super::{Installation, RELEASE, SECRET, rehearse};
use crate::{check_rollback_is_refused, released_cluster, replace_all, start_sidecar};

/// Covers a command, and a drain with the default settings.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Hosts {
    cluster: Cluster,
    servers: Vec<(Application, Sidecar)>,
    gateway: Sidecar,
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_rolled_back_and_finalized_without_loss() -> anyhow::Result<()> {
    let authority = TestAuthority::new("public root")?;
    let client = EdgeClient::https(ports::free(), authority.client_config(None)?);
    let mut hosts = Hosts::start(&authority, client.address).await?;
    client.await_status("GET /", 200).await?;
    let before = hosts.handled();
    let counts = rehearse(&mut hosts, &authority, &client).await?;
    let handled = hosts.handled() - before;
    ensure!(
        handled == counts.succeeded,
        "{handled} were handled: {counts:?}"
    );
    hosts.cluster.converged().await.map(drop)
}

impl Hosts {
    async fn start(authority: &TestAuthority, address: SocketAddr) -> anyhow::Result<Hosts> {
        let old = &Binaries::released(RELEASE);
        let cluster = released_cluster(RELEASE).await?;
        let spec = gateway_spec(&[https_listener("https", address.port(), &[SECRET])]);
        let objects = [
            service("api", "api", "http").to_string(),
            authority.issue(HOST)?.secret(NAMESPACE, SECRET),
            object("Gateway", GATEWAY, &spec),
            http_route("web", &[prefix_rule("/", "api")]),
        ];
        cluster.apply(&objects.join("\n---\n")).await?;

        let mut servers = Vec::new();
        for name in ["api-1", "api-2"] {
            let application = Application::start(name).await?;
            let plan = SidecarSpec::server(NAMESPACE, name, "http", application.address());
            let sidecar = start_sidecar(&cluster, plan.label("app", "api"), old).await?;
            servers.push((application, sidecar));
        }
        let gateway =
            start_sidecar(&cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY), old).await?;
        Ok(Hosts {
            cluster,
            servers,
            gateway,
        })
    }

    /// Restarts every process with other binaries, each once the previous one is back in service.
    async fn install(&mut self, version: &Binaries) -> anyhow::Result<()> {
        replace_all(&mut self.cluster, version).await?;
        for (application, sidecar) in &mut self.servers {
            let process = sidecar
                .process
                .take()
                .context("the sidecar is not running")?;
            ensure!(process.stop(TIMEOUT).await?.success());
            let before = application.requests();
            sidecar.restart_as(&version.proxy()).await?;
            sidecar.ready().await?;
            wait::until("the restarted sidecar gets traffic", TIMEOUT, async || {
                wait::ensure(application.requests() > before, "no request")
            })
            .await?;
        }
        self.gateway.replace_gateway(&version.proxy()).await
    }

    /// Returns the number of requests that have reached an application.
    fn handled(&self) -> u64 {
        self.servers
            .iter()
            .map(|(application, _)| application.requests())
            .sum()
    }
}

impl Installation for Hosts {
    async fn maille(&self, version: &Binaries, line: &str) -> anyhow::Result<String> {
        let admin = format!("--admin={}", self.cluster.credentials.directory().display());
        let arguments: Vec<&str> = line.split(' ').chain([admin.as_str()]).collect();
        let output = process::run(&version.cli(), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "maille {line}: {output:?}");
        Ok(output.stdout)
    }

    async fn apply_secret(&self, manifest: &str) -> anyhow::Result<()> {
        self.cluster.apply(manifest).await.map(drop)
    }

    async fn upgrade(&mut self) -> anyhow::Result<()> {
        self.install(Binaries::get()).await
    }

    async fn roll_back(&mut self) -> anyhow::Result<()> {
        self.install(&Binaries::released(RELEASE)).await
    }

    async fn check_rollback_is_refused(&mut self) -> anyhow::Result<()> {
        check_rollback_is_refused(&mut self.cluster).await
    }
}
