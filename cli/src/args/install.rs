//! The arguments for installing, upgrading and uninstalling Maille on Kubernetes.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Values of a chart.
#[derive(Args, Clone, Debug)]
pub struct ValueArgs {
    /// Set a chart value, such as `log.level=debug`. Separate several values with commas, and write
    /// lists in braces. The chart's `values.yaml` in `charts/` documents all values.
    #[arg(long, value_name = "PATH=VALUE")]
    pub set: Vec<String>,
    /// Like --set, but always treat the value as a string.
    #[arg(long, value_name = "PATH=VALUE")]
    pub set_string: Vec<String>,
    /// Like --set, but with JSON values, such as `podLabels={"team":"shop"}`.
    #[arg(long, value_name = "PATH=JSON")]
    pub set_json: Vec<String>,
    /// A values file, or `-` for standard input. Can be repeated. Later files take precedence, and
    /// --set overrides all files.
    #[arg(short = 'f', long, value_name = "FILE")]
    pub values: Vec<PathBuf>,
}

/// Values of the control plane.
#[derive(Args, Clone, Debug)]
pub struct ControlPlaneValues {
    #[command(flatten)]
    pub given: ValueArgs,
    /// Use the high-availability values: one node per controller, more resources, and a
    /// NetworkPolicy. Upgrades keep this setting until you pass `--ha=false`.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ha: Option<bool>,
}

/// The flags that select whether the CRDs are printed.
#[derive(Args, Clone, Copy, Debug)]
pub struct CrdArgs {
    /// Print only the CRDs.
    #[arg(long, conflicts_with = "no_crds")]
    pub crds: bool,
    /// Print everything except the CRDs.
    #[arg(long)]
    pub no_crds: bool,
}

/// `maille install`
#[derive(Args, Debug)]
pub struct Install {
    #[command(flatten)]
    pub values: ControlPlaneValues,
    #[command(flatten)]
    pub part: CrdArgs,
    /// The namespace to create for the control plane. Same as --control-plane-namespace.
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
}

/// `maille install-cni`
#[derive(Args, Debug)]
pub struct InstallCni {
    #[command(flatten)]
    pub given: ValueArgs,
    /// The namespace of the DaemonSet. Use a dedicated namespace: it is created and deleted with
    /// the plugin.
    #[arg(short, long, value_name = "NAME", default_value = "maille-cni")]
    pub namespace: String,
}

/// `maille install-node`
#[derive(Args, Debug)]
pub struct InstallNode {
    #[command(flatten)]
    pub given: ValueArgs,
    /// The namespace of the DaemonSet, as in the control plane's value `node.namespace`. Use a
    /// dedicated namespace: it is created and deleted with the daemon.
    #[arg(short, long, value_name = "NAME", default_value = "maille-node")]
    pub namespace: String,
}

/// `maille upgrade`
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Upgrade {
    #[command(subcommand)]
    pub action: Option<UpgradeAction>,
    #[command(flatten)]
    pub values: ControlPlaneValues,
    #[command(flatten)]
    pub part: CrdArgs,
    /// Print the manifests even if the cluster runs a newer version than this CLI, to roll back.
    /// Add --no-crds to keep the newer CRDs, so that objects do not lose fields. Also print them if
    /// this version would not serve the mesh's feature level, or that of a connected proxy.
    #[arg(long)]
    pub force: bool,
}

/// The subcommands of `maille upgrade`.
#[derive(Subcommand, Debug)]
pub enum UpgradeAction {
    /// Raise the feature level to that of the upgraded controllers, on Kubernetes or on hosts.
    ///
    /// This enables the new version's features. The controllers then cannot be rolled back. Without
    /// this command, the upgrade is finalized after seven days, or when an object needs the new
    /// level.
    Finalize,
}

/// `maille uninstall`
#[derive(Args, Debug)]
pub struct Uninstall {
    /// Print the resources even if pods still have sidecars.
    #[arg(long)]
    pub force: bool,
    /// Include the CRDs. Deleting a CRD deletes all objects of its kind.
    #[arg(long)]
    pub crds: bool,
    /// Include the namespace. Deleting it also deletes the state that a reinstall would reuse: the
    /// controllers' volumes, and the keys that are required to restore any backup.
    #[arg(long)]
    pub purge: bool,
}
