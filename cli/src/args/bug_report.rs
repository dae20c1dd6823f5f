//! The arguments of `maille bug-report`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cli_core::args::duration;

const DEFAULT_ADDRESS: &str = "127.0.0.1:4790";

/// `maille bug-report`
#[derive(Args, Debug)]
pub struct BugReport {
    /// The archive to create. It must not exist [default: maille-bug-report-TIME.tar.gz]
    pub file: Option<PathBuf>,
    /// Collect the objects and proxies of only this namespace, and the control plane.
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Stop collecting after this long, and write the archive.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::positive)]
    pub time_limit: Duration,
    /// On Kubernetes, collect the logs and proxy state of at most this many meshed pods. Unready
    /// and restarted pods come first.
    #[arg(long, value_name = "COUNT", default_value = "50")]
    pub max_pods: usize,
    /// On a host, the admin address of a sidecar, gateway or agent. Repeat for several.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_ADDRESS)]
    pub address: Vec<String>,
    /// On a host, the admin address of an Envoy, such as 127.0.0.1:4792.
    #[arg(long, value_name = "HOST:PORT")]
    pub envoy_admin: Option<String>,
    /// On a host, the directory with controller.yaml, proxy.yaml or gateway.yaml.
    #[arg(long, value_name = "DIR", default_value = "/etc/maille")]
    pub config_dir: PathBuf,
}

impl BugReport {
    /// Returns whether this host is part of the mesh, even if the controllers run on Kubernetes.
    pub(crate) fn concerns_host(&self) -> bool {
        self.config_dir.exists() || self.address != [DEFAULT_ADDRESS] || self.envoy_admin.is_some()
    }
}
