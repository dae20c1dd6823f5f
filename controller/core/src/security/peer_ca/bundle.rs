//! The cluster's secrets as a transferable bundle, for a joining controller or a Kubernetes Secret.

use std::path::Path;

use bytes::Bytes;
use xds_api::maille::v1::SecretsResponse;

use super::init::{InitError, check_unused, write};
use super::kek::Kek;
use super::names;
use super::secrets::{ClusterSecrets, SecretsError, read, read_secret, read_text};
use crate::config::parse_trust_domain;

/// Generates the secrets of a new cluster, with the given key-encryption key.
pub fn new_secrets(trust_domain: &str, kek: &[u8; 32]) -> Result<SecretsResponse, InitError> {
    parse_trust_domain(trust_domain).map_err(InitError::TrustDomain)?;
    let cluster_id = uuid::Uuid::new_v4().to_string();
    let generated =
        ClusterSecrets::generate(&cluster_id, trust_domain, Kek::new(*kek))?.to_next()?;
    Ok(SecretsResponse {
        cluster_id,
        trust_domain: trust_domain.to_owned(),
        peer_ca_certificate: generated.peer_ca_certificate,
        peer_ca_key: generated.peer_ca_key,
        key_encryption_key: generated.key_encryption_key,
    })
}

/// Reads everything that another controller needs from a secrets directory.
pub(super) fn read_bundle(directory: &Path) -> Result<SecretsResponse, SecretsError> {
    // Validate first, so that corrupt secrets are not passed on.
    ClusterSecrets::load(directory)?;
    let secret =
        |name: &str| read_secret(&directory.join(name)).map(|bytes| Bytes::copy_from_slice(&bytes));
    Ok(SecretsResponse {
        cluster_id: read_text(&directory.join(names::CLUSTER_ID))?,
        trust_domain: read_text(&directory.join(names::TRUST_DOMAIN))?,
        peer_ca_certificate: read(&directory.join(names::CA_CERTIFICATE))?.into(),
        peer_ca_key: secret(names::CA_KEY)?,
        key_encryption_key: secret(names::KEK)?,
    })
}

/// Returns the name, mode and contents of each file of a secrets directory.
pub fn bundle_files(bundle: &SecretsResponse) -> [(&'static str, u32, Bytes); 5] {
    let line = |text: &str| Bytes::from(format!("{text}\n"));
    let certificate = bundle.peer_ca_certificate.clone();
    [
        (names::CA_CERTIFICATE, 0o444, certificate),
        (names::CA_KEY, 0o400, bundle.peer_ca_key.clone()),
        (names::KEK, 0o400, bundle.key_encryption_key.clone()),
        (names::CLUSTER_ID, 0o444, line(&bundle.cluster_id)),
        (names::TRUST_DOMAIN, 0o444, line(&bundle.trust_domain)),
    ]
}

/// Builds a bundle from files stored elsewhere. The error names the first file that is missing or
/// not text.
pub(super) fn bundle_from_files(
    file: impl Fn(&str) -> Option<Bytes>,
) -> Result<SecretsResponse, &'static str> {
    let bytes = |name: &'static str| file(name).ok_or(name);
    let text = |name: &'static str| -> Result<String, &'static str> {
        let bytes = bytes(name)?;
        let text = xds_api::text::decode(&bytes).map_err(|_| name)?;
        Ok(text.trim().to_owned())
    };
    Ok(SecretsResponse {
        cluster_id: text(names::CLUSTER_ID)?,
        trust_domain: text(names::TRUST_DOMAIN)?,
        peer_ca_certificate: bytes(names::CA_CERTIFICATE)?,
        peer_ca_key: bytes(names::CA_KEY)?,
        key_encryption_key: bytes(names::KEK)?,
    })
}

/// Creates `directory` from a bundle, atomically.
pub fn write_bundle(directory: &Path, bundle: &SecretsResponse) -> Result<(), InitError> {
    check_unused(directory)?;
    let files = bundle_files(bundle);
    let files = files
        .iter()
        .map(|(name, mode, bytes)| (*name, *mode, &bytes[..]));
    write(directory, files)
}
