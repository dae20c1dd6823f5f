//! Hosts on a bridge, each in a network namespace with a sidecar and the redirection of the host
//! guide. The test's own namespace runs the controller, and is a client outside the mesh.

mod isolation;
mod link;
mod pair;

pub use isolation::run_in_netns;
pub use link::{LinkProfile, WideAreaLink};
pub use pair::{Bulk, HostPair, Transfer, Via};

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::thread::{Gid, LinkNameSpaceType, move_into_link_name_space, set_thread_gid};
use serde_json::{Value, json};
use tokio::runtime::{Handle, Runtime};
use tokio::task::spawn_blocking;

use crate::binaries::Binaries;
use crate::cluster::Cluster;
use crate::process::{self, Process};
use crate::sidecar::{Sidecar, SidecarSpec};
use crate::wait;

/// The test's own address.
pub const OUTSIDE_ADDRESS: &str = "10.99.0.1";
/// The hosts' network.
pub const HOST_NETWORK: &str = "10.99.0.0/24";
/// The group whose traffic is not redirected.
const PROXY_GID: u32 = 2740;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the bridge `node0`, and starts a controller that hosts can reach on it. Call it within
/// [`run_in_netns`]. Fails if the controller does not become ready.
pub async fn start_network() -> anyhow::Result<Cluster> {
    let bridge = format!(
        "ip link add node0 up address 02:00:00:00:00:01 type bridge; ip address add {OUTSIDE_ADDRESS}/24 dev node0"
    );
    shell(&[], &bridge).await?;
    Cluster::bootstrap_with(1, |config| {
        config["listen"]["xds"] = json!(format!("{OUTSIDE_ADDRESS}:4700"));
    })
    .await
}

/// A host with one workload. Dropping it stops everything.
#[derive(Debug)]
pub struct Host {
    /// Its address.
    pub address: IpAddr,
    sidecar: Option<Sidecar>,
    watcher: Option<Process>,
    programs: Vec<Process>,
    /// The arguments of `nsenter` for its network and host name.
    enter: Vec<String>,
    applications: NamespaceRuntime,
    proxies: NamespaceRuntime,
}

impl Host {
    /// Starts the host `10.99.0.<number>`, with these further options of `maille-init`. The sidecar
    /// starts later.
    pub async fn create(
        cluster: &Cluster,
        name: &str,
        number: u8,
        options: &str,
    ) -> anyhow::Result<Host> {
        let hold = format!("hostname {name}; echo unshared; exec sleep infinity");
        let hold = ["--net", "--uts", "sh", "-ec", &hold];
        let holder = Process::start(name, cluster.path(), Path::new("unshare"), &hold)?;
        let has_started = async || wait::ensure(holder.log().contains("unshared"), holder.log());
        wait::until("the host's namespace exists", TIMEOUT, has_started).await?;
        let pid = holder.pid().context("the host is not running")?;
        let cable = format!("ip link add {name} up master node0 type veth peer eth0 netns {pid}");
        shell(&[], &cable).await?;
        let mut host = Host {
            address: format!("10.99.0.{number}").parse()?,
            sidecar: None,
            watcher: None,
            programs: vec![holder],
            enter: vec![format!("--target={pid}"), "--net".into(), "--uts".into()],
            applications: NamespaceRuntime::new(pid, 0)?,
            proxies: NamespaceRuntime::new(pid, PROXY_GID)?,
        };
        let (init, address) = (Binaries::get().init(), host.address);
        host.shell(&format!(
            "ip link set lo up; ip link set eth0 up; ip address add {address}/24 dev eth0
            ip route add default via {OUTSIDE_ADDRESS}
            {} --mode=host --watched --proxy-gid={PROXY_GID} --dns=all {options}",
            init.display()
        ))
        .await?;
        host.spawn(cluster, &format!("{name}-watcher"), &init, &["watch"])?;
        host.watcher = host.programs.pop();
        Ok(host)
    }

    /// Starts the sidecar, whose config `customize` may edit. Fails if it does not become ready.
    pub async fn start_sidecar(
        &mut self,
        cluster: &Cluster,
        plan: SidecarSpec,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<()> {
        let sidecar = Sidecar::prepare(cluster, plan, |config| {
            config["workload"]["addresses"] = json!([self.address]);
            config["listen"]["mesh"] = json!(["0.0.0.0:4743"]);
            config["listen"]["outbound"] = json!(["127.0.0.1:4740"]);
            config["listen"]["dns"] = json!(["127.0.0.1:4753"]);
            customize(config);
        });
        self.launch(sidecar.await?).await
    }

    /// Kills the sidecar, and starts it again. Fails if it does not become ready.
    pub async fn restart_sidecar(&mut self) -> anyhow::Result<()> {
        let sidecar = self.sidecar.take().context("the host has no sidecar")?;
        self.launch(sidecar).await
    }

    /// Kills `maille-init watch`, which leaves the rules in place. Fails if it is not running.
    pub async fn kill_watcher(&mut self) -> anyhow::Result<()> {
        let watcher = self.watcher.take().context("the host has no watcher")?;
        watcher.kill().await
    }

    async fn launch(&mut self, mut sidecar: Sidecar) -> anyhow::Result<()> {
        let start = || async move {
            sidecar.restart().await?;
            sidecar.ready().await?;
            Ok(sidecar)
        };
        // The future is not `Send`, so it gets a thread of its own.
        let started = self
            .proxies
            .run(async { spawn_blocking(|| Handle::current().block_on(start())).await? });
        self.sidecar = Some(started.await?);
        Ok(())
    }

    /// Returns the sidecar. Fails if it has not been started.
    pub fn sidecar(&self) -> anyhow::Result<&Sidecar> {
        self.sidecar.as_ref().context("the host has no sidecar")
    }

    /// Returns the address of one of its ports.
    pub fn port(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// Starts a task as an application on the host, and returns its result. The tasks that it
    /// spawns run there too.
    pub fn run<T, F>(&self, task: F) -> impl Future<Output = anyhow::Result<T>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        self.applications.run(task)
    }

    /// Runs a shell script on the host, and returns its output. Fails if one of its commands does.
    pub async fn shell(&self, script: &str) -> anyhow::Result<String> {
        shell(&self.enter, script).await
    }

    /// Starts a program that runs as long as the host. Fails if it cannot start.
    pub fn spawn(
        &mut self,
        cluster: &Cluster,
        name: &str,
        program: &Path,
        arguments: &[&str],
    ) -> anyhow::Result<()> {
        let mut command = self.enter.clone();
        command.push(program.to_string_lossy().into_owned());
        command.extend(arguments.iter().map(ToString::to_string));
        let process = Process::start(name, cluster.path(), Path::new("nsenter"), &command)?;
        self.programs.push(process);
        Ok(())
    }
}

async fn shell(enter: &[String], script: &str) -> anyhow::Result<String> {
    let arguments = enter.iter().map(String::as_str);
    let arguments = Vec::from_iter(arguments.chain(["sh", "-ec", script]));
    let output = process::run(Path::new("nsenter"), &arguments, TIMEOUT * 3).await?;
    ensure!(output.code == Some(0), "{script}: {output:?}");
    Ok(output.stdout)
}

/// A runtime whose threads are in a network namespace and a group, as are their sockets and child
/// processes.
#[derive(Debug)]
struct NamespaceRuntime(Option<Runtime>);

impl NamespaceRuntime {
    fn new(pid: u32, gid: u32) -> anyhow::Result<Self> {
        let network = File::open(format!("/proc/{pid}/ns/net"))?;
        let enter = move || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            set_thread_gid(Gid::from_raw(gid))
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            // Envoy stops when the thread that started it ends.
            .thread_keep_alive(Duration::from_secs(3_600))
            .enable_all()
            .on_thread_start(move || enter().expect("the test runs as root"))
            .build()?;
        Ok(Self(Some(runtime)))
    }

    fn run<T, F>(&self, task: F) -> impl Future<Output = anyhow::Result<T>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        let task = self.0.as_ref().map(|runtime| runtime.spawn(task));
        async { task.context("the host has stopped")?.await? }
    }
}

impl Drop for NamespaceRuntime {
    fn drop(&mut self) {
        // A plain drop would block, which a test's own runtime forbids.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
