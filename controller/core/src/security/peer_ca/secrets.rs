//! Loads the secrets directory, and rejects keys that other users can read.

use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use rcgen::PublicKeyData;
use rustls_pki_types::CertificateDer;
use xds_api::maille::v1::NextSecrets;
use zeroize::Zeroizing;

use super::init::InitError;
use super::kek::Kek;
use super::names;
use crate::security::pki;
use crate::security::pki::{CertificateError, CertificatePurpose, P256Key, SubjectNames, Validity};

/// Outlives several generations of hosts.
const PEER_CA_LIFETIME: i64 = 10 * 365 * 86_400;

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

/// The contents of a secrets directory.
#[derive(Debug)]
pub struct ClusterSecrets {
    cluster_id: String,
    trust_domain: String,
    /// The key of the file `kek`, and that of an unfinished rotation.
    keks: Vec<Kek>,
    /// The signing certificate comes first.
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
        // Read first: the other files are replaced one by one while this one overrides them.
        let (next, next_path) = (read_next(directory)?, directory.join(names::NEXT));
        let mut roots =
            pki::parse_pem(&read(&roots_path)?).map_err(|error| corrupt(&roots_path, error))?;
        let mut key_path = directory.join(names::CA_KEY);
        let mut key = read_secret(&key_path)?;
        let keks = read_keks(directory, next.as_ref())?;
        if let Some(next) = next {
            let added = pki::parse_pem(&next.peer_ca_certificate);
            let added = added.map_err(|error| corrupt(&next_path, error))?;
            if next.active {
                roots = [added, roots].concat();
                (key, key_path) = (Zeroizing::new(next.peer_ca_key.to_vec()), next_path);
            } else {
                roots.extend(added);
            }
        }
        let key = P256Key::from_pem(&key).map_err(|error| corrupt(&key_path, error))?;
        let signer = pki::parse(&roots[0]).map_err(|error| corrupt(&roots_path, error))?;
        if signer.key_sha256 != pki::fingerprint(key.spki()) {
            let reason = "the key does not match the first certificate in peer-ca.crt";
            return Err(corrupt(&key_path, reason));
        }
        let id_path = directory.join(names::CLUSTER_ID);
        let cluster_id = read_text(&id_path)?;
        if uuid::Uuid::parse_str(&cluster_id).is_err() {
            return Err(corrupt(&id_path, "it does not contain a UUID"));
        }
        let trust_domain = read_text(&directory.join(names::TRUST_DOMAIN))?;
        Ok(Self {
            cluster_id,
            trust_domain,
            keks,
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

    /// Returns the key in the file `kek`.
    pub fn kek(&self) -> &Kek {
        &self.keks[0]
    }

    /// Returns that key, followed by the key of an unfinished rotation.
    pub(crate) fn keks(&self) -> &[Kek] {
        &self.keks
    }

    /// Returns the certificates that peers and administrators may chain to.
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }

    /// Generates a peer CA for a cluster, and combines it with `kek`.
    pub(super) fn generate(
        cluster_id: &str,
        trust_domain: &str,
        kek: Kek,
    ) -> Result<Self, InitError> {
        let key = P256Key::generate()?;
        // Verifiers find an issuer by its name, and two are trusted during a rotation.
        let suffix = hex::encode(&pki::fingerprint(key.spki())[..4]);
        let names = SubjectNames {
            common_name: format!("Maille peer CA {cluster_id} {suffix}"),
            ..SubjectNames::default()
        };
        let validity = Validity::starting_at(pki::now(), PEER_CA_LIFETIME);
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            trust_domain: trust_domain.to_owned(),
            keks: vec![kek],
            roots: vec![pki::self_signed(&names, validity, &key)?],
            key,
        })
    }

    /// Generates the secrets that replace these in a rotation.
    pub fn successor(&self) -> Result<Self, InitError> {
        Self::generate(
            &self.cluster_id,
            &self.trust_domain,
            Kek::new(rand::random()),
        )
    }

    /// Encodes newly generated secrets for their distribution.
    pub fn to_next(&self) -> Result<NextSecrets, InitError> {
        Ok(NextSecrets {
            peer_ca_certificate: pki::to_pem(&self.roots).into(),
            peer_ca_key: Bytes::copy_from_slice(self.key.to_pem()?.as_bytes()),
            key_encryption_key: Bytes::copy_from_slice(self.kek().bytes()),
            active: false,
        })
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

/// Loads only the key-encryption keys, which are all that a purge of the package keeps.
pub(super) fn load_keks(directory: &Path) -> Result<Vec<Kek>, SecretsError> {
    read_keks(directory, read_next(directory)?.as_ref())
}

/// Returns the key of the file `kek`, followed by that of an unfinished rotation.
fn read_keks(directory: &Path, next: Option<&NextSecrets>) -> Result<Vec<Kek>, SecretsError> {
    let path = directory.join(names::KEK);
    let mut keks = vec![parse_kek(&path, &read_secret(&path)?)?];
    if let Some(next) = next {
        let path = directory.join(names::NEXT);
        keks.push(parse_kek(&path, &next.key_encryption_key)?);
    }
    Ok(keks)
}

fn parse_kek(path: &Path, bytes: &[u8]) -> Result<Kek, SecretsError> {
    let invalid = |_| {
        corrupt(
            path,
            format!("its length is {} instead of 32 bytes", bytes.len()),
        )
    };
    bytes.try_into().map(Kek::new).map_err(invalid)
}

/// Reads the new secrets of an unfinished rotation, if there is one.
pub(super) fn read_next(directory: &Path) -> Result<Option<NextSecrets>, SecretsError> {
    let path = directory.join(names::NEXT);
    match read_secret(&path) {
        Err(SecretsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(None)
        }
        bytes => NextSecrets::decode(&bytes?[..])
            .map(Some)
            .map_err(|error| corrupt(&path, error)),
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
    let text = xds_api::text::decode(&bytes).map_err(|error| corrupt(path, error))?;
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
