//! Finds the Kubernetes binaries: in `KUBEBUILDER_ASSETS`, else those that `tests/peers/fetch` has
//! built, else the prebuilt ones that it has installed.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The paths of all binaries of a cluster.
#[derive(Debug)]
pub(super) struct KubeBinaries {
    pub(super) etcd: PathBuf,
    pub(super) apiserver: PathBuf,
    pub(super) controller_manager: PathBuf,
    pub(super) scheduler: PathBuf,
    pub(super) kubelet: PathBuf,
    pub(super) proxy: PathBuf,
    pub(super) kubectl: PathBuf,
    pub(super) coredns: PathBuf,
    pub(super) containerd: PathBuf,
    pub(super) ctr: PathBuf,
    pub(super) busybox: PathBuf,
}

impl KubeBinaries {
    pub(super) fn find() -> anyhow::Result<KubeBinaries> {
        Ok(KubeBinaries {
            etcd: find_fetched("etcd")?,
            apiserver: find_fetched("kube-apiserver")?,
            controller_manager: find_fetched("kube-controller-manager")?,
            scheduler: find_fetched("kube-scheduler")?,
            kubelet: find_fetched("kubelet")?,
            proxy: find_fetched("kube-proxy")?,
            kubectl: find_fetched("kubectl")?,
            coredns: find_fetched("coredns")?,
            containerd: find_installed("containerd")?,
            ctr: find_installed("ctr")?,
            busybox: find_installed("busybox")?,
        })
    }
}

fn find_fetched(name: &str) -> anyhow::Result<PathBuf> {
    let peers = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/peers");
    let assets = std::env::var_os("KUBEBUILDER_ASSETS").map(PathBuf::from);
    // The Kubernetes built from source runs with the CoreDNS built from source.
    let built = peers.join("kubernetes");
    let kubernetes = if built.is_dir() {
        built
    } else {
        peers.join("kubernetes-prebuilt/bin")
    };
    let dirs = assets.into_iter().chain([kubernetes, peers]);
    let mut found = dirs.map(|dir| dir.join(name));
    let found = found.find(|path| path.is_file());
    let found = found.with_context(|| {
        format!("{name} was not found; run tests/peers/fetch kubernetes etcd coredns")
    })?;
    found
        .canonicalize()
        .context("cannot resolve the binary's path")
}

fn find_installed(name: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let mut found = dirs.map(|dir| dir.join(name));
    match found.find(|path| path.is_file()) {
        Some(found) => Ok(found),
        None => bail!("{name} is not installed: run tests/setup system"),
    }
}
