//! Loads the secrets directory, and rejects keys that other users can read.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rcgen::PublicKeyData;
use rustls_pki_types::CertificateDer;
use zeroize::{Zeroize, Zeroizing};

use super::names;
use crate::security::pki;
use crate::security::pki::{CertificateError, CertificatePurpose, P256Key, SubjectNames, Validity};

/// A failure to load the secrets directory.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    #[error(
        "no secrets found at {path}: create them once with `maille-controller init`, then copy the \
         directory to each controller's host; a controller that joins with joinTokenFile fetches \
         them automatically"
    )]
    Missing { path: PathBuf },
    /// The secrets belong to another user.
    #[error(
        "cannot read {path} as user {user}: permission denied; make the controller's user the \
         owner of the directory (with the Debian packages: `chown -R maille: {directory}`)"
    )]
    PermissionDenied {
        path: PathBuf,
        /// The secrets directory.
        directory: PathBuf,
        /// The process's effective user id.
        user: u32,
    },
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{path} has mode {mode:04o}, so other users can read it; run `chmod 0400 {path}`")]
    InsecureMode { path: PathBuf, mode: u32 },
    #[error(
        "{path} is corrupt ({reason}); copy the secrets directory again from another controller or from your backup"
    )]
    Corrupt { path: PathBuf, reason: String },
}

/// The key-encryption key. Zeroized on drop.
pub struct Kek(Zeroizing<[u8; 32]>);

impl Kek {
    /// Returns the key's bytes, for wrapping and unwrapping data keys.
    pub(crate) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Creates a key, and zeroizes the argument.
    pub fn new(mut bytes: [u8; 32]) -> Self {
        let kek = Self(Zeroizing::new(bytes));
        bytes.zeroize();
        kek
    }
}

impl fmt::Debug for Kek {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Kek")
    }
}

/// The contents of a secrets directory.
#[derive(Debug)]
pub struct ClusterSecrets {
    cluster_id: String,
    trust_domain: String,
    kek: Kek,
    roots: Vec<CertificateDer<'static>>,
    key: P256Key,
}

impl ClusterSecrets {
    /// Reads and validates a secrets directory.
    pub fn load(directory: &Path) -> Result<Self, SecretsError> {
        let roots_path = directory.join(names::CA_CERTIFICATE);
        let exists = roots_path.try_exists();
        if !exists.map_err(|source| read_error(&roots_path, source))? {
            return Err(SecretsError::Missing {
                path: directory.to_owned(),
            });
        }
        let roots =
            pki::parse_pem(&read(&roots_path)?).map_err(|error| corrupt(&roots_path, error))?;
        let key_path = directory.join(names::CA_KEY);
        let key = P256Key::from_pem(&read_secret(&key_path)?)
            .map_err(|error| corrupt(&key_path, error))?;
        let signer = pki::parse(&roots[0]).map_err(|error| corrupt(&roots_path, error))?;
        if signer.key_sha256 != pki::fingerprint(key.spki()) {
            let reason = "the key does not match the first certificate in peer-ca.crt";
            return Err(corrupt(&key_path, reason));
        }
        let kek_path = directory.join(names::KEK);
        let kek = read_secret(&kek_path)?;
        let kek: [u8; 32] = kek.as_slice().try_into().map_err(|_| {
            let reason = format!("its length is {} instead of 32 bytes", kek.len());
            corrupt(&kek_path, reason)
        })?;
        let id_path = directory.join(names::CLUSTER_ID);
        let cluster_id = read_text(&id_path)?;
        if uuid::Uuid::parse_str(&cluster_id).is_err() {
            return Err(corrupt(&id_path, "it does not contain a UUID"));
        }
        let trust_domain = read_text(&directory.join(names::TRUST_DOMAIN))?;
        Ok(Self {
            cluster_id,
            trust_domain,
            kek: Kek::new(kek),
            roots,
            key,
        })
    }

    /// Returns the id of the cluster that the secrets belong to.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns the trust domain that was given to `init`.
    pub fn trust_domain(&self) -> &str {
        &self.trust_domain
    }

    /// Returns the key-encryption key.
    #[cfg(test)]
    pub(crate) fn kek(&self) -> &Kek {
        &self.kek
    }

    /// Returns the key-encryption key, and zeroizes the rest.
    pub fn into_kek(self) -> Kek {
        self.kek
    }

    /// Returns the certificates that peers and administrators may chain to.
    pub(crate) fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }

    pub(super) fn kek_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.kek.0.clone()
    }

    /// Issues a leaf for `key` under the peer CA.
    pub(super) fn issue(
        &self,
        names: &SubjectNames,
        validity: Validity,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, CertificateError> {
        let purpose = CertificatePurpose::Leaf;
        pki::issue(names, purpose, validity, key, &self.roots[0], &self.key)
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, SecretsError> {
    fs::read(path).map_err(|source| read_error(path, source))
}

pub(super) fn read_error(path: &Path, source: io::Error) -> SecretsError {
    let path = path.to_owned();
    match (source.kind(), path.parent()) {
        (io::ErrorKind::PermissionDenied, Some(directory)) => SecretsError::PermissionDenied {
            directory: directory.to_owned(),
            path,
            user: rustix::process::geteuid().as_raw(),
        },
        _ => SecretsError::Read { path, source },
    }
}

pub(super) fn read_text(path: &Path) -> Result<String, SecretsError> {
    let bytes = read(path)?;
    let text = String::from_utf8(bytes).map_err(|error| corrupt(path, error))?;
    Ok(text.trim().to_owned())
}

pub(super) fn read_secret(path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretsError> {
    let metadata = fs::metadata(path).map_err(|source| read_error(path, source))?;
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(SecretsError::InsecureMode {
            path: path.to_owned(),
            mode,
        });
    }
    Ok(Zeroizing::new(read(path)?))
}

pub(super) fn corrupt(path: &Path, reason: impl fmt::Display) -> SecretsError {
    SecretsError::Corrupt {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}
