//! PKI primitives: keys and X.509 certificates, built on rcgen, x509-parser and aws-lc.
//!
//! Issuance policy is in `peer_ca` and `identity`, and TLS is in `tls`.

mod certificate;
mod key;

/// SHA-256.
pub(crate) use crate::model::codec::sha256 as fingerprint;
pub(crate) use certificate::{
    BACKDATE_SECS, CertificateError, CertificateInfo, CertificatePurpose, SubjectNames, Validity,
    ca_request, cross_signed, issue, now, parse, parse_pem, self_signed, self_signed_like, to_pem,
    trust_bundle,
};
pub(crate) use key::{KeyError, P256Key};
