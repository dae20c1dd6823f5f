//! The product on the node: its images, of the binaries that all tests run, and its charts, by Helm.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{COMMAND_TIMEOUT, Image, Kubernetes};
use crate::binaries::{Binaries, repository};
use crate::process::{self, ProcessOutput};

/// What stands before and behind the images' names.
const REGISTRY: &str = "localhost";
const TAG: &str = "dev";

impl Kubernetes {
    /// Brings `localhost/maille-controller:dev`, `localhost/maille-proxy:dev` and `localhost/maille-init:dev` to the node.
    ///
    /// # Errors
    /// An image cannot be made, or the container runtime refuses it.
    pub async fn load_product(&self) -> anyhow::Result<()> {
        static ARCHIVES: OnceCell<Vec<PathBuf>> = OnceCell::const_new();
        let archives = ARCHIVES.get_or_try_init(build_product_images).await?.iter();
        let loading = archives.map(|archive| self.load_image(archive));
        try_join_all(loading).await.map(drop)
    }

    /// Brings `localhost/envoy:dev` to the node.
    ///
    /// # Errors
    /// The image cannot be made, or the container runtime refuses it.
    pub async fn load_envoy(&self) -> anyhow::Result<()> {
        static ARCHIVES: OnceCell<PathBuf> = OnceCell::const_new();
        self.load_image(ARCHIVES.get_or_try_init(build_envoy_image).await?)
            .await
    }

    /// Runs the command line on the node, as an administrator with a kubeconfig would; answers what it printed.
    ///
    /// # Errors
    /// It fails; the error has all that it said.
    pub async fn maille(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        let mut args = vec![kubeconfig.as_str()];
        args.extend(arguments);
        let output = self.on_node(&Binaries::get().cli(), &args).await?;
        let command_line = arguments.join(" ");
        ensure!(
            output.code == Some(0),
            "maille {command_line}:\n{}{}",
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Runs the same program as somebody who types `kubectl maille`, and is an administrator of another mesh, too.
    ///
    /// # Errors
    /// As [`Kubernetes::maille`], or kubectl does not find it.
    pub async fn kubectl_maille(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let home = tempfile::tempdir_in(self.directory())?;
        std::fs::create_dir_all(home.path().join(".config/maille"))?;
        symlink(Binaries::get().cli(), home.path().join("kubectl-maille"))?;
        let [home, path] = ["HOME", "PATH"].map(|name| format!("{name}={}", home.path().display()));
        let kubeconfig = format!("KUBECONFIG={}", self.kubeconfig().display());
        let kubectl = self.programs.kubectl.to_string_lossy();
        let mut args = vec![home.as_str(), &path, &kubeconfig, &kubectl, "maille"];
        args.extend(arguments);
        let output = self.on_node(Path::new("env"), &args).await?;
        let command_line = arguments.join(" ");
        ensure!(
            output.code == Some(0),
            "kubectl maille {command_line}: {}",
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Puts the plugin that redirects into the node's network, or takes it out of there: `remove`.
    ///
    /// # Errors
    /// The node is not so within two minutes.
    pub async fn install_cni(&self, remove: bool) -> anyhow::Result<()> {
        let dir = self.directory().join("configuration");
        let dir = dir.display();
        let set = format!(
            "--set=image.tag=dev,image.pullPolicy=Never,binDir={dir}/plugins,confDir={dir}/cni,remove={remove}"
        );
        let manifests = self.maille(&["install-cni", &set]).await?;
        self.apply(&manifests).await?;
        self.await_rollout("maille-cni", "daemonset/maille-cni")
            .await
    }

    /// Has Helm do something with this cluster: `tests/peers/helm/helm.py` says what there is.
    ///
    /// # Errors
    /// Helm refuses; the error is its own.
    pub async fn helm(&self, action: &str, arguments: Value) -> anyhow::Result<Value> {
        let (python, args) = helm_command(&self.kubeconfig(), action, &arguments)?;
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        helm_result(action, self.on_node(&python, &args).await?)
    }
}

/// Makes the product's archives, of binaries without what only a debugger reads: it is more than half of them, and every cluster has a copy.
async fn build_product_images() -> anyhow::Result<Vec<PathBuf>> {
    let binaries = binaries_dir()?;
    let work = tempfile::tempdir_in(&binaries)?;
    for name in ["maille", "maille-controller", "maille-proxy", "maille-init"] {
        let (original, stripped) = (binaries.join(name), work.path().join(name));
        let arguments = [
            Path::new("--strip-debug"),
            Path::new("-o"),
            &stripped,
            &original,
        ];
        let output = process::run(Path::new("strip"), &arguments, COMMAND_TIMEOUT).await?;
        ensure!(
            output.code == Some(0),
            "stripping {name}: {}",
            output.stderr
        );
    }
    let archives = work.path().join("images");
    let (registry, tag) = (Path::new(REGISTRY), Path::new(TAG));
    let arguments = [work.path(), &archives, registry, tag];
    let script = repository("cli/packaging/images");
    let output = process::run(&script, &arguments, COMMAND_TIMEOUT).await?;
    ensure!(output.code == Some(0), "making images: {}", output.stderr);
    output
        .stdout
        .lines()
        .map(|one| cache_archive(Path::new(one)))
        .collect()
}

/// Makes Envoy's.
async fn build_envoy_image() -> anyhow::Result<PathBuf> {
    let work = tempfile::tempdir_in(binaries_dir()?)?;
    let image = Image::new("localhost/envoy:dev", &["/usr/bin/envoy"]);
    let image = image.program(&Binaries::get().envoy(), "usr/bin/envoy")?;
    cache_archive(&image.archive(work.path())?)
}

/// Puts an archive where it is there for every cluster of this process. Another process may read the one of before: that one keeps its file.
fn cache_archive(archive: &Path) -> anyhow::Result<PathBuf> {
    let directory = binaries_dir()?.join("images");
    std::fs::create_dir_all(&directory)?;
    let cached = directory.join(archive.file_name().context("an archive has a name")?);
    std::fs::rename(archive, &cached)?;
    Ok(cached)
}

/// Where cargo has put the product's binaries.
fn binaries_dir() -> anyhow::Result<PathBuf> {
    let controller = Binaries::get().controller();
    let directory = controller.parent().context("a binary is in a directory")?;
    Ok(directory.to_owned())
}

/// Has Helm do something that needs no cluster: `lint` or `render`.
///
/// # Errors
/// Helm refuses; the error is its own.
pub async fn helm(action: &str, arguments: Value) -> anyhow::Result<Value> {
    let (python, args) = helm_command(Path::new("-"), action, &arguments)?;
    helm_result(action, process::run(&python, &args, COMMAND_TIMEOUT).await?)
}

/// The program, and what it is told.
fn helm_command(
    kubeconfig: &Path,
    action: &str,
    arguments: &Value,
) -> anyhow::Result<(PathBuf, [String; 4])> {
    let python = repository("target/peers/helm-venv/bin/python");
    let missing = || {
        format!(
            "{} is not there; run tests/peers/fetch helm",
            python.display()
        )
    };
    ensure!(python.exists(), missing());
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let script = text(&repository("tests/peers/helm/helm.py"));
    let args = [
        script,
        text(kubeconfig),
        action.to_owned(),
        arguments.to_string(),
    ];
    Ok((python, args))
}

fn helm_result(action: &str, output: ProcessOutput) -> anyhow::Result<Value> {
    ensure!(output.code == Some(0), "{}", output.stderr.trim());
    serde_json::from_str(&output.stdout)
        .with_context(|| format!("helm {action}: {}", output.stdout))
}

/// A chart of the repository.
pub fn chart(name: &str) -> PathBuf {
    repository("charts").join(name)
}
