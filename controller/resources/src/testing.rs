//! Fixtures for tests.
#![allow(clippy::unwrap_used)]

use xds_api::runtime::pem;

/// Returns a new self-signed certificate and its key, in PEM.
pub fn key_pair() -> (String, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let parameters = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    (
        pem::certificate(certificate.der()),
        pem::private_key(&key.serialize_der()),
    )
}
