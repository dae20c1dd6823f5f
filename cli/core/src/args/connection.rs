//! The flags that select a mesh.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::duration;

/// The flags for connecting to the controllers.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Controller connection")]
pub struct ControllerArgs {
    /// Admin directory with client.crt, client.key, ca.crt and endpoints, as written by
    /// `maille-controller init` [env: MAILLE_ADMIN] [default: ~/.config/maille]
    #[arg(long, global = true, value_name = "DIR")]
    pub admin: Option<PathBuf>,
    /// Connect to a controller's local admin socket instead of over the network. Requires root.
    /// Repeat to try several sockets [env: MAILLE_SOCKET, comma-separated]
    #[arg(long, value_delimiter = ',', global = true, value_name = "PATH")]
    pub socket: Vec<PathBuf>,
    /// Connect to this admin endpoint (host:port) instead of those in the admin directory. On
    /// Kubernetes, the name of a controller pod. Repeat to try several endpoints.
    #[arg(long, global = true, value_name = "HOST:PORT|POD")]
    pub endpoint: Vec<String>,
    /// How long to retry, such as 1.5s or 1m30s. Every controller is tried. A retried write is
    /// applied only once [default: 15s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration::or_seconds)]
    pub timeout: Option<Duration>,
}

impl ControllerArgs {
    /// Falls back to the environment if no flag is set. Only this function reads these variables.
    #[must_use]
    pub fn with_environment(mut self) -> ControllerArgs {
        let has_flags = self.admin.is_some() || !self.socket.is_empty();
        if has_flags {
            return self;
        }
        self.admin = std::env::var_os("MAILLE_ADMIN").map(PathBuf::from);
        if let Some(sockets) = std::env::var_os("MAILLE_SOCKET") {
            self.socket = sockets
                .to_string_lossy()
                .split(',')
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
                .collect();
        }
        self
    }
}

/// The flags for connecting through Kubernetes. The kubeconfig is used if one of them selects it,
/// or if there is no other way to reach the controllers.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Kubernetes connection")]
pub struct KubernetesArgs {
    /// The kubeconfig context to use instead of the current one. Connects to the controllers
    /// through that cluster.
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// The kubeconfig file. Connects to the controllers through its cluster, whose RBAC roles
    /// determine your permissions [env: KUBECONFIG] [default: ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace of the control plane.
    #[arg(
        long,
        default_value = "maille-system",
        global = true,
        value_name = "NAME"
    )]
    pub control_plane_namespace: String,
    /// Whether the cluster is meant without being named: kubectl has started this program, or its
    /// pods are asked about.
    #[arg(skip)]
    pub is_requested: bool,
}

impl KubernetesArgs {
    /// Returns whether the user has selected a Kubernetes cluster.
    #[must_use]
    pub fn is_explicit(&self) -> bool {
        self.is_requested || self.context.is_some() || self.kubeconfig.is_some()
    }
}
