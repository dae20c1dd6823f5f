//! A controller's configuration file: one typed value; every mistake is reported at once; the resolved value can be printed.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::telemetry::LogFormat;

mod admission;
mod naming;
mod reader;
mod resolve;

pub use admission::{InjectionConfig, PullPolicy, WebhookConfig};
pub use naming::split_ordinal;
pub use resolve::resolve;

/// Ports as DESIGN's table has them.
pub mod ports {
    /// xDS, identity and registration.
    pub const XDS: u16 = 4700;
    /// Between controllers.
    pub const PEERS: u16 = 4701;
    /// The admin API.
    pub const ADMIN: u16 = 4702;
    /// Health and metrics.
    pub const HEALTH: u16 = 4704;
    /// What the API server asks when a pod is made.
    pub const WEBHOOK: u16 = 8443;
}

/// A checked configuration with every default filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// This controller's name, unique in the cluster.
    pub name: String,
    /// Where log, database and snapshots live. Belongs to one controller of one cluster.
    pub data_dir: PathBuf,
    /// The directory made by `maille-controller init`.
    pub secrets: PathBuf,
    /// The mesh's SPIFFE trust domain.
    pub trust_domain: String,
    /// Where to listen, `ip:port`.
    pub listen: ListenAddresses,
    /// Where others reach this controller, `host:port`.
    pub advertise: AdvertiseAddresses,
    /// The root-only socket for recovery.
    pub admin_socket: PathBuf,
    /// `host:port` of the controllers' peer ports, this one's may be among them.
    pub peers: Vec<String>,
    /// How many controllers found the cluster together. 0: this one joins an existing cluster by its token.
    pub bootstrap_expect: u32,
    /// Whether `peers` says who the members are: so it is where they are numbered, and nobody wrote them.
    pub peers_are_members: bool,
    /// Where the token of a joining controller stands.
    pub join_token_file: Option<PathBuf>,
    /// Entries between two snapshots.
    pub snapshot_every: u64,
    /// Entries kept in the log behind the snapshot, for followers that lag.
    pub keep_log: u64,
    /// New connections a second at the xDS port, on the long run: their handshakes must not cost an election.
    pub accept_per_second: u32,
    /// New connections there that may come at once after a quiet time.
    pub accept_burst: u32,
    /// Streams above the controllers' mean that stay where they are.
    pub move_streams_above: u32,
    /// How often clients are asked what they counted of their calls, seconds.
    pub load_report_seconds: u64,
    /// How long a workload's certificate lives, seconds.
    pub leaf_lifetime_seconds: u64,
    /// How long after its end a workload's certificate is still renewed, seconds.
    pub renew_expired_for_seconds: u64,
    /// How long after its end a workload's certificate stays in the issuance log, seconds.
    pub keep_issuance_seconds: u64,
    /// A root brought along instead of one made at bootstrap.
    pub root: Option<RootFiles>,
    /// The Kubernetes that this cluster of controllers watches; none: there is none.
    pub kubernetes: Option<KubernetesConfig>,
    /// Where that API server asks what is to become of a pod; none: it does not.
    pub webhook: Option<WebhookConfig>,
    /// What pods get; there wherever `webhook` is.
    pub injection: Option<InjectionConfig>,
    /// The log.
    pub log: LogConfig,
}

/// How the API server is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KubernetesConfig {
    /// By whom; none: by the service account of the pod in which this controller runs.
    pub kubeconfig: Option<PathBuf>,
}

/// Where to listen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListenAddresses {
    /// xDS, identity and registration.
    pub xds: std::net::SocketAddr,
    /// Other controllers.
    pub peers: std::net::SocketAddr,
    /// The admin API.
    pub admin: std::net::SocketAddr,
    /// Health and metrics.
    pub health: std::net::SocketAddr,
}

/// Where others reach this controller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdvertiseAddresses {
    /// xDS, identity and registration.
    pub xds: String,
    /// Other controllers.
    pub peers: String,
    /// The admin API.
    pub admin: String,
}

/// A root certificate and its key, as PEM files. Only read while the cluster has no root yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RootFiles {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its key, PKCS#8, P-256.
    pub key: PathBuf,
}

/// The log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogConfig {
    /// A level, or directives such as `info,maille_controller::raft=debug`.
    pub level: String,
    /// Text or JSON.
    #[serde(serialize_with = "format_name")]
    pub format: LogFormat,
}

fn format_name<S: serde::Serializer>(format: &LogFormat, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(match format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    })
}

/// One thing that is wrong with a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// The field, for example `listen.xds`; empty for the file as a whole.
    pub field: String,
    /// From 1; 0 where it has no position.
    pub line: u64,
    /// What is wrong and what to do.
    pub message: String,
}

impl std::fmt::Display for FieldError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)
    }
}

/// The configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}; pass its path with --config")]
    Read {
        /// Where it was looked for.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// What the file says is wrong.
    #[error(
        "the configuration {path} has {}:\n{}",
        error_count(errors),
        lines(errors)
    )]
    Invalid {
        /// The file.
        path: PathBuf,
        /// All of them.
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
    errors
        .iter()
        .map(|error| format!("  {error}"))
        .collect::<Vec<_>>()
        .join("\n")
}

impl Config {
    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = xds_api::yaml::read_file(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        resolve(&text).map_err(|errors| ConfigError::Invalid {
            path: path.to_owned(),
            errors,
        })
    }

    /// Whether this controller runs in a pod of the Kubernetes that it watches.
    pub fn is_pod(&self) -> bool {
        let kubernetes = self.kubernetes.as_ref();
        kubernetes.is_some_and(|settings| settings.kubeconfig.is_none())
    }

    /// The resolved value as YAML, as `check-config` prints it. Holds no secret: tokens stand in files.
    pub fn to_yaml(&self) -> String {
        serde_saphyr::to_string(self)
            .expect("a value of strings and numbers always has a YAML form")
    }
}

#[cfg(test)]
mod tests;
