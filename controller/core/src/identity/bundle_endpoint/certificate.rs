//! The endpoint's certificate from files, which another program renews.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::server::ResolvesServerCert;
use rustls::sign::CertifiedKey;
use tracing::warn;
use xds_api::runtime::pem;
use zeroize::Zeroizing;

use crate::config::ServerCertificateFiles;
use crate::security::pki;
use crate::security::tls::{self, RotatingCertificate};
use crate::util::rate_limit::RepeatFilter;
use crate::util::supervise::Stage;

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// An unusable certificate or key of the bundle endpoint.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {path} for the bundle endpoint: {reason}")]
pub struct CertificateFileError {
    path: PathBuf,
    reason: String,
}

/// Loads the files, and reloads them until the stage stops. A failed reload changes nothing.
pub fn follow_files(
    stage: &Stage,
    files: &ServerCertificateFiles,
) -> Result<Arc<dyn ResolvesServerCert>, CertificateFileError> {
    let certificate = RotatingCertificate::empty();
    certificate.replace(load(files)?);
    if let Ok(chain) = std::fs::read(&files.certificate).map(Zeroizing::new) {
        pem::stored::warn_if_malformed(files.certificate.display(), &chain);
    }
    let (current, files) = (Arc::clone(&certificate), files.clone());
    stage.spawn_until_stopped("bundle certificate", async move {
        let mut repeats = RepeatFilter::default();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let files = files.clone();
            match tokio::task::spawn_blocking(move || load(&files)).await {
                Ok(Ok(loaded)) => {
                    current.replace(loaded);
                    repeats.reset();
                }
                Ok(Err(error)) if repeats.should_log(&error.to_string()) => {
                    warn!(%error, "the bundle endpoint keeps its previous certificate");
                }
                _ => {}
            }
        }
    });
    Ok(certificate)
}

fn load(files: &ServerCertificateFiles) -> Result<Arc<CertifiedKey>, CertificateFileError> {
    let unusable = |path: &Path, reason: &dyn ToString| CertificateFileError {
        path: path.to_owned(),
        reason: reason.to_string(),
    };
    let read = |path: &Path| {
        let bytes = std::fs::read(path).map(Zeroizing::new);
        bytes.map_err(|error| unusable(path, &error))
    };
    let chain = pki::parse_mounted_pem(&read(&files.certificate)?);
    let chain = chain.map_err(|error| unusable(&files.certificate, &error))?;
    let key = read(&files.key)?;
    let key = pem::stored::first(&key).map_or_else(|| pem::parse_private_key(&key), Ok);
    let key = key.map_err(|error| unusable(&files.key, &error))?;
    let certified = CertifiedKey::from_der(chain, key, &tls::provider());
    let certified = certified.map_err(|error| unusable(&files.key, &error))?;
    Ok(Arc::new(certified))
}
