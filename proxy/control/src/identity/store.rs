//! Persists the key, certificate and roots, so that a restart needs no controller or new
//! certificate.

use super::credentials::{CredentialError, CredentialParts, Credentials};
use super::key::PrivateKey;
use prost::Message;
use proxy_core::util::files;
use proxy_core::util::files::{FileError, FileFormat};
use rustls::pki_types::CertificateDer;
use std::path::{Path, PathBuf};
use xds_api::mesh_version::MeshVersion;
use zeroize::Zeroizing;

const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLEID",
    version: 1,
};

/// An error in loading or saving the identity.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file is intact, but its content cannot be decoded.
    #[error("cannot decode the identity in {path}")]
    Decode {
        /// The file's path.
        path: PathBuf,
        /// The decoding error.
        source: prost::DecodeError,
    },
    /// The key, certificate and roots are inconsistent.
    #[error("the identity in {path} is not usable")]
    Unusable {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        source: CredentialError,
    },
}

#[derive(Clone, PartialEq, Message)]
struct IdentityRecord {
    #[prost(string, tag = "1")]
    identity: String,
    #[prost(string, tag = "2")]
    trust_domain: String,
    #[prost(bytes = "vec", tag = "3")]
    pkcs8: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    chain: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    roots: Vec<Vec<u8>>,
    #[prost(int64, tag = "6")]
    not_before: i64,
    #[prost(int64, tag = "7")]
    not_after: i64,
    #[prost(int64, tag = "8")]
    renew_at: i64,
    #[prost(uint64, tag = "9")]
    incarnation: u64,
    #[prost(uint64, tag = "10")]
    index: u64,
}

/// The file that stores the identity.
#[derive(Debug, Clone)]
pub struct IdentityStore {
    path: PathBuf,
}

impl IdentityStore {
    /// Creates a store in the proxy's data directory.
    pub fn new(directory: &Path) -> Self {
        Self {
            path: directory.join("identity"),
        }
    }

    /// Creates a store for the certificate that the Workload API gives to the application.
    pub(super) fn for_application(directory: &Path) -> Self {
        Self {
            path: directory.join("application-identity"),
        }
    }

    /// Loads the stored credentials, even if they have expired. Returns `None` if there are none.
    pub fn load(&self) -> Result<Option<Credentials>, StoreError> {
        let Some(body) = files::read(&self.path, FORMAT)?.map(Zeroizing::new) else {
            return Ok(None);
        };
        let record =
            IdentityRecord::decode(body.as_slice()).map_err(|source| StoreError::Decode {
                path: self.path.clone(),
                source,
            })?;
        let certificates =
            |list: Vec<Vec<u8>>| list.into_iter().map(CertificateDer::from).collect();
        let parts = CredentialParts {
            identity: record.identity.into(),
            trust_domain: record.trust_domain.into(),
            key: PrivateKey::from_pkcs8(record.pkcs8),
            chain: certificates(record.chain),
            roots: certificates(record.roots),
            roots_version: MeshVersion {
                incarnation: record.incarnation,
                index: record.index,
            },
            not_before: record.not_before,
            not_after: record.not_after,
            renew_at: record.renew_at,
        };
        let credentials = Credentials::new(parts).map_err(|source| StoreError::Unusable {
            path: self.path.clone(),
            source,
        })?;
        Ok(Some(credentials))
    }

    /// Replaces the stored credentials.
    pub fn save(&self, credentials: &Credentials) -> Result<(), StoreError> {
        let parts = credentials.to_parts();
        let bytes = |list: &[CertificateDer<'_>]| list.iter().map(|der| der.to_vec()).collect();
        let mut record = IdentityRecord {
            identity: parts.identity.to_string(),
            trust_domain: parts.trust_domain.to_string(),
            pkcs8: parts.key.pkcs8().to_vec(),
            chain: bytes(&parts.chain),
            roots: bytes(&parts.roots),
            not_before: parts.not_before,
            not_after: parts.not_after,
            renew_at: parts.renew_at,
            incarnation: parts.roots_version.incarnation,
            index: parts.roots_version.index,
        };
        let body = Zeroizing::new(record.encode_to_vec());
        zeroize::Zeroize::zeroize(&mut record.pkcs8);
        Ok(files::write(&self.path, FORMAT, &body)?)
    }
}
