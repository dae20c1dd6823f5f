//! Starts a proxy of any release, on any host and in any cgroup.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::Host;
use maille_tests::ports;
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde_json::json;
use tokio::runtime::Handle;

/// Where and how a proxy runs. The default is the binary under test, on loopback.
pub(crate) struct Launcher {
    pub(crate) binary: PathBuf,
    /// The directory of a cgroup.
    pub(crate) cgroup: Option<PathBuf>,
    /// Runs in the network namespace of the proxy and its application.
    pub(super) runtime: Handle,
    pub(super) address: IpAddr,
}

impl Default for Launcher {
    fn default() -> Self {
        Self {
            binary: Binaries::get().proxy(),
            cgroup: None,
            runtime: Handle::current(),
            address: Ipv4Addr::LOCALHOST.into(),
        }
    }
}

impl Launcher {
    pub(super) async fn move_to(&mut self, host: &Host) -> anyhow::Result<()> {
        self.runtime = host.run(async { Ok(Handle::current()) }).await?;
        self.address = host.address;
        Ok(())
    }

    /// Starts a proxy, and waits until it is ready.
    pub(super) async fn launch(
        &self,
        cluster: &Cluster,
        spec: SidecarSpec,
    ) -> anyhow::Result<Sidecar> {
        let (name, port_count) = (spec.name.clone(), spec.ports.len());
        let role = if spec.gateway.is_some() {
            "gateway"
        } else {
            "run"
        };
        let [mesh, metrics] = [(); 2].map(|()| SocketAddr::new(self.address, ports::free().port()));
        let mut proxy = Sidecar::prepare(cluster, spec, |config| {
            config["workload"]["addresses"] = json!([self.address]);
            config["listen"]["mesh"] = json!([mesh]);
            config["listen"]["metrics"] = json!([metrics]);
            if role == "gateway" && !self.address.is_loopback() {
                config["gateway"]["listen"] = json!([Ipv4Addr::UNSPECIFIED]);
            }
            // A health check could time out under load.
            for index in 0..port_count {
                config["workload"]["ports"][index]["health"].take();
            }
        })
        .await?;
        (proxy.mesh, proxy.metrics) = (mesh, metrics);

        let (binary, config) = (&self.binary, proxy.config_path());
        let mut script = format!("exec {binary:?} {role} --config {config:?}");
        if let Some(cgroup) = &self.cgroup {
            // Memory and listeners stay in the cgroup in which they were created.
            script = format!("echo $$ > {cgroup:?}/cgroup.procs; {script}");
        }
        let logs = cluster.path().to_owned();
        let start = async move { Process::start(&name, &logs, Path::new("sh"), &["-ec", &script]) };
        proxy.process = Some(self.runtime.spawn(start).await??);
        proxy.ready().await?;
        Ok(proxy)
    }
}
