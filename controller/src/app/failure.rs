//! Everything that ends the process, with its exit code in one place.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::admission::{InjectFileError, SettingError};
use crate::config::ConfigError;
use crate::identity::TrustBootstrapError;
use crate::peer_ca::{InitError, SecretsError};
use crate::supervise::CriticalTaskExit;
use xds_api::join_token::JoinTokenError;

/// What `--help` says about exit codes.
pub const EXIT_CODES: &str = "Exit codes:
  0  success, or stopped by a signal
  1  runtime failure
  2  invalid command line or configuration
  3  refused, and nothing was changed: something already exists, belongs to another cluster, is in use or is corrupt
  4  a critical component failed";

/// Why the process ends.
#[derive(Debug, thiserror::Error)]
pub enum AppError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The man pages cannot be written.
    #[error("cannot write the man pages")]
    ManPages(#[source] io::Error),
    /// The log cannot be set up.
    #[error("cannot set up logging")]
    Log(#[from] crate::telemetry::LogError),
    /// The secrets cannot be used.
    #[error("cannot use the secrets")]
    Secrets(#[from] SecretsError),
    /// The secrets could not be fetched with the join token.
    #[error("cannot fetch the secrets with the join token")]
    FetchSecrets(#[from] TrustBootstrapError),
    /// The join token is none.
    #[error("cannot use the join token in {path}")]
    Token {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: JoinTokenError,
    },
    /// Kubernetes cannot be called.
    #[error("cannot watch Kubernetes")]
    Kubernetes(#[from] crate::k8s::K8sClientError),
    /// Kubernetes keeps no secrets.
    #[error("cannot set up the secrets in Kubernetes")]
    KubernetesSecrets(#[from] crate::k8s::EnsureSecretsError),
    /// `init` refused.
    #[error(transparent)]
    Init(#[from] InitError),
    /// What pods are to get cannot be had.
    #[error("the `injection` section of the configuration is invalid:\n{}", indented_lines(.0))]
    Injection(Vec<SettingError>),
    /// Workloads cannot be injected, or their text cannot be read.
    #[error(transparent)]
    File(#[from] InjectFileError),
    /// Configuration and secrets name different meshes.
    #[error(
        "the configuration's trustDomain is {configured}, but the secrets in {secrets} were \
         created for {actual}; correct trustDomain, or use the matching secrets"
    )]
    TrustDomain {
        /// In the configuration.
        configured: String,
        /// In the secrets.
        actual: String,
        /// Where those are.
        secrets: PathBuf,
    },
    /// A port cannot be had.
    #[error("cannot listen on {address} ({name}); {remedy}")]
    Port {
        /// The field that says so.
        name: &'static str,
        /// Where.
        address: SocketAddr,
        /// What to do.
        remedy: &'static str,
        /// Why not.
        source: io::Error,
    },
    /// A file cannot be read.
    #[error("cannot read {path}; {remedy}")]
    Read {
        /// Which.
        path: PathBuf,
        /// What to do.
        remedy: &'static str,
        /// Why not.
        source: io::Error,
    },
    /// A part could not start.
    #[error("cannot start {part}")]
    Start {
        /// Which part.
        part: &'static str,
        /// Why not.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// What is on the disk cannot be used, or belongs to somebody else.
    #[error("cannot {action}")]
    Refused {
        /// The attempted action, as a verb phrase.
        action: &'static str,
        /// Why.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A vital task ended.
    #[error(transparent)]
    Vital(#[from] CriticalTaskExit),
    /// Signals cannot be received.
    #[error("cannot install signal handlers")]
    Signals(#[source] io::Error),
    /// The runtime cannot be made.
    #[error("cannot start the runtime threads")]
    Runtime(#[source] io::Error),
    /// Standard output is closed.
    #[error("cannot write to standard output")]
    Output(#[source] io::Error),
}

fn indented_lines(problems: &[SettingError]) -> String {
    let lines: Vec<String> = problems
        .iter()
        .map(|problem| format!("  {problem}"))
        .collect();
    lines.join("\n")
}

impl AppError {
    /// The exit code, as `EXIT_CODES` says.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Log(crate::telemetry::LogError::Thread(_)) => 1,
            Self::Config(_)
            | Self::Log(_)
            | Self::TrustDomain { .. }
            | Self::Injection(_)
            | Self::File(_) => 2,
            Self::Secrets(_)
            | Self::FetchSecrets(_)
            | Self::Token { .. }
            | Self::Kubernetes(_)
            | Self::KubernetesSecrets(_)
            | Self::Init(_)
            | Self::Port { .. }
            | Self::Refused { .. }
            | Self::Read { .. } => 3,
            Self::Vital(_) => 4,
            Self::ManPages(_) => 1,
            Self::Start { .. } | Self::Signals(_) | Self::Runtime(_) | Self::Output(_) => 1,
        })
    }
}
