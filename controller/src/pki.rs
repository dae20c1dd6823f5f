//! Keys and certificates as values: made by rcgen, parsed by x509-parser, signed by aws-lc.
//!
//! Absent: who may have which certificate (`peer_ca`, `identity`), and TLS itself (`tls`).

mod certificate;
mod key;

/// SHA-256.
pub use crate::model::codec::sha256 as fingerprint;
pub use certificate::{
    BACKDATE_SECS, CertificateError, CertificateInfo, CertificatePurpose, SubjectNames, Validity,
    cross_signed, issue, now, parse, parse_pem, random_serial, self_signed, to_pem, trust_bundle,
};
pub use key::{KeyError, P256Key};
