//! Verification of servers outside the mesh, with curl's treatment of listed certificates.
//!
//! A server may present exactly a certificate that the user has listed. Path validation rejects the
//! usual ones: `openssl req -x509` marks its certificate as a CA, and names the host only in the
//! subject.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// A verifier that requires a trusted certificate with an accepted name.
#[derive(Debug)]
pub struct ServerVerifier {
    roots: Arc<RootCertStore>,
    listed: Vec<CertificateDer<'static>>,
    dns_names: Vec<Arc<str>>,
    uris: Vec<Arc<str>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Creates a verifier that trusts `roots`, the `listed` certificates, and those that they sign.
    pub fn new(
        mut roots: Arc<RootCertStore>,
        listed: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Self {
        if !listed.is_empty() {
            Arc::make_mut(&mut roots).add_parsable_certificates(listed.iter().cloned());
        }
        Self {
            roots,
            listed,
            dns_names: Vec::new(),
            uris: Vec::new(),
            algorithms: provider.signature_verification_algorithms,
        }
    }

    /// Requires one of these subject alternative names instead of the server name, if there are
    /// any. A DNS name may start with `*.`.
    pub fn with_names(self, dns_names: Vec<Arc<str>>, uris: Vec<Arc<str>>) -> Self {
        Self {
            dns_names,
            uris,
            ..self
        }
    }

    fn has_listed_name(&self, parsed: &ParsedCertificate<'_>, leaf: &X509Certificate<'_>) -> bool {
        let names = alternative_names(leaf);
        let has_dns_name = |name: &Arc<str>| {
            match name.strip_prefix('*') {
            Some(suffix) => names.iter().any(|it| {
                matches!(it, GeneralName::DNSName(it) if it.to_ascii_lowercase().ends_with(suffix))
            }),
            None => ServerName::try_from(&**name)
                .is_ok_and(|it| verify_server_name(parsed, &it).is_ok()),
        }
        };
        let has_uri = |uri: &Arc<str>| names.contains(&GeneralName::URI(uri));
        self.dns_names.iter().any(has_dns_name) || self.uris.iter().any(has_uri)
    }
}

fn alternative_names<'a>(leaf: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    let extension = leaf.subject_alternative_name().ok().flatten();
    extension.map_or(&[], |it| &it.value.general_names)
}

/// Returns whether a certificate names the server only in its subject.
fn has_only_common_name(leaf: &X509Certificate<'_>, server: &ServerName<'_>) -> bool {
    let names = leaf.subject().iter_common_name();
    let mut names = names.filter_map(|name| name.as_str().ok());
    alternative_names(leaf).is_empty()
        && names.any(|name| name.eq_ignore_ascii_case(&server.to_str()))
}

fn check_validity(leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < leaf.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > leaf.validity().not_after.timestamp() {
        Err(CertificateError::Expired)
    } else {
        Ok(())
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (_, leaf) =
            X509Certificate::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let is_listed = self.listed.iter().any(|listed| listed == end_entity);
        if is_listed {
            check_validity(&leaf, now)?;
        } else {
            let (roots, all) = (&self.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        }
        if !self.dns_names.is_empty() || !self.uris.is_empty() {
            if !self.has_listed_name(&parsed, &leaf) {
                return Err(CertificateError::NotValidForName.into());
            }
        } else if !(is_listed && has_only_common_name(&leaf, server_name)) {
            verify_server_name(&parsed, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// Creates a certificate as `openssl req -x509 -subj /CN=api.example` does.
    fn self_signed(names: &[&str], expires: i32) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(expires, 1, 1);
        let subject = &mut params.distinguished_name;
        subject.push(DnType::CommonName, "api.example");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.self_signed(&key).unwrap().into()
    }

    #[test]
    fn a_listed_certificate_is_trusted_for_its_own_name_until_it_expires() {
        let accepts = |listed: &CertificateDer<'static>, sent: &CertificateDer<'_>, host: &str| {
            let provider = rustls::crypto::aws_lc_rs::default_provider();
            let roots = Arc::new(RootCertStore::empty());
            let verifier = ServerVerifier::new(roots, vec![listed.clone()], &provider);
            let host = ServerName::try_from(host).unwrap();
            let verified = verifier.verify_server_cert(sent, &[], &host, &[], UnixTime::now());
            verified.is_ok()
        };
        let (bare, named) = (self_signed(&[], 2200), self_signed(&["b.example"], 2200));
        assert!(accepts(&bare, &bare, "api.example"));
        assert!(!accepts(&bare, &bare, "b.example"));
        assert!(accepts(&named, &named, "b.example"));
        assert!(!accepts(&named, &named, "api.example"));
        assert!(!accepts(&bare, &self_signed(&[], 2200), "api.example"));
        let expired = self_signed(&[], 2001);
        assert!(!accepts(&expired, &expired, "api.example"));
    }
}
