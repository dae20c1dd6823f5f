//! A Kubernetes cluster with real kubelets and real pods. It starts with one node, is isolated in
//! its own Linux namespaces, and leaves nothing behind.

mod binaries;

mod sandbox;

mod pki;

mod settings;

mod image;

mod control;

mod node;

mod workers;
mod guest_node;

mod product;

mod crds;

mod cert_manager;

mod prometheus;

mod flagger;

mod volumes;

mod applications;

mod node_daemon;
mod pod_watch;

mod pods;
mod relay;

use std::collections::BTreeMap;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::process::{self, Process, ProcessOutput};
use crate::wait;

pub use applications::{caller, namespaced_list, server, server_pod};
pub use cert_manager::CERT_MANAGER;
pub use crds::Crds;
pub use flagger::FLAGGER;
pub use image::Image;
pub use node_daemon::{find_by_arguments, find_proxy};
pub use pod_watch::{PodWatcher, WatchedPod};
pub use pods::{connect_from, find_process, listen_in};
pub use product::{chart, helm};
pub use prometheus::PROMETHEUS;
pub use sandbox::remove_abandoned;
pub use settings::{NODE_ADDRESS, NodeId};

use binaries::KubeBinaries as Programs;
use pki::Pki;
use sandbox::Sandbox;

/// The timeout of one command. The slowest is `maille check`, which waits five minutes for starting
/// controllers.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(330);
/// How long a component may take to become ready.
const COMPONENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Tests that can run beside other clusters take the read lock. Exclusive tests take the write
/// lock.
static CLUSTER_LOCK: RwLock<()> = RwLock::new(());

/// A running cluster. Dropping it stops everything.
#[derive(Debug)]
pub struct Kubernetes {
    /// The component processes, named so that a test can stop one.
    components: Vec<Process>,
    /// The further nodes.
    workers: BTreeMap<NodeId, Sandbox>,
    /// The first node, with the control plane.
    sandbox: Sandbox,
    programs: Programs,
    pki: Pki,
}

impl Kubernetes {
    /// Starts a cluster and runs a test in its node's network, with the test pods' images loaded.
    /// No other cluster runs meanwhile, for tests that count lost requests or search the machine's
    /// processes.
    ///
    /// # Errors
    /// Fails if a component does not become ready, or the test fails.
    pub fn exclusive<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = CLUSTER_LOCK.write().unwrap_or_else(PoisonError::into_inner);
        Kubernetes::run_until(pending(), test)
    }

    /// Like [`Kubernetes::exclusive`], but other clusters may run concurrently.
    pub fn shared<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = Kubernetes::lock_shared();
        Kubernetes::run_until(pending(), test)
    }

    /// Like [`Kubernetes::shared`], but without a kubelet or container runtime, so no pods run.
    pub fn control_plane_only<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = Kubernetes::lock_shared();
        Kubernetes::run(false, pending(), test)
    }

    /// Reserves a shared slot for a cluster that another process starts, while the guard is held.
    pub fn lock_shared() -> RwLockReadGuard<'static, ()> {
        CLUSTER_LOCK.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a cluster without taking the lock, and runs a test until `stop` completes. That is
    /// not an error, even during startup. Fails as [`Kubernetes::exclusive`], or if `stop` fails.
    pub fn run_until<F>(
        stop: impl Future<Output = std::io::Result<()>> + Send,
        test: F,
    ) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        Kubernetes::run(true, stop, test)
    }

    fn run<F>(
        has_pods: bool,
        stop: impl Future<Output = std::io::Result<()>> + Send,
        test: F,
    ) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let programs = Programs::find()?;
        let sandbox = Sandbox::create(NodeId::FIRST)?;
        let network = sandbox.network()?;
        let run = || {
            network.enter()?;
            let entered = network.try_clone()?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .enable_all()
                .on_thread_start(move || entered.enter().expect("the namespace is held open"))
                .build()?;
            let session = async {
                let mut cluster = Kubernetes::start(programs, sandbox, has_pods).await?;
                test(&mut cluster).await
            };
            runtime.block_on(async {
                tokio::select! {
                    // Ctrl-C also kills the cluster's processes, so check for it before their exit.
                    biased;
                    result = stop => result.map_err(anyhow::Error::from),
                    result = session => result,
                }
            })
        };
        // A network namespace is per thread, so the calling thread stays in its own.
        std::thread::scope(|scope| scope.spawn(run).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Starts the control plane and, with `has_pods`, the node, kube-proxy and DNS.
    async fn start(
        programs: Programs,
        sandbox: Sandbox,
        has_pods: bool,
    ) -> anyhow::Result<Kubernetes> {
        let pki = Pki::generate(&sandbox.directory().join("pki"))?;
        let mut cluster = Kubernetes {
            components: Vec::new(),
            workers: BTreeMap::new(),
            sandbox,
            programs,
            pki,
        };
        // The API server starts slowest, so build and unpack the images meanwhile.
        cluster.start_etcd()?;
        cluster.start_api_server()?;
        if has_pods {
            cluster.start_containerd(NodeId::FIRST).await?;
        }
        cluster.start_control_plane().await?;
        if has_pods {
            cluster.start_first_node().await?
        } else {
            cluster.await_default_account().await?
        }
        Ok(cluster)
    }

    fn sandbox_of(&self, node: NodeId) -> anyhow::Result<&Sandbox> {
        let first = (node == NodeId::FIRST).then_some(&self.sandbox);
        let found = first.or(self.workers.get(&node));
        found.with_context(|| format!("{} is not running", node.name()))
    }

    /// Starts a component on the first node.
    fn spawn_component(
        &mut self,
        name: &str,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        self.spawn_on(NodeId::FIRST, name, program, arguments)
    }

    fn spawn_on(
        &mut self,
        node: NodeId,
        name: &str,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        let (nsenter, mut args) = self.sandbox_of(node)?.nsenter_command(Path::new("env"));
        // All components are Go programs. CPU is scarcer than memory here, so collect half as
        // often.
        args.push("GOGC=200".into());
        args.push(program.into());
        args.extend(arguments.iter().map(Into::into));
        let logs = self.sandbox.directory().join("log");
        self.components
            .push(Process::start(&node.qualify(name), &logs, &nsenter, &args)?);
        Ok(())
    }

    /// Waits until a probe succeeds. Fails if a component has exited meanwhile.
    async fn ready(
        &mut self,
        what: &str,
        mut probe: impl AsyncFnMut(&Kubernetes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let result = wait::until(what, COMPONENT_TIMEOUT, async || probe(self).await).await;
        for component in &mut self.components {
            component.ensure_alive()?;
        }
        let tails = || {
            self.components
                .iter()
                .map(Process::tail)
                .collect::<Vec<_>>()
        };
        result.with_context(|| tails().join("\n"))
    }

    /// Returns a component by name, such as `etcd` or `kubelet`. Fails if there is none.
    pub fn process(&self, name: &str) -> anyhow::Result<&Process> {
        let found = self
            .components
            .iter()
            .find(|component| component.name() == name);
        found.with_context(|| format!("the cluster has no component {name}"))
    }

    /// Returns the PID of the process that holds the cluster's namespaces, for `nsenter`.
    pub fn holder_pid(&self) -> u32 {
        self.sandbox.holder_pid()
    }

    /// Returns the directory of all the cluster's state, which is removed with the cluster.
    pub fn directory(&self) -> &Path {
        self.sandbox.directory()
    }

    /// Returns the cgroup v2 directory of the first node's pods, if the machine has that hierarchy.
    pub fn unified_cgroup(&self) -> Option<PathBuf> {
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].into_iter();
        let mut paths = roots.map(|root| PathBuf::from(format!("{root}{}", self.sandbox.cgroup())));
        paths.find(|path| path.is_dir())
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.pki.kubeconfig("admin")
    }

    /// Runs a program in the first node's network and mount namespaces. Fails if it cannot start,
    /// or hangs.
    pub async fn on_node(
        &self,
        program: &Path,
        arguments: &[&str],
    ) -> anyhow::Result<ProcessOutput> {
        let (nsenter, mut args) = self.sandbox.nsenter_command(program);
        args.extend(arguments.iter().map(Into::into));
        process::run(&nsenter, &args, COMMAND_TIMEOUT).await
    }

    /// Runs a shell script on a node. Fails if one of its commands does.
    async fn shell(&self, node: NodeId, script: &str) -> anyhow::Result<()> {
        let (nsenter, mut args) = self.sandbox_of(node)?.nsenter_command(Path::new("sh"));
        args.extend(["-ec", script].map(Into::into));
        let output = process::run(&nsenter, &args, COMMAND_TIMEOUT).await?;
        ensure!(output.code == Some(0), "{script}: {}", output.stderr);
        Ok(())
    }

    fn nodes(&self) -> Vec<NodeId> {
        let workers = self.workers.keys().copied();
        [NodeId::FIRST].into_iter().chain(workers).collect()
    }

    /// Runs kubectl as the administrator and returns its stdout. Fails with its stderr.
    pub async fn kubectl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        Ok(self.kubectl_output(arguments).await?.stdout)
    }

    /// Returns the path of kubectl, for a shell command on the node.
    pub fn kubectl_path(&self) -> &Path {
        &self.programs.kubectl
    }

    async fn kubectl_output(&self, arguments: &[&str]) -> anyhow::Result<ProcessOutput> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        // kubectl caches API discovery by address, and all test clusters have the same address.
        let cache = self.directory().join("kubectl");
        let cache = format!("--cache-dir={}", cache.display());
        let mut args = vec![kubeconfig.as_str(), &cache];
        args.extend(arguments);
        let output = self.on_node(&self.programs.kubectl, &args).await?;
        ensure!(
            output.code == Some(0),
            "kubectl {}: {}",
            arguments.join(" "),
            output.stderr
        );
        Ok(output)
    }

    /// Returns an API client for the administrator. Fails if the kubeconfig is unusable.
    pub async fn client(&self) -> anyhow::Result<kube::Client> {
        let file = kube::config::Kubeconfig::read_from(self.kubeconfig())?;
        let config = kube::Config::from_custom_kubeconfig(file, &Default::default()).await?;
        Ok(kube::Client::try_from(config)?)
    }

    /// Applies manifests. Fails if they are rejected.
    pub async fn apply(&self, manifests: &str) -> anyhow::Result<()> {
        self.apply_with_warnings(manifests).await.map(drop)
    }

    /// Applies manifests, and returns kubectl's warnings. Fails if they are rejected.
    pub async fn apply_with_warnings(&self, manifests: &str) -> anyhow::Result<String> {
        self.write("apply", manifests).await
    }

    /// Deletes the objects of manifests, and returns kubectl's warnings. Fails if it is rejected.
    pub async fn delete_with_warnings(&self, manifests: &str) -> anyhow::Result<String> {
        self.write("delete", manifests).await
    }

    async fn write(&self, command: &str, manifests: &str) -> anyhow::Result<String> {
        let file = tempfile::NamedTempFile::new_in(self.directory())?;
        std::fs::write(file.path(), manifests)?;
        let path = file.path().to_string_lossy().into_owned();
        Ok(self.kubectl_output(&[command, "-f", &path]).await?.stderr)
    }

    /// Imports an image archive into all nodes. Fails if a container runtime rejects it.
    pub async fn load_image(&self, archive: &Path) -> anyhow::Result<()> {
        for node in self.nodes() {
            self.load_image_on(node, archive).await?;
        }
        Ok(())
    }
}
