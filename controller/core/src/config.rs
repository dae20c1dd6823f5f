//! The controller's configuration file: one typed, printable value. All validation errors are
//! reported at once.

use std::path::{Path, PathBuf};

use maille_process::config::FieldError;
use maille_process::logging::LogFormat;
use serde::Serialize;

mod admission;
mod bundle_endpoint;
mod subject;
mod external_ca;
mod gateways;
mod naming;
mod reader;
mod resolve;

pub(crate) use admission::WebhookConfig;
pub use admission::{InjectionConfig, NodeDaemonConfig, PullPolicy};
pub(crate) use bundle_endpoint::{BundleEndpointConfig, ServerCertificateFiles};
pub use external_ca::{CertManagerConfig, ExternalCaConfig, SignerConfig};
pub(crate) use external_ca::{VaultConfig, VaultLogin};
pub use gateways::GatewaysConfig;
pub(crate) use naming::parse_trust_domain;
pub use naming::split_ordinal;
pub(crate) use resolve::resolve;
pub use subject::RequestSubject;

/// A validated configuration with all defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// This controller's name, unique in the cluster.
    pub name: String,
    /// Directory of the Raft log, database and snapshots. Belongs to one controller of one cluster.
    pub data_dir: PathBuf,
    /// The directory that `maille-controller init` creates.
    pub secrets: PathBuf,
    /// The mesh's SPIFFE trust domain.
    pub trust_domain: String,
    /// Listen addresses, as `ip:port`.
    pub listen: ListenAddresses,
    /// Advertised addresses, as `host:port`.
    pub advertise: AdvertiseAddresses,
    /// The root-only Unix socket for recovery.
    pub admin_socket: PathBuf,
    /// The controllers' peer addresses, as `host:port`. May include this controller.
    pub peers: Vec<String>,
    /// Number of controllers that bootstrap the cluster. With 0, this controller joins an existing
    /// cluster with its join token.
    pub bootstrap_expect: u32,
    /// Whether `peers` defines the Raft membership. True if `peers` was not configured but derived
    /// from a numbered controller name.
    pub peers_are_members: bool,
    /// File that holds the join token of a joining controller.
    pub join_token_file: Option<PathBuf>,
    /// Log entries between two snapshots.
    pub snapshot_every: u64,
    /// Log entries retained before the snapshot, for lagging followers.
    pub keep_log: u64,
    /// The factor on Raft's heartbeat interval and election timeouts.
    pub raft_multiplier: u32,
    /// Sustained rate limit for new xDS connections, so that handshakes cannot cause an election.
    pub accept_per_second: u32,
    /// Burst size of that rate limit.
    pub accept_burst: u32,
    /// Streams above the mean of all controllers that are tolerated without rebalancing.
    pub move_streams_above: u32,
    /// Interval of the clients' load reports (LRS).
    pub load_report_seconds: u64,
    /// Lifetime of a workload certificate.
    pub leaf_lifetime_seconds: u64,
    /// Grace period in which an expired workload certificate can still be renewed.
    pub renew_expired_for_seconds: u64,
    /// How long an expired workload certificate stays in the issuance log.
    pub keep_issuance_seconds: u64,
    /// The age at which the last backup is reported as overdue.
    pub backup_max_age_seconds: u64,
    /// A user-supplied root CA, used instead of one generated at bootstrap.
    pub root: Option<RootFiles>,
    /// The CA that signs the mesh's roots automatically.
    #[serde(rename = "externalCA", skip_serializing_if = "Option::is_none")]
    pub external_ca: Option<ExternalCaConfig>,
    /// The SPIFFE bundle endpoint, if enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bundle_endpoint: Option<BundleEndpointConfig>,
    /// The Kubernetes cluster that the controllers watch, if any.
    pub kubernetes: Option<KubernetesConfig>,
    /// The admission webhook, if enabled.
    pub webhook: Option<WebhookConfig>,
    /// Sidecar injection settings. Always set if `webhook` is.
    pub injection: Option<InjectionConfig>,
    /// Logging settings.
    pub log: LogConfig,
}

/// Access to the Kubernetes API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KubernetesConfig {
    /// The kubeconfig file. `None` uses the service account of this controller's pod.
    pub kubeconfig: Option<PathBuf>,
    /// The namespaces whose routes may be meant for another mesh. They come from the environment.
    #[serde(skip)]
    pub excluded_namespaces: Vec<String>,
    /// The settings of ingress gateways, if they are enabled. `injection` is then set too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateways: Option<GatewaysConfig>,
}

/// Listen addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListenAddresses {
    /// xDS, identity and registration.
    pub xds: std::net::SocketAddr,
    /// Raft traffic between controllers.
    pub peers: std::net::SocketAddr,
    /// The admin API.
    pub admin: std::net::SocketAddr,
    /// Health and metrics.
    pub health: std::net::SocketAddr,
}

impl ListenAddresses {
    /// Returns each address with the name of its field.
    fn named(&self) -> [(&'static str, std::net::SocketAddr); 4] {
        [
            ("xds", self.xds),
            ("peers", self.peers),
            ("admin", self.admin),
            ("health", self.health),
        ]
    }
}

/// Addresses at which clients and peers reach this controller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdvertiseAddresses {
    /// xDS, identity and registration.
    pub xds: String,
    /// Raft traffic between controllers.
    pub peers: String,
    /// The admin API.
    pub admin: String,
}

/// PEM files of a root certificate and its key. Read only while the cluster has no root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RootFiles {
    /// The root certificate.
    pub certificate: PathBuf,
    /// The private key: PKCS#8, P-256.
    pub key: PathBuf,
}

/// Logging settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogConfig {
    /// A level, or directives such as `info,maille_controller_raft=debug`.
    pub level: String,
    /// Text or JSON.
    pub format: LogFormat,
}

/// An error from loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}; pass its path with --config")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file failed validation.
    #[error(
        "the configuration {path} has {}:\n{}",
        error_count(errors),
        lines(errors)
    )]
    Invalid {
        path: PathBuf,
        errors: Vec<FieldError>,
    },
}

fn error_count(errors: &[FieldError]) -> String {
    match errors.len() {
        1 => "1 error".to_owned(),
        count => format!("{count} errors"),
    }
}

fn lines(errors: &[FieldError]) -> String {
    let lines: Vec<_> = errors.iter().map(|error| format!("  {error}")).collect();
    lines.join("\n")
}

impl Config {
    /// Reads and validates a configuration file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        reader::load(path, resolve)
    }

    /// Whether this controller runs in a pod of the cluster that it watches.
    pub fn is_pod(&self) -> bool {
        let kubernetes = self.kubernetes.as_ref();
        kubernetes.is_some_and(|settings| settings.kubeconfig.is_none())
    }

    /// Returns the settings of ingress gateways on Kubernetes, if they are enabled.
    pub fn gateways(&self) -> Option<&GatewaysConfig> {
        self.kubernetes.as_ref()?.gateways.as_ref()
    }

    /// Formats the resolved configuration for `check-config`. Contains no secrets: tokens are in
    /// files.
    pub fn to_yaml(&self) -> String {
        serde_saphyr::to_string(self).expect("strings and numbers always serialize to YAML")
    }
}

#[cfg(test)]
mod tests;
