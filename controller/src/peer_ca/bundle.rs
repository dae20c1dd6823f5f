//! A cluster's secrets as values: made anew, taken from a directory, written to one; on their way to another controller's host, or to where Kubernetes keeps them.

use std::io;
use std::path::Path;
use std::str;

use bytes::Bytes;
use xds_api::maille::v1::SecretsResponse;

use super::init::{
    InitError, PEER_CA_LIFETIME, check_unused, validate_trust_domain, validity_for, write,
};
use super::names;
use super::secrets::{ClusterSecrets, SecretsError, read, read_secret, read_text};
use crate::pki::{self, P256Key, SubjectNames};

/// The secrets of a new cluster, with this key-encryption key.
pub fn new_secrets(trust_domain: &str, kek: &[u8; 32]) -> Result<SecretsResponse, InitError> {
    validate_trust_domain(trust_domain)?;
    let cluster_id = uuid::Uuid::new_v4().to_string();
    let key = P256Key::generate()?;
    let names = SubjectNames {
        common_name: format!("Maille peer CA {cluster_id}"),
        ..SubjectNames::default()
    };
    let ca = pki::self_signed(&names, validity_for(PEER_CA_LIFETIME), &key)?;
    Ok(SecretsResponse {
        cluster_id,
        trust_domain: trust_domain.to_owned(),
        peer_ca_certificate: pki::to_pem(&[ca]).into(),
        peer_ca_key: Bytes::copy_from_slice(key.to_pem()?.as_bytes()),
        key_encryption_key: Bytes::copy_from_slice(kek),
    })
}

/// All that another controller needs of `directory`.
pub fn read_bundle(directory: &Path) -> Result<SecretsResponse, SecretsError> {
    // Nothing damaged is passed on.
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

/// The files of a secrets directory: name, mode, content.
pub fn bundle_files(bundle: &SecretsResponse) -> [(&'static str, u32, Bytes); 5] {
    let line = |text: &str| Bytes::from(format!("{text}\n"));
    [
        (
            names::CA_CERTIFICATE,
            0o444,
            bundle.peer_ca_certificate.clone(),
        ),
        (names::CA_KEY, 0o400, bundle.peer_ca_key.clone()),
        (names::KEK, 0o400, bundle.key_encryption_key.clone()),
        (names::CLUSTER_ID, 0o444, line(&bundle.cluster_id)),
        (names::TRUST_DOMAIN, 0o444, line(&bundle.trust_domain)),
    ]
}

/// The secrets from files that are kept elsewhere than in a directory; the name of the first that is missing, or no text, where one is.
pub fn bundle_from_files(
    file: impl Fn(&str) -> Option<Bytes>,
) -> Result<SecretsResponse, &'static str> {
    let bytes = |name: &'static str| file(name).ok_or(name);
    let text = |name: &'static str| -> Result<String, &'static str> {
        let bytes = bytes(name)?;
        let text = str::from_utf8(&bytes).map_err(|_| name)?;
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

/// The same in place of an older copy, where there is one; nobody may be reading it.
pub fn replace_bundle(directory: &Path, bundle: &SecretsResponse) -> Result<(), InitError> {
    for (name, ..) in bundle_files(bundle) {
        let path = directory.join(name);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(InitError::Write { path, source });
            }
            _ => {}
        }
    }
    write_bundle(directory, bundle)
}

/// Makes `directory` from what another controller handed out; all of it, or nothing.
pub fn write_bundle(directory: &Path, bundle: &SecretsResponse) -> Result<(), InitError> {
    check_unused(directory)?;
    let files = bundle_files(bundle);
    let files = files
        .iter()
        .map(|(name, mode, bytes)| (*name, *mode, &bytes[..]));
    write(directory, files)
}
