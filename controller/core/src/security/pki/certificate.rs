//! X.509 certificate creation and parsing.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SigningKey,
};
use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};
use xds_api::runtime::pem;

use super::ca_name::CaName;
use super::draft::{self, DraftKey, NameField};
use super::fingerprint;
use crate::util::clock;
use controller_model::Mesh;

/// How far `not_before` is backdated, to tolerate clock skew.
pub const BACKDATE_SECS: i64 = 300;

/// Returns the controller's time in Unix seconds.
pub fn now() -> i64 {
    (clock::now_millis() / 1000).cast_signed()
}

/// An error creating or parsing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// Building or signing the certificate failed.
    #[error("cannot create the certificate for {subject}")]
    Create {
        subject: String,
        source: rcgen::Error,
    },
    #[error("not a valid X.509 certificate: {0}")]
    Parse(String),
    #[error("not a valid PEM certificate file: {0}")]
    Pem(pem::PemError),
}

/// A certificate's role in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificatePurpose {
    /// Signs intermediates and the next root. The peer CA's root also signs leaves.
    Root,
    /// Certifies a root's key for verifiers that trust only the previous root, or an external CA.
    CrossSigned,
    /// Signs leaves.
    Intermediate,
    /// Authenticates a TLS client or server.
    Leaf,
}

/// The subject and subject alternative names (SANs) of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SubjectNames {
    /// A human-readable name: `<namespace>/<workload>` in a workload certificate.
    pub common_name: String,
    /// May be empty. With `unit`, encodes an administrator's role.
    pub organization: String,
    /// The organizational unit; may be empty. In a pod's certificate, the pod's UID.
    pub unit: String,
    /// URI SANs.
    pub uris: Vec<String>,
    /// DNS SANs.
    pub dns: Vec<String>,
}

/// A validity period, in Unix seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Validity {
    /// The first valid second.
    pub not_before: i64,
    /// The last valid second.
    pub not_after: i64,
}

impl Validity {
    /// Returns the period of a certificate that is issued at `now` for `lifetime` seconds.
    pub const fn starting_at(now: i64, lifetime: i64) -> Self {
        Self {
            not_before: now - BACKDATE_SECS,
            not_after: now + lifetime,
        }
    }

    /// Returns whether at most a third of the period remains.
    pub const fn needs_renewal(self, now: i64) -> bool {
        3 * (self.not_after - now) < self.not_after - self.not_before
    }
}

/// The parsed fields of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject, as text.
    pub subject: String,
    /// The subject's common name, or empty.
    pub common_name: String,
    /// The subject's organization, or empty.
    pub organization: String,
    /// The subject's organizational unit, or empty.
    pub unit: String,
    /// URI SANs.
    pub uris: Vec<String>,
    /// The issuer's organizational unit. In a workload's certificate, its mesh's founding ID.
    pub issuer_unit: String,
    /// The serial number in hex, without leading zeros.
    pub serial: String,
    pub validity: Validity,
    /// Whether this is a CA that may sign intermediates.
    pub is_ca: bool,
    /// SHA-256 of the SubjectPublicKeyInfo.
    pub key_sha256: [u8; 32],
    /// SHA-256 of the DER encoding.
    pub sha256: [u8; 32],
}

impl CertificateInfo {
    /// Returns the SPIFFE ID, which must be the only URI SAN (X.509-SVID, section 2).
    pub fn spiffe_id(&self) -> Option<&str> {
        match self.uris.as_slice() {
            [uri] if uri.starts_with("spiffe://") => Some(uri),
            _ => None,
        }
    }

    /// Returns whether a workload's certificate is that of a pod.
    pub fn is_pod(&self) -> bool {
        !self.unit.is_empty()
    }

    /// Returns a key that distinguishes this holder from others with the same SPIFFE ID.
    pub fn holder(&self) -> String {
        let id = self.spiffe_id().unwrap_or_default();
        format!("{id} {}", self.common_name)
    }
}

/// Returns a random, positive 128-bit serial number. Serials never repeat, even after a restore
/// from backup.
pub(crate) fn random_serial() -> [u8; 16] {
    let mut serial: [u8; 16] = rand::random();
    // A set top bit would make the DER integer negative, and DER would drop a leading zero byte.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    serial
}

fn params(
    names: &SubjectNames,
    purpose: CertificatePurpose,
    validity: Validity,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.not_before = system_time(validity.not_before).into();
    params.not_after = system_time(validity.not_after).into();
    params.serial_number = Some(SerialNumber::from_slice(&random_serial()));
    params.distinguished_name = DistinguishedName::new();
    for (kind, name) in [
        (DnType::CommonName, &names.common_name),
        (DnType::OrganizationName, &names.organization),
        (DnType::OrganizationalUnitName, &names.unit),
    ] {
        if !name.is_empty() {
            params.distinguished_name.push(kind, name.clone());
        }
    }
    let sans = &mut params.subject_alt_names;
    for uri in &names.uris {
        sans.push(SanType::URI(uri.as_str().try_into()?));
    }
    for name in &names.dns {
        sans.push(SanType::DnsName(name.as_str().try_into()?));
    }
    // The maximum number of intermediates between this certificate and a leaf.
    let path_len = match purpose {
        CertificatePurpose::Root => Some(2),
        CertificatePurpose::CrossSigned => Some(1),
        CertificatePurpose::Intermediate => Some(0),
        CertificatePurpose::Leaf => None,
    };
    match path_len {
        Some(path_len) => {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_len));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        }
        None => {
            params.is_ca = IsCa::ExplicitNoCa;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ];
        }
    }
    params.use_authority_key_identifier_extension = purpose != CertificatePurpose::Root;
    Ok(params)
}

fn system_time(unix_seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(unix_seconds.max(0).unsigned_abs())
}

/// Creates a self-signed root certificate.
pub(crate) fn self_signed(
    names: &SubjectNames,
    validity: Validity,
    key: &impl SigningKey,
) -> Result<CertificateDer<'static>, CertificateError> {
    let result = params(names, CertificatePurpose::Root, validity)
        .and_then(|params| params.self_signed(key));
    result
        .map(|certificate| certificate.der().clone())
        .map_err(|source| create_error(names, source))
}

/// Issues a certificate for `public_key`, signed with `issuer_key`.
pub(crate) fn issue(
    names: &SubjectNames,
    purpose: CertificatePurpose,
    validity: Validity,
    public_key: &impl PublicKeyData,
    issuer: &CertificateDer<'_>,
    issuer_key: &impl SigningKey,
) -> Result<CertificateDer<'static>, CertificateError> {
    params(names, purpose, validity)
        .and_then(|params| sign(params, None, public_key, issuer, issuer_key))
        .map_err(|source| create_error(names, source))
}

/// Cross-signs a new root with the previous one. With the result in the chain, a verifier that
/// trusts only the previous root accepts certificates issued under the new one.
pub(crate) fn cross_signed(
    root: &CertificateDer<'_>,
    key: &impl PublicKeyData,
    old_root: &CertificateDer<'_>,
    old_root_key: &impl SigningKey,
) -> Result<CertificateDer<'static>, CertificateError> {
    let (info, limit) = (parse(root)?, parse(old_root)?.validity);
    let validity = Validity {
        not_before: info.validity.not_before,
        not_after: info.validity.not_after.min(limit.not_after),
    };
    let result = params(
        &SubjectNames::default(),
        CertificatePurpose::CrossSigned,
        validity,
    )
    .and_then(|params| sign(params, Some(root), key, old_root, old_root_key));
    result.map_err(|source| CertificateError::Create {
        subject: info.subject,
        source,
    })
}

/// Creates a self-signed root with the subject and the key of a subordinate CA. A certificate that
/// the key signs then chains to both. Of `names`, only the SANs are used.
pub(crate) fn self_signed_like(
    subordinate: &CertificateDer<'_>,
    names: &SubjectNames,
    validity: Validity,
    key: &impl SigningKey,
) -> Result<CertificateDer<'static>, CertificateError> {
    let result = params(names, CertificatePurpose::Root, validity)
        .and_then(|params| sign(params, Some(subordinate), key, subordinate, key));
    result.map_err(|source| create_error(names, source))
}

/// Creates a PKCS#10 request, in PEM, for a CA that signs intermediates. `subject` is DER. Of
/// `names`, only the SANs are used.
pub(crate) fn ca_request(
    subject: &[u8],
    names: &SubjectNames,
    key: &impl SigningKey,
) -> Result<String, CertificateError> {
    let sign = || {
        let mut params = params(names, CertificatePurpose::CrossSigned, Validity::default())?;
        params.serial_number = None;
        params.use_authority_key_identifier_extension = false;
        let request = params.serialize_request(&DraftKey(key))?;
        let request = draft::sign(request.der(), &[(NameField::RequestSubject, subject)], key);
        request.map(|der| pem::certificate_request(&der))
    };
    sign().map_err(|source| create_error(names, source))
}

/// Signs a certificate. It takes the subject and the key identifier of `original`, if there is one.
fn sign(
    mut params: CertificateParams,
    original: Option<&CertificateDer<'_>>,
    public_key: &impl PublicKeyData,
    issuer: &CertificateDer<'_>,
    issuer_key: &impl SigningKey,
) -> Result<CertificateDer<'static>, rcgen::Error> {
    let issuer = CaName::parse(issuer)?;
    let original = original.map(|der| CaName::parse(der)).transpose()?;
    let mut names = vec![(NameField::Issuer, issuer.subject())];
    if let Some(original) = &original {
        params.key_identifier_method = original.key_id_method();
        names.push((NameField::Subject, original.subject()));
    }
    let mut issuer_params = CertificateParams::default();
    issuer_params.key_identifier_method = issuer.key_id_method();
    let unsigned = params.signed_by(
        public_key,
        &Issuer::new(issuer_params, DraftKey(issuer_key)),
    )?;
    Ok(draft::sign(unsigned.der(), &names, issuer_key)?.into())
}

fn create_error(names: &SubjectNames, source: rcgen::Error) -> CertificateError {
    let subject = names.uris.first().unwrap_or(&names.common_name).clone();
    CertificateError::Create { subject, source }
}

/// Parses a DER certificate.
pub fn parse(der: &[u8]) -> Result<CertificateInfo, CertificateError> {
    let (rest, certificate) =
        X509Certificate::from_der(der).map_err(|e| CertificateError::Parse(e.to_string()))?;
    if !rest.is_empty() {
        let reason = format!("trailing data of length {}", rest.len());
        return Err(CertificateError::Parse(reason));
    }
    let names = certificate
        .subject_alternative_name()
        .map_err(|e| CertificateError::Parse(e.to_string()))?;
    let mut uris = Vec::new();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        if let GeneralName::URI(uri) = name {
            uris.push((*uri).to_owned());
        }
    }
    let subject = certificate.subject();
    let text = |attribute: Option<&AttributeTypeAndValue<'_>>| {
        let text = attribute.and_then(|attribute| attribute.as_str().ok());
        text.unwrap_or_default().to_owned()
    };
    let constraints = certificate.basic_constraints().ok().flatten();
    // A CA with a path length of 0 can sign only leaves.
    let is_ca = constraints.is_some_and(|constraints| {
        constraints.value.ca && constraints.value.path_len_constraint != Some(0)
    });
    Ok(CertificateInfo {
        subject: subject.to_string(),
        common_name: text(subject.iter_common_name().next()),
        organization: text(subject.iter_organization().next()),
        unit: text(subject.iter_organizational_unit().next()),
        uris,
        issuer_unit: text(certificate.issuer().iter_organizational_unit().next()),
        serial: format!("{:x}", certificate.serial),
        validity: Validity {
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
        },
        is_ca,
        key_sha256: fingerprint(certificate.public_key().raw),
        sha256: fingerprint(der),
    })
}

/// Parses all certificates in `pem`. Fails if there are none.
pub fn parse_pem(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    pem::parse_certificates(pem).map_err(CertificateError::Pem)
}

/// Like [`parse_pem`], for a file that Kubernetes may have mounted from a Secret or a ConfigMap.
pub(crate) fn parse_mounted_pem(
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    pem::stored::all(pem).map_or_else(|| parse_pem(pem), Ok)
}

/// Encodes certificates as concatenated PEM.
pub fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    let iter = certificates.iter();
    iter.map(|certificate| pem::certificate(certificate))
        .collect()
}

/// Returns the mesh's trust roots as PEM, or an empty string if there are none yet.
pub fn trust_bundle(mesh: &Mesh) -> String {
    let roots = mesh.roots().iter();
    roots
        .map(|root| pem::certificate(&root.certificate))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::security::pki::P256Key;

    /// Names are compared bytewise, and other CAs use different string encodings.
    #[test]
    fn cross_signed_root_is_trusted_by_verifiers_of_the_old_root() {
        let keys = [(); 4].map(|()| P256Key::generate().unwrap());
        let [old_root_key, root_key, issuing_key, leaf_key] = &keys;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let now = now.as_secs().cast_signed();
        let validity = Validity {
            not_before: now - 10,
            not_after: now + 1000,
        };
        let named = |name: &str| SubjectNames {
            common_name: name.to_owned(),
            ..SubjectNames::default()
        };
        let old_root = self_signed(&named("before"), validity, old_root_key).unwrap();
        let mut root =
            params(&SubjectNames::default(), CertificatePurpose::Root, validity).unwrap();
        let name = rcgen::DnValue::PrintableString("after".try_into().unwrap());
        root.distinguished_name.push(DnType::CommonName, name);
        let root = root.self_signed(root_key).unwrap().der().clone();
        let cross_cert = cross_signed(&root, root_key, &old_root, old_root_key).unwrap();
        let names = named("issuer");
        let issuing = issue(
            &names,
            CertificatePurpose::Intermediate,
            validity,
            issuing_key,
            &root,
            root_key,
        )
        .unwrap();
        let names = named("leaf");
        let leaf = issue(
            &names,
            CertificatePurpose::Leaf,
            validity,
            leaf_key,
            &issuing,
            issuing_key,
        )
        .unwrap();

        let mut roots = rustls::RootCertStore::empty();
        roots.add(old_root).unwrap();
        let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
            roots.into(),
            rustls::crypto::aws_lc_rs::default_provider().into(),
        );
        let verifier = verifier.build().unwrap();
        let is_trusted = |chain: &[CertificateDer<'_>]| {
            let now = rustls_pki_types::UnixTime::now();
            verifier.verify_client_cert(&leaf, chain, now).is_ok()
        };
        assert!(is_trusted(&[issuing.clone(), cross_cert]));
        assert!(!is_trusted(&[issuing, root]));
    }

    #[test]
    fn leaf_keeps_its_uri_and_validity_and_round_trips_through_pem() {
        let (root_key, leaf_key) = (P256Key::generate().unwrap(), P256Key::generate().unwrap());
        let validity = Validity {
            not_before: 1_800_000_000,
            not_after: 1_800_086_400,
        };
        let root_names = SubjectNames {
            common_name: "root".to_owned(),
            ..SubjectNames::default()
        };
        let root = self_signed(&root_names, validity, &root_key).unwrap();
        let names = SubjectNames {
            uris: vec!["spiffe://mesh.local/ns/a/sa/b".to_owned()],
            ..SubjectNames::default()
        };
        let leaf = issue(
            &names,
            CertificatePurpose::Leaf,
            validity,
            &leaf_key,
            &root,
            &root_key,
        )
        .unwrap();

        let info = parse(&leaf).unwrap();
        assert_eq!(Some("spiffe://mesh.local/ns/a/sa/b"), info.spiffe_id());
        assert_eq!(validity, info.validity);
        assert_eq!(32, info.serial.len());
        assert_eq!(fingerprint(leaf_key.spki()), info.key_sha256);
        assert!(!info.is_ca && parse(&root).unwrap().is_ca);
        let issuing = CertificatePurpose::Intermediate;
        let issuer = issue(&root_names, issuing, validity, &leaf_key, &root, &root_key).unwrap();
        assert!(
            !parse(&issuer).unwrap().is_ca,
            "an intermediate signs only leaves"
        );
        assert_eq!(
            vec![leaf.clone(), root.clone()],
            parse_pem(to_pem(&[leaf, root]).as_bytes()).unwrap()
        );
    }
}
