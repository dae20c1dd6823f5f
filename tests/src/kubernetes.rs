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

use crate::process::{self, Finished, Process};
use crate::wait;

pub use applications::{caller, placed, server, server_pod};
pub use crds::Definitions;
pub use image::Image;
pub use pod_watch::{Pod, Pods};
pub use pods::{connect_from, program};
pub use product::{chart, helm};
pub use settings::NODE_ADDRESS;

use binaries::Kubernetes as Programs;
use pki::Pki;
use sandbox::Ground;

/// One call of a program. None waits longer by itself: `maille check` does for five minutes where controllers are starting.
const CALL_LIMIT: Duration = Duration::from_secs(330);
/// From the start of one part to its being ready.
const PART_LIMIT: Duration = Duration::from_secs(120);

/// Whoever reads it runs beside others that do, as many as there are threads for tests; whoever writes it runs alone.
static ROOM: RwLock<()> = RwLock::new(());

/// The cluster. Everything ends when it is dropped.
#[derive(Debug)]
pub struct Kubernetes {
    /// By name, so that a test can stop one of them.
    parts: Vec<Process>,
    ground: Ground,
    programs: Programs,
    pki: Pki,
}

impl Kubernetes {
    /// Brings a cluster up and runs a test on its node: what the test opens and starts is in the cluster's network. The images of the tests' own pods
    /// are there. No other cluster is at work meanwhile: for tests that count lost requests, or look for processes on the whole machine.
    ///
    /// # Errors
    /// A part of the cluster does not become ready, or the test fails.
    pub fn with<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _alone = ROOM.write().unwrap_or_else(PoisonError::into_inner);
        Kubernetes::until(pending(), test)
    }

    /// The same beside other clusters.
    ///
    /// # Errors
    /// As [`Kubernetes::with`].
    pub fn beside<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _room = Kubernetes::room();
        Kubernetes::until(pending(), test)
    }

    /// The same without a kubelet and all that pods need: for tests that have no pod run.
    ///
    /// # Errors
    /// As [`Kubernetes::with`].
    pub fn bare<F>(test: F) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let _room = Kubernetes::room();
        Kubernetes::run(false, pending(), test)
    }

    /// Room for a cluster that another process brings up, beside those of this one, for as long as it is held.
    pub fn room() -> RwLockReadGuard<'static, ()> {
        ROOM.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Brings a cluster up, whoever else has one, and runs a test on its node until `end` comes. That may be while it is still brought up, and is no
    /// error.
    ///
    /// # Errors
    /// As [`Kubernetes::with`], or `end` fails.
    pub fn until<F>(
        end: impl Future<Output = std::io::Result<()>> + Send,
        test: F,
    ) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        Kubernetes::run(true, end, test)
    }

    fn run<F>(
        has_pods: bool,
        end: impl Future<Output = std::io::Result<()>> + Send,
        test: F,
    ) -> anyhow::Result<()>
    where
        F: AsyncFnOnce(&mut Kubernetes) -> anyhow::Result<()> + Send,
    {
        let programs = Programs::find()?;
        let ground = Ground::make()?;
        let network = ground.network()?;
        let run = || {
            network.enter()?;
            let entered = network.try_clone()?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .enable_all()
                .on_thread_start(move || entered.enter().expect("the namespace is held open"))
                .build()?;
            let life = async {
                let mut cluster = Kubernetes::start(programs, ground, has_pods).await?;
                test(&mut cluster).await
            };
            runtime.block_on(async {
                tokio::select! {
                    // Ctrl-C ends the cluster's processes, too: it is to be noticed before their end.
                    biased;
                    ended = end => ended.map_err(anyhow::Error::from),
                    ended = life => ended,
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
        ground: Ground,
        has_pods: bool,
    ) -> anyhow::Result<Kubernetes> {
        let pki = Pki::make(&ground.directory().join("pki"))?;
        let mut cluster = Kubernetes {
            parts: Vec::new(),
            ground,
            programs,
            pki,
        };
        // The API server takes longest: the images are made and unpacked meanwhile.
        cluster.start_store()?;
        cluster.start_api_server()?;
        if has_pods {
            cluster.start_containers().await?;
        }
        cluster.start_control_plane().await?;
        match has_pods {
            true => cluster.start_node().await?,
            false => cluster.await_accounts().await?,
        }
        Ok(cluster)
    }

    /// Starts a part of it inside its namespaces.
    fn part(&mut self, name: &str, program: &Path, arguments: &[String]) -> anyhow::Result<()> {
        let (enter, mut all) = self.ground.entered(Path::new("env"));
        // All of them are Go's. Memory is there, and processors are what tests wait for: it is collected half as often.
        all.push("GOGC=200".into());
        all.push(program.into());
        all.extend(arguments.iter().map(Into::into));
        let logs = self.ground.directory().join("log");
        self.parts.push(Process::start(name, &logs, &enter, &all)?);
        Ok(())
    }

    /// Waits until a look succeeds; an error where a part has ended meanwhile.
    async fn ready(
        &mut self,
        what: &str,
        mut look: impl AsyncFnMut(&Kubernetes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let waited = wait::until(what, PART_LIMIT, async || look(self).await).await;
        for part in &mut self.parts {
            part.alive()?;
        }
        let tails = || self.parts.iter().map(Process::tail).collect::<Vec<_>>();
        waited.with_context(|| tails().join("\n"))
    }

    /// A part of the cluster, by its program's name: `etcd`, `kube-apiserver`, `kubelet` …
    ///
    /// # Errors
    /// There is none of the name.
    pub fn process(&self, name: &str) -> anyhow::Result<&Process> {
        let found = self.parts.iter().find(|part| part.name() == name);
        found.with_context(|| format!("no part of the cluster is called {name}"))
    }

    /// The process in whose namespaces it is: `nsenter` leads there.
    pub fn holder(&self) -> u32 {
        self.ground.holder()
    }

    /// Where it keeps all that it keeps; gone with the cluster.
    pub fn directory(&self) -> &Path {
        self.ground.directory()
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.pki.kubeconfig("admin")
    }

    /// Runs a program on the node: in its network and with its file systems.
    ///
    /// # Errors
    /// It cannot be started, or hangs.
    pub async fn on_node(&self, program: &Path, arguments: &[&str]) -> anyhow::Result<Finished> {
        let (enter, mut all) = self.ground.entered(program);
        all.extend(arguments.iter().map(Into::into));
        process::run(&enter, &all, CALL_LIMIT).await
    }

    /// Runs kubectl as the administrator; answers what it printed.
    ///
    /// # Errors
    /// It fails; the error is its own.
    pub async fn kubectl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        // It remembers by address which kinds a cluster has, and all of these have the same one.
        let memory = self.directory().join("kubectl");
        let memory = format!("--cache-dir={}", memory.display());
        let mut all = vec![kubeconfig.as_str(), &memory];
        all.extend(arguments);
        let done = self.on_node(&self.programs.kubectl, &all).await?;
        ensure!(
            done.code == Some(0),
            "kubectl {}: {}",
            arguments.join(" "),
            done.err
        );
        Ok(done.out)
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
    pub async fn load(&self, archive: &Path) -> anyhow::Result<()> {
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
        let done = self.on_node(&self.programs.ctr, &arguments).await?;
        ensure!(done.code == Some(0), "importing {archive}: {}", done.err);
        Ok(())
    }
}
