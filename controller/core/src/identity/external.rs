//! Roots that an external CA signs. The key is generated here, and only a request leaves the mesh.
//!
//! The trust anchor is a self-signed copy of the signed certificate, with its subject and key. The
//! mesh thus trusts no other subordinate of the external CA, and works with TLS libraries that
//! accept only self-signed anchors. Workloads append the signed certificate to their chains, for
//! outside verifiers that trust the external CA.

use std::time::Duration;

use bytes::Bytes;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::root::{self, RootError, UnsealedRoot};
use super::rotation::{self, RotationError, inactive_root};
use super::seal::Keyring;
use super::{external_chain, now};
use crate::config::RequestSubject;
use crate::security::pki::{self, P256Key, SubjectNames, Validity};
use controller_model::command::SetTrust;
use controller_model::{RootRequest, State};

/// A request in the form that CAs accept.
#[derive(Debug)]
pub struct SigningRequest {
    /// The same for all attempts with one key.
    pub id: String,
    pub common_name: String,
    /// PKCS#10, PEM.
    pub csr: String,
    /// Whether an attempt has failed, and no user has asked for another since.
    pub is_retry: bool,
}

impl SigningRequest {
    /// Returns whether another request, in PEM, has this one's subject. Their bytes always differ,
    /// because signatures are random.
    pub fn has_subject_of(&self, other: &[u8]) -> bool {
        requested_subject(self.csr.as_bytes()) == requested_subject(other)
    }
}

fn requested_subject(pem: &[u8]) -> Option<String> {
    let der = xds_api::runtime::pem::parse_certificate_request(pem).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
    Some(request.certification_request_info.subject.to_string())
}

/// Generates and seals the key of the next root.
pub(super) fn new_request(state: &State, keyring: &Keyring) -> Result<RootRequest, RotationError> {
    let generate = || -> Result<RootRequest, RootError> {
        let key = P256Key::generate()?;
        let id = root::key_id(&key);
        let (data_key, name) = (keyring.data_key(state)?, format!("root-request/{id}"));
        Ok(RootRequest {
            key: data_key.seal(state.cluster_id(), &name, &key.to_pkcs8()?)?,
            id,
            created_at: now(),
            failure: String::new(),
        })
    };
    Ok(generate()?)
}

pub(super) fn signing_request(
    state: &State,
    keyring: &Keyring,
    request: &RootRequest,
    subject: &RequestSubject,
) -> Result<SigningRequest, RootError> {
    let key = unseal_key(state, keyring, request)?;
    let names = root::root_names(&key, state.mesh().trust_domain());
    Ok(SigningRequest {
        id: request.id.clone(),
        csr: pki::ca_request(&subject.to_der(&names.common_name), &names, &key)?,
        is_retry: !request.failure.is_empty(),
        common_name: names.common_name,
    })
}

/// Builds the command that starts a rotation to the root that `certificates` certify.
pub(super) fn import(
    state: &State,
    keyring: &Keyring,
    certificates: &[CertificateDer<'_>],
) -> Result<SetTrust, RotationError> {
    let request = state.root_request().ok_or(RotationError::NoRequest)?;
    let key = unseal_key(state, keyring, request)?;
    let (trust_domain, now) = (state.mesh().trust_domain(), now());
    let chain = external_chain::verify(certificates, key.spki(), trust_domain, now)?;
    if inactive_root(state).is_some() {
        return Err(RotationError::InProgress);
    }
    let validity = Validity {
        not_before: chain.validity.not_before.min(now - pki::BACKDATE_SECS),
        ..chain.validity
    };
    let names = SubjectNames {
        uris: vec![format!("spiffe://{trust_domain}")],
        ..SubjectNames::default()
    };
    let signed = chain.certificates.first().ok_or(RootError::Missing)?;
    let certificate = pki::self_signed_like(signed, &names, validity, &key);
    let certificate = certificate.map_err(RootError::from)?;
    let external_chain = chain.certificates.iter();
    let external_chain = external_chain.map(|der| Bytes::copy_from_slice(der));
    let new = UnsealedRoot { certificate, key };
    rotation::add_root(state, keyring, &new, external_chain.collect())
}

/// Returns when the active root is due, in Unix seconds, if an external CA has signed it.
pub(super) fn renewal_time(state: &State, renew_before: Option<Duration>) -> Option<i64> {
    let active = state.mesh().active_root().filter(|it| it.is_external())?;
    let validity = pki::parse(&active.certificate).ok()?.validity;
    let lifetime = validity.not_after - validity.not_before;
    // A CA may grant less than was requested. Each new root would then be due at once. The
    // lifetime includes at least the usual backdating.
    let margin = renew_before.map(|it| it.as_secs().cast_signed());
    let margin = margin.filter(|margin| *margin < lifetime - pki::BACKDATE_SECS);
    Some(validity.not_after - margin.unwrap_or(lifetime / 3))
}

fn unseal_key(
    state: &State,
    keyring: &Keyring,
    request: &RootRequest,
) -> Result<P256Key, RootError> {
    let plaintext = keyring.open_root_request(state, request)?;
    Ok(P256Key::from_pkcs8(&plaintext)?)
}
