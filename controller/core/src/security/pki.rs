//! PKI primitives: keys and X.509 certificates, built on rcgen, x509-parser and aws-lc.
//!
//! Issuance policy is in `peer_ca` and `identity`, and TLS is in `tls`.

mod ca_name;
mod draft;
mod certificate;
mod key;

pub(crate) use ca_name::CaName;
pub use certificate::{
    BACKDATE_SECS, CertificateError, CertificateInfo, Validity, now, parse, parse_pem, to_pem,
    trust_bundle,
};
pub(crate) use certificate::{
    CertificatePurpose, SubjectNames, ca_request, cross_signed, issue, parse_mounted_pem,
    self_signed, self_signed_like,
};
/// SHA-256.
pub use controller_model::codec::sha256 as fingerprint;
pub(crate) use key::KeyError;
pub use key::P256Key;
