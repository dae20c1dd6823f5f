//! `maille-controller init`: one-time creation of a cluster's secrets and first administrator
//! certificate.

use std::io;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::bundle::new_secrets;
use super::files::{AtomicDirectory, is_absent_or_empty};
use super::grant::AdminGrant;
use super::kek::Kek;
use super::secrets::{ClusterSecrets, SecretsError};
use super::stored::StoredSecrets;
use crate::security::pki;
use crate::security::pki::{CertificateError, KeyError, P256Key, SubjectNames, Validity};

/// An administrator renews once a year with `maille-controller admin-certificate`.
const ADMIN_LIFETIME: i64 = 365 * 86_400;

/// A failure of `init`. Files that it had already created are removed.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error(
        "{path} exists and is not empty; init never overwrites files. Use the existing files, or choose another directory"
    )]
    Exists { path: PathBuf },
    #[error("cannot write {path}")]
    Write { path: PathBuf, source: io::Error },
    /// The administrator's name is not valid in a SPIFFE id.
    #[error("`{name}` is not a valid administrator name: use a–z, A–Z, 0–9, `.`, `-` and `_`")]
    AdminName { name: String },
    /// The trust domain is not valid in a SPIFFE id.
    #[error("{0}")]
    TrustDomain(String),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("{0}")]
    Grant(String),
    #[error(transparent)]
    Secrets(#[from] SecretsError),
}

/// The result of `init`.
#[derive(Debug, Clone)]
pub struct InitOutput {
    /// The new cluster's id.
    pub cluster_id: String,
    /// The ID of the key-encryption key.
    pub key_id: String,
    /// The first administrator's SPIFFE id.
    pub admin_id: String,
}

/// The subject and destination of an administrator certificate.
#[derive(Debug, Clone)]
pub struct AdminCertificateSpec {
    /// The last part of `spiffe://<trust domain>/admin/<name>`.
    pub name: String,
    /// The holder's permissions.
    pub grant: AdminGrant,
    /// The directory to write: `client.crt`, `client.key`, `ca.crt`, `endpoints`.
    pub directory: PathBuf,
    /// Admin addresses as `host:port`, written one per line to `endpoints`.
    pub endpoints: Vec<String>,
}

/// An administrator's certificate and the other files that `maille --admin` needs.
#[derive(Debug)]
pub struct AdminFiles {
    /// The administrator's SPIFFE id.
    pub id: String,
    /// Name, mode and contents of `client.crt`, `client.key`, `ca.crt` and `endpoints`.
    pub files: [(&'static str, u32, Zeroizing<Vec<u8>>); 4],
}

/// Creates the secrets directory and the first administrator's directory.
///
/// `kek_source` is the secrets directory of a cluster whose snapshot will be restored. Its
/// key-encryption key is reused, because the root key in the snapshot cannot be unsealed otherwise.
pub fn init(
    secrets: &Path,
    trust_domain: &str,
    admin: &AdminCertificateSpec,
    kek_source: Option<&Path>,
) -> Result<InitOutput, InitError> {
    check_unused(secrets)?;
    check_unused(&admin.directory)?;
    validate_admin_name(&admin.name)?;
    let reused = kek_source.map(super::secrets::load_keks).transpose()?;
    let mut reused = reused.into_iter().flatten();
    let kek = reused.next().unwrap_or_else(|| Kek::new(*new_kek()));
    let current = new_secrets(trust_domain, kek.bytes())?;
    // If the old cluster was lost during a rotation, its snapshot may need either key.
    let second = reused.next();
    let next = second
        .map(|kek| ClusterSecrets::generate(&current.cluster_id, trust_domain, kek)?.to_next());
    let generated = StoredSecrets {
        next: next.transpose()?,
        current,
    };
    generated.create(secrets)?;
    match write_admin_certificate(secrets, admin) {
        Ok(admin_id) => Ok(InitOutput {
            cluster_id: generated.current.cluster_id,
            key_id: kek.id().to_owned(),
            admin_id,
        }),
        Err(error) => {
            // Roll back: the leftover secrets would make a second `init` fail.
            std::fs::remove_dir_all(secrets).ok();
            Err(error)
        }
    }
}

/// Generates a random key-encryption key.
pub fn new_kek() -> Zeroizing<[u8; 32]> {
    Zeroizing::new(rand::random())
}

/// Issues and writes another administrator certificate from existing secrets. Returns its SPIFFE
/// id.
pub fn write_admin_certificate(
    secrets: &Path,
    admin: &AdminCertificateSpec,
) -> Result<String, InitError> {
    check_unused(&admin.directory)?;
    let secrets = ClusterSecrets::load(secrets)?;
    let generated = admin_files(&secrets, &admin.name, &admin.grant, &admin.endpoints)?;
    let files = generated.files.iter();
    let files = files.map(|(name, mode, bytes)| (*name, *mode, &bytes[..]));
    write(&admin.directory, files)?;
    Ok(generated.id)
}

/// Builds an administrator's files in memory. `endpoints` are admin addresses, as `host:port`.
pub fn admin_files(
    secrets: &ClusterSecrets,
    name: &str,
    grant: &AdminGrant,
    endpoints: &[String],
) -> Result<AdminFiles, InitError> {
    validate_admin_name(name)?;
    grant.validate().map_err(InitError::Grant)?;
    let id = format!("spiffe://{}/admin/{name}", secrets.trust_domain());
    let key = P256Key::generate()?;
    let names = SubjectNames {
        common_name: name.to_owned(),
        organization: grant.organization(),
        unit: grant.unit(),
        uris: vec![id.clone()],
        dns: Vec::new(),
    };
    let validity = Validity::starting_at(pki::now(), ADMIN_LIFETIME);
    let leaf = secrets.issue(&names, validity, &key)?;
    let text = |text: &str| Zeroizing::new(text.as_bytes().to_vec());
    let endpoints = endpoints.join("\n") + "\n";
    let files = [
        ("client.crt", 0o444, text(&pki::to_pem(&[leaf]))),
        ("client.key", 0o400, text(&key.to_pem()?)),
        ("ca.crt", 0o444, text(&pki::to_pem(secrets.roots()))),
        ("endpoints", 0o644, text(&endpoints)),
    ];
    Ok(AdminFiles { id, files })
}

pub(super) fn check_unused(path: &Path) -> Result<(), InitError> {
    let path = path.to_owned();
    match is_absent_or_empty(&path) {
        Ok(true) => Ok(()),
        Err(source) if source.kind() != io::ErrorKind::NotADirectory => {
            Err(InitError::Write { path, source })
        }
        Ok(false) | Err(_) => Err(InitError::Exists { path }),
    }
}

fn validate_admin_name(name: &str) -> Result<(), InitError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let only_dots = name.chars().all(|c| c == '.');
    if only_dots || name.len() > 63 || !name.chars().all(is_allowed) {
        return Err(InitError::AdminName {
            name: name.to_owned(),
        });
    }
    Ok(())
}

pub(super) fn write<'a>(
    path: &Path,
    files: impl Iterator<Item = (&'a str, u32, &'a [u8])>,
) -> Result<(), InitError> {
    let write_all = || {
        let directory = AtomicDirectory::create(path)?;
        for (name, mode, bytes) in files {
            directory.write(name, mode, bytes)?;
        }
        directory.finish()
    };
    write_all().map_err(|source| InitError::Write {
        path: path.to_owned(),
        source,
    })
}
