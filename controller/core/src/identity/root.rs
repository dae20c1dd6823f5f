//! The root CA, which the leader generates at bootstrap or imports from files. Its key is sealed
//! before it is proposed.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustls_pki_types::CertificateDer;

use super::seal::{DataKey, Keyring, SealError};
use super::{now, trial};
use crate::config::RootFiles;
use crate::security::pki;
use crate::security::pki::{CertificateError, KeyError, P256Key, SubjectNames, Validity};
use controller_model::command::SetTrust;
use controller_model::{Root, RootPhase, SealedSecret, State};

/// A root is rotated before it expires.
const ROOT_LIFETIME: i64 = 10 * 365 * 86_400;
/// RFC 5280, appendix A.1. External CAs enforce it.
const MAX_COMMON_NAME_LEN: usize = 64;

/// A failure to generate, import or unseal the root.
#[derive(Debug, thiserror::Error)]
pub enum RootError {
    #[error("cannot read the root CA file {path}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot use the root CA in {path}: {reason}")]
    Unusable { path: PathBuf, reason: String },
    #[error(
        "the cluster has no root CA yet; the leader creates it within seconds of the first election"
    )]
    Missing,
    #[error("the sealed root key does not match the active root certificate")]
    KeyMismatch,
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// A root with its plaintext key. Lives for one operation.
pub(super) struct UnsealedRoot {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: P256Key,
}

/// Builds the command that gives a new cluster its root.
pub(super) fn bootstrap(
    state: &State,
    keyring: &Keyring,
    files: Option<&RootFiles>,
    extra_dns: &[String],
) -> Result<SetTrust, RootError> {
    let new = import_or_generate(state.mesh().trust_domain(), files, extra_dns)?;
    let (data_key, wrapped) = keyring.new_data_key(state.cluster_id())?;
    Ok(SetTrust {
        expected_revision: state.trust_revision(),
        roots: vec![new.to_root(RootPhase::Active)],
        sealed: vec![wrapped, new.seal(&data_key, state.cluster_id())?],
    })
}

impl UnsealedRoot {
    /// Returns the replicated form of this root, entering `phase` at the current time.
    pub(super) fn to_root(&self, phase: RootPhase) -> Root {
        Root {
            certificate: Bytes::copy_from_slice(&self.certificate),
            phase: phase as i32,
            since: now(),
            ..Root::default()
        }
    }

    /// Signs an issuing certificate for `key`.
    pub(super) fn issue_intermediate(
        &self,
        names: &SubjectNames,
        validity: Validity,
        key: &P256Key,
    ) -> Result<CertificateDer<'static>, CertificateError> {
        let purpose = pki::CertificatePurpose::Intermediate;
        pki::issue(names, purpose, validity, key, &self.certificate, &self.key)
    }

    /// Encrypts the root's key with the data key.
    pub(super) fn seal(
        &self,
        data_key: &DataKey,
        cluster_id: &str,
    ) -> Result<SealedSecret, RootError> {
        let name = secret_name(&self.certificate);
        Ok(data_key.seal(cluster_id, &name, &self.key.to_pkcs8()?)?)
    }
}

/// Returns the name of a root's key among the sealed secrets.
pub(super) fn secret_name(certificate: &[u8]) -> String {
    format!("root/{}", hex::encode(pki::fingerprint(certificate)))
}

/// Imports a new root from `files`, or generates one. An imported root must be able to certify the
/// trust domain and the DNS names of a controller, including `extra_dns`.
pub(super) fn import_or_generate(
    trust_domain: &str,
    files: Option<&RootFiles>,
    extra_dns: &[String],
) -> Result<UnsealedRoot, RootError> {
    let Some(files) = files else {
        return generate(trust_domain);
    };
    let root = import(files)?;
    trial::verify(&root, trust_domain, extra_dns)
        .map_err(|error| unusable(&files.certificate, error))?;
    Ok(root)
}

/// Returns a short, public name for a root's key.
pub(super) fn key_id(key: &P256Key) -> String {
    hex::encode(&pki::fingerprint(key.spki())[..4])
}

/// Returns the names of a root. Its subject is unique, because some clients look up issuers by
/// name.
pub(super) fn root_names(key: &P256Key, trust_domain: &str) -> SubjectNames {
    let mut common_name = format!("Maille root {} of {trust_domain}", key_id(key));
    // A trust domain is ASCII.
    common_name.truncate(MAX_COMMON_NAME_LEN);
    SubjectNames {
        common_name,
        uris: vec![format!("spiffe://{trust_domain}")],
        ..SubjectNames::default()
    }
}

fn generate(trust_domain: &str) -> Result<UnsealedRoot, RootError> {
    let key = P256Key::generate()?;
    let names = root_names(&key, trust_domain);
    let validity = Validity::starting_at(now(), ROOT_LIFETIME);
    let certificate = pki::self_signed(&names, validity, &key)?;
    Ok(UnsealedRoot { certificate, key })
}

fn import(files: &RootFiles) -> Result<UnsealedRoot, RootError> {
    let read = |path: &PathBuf| {
        std::fs::read(path).map_err(|source| RootError::Read {
            path: path.clone(),
            source,
        })
    };
    let certificates =
        pki::parse_pem(&read(&files.certificate)?).map_err(|e| unusable(&files.certificate, e))?;
    let pem = zeroize::Zeroizing::new(read(&files.key)?);
    let key = P256Key::from_pem(&pem).map_err(|e| unusable(&files.key, e))?;
    let certificate = certificates.into_iter().next().ok_or(RootError::Missing)?;
    let info = pki::parse(&certificate).map_err(|e| unusable(&files.certificate, e))?;
    if !info.is_ca {
        return Err(unusable(
            &files.certificate,
            "it cannot sign issuing certificates; its basicConstraints must have CA:TRUE and must not have a pathlen of 0",
        ));
    }
    if info.key_sha256 != pki::fingerprint(key.spki()) {
        let reason = "the key does not match the certificate";
        return Err(unusable(&files.key, reason));
    }
    if info.validity.not_after < now() + super::authority::ISSUER_LIFETIME {
        return Err(unusable(&files.certificate, "it expires within three days"));
    }
    Ok(UnsealedRoot { certificate, key })
}

fn unusable(path: &Path, reason: impl ToString) -> RootError {
    let (path, reason) = (path.to_owned(), reason.to_string());
    RootError::Unusable { path, reason }
}

/// Checks that the key-encryption key can unseal the root key, if there is a root.
///
/// Fails if it cannot, because this controller could then issue no certificates.
pub fn check_kek(state: &State, keyring: &Keyring) -> Result<(), RootError> {
    match state.mesh().active_root() {
        Some(_) => unseal(state, keyring).map(drop),
        None => Ok(()),
    }
}

/// Unseals the active root. Drop the result right after signing.
pub(super) fn unseal(state: &State, keyring: &Keyring) -> Result<UnsealedRoot, RootError> {
    let active = state.mesh().active_root();
    let certificate = &active.ok_or(RootError::Missing)?.certificate;
    let plaintext = keyring
        .data_key(state)?
        .unseal(state, &secret_name(certificate))?;
    let key = P256Key::from_pkcs8(&plaintext)?;
    if pki::parse(certificate)?.key_sha256 != pki::fingerprint(key.spki()) {
        return Err(RootError::KeyMismatch);
    }
    Ok(UnsealedRoot {
        certificate: CertificateDer::from(certificate.to_vec()),
        key,
    })
}
