//! A whole Kubernetes of one node, with a real kubelet and real pods, in namespaces of its own: nothing of it is seen outside, and nothing is left of it.

mod binaries;

mod sandbox;

mod pki;

mod settings;

mod image;

mod control;

mod node;

mod product;

mod crds;

mod volumes;

mod applications;

mod pod_watch;

mod pods;

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::process::{self, Process, ProcessOutput};
use crate::wait;

pub use applications::{caller, namespaced_list, server, server_pod};
pub use crds::Crds;
pub use image::Image;
pub use pod_watch::{PodWatcher, WatchedPod};
pub use pods::{connect_from, find_process};
pub use product::{chart, helm};
pub use settings::NODE_ADDRESS;

use binaries::KubeBinaries as Programs;
use pki::Pki;
use sandbox::Sandbox;

/// One call of a program. None waits longer by itself: `maille check` does for five minutes where controllers are starting.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(330);
/// From the start of one part to its being ready.
const COMPONENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Whoever reads it runs beside others that do, as many as there are threads for tests; whoever writes it runs alone.
static CLUSTER_LOCK: RwLock<()> = RwLock::new(());

/// The cluster. Everything ends when it is dropped.
#[derive(Debug)]
pub struct Kubernetes {
    /// By name, so that a test can stop one of them.
    components: Vec<Process>,
    sandbox: Sandbox,
    programs: Programs,
    pki: Pki,
}

impl Kubernetes {
    /// Brings a cluster up and runs a test on its node: what the test opens and starts is in the cluster's network. The images of the tests' own pods
    /// are there. No other cluster is at work meanwhile: for tests that count lost requests, or look for processes on the whole machine.
    ///
    /// # Errors
    /// A part of the cluster does not become ready, or the test fails.
    pub fn exclusive<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = CLUSTER_LOCK.write().unwrap_or_else(PoisonError::into_inner);
        Kubernetes::run_until(pending(), test)
    }

    /// The same beside other clusters.
    ///
    /// # Errors
    /// As [`Kubernetes::with`].
    pub fn shared<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = Kubernetes::lock_shared();
        Kubernetes::run_until(pending(), test)
    }

    /// The same without a kubelet and all that pods need: for tests that have no pod run.
    ///
    /// # Errors
    /// As [`Kubernetes::with`].
    pub fn control_plane_only<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _guard = Kubernetes::lock_shared();
        Kubernetes::run(false, pending(), test)
    }

    /// Room for a cluster that another process brings up, beside those of this one, for as long as it is held.
    pub fn lock_shared() -> RwLockReadGuard<'static, ()> {
        CLUSTER_LOCK.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Brings a cluster up, whoever else has one, and runs a test on its node until `end` comes. That may be while it is still brought up, and is no
    /// error.
    ///
    /// # Errors
    /// As [`Kubernetes::with`], or `end` fails.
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
        let sandbox = Sandbox::create()?;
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
                    // Ctrl-C ends the cluster's processes, too: it is to be noticed before their end.
                    biased;
                    result = stop => result.map_err(anyhow::Error::from),
                    result = session => result,
                }
            })
        };
        // A thread's network is its own: whoever called stays where it was.
        std::thread::scope(|scope| scope.spawn(run).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Brings it up: control plane and, where it has pods, node, service addresses, names.
    async fn start(
        programs: Programs,
        sandbox: Sandbox,
        has_pods: bool,
    ) -> anyhow::Result<Kubernetes> {
        let pki = Pki::generate(&sandbox.directory().join("pki"))?;
        let mut cluster = Kubernetes {
            components: Vec::new(),
            sandbox,
            programs,
            pki,
        };
        // The API server takes longest: the images are made and unpacked meanwhile.
        cluster.start_etcd()?;
        cluster.start_api_server()?;
        if has_pods {
            cluster.start_containerd().await?;
        }
        cluster.start_control_plane().await?;
        match has_pods {
            true => cluster.start_node().await?,
            false => cluster.await_default_account().await?,
        }
        Ok(cluster)
    }

    /// Starts a part of it inside its namespaces.
    fn spawn_component(
        &mut self,
        name: &str,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        let (nsenter, mut args) = self.sandbox.nsenter_command(Path::new("env"));
        // All of them are Go's. Memory is there, and processors are what tests wait for: it is collected half as often.
        args.push("GOGC=200".into());
        args.push(program.into());
        args.extend(arguments.iter().map(Into::into));
        let logs = self.sandbox.directory().join("log");
        self.components
            .push(Process::start(name, &logs, &nsenter, &args)?);
        Ok(())
    }

    /// Waits until a look succeeds; an error where a part has ended meanwhile.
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

    /// A part of the cluster, by its program's name: `etcd`, `kube-apiserver`, `kubelet` …
    ///
    /// # Errors
    /// There is none of the name.
    pub fn process(&self, name: &str) -> anyhow::Result<&Process> {
        let found = self
            .components
            .iter()
            .find(|component| component.name() == name);
        found.with_context(|| format!("no part of the cluster is called {name}"))
    }

    /// The process in whose namespaces it is: `nsenter` leads there.
    pub fn holder_pid(&self) -> u32 {
        self.sandbox.holder_pid()
    }

    /// Where it keeps all that it keeps; gone with the cluster.
    pub fn directory(&self) -> &Path {
        self.sandbox.directory()
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.pki.kubeconfig("admin")
    }

    /// Runs a program on the node: in its network and with its file systems.
    ///
    /// # Errors
    /// It cannot be started, or hangs.
    pub async fn on_node(
        &self,
        program: &Path,
        arguments: &[&str],
    ) -> anyhow::Result<ProcessOutput> {
        let (nsenter, mut args) = self.sandbox.nsenter_command(program);
        args.extend(arguments.iter().map(Into::into));
        process::run(&nsenter, &args, COMMAND_TIMEOUT).await
    }

    /// Runs kubectl as the administrator; answers what it printed.
    ///
    /// # Errors
    /// It fails; the error is its own.
    pub async fn kubectl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        // It remembers by address which kinds a cluster has, and all of these have the same one.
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
        Ok(output.stdout)
    }

    /// A client of its API, as the administrator.
    ///
    /// # Errors
    /// The kubeconfig cannot be used.
    pub async fn client(&self) -> anyhow::Result<kube::Client> {
        let file = kube::config::Kubeconfig::read_from(self.kubeconfig())?;
        let config = kube::Config::from_custom_kubeconfig(file, &Default::default()).await?;
        Ok(kube::Client::try_from(config)?)
    }

    /// Applies manifests.
    ///
    /// # Errors
    /// They are refused.
    pub async fn apply(&self, manifests: &str) -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new_in(self.directory())?;
        std::fs::write(file.path(), manifests)?;
        let path = file.path().to_string_lossy().into_owned();
        self.kubectl(&["apply", "-f", &path]).await.map(drop)
    }

    /// Brings an image to the node.
    ///
    /// # Errors
    /// The container runtime refuses it.
    pub async fn load_image(&self, archive: &Path) -> anyhow::Result<()> {
        let archive = archive.to_string_lossy();
        let arguments = [
            "-a",
            node::SOCKET,
            "-n",
            "k8s.io",
            "images",
            "import",
            &archive,
        ];
        let output = self.on_node(&self.programs.ctr, &arguments).await?;
        ensure!(
            output.code == Some(0),
            "importing {archive}: {}",
            output.stderr
        );
        Ok(())
    }
}
