//! `maille-controller init`: makes a cluster's secrets and the first administrator's certificate, once.

use std::io;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::bundle::{new_secrets, write_copy};
use super::files::{NewDirectory, is_free};
use super::grant::Grant;
use super::secrets::{Secrets, SecretsError};
use crate::pki::{self, CertificateError, KeyError, Names, P256Key, Purpose, Term};

/// The peer CA outlives several generations of hosts; it rotates by a second certificate in its list.
pub(super) const PEER_CA_LIFETIME: i64 = 10 * 365 * 86_400;
/// An administrator renews once a year with `maille-controller admin-certificate`.
const ADMIN_LIFETIME: i64 = 365 * 86_400;

/// `init` refused, or failed half way (and took back what it had made).
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// Something is there already.
    #[error(
        "{path} exists and is not empty; init never overwrites files. Use the existing files, or choose another directory"
    )]
    Exists {
        /// What exists.
        path: PathBuf,
    },
    /// The disk refused.
    #[error("cannot write {path}")]
    Write {
        /// What.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The administrator's name does not fit a SPIFFE id.
    #[error("`{name}` is not a valid administrator name: use a–z, A–Z, 0–9, `.`, `-` and `_`")]
    AdminName {
        /// What was given.
        name: String,
    },
    /// The trust domain does not fit a SPIFFE id.
    #[error(
        "`{domain}` is not a valid trust domain: use a–z, 0–9, `.`, `-` and `_`, for example `mesh.example.com`"
    )]
    TrustDomain {
        /// What was given.
        domain: String,
    },
    /// A key could not be made.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A certificate could not be made.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// What was to be granted makes no sense.
    #[error("{0}")]
    Grant(String),
    /// The secrets that are there cannot be used.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
}

/// What `init` made.
#[derive(Debug, Clone)]
pub struct Initialized {
    /// The new cluster's id.
    pub cluster_id: String,
    /// The first administrator.
    pub admin_id: String,
}

/// Whom an administrator's certificate is for, and where it goes.
#[derive(Debug, Clone)]
pub struct AdminCertificate {
    /// The last part of `spiffe://<trust domain>/admin/<name>`.
    pub name: String,
    /// What its holder may do.
    pub grant: Grant,
    /// The directory to write: `client.crt`, `client.key`, `ca.crt`, `endpoints`.
    pub directory: PathBuf,
    /// `host:port` of admin ports, one a line in `endpoints`.
    pub endpoints: Vec<String>,
}

/// An administrator's certificate, and all else that `maille --admin` wants.
#[derive(Debug)]
pub struct AdminFiles {
    /// Its SPIFFE id.
    pub id: String,
    /// `client.crt`, `client.key`, `ca.crt`, `endpoints`: name, mode, content.
    pub files: [(&'static str, u32, Zeroizing<Vec<u8>>); 4],
}

/// Makes the secrets directory and the first administrator's. `keep_kek_of` names the secrets of a cluster whose snapshot
/// is to be restored: its key-encryption key is kept, or the root key in the snapshot could never be opened again.
pub fn init(
    secrets: &Path,
    trust_domain: &str,
    admin: &AdminCertificate,
    keep_kek_of: Option<&Path>,
) -> Result<Initialized, InitError> {
    check_free(secrets)?;
    check_free(&admin.directory)?;
    check_admin_name(&admin.name)?;
    let kek = match keep_kek_of {
        Some(old) => Secrets::load(old)?.kek_bytes(),
        None => new_kek(),
    };
    let made = new_secrets(trust_domain, &kek)?;
    write_copy(secrets, &made)?;
    match write_admin_certificate(secrets, admin) {
        Ok(admin_id) => Ok(Initialized {
            cluster_id: made.cluster_id,
            admin_id,
        }),
        Err(failure) => {
            // Nothing half done: without the administrator's certificate a second `init` would be refused.
            std::fs::remove_dir_all(secrets).ok();
            Err(failure)
        }
    }
}

/// A key-encryption key that nobody has had before.
pub fn new_kek() -> Zeroizing<[u8; 32]> {
    Zeroizing::new(rand::random())
}

/// Makes one more administrator's certificate from existing secrets and answers its SPIFFE id.
pub fn write_admin_certificate(
    secrets: &Path,
    admin: &AdminCertificate,
) -> Result<String, InitError> {
    check_free(&admin.directory)?;
    let secrets = Secrets::load(secrets)?;
    let made = admin_files(&secrets, &admin.name, &admin.grant, &admin.endpoints)?;
    let files = made.files.iter();
    let files = files.map(|(name, mode, bytes)| (*name, *mode, &bytes[..]));
    write(&admin.directory, files)?;
    Ok(made.id)
}

/// The same without a directory. `endpoints` are admin ports, `host:port`.
pub fn admin_files(
    secrets: &Secrets,
    name: &str,
    grant: &Grant,
    endpoints: &[String],
) -> Result<AdminFiles, InitError> {
    check_admin_name(name)?;
    grant.check().map_err(InitError::Grant)?;
    let id = format!("spiffe://{}/admin/{name}", secrets.trust_domain());
    let key = P256Key::generate()?;
    let names = Names {
        common_name: name.to_owned(),
        organization: grant.organization(),
        unit: grant.unit(),
        uris: vec![id.clone()],
        dns: Vec::new(),
    };
    let (ca, ca_key) = secrets.signer();
    let leaf = pki::issue(
        &names,
        Purpose::Leaf,
        term(ADMIN_LIFETIME),
        &key,
        ca,
        ca_key,
    )?;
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

pub(super) fn check_free(path: &Path) -> Result<(), InitError> {
    match is_free(path) {
        Ok(true) => Ok(()),
        Ok(false) => Err(InitError::Exists {
            path: path.to_owned(),
        }),
        Err(failure) if failure.kind() == io::ErrorKind::NotADirectory => Err(InitError::Exists {
            path: path.to_owned(),
        }),
        Err(source) => Err(InitError::Write {
            path: path.to_owned(),
            source,
        }),
    }
}

pub(super) fn check_trust_domain(domain: &str) -> Result<(), InitError> {
    let fits =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '-' | '_');
    if domain.is_empty() || domain.len() > 255 || !domain.chars().all(fits) {
        return Err(InitError::TrustDomain {
            domain: domain.to_owned(),
        });
    }
    Ok(())
}

fn check_admin_name(name: &str) -> Result<(), InitError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let only_dots = name.chars().all(|c| c == '.');
    if only_dots || name.len() > 63 || !name.chars().all(fits) {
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
    let all = || {
        let directory = NewDirectory::begin(path)?;
        for (name, mode, bytes) in files {
            directory.write(name, mode, bytes)?;
        }
        directory.finish()
    };
    all().map_err(|source| InitError::Write {
        path: path.to_owned(),
        source,
    })
}

pub(super) fn term(lifetime: i64) -> Term {
    let now = pki::now();
    Term {
        not_before: now - pki::BACKDATE,
        not_after: now + lifetime,
    }
}
