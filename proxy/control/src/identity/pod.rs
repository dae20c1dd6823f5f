//! Identity bootstrap of a pod, with the projected service account token that the kubelet rotates.

use super::credentials::Credentials;
use super::issue::{self, RequestedId};
use super::key::PrivateKey;
use crate::controllers::Controllers;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use std::error::Error;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::warn;
use xds_api::runtime::pem::{self, PemError};
use zeroize::Zeroizing;

/// A pod's identity, and the files that Kubernetes mounts to prove it.
#[derive(Debug, Clone)]
pub struct PodIdentity {
    /// The SPIFFE ID of the pod's service account.
    pub identity: String,
    /// The path of the service account token.
    pub token: PathBuf,
    /// The path of the trust roots that verify the controller.
    pub roots: PathBuf,
}

/// The reason why a mounted file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("cannot read {path}")]
    File { path: PathBuf, source: io::Error },
    #[error("{path} contains no token")]
    NoToken { path: PathBuf },
    #[error("{path} is not valid PEM")]
    Pem { path: PathBuf, source: PemError },
    #[error(
        "{path} contains no certificate; check the ConfigMap `maille-roots`, which the leader controller writes to each namespace"
    )]
    NoRoots { path: PathBuf },
}

/// Reads a pod's token, and builds a TLS config that verifies the controllers, for a client that
/// has no certificate.
pub fn token_credentials(
    token: &Path,
    roots: &Path,
    trust_domain: &str,
) -> Result<(Zeroizing<String>, Arc<ClientConfig>), MountError> {
    let files = PodIdentity {
        identity: String::new(),
        token: token.to_owned(),
        roots: roots.to_owned(),
    };
    let (token, roots) = files.read()?;
    Ok((
        token,
        super::credentials::anonymous_config(&roots, trust_domain),
    ))
}

impl PodIdentity {
    /// Reads the token and the roots. Both files can change at any time.
    fn read(&self) -> Result<(Zeroizing<String>, Vec<CertificateDer<'static>>), MountError> {
        let read = |path: &PathBuf| {
            xds_api::text::read(path).map_err(|source| MountError::File {
                path: path.clone(),
                source,
            })
        };
        let token = Zeroizing::new(read(&self.token)?);
        if token.trim().is_empty() {
            let path = self.token.clone();
            return Err(MountError::NoToken { path });
        }
        let path = self.roots.clone();
        match pem::parse_certificates(read(&path)?.as_bytes()) {
            Ok(roots) => Ok((token, roots)),
            Err(PemError::Missing(_)) => Err(MountError::NoRoots { path }),
            Err(source) => Err(MountError::Pem { path, source }),
        }
    }

    /// Tries each controller once, and publishes the latest error to `last_error`. No error is
    /// permanent: tokens and roots are rotated in a running pod, and an unavailable API server
    /// recovers.
    pub(super) async fn join_round(
        &self,
        controllers: &Controllers,
        requested: &RequestedId,
        key: &PrivateKey,
        last_error: &watch::Sender<Option<String>>,
    ) -> Option<Credentials> {
        for controller in controllers.shuffled().await {
            let result = match self.read() {
                Ok((token, roots)) => {
                    issue::certify_pod(&controller, &token, &roots, requested, key)
                        .await
                        .map_err(Into::into)
                }
                Err(error) => Err(Box::<dyn Error + Send + Sync>::from(error)),
            };
            match result {
                Ok(issued) => return Some(issued),
                Err(error) => {
                    warn!(
                        error = &*error as &dyn Error,
                        "cannot get a certificate yet; retrying"
                    );
                    last_error.send_replace(Some(error.to_string()));
                }
            }
        }
        None
    }
}
