//! Fatal errors and their exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use controller_admission::{InjectFileError, SettingError};
use controller_core::config::ConfigError;
use controller_core::identity::TrustBootstrapError;
use controller_core::security::peer_ca::{InitError, SecretsError};
use controller_core::util::supervise::CriticalTaskExit;
use maille_process::logging::LogError;
use xds_api::join_token::JoinTokenError;

pub(in crate::app) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The exit code section of `--help`.
pub const EXIT_CODES: &str = "Exit codes:
  0  success, or stopped by a signal
  1  runtime failure
  2  invalid command line or configuration
  3  refused, and nothing was changed: something already exists, belongs to another cluster, is in use or is corrupt
  4  a critical component failed";

/// The reason why the process exits with an error.
#[derive(Debug, thiserror::Error)]
pub enum AppError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot write the man pages")]
    ManPages(#[source] io::Error),
    #[error("cannot set up logging")]
    Log(#[from] LogError),
    #[error("cannot use the secrets")]
    Secrets(#[from] SecretsError),
    #[error("cannot fetch the secrets with the join token")]
    FetchSecrets(#[from] TrustBootstrapError),
    /// The join token is invalid.
    #[error("cannot use the join token in {path}")]
    Token {
        path: PathBuf,
        source: JoinTokenError,
    },
    /// The Kubernetes API cannot be reached.
    #[error("cannot watch Kubernetes")]
    Kubernetes(#[from] controller_k8s::K8sClientError),
    #[error("cannot set up the secrets in Kubernetes")]
    KubernetesSecrets(#[from] controller_k8s::EnsureSecretsError),
    #[error(transparent)]
    BundleCertificate(#[from] controller_core::identity::bundle_endpoint::CertificateFileError),
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("the `injection` section of the configuration is invalid:\n{}", indented_lines(.0))]
    Injection(Vec<SettingError>),
    /// Workload manifests cannot be parsed or injected.
    #[error(transparent)]
    File(#[from] InjectFileError),
    /// The configuration and the secrets have different trust domains.
    #[error(
        "the configuration's trustDomain is {configured}, but the secrets in {secrets} were \
         created for {actual}; set trustDomain to that name, also after `maille ca \
         change-trust-domain`, or use the matching secrets"
    )]
    TrustDomain {
        configured: String,
        /// The trust domain of the secrets.
        actual: String,
        secrets: PathBuf,
    },
    #[error("cannot listen on {address} ({name}); {remedy}")]
    Port {
        /// The configuration field of the address.
        name: &'static str,
        address: SocketAddr,
        remedy: &'static str,
        source: io::Error,
    },
    #[error("cannot read {path}; {remedy}")]
    Read {
        path: PathBuf,
        remedy: &'static str,
        source: io::Error,
    },
    #[error("cannot start {part}")]
    Start {
        part: &'static str,
        source: BoxError,
    },
    /// The data on disk is unusable, or has another owner.
    #[error("cannot {action}")]
    Refused {
        /// The attempted action, as a verb phrase.
        action: &'static str,
        source: BoxError,
    },
    /// A vital task exited.
    #[error(transparent)]
    Vital(#[from] CriticalTaskExit),
    /// Signals cannot be received.
    #[error("cannot install signal handlers")]
    Signals(#[source] io::Error),
    #[error("cannot start the runtime threads")]
    Runtime(#[source] io::Error),
    /// Standard output is closed.
    #[error("cannot write to standard output")]
    Output(#[source] io::Error),
}

fn indented_lines(problems: &[SettingError]) -> String {
    let lines = problems.iter().map(|problem| format!("  {problem}"));
    lines.collect::<Vec<_>>().join("\n")
}

impl AppError {
    /// Creates an [`AppError::Refused`].
    pub(in crate::app) fn refused(action: &'static str, source: impl Into<BoxError>) -> Self {
        let source = source.into();
        Self::Refused { action, source }
    }

    /// Returns the exit code, as documented in `EXIT_CODES`.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Log(LogError::Thread(_)) => 1,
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
            | Self::BundleCertificate(_)
            | Self::Port { .. }
            | Self::Refused { .. }
            | Self::Read { .. } => 3,
            Self::Vital(_) => 4,
            Self::ManPages(_) => 1,
            Self::Start { .. } | Self::Signals(_) | Self::Runtime(_) | Self::Output(_) => 1,
        })
    }
}
