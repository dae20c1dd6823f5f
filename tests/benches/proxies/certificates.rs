//! Certificates for the baseline proxies: one CA, and one leaf for both sides.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    SanType,
};

pub(crate) const COMMON_NAME: &str = "bench.maille";
pub(crate) const IDENTITY: &str = "spiffe://bench.maille/ns/bench/sa/bench";

/// Writes `ca.pem`, `cert.pem` and `key.pem` into `directory`.
pub(crate) fn write(directory: &Path) -> anyhow::Result<()> {
    let ca_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut ca = CertificateParams::new(Vec::new())?;
    // Not the default name: a leaf with its issuer's name looks self-signed, and Envoy rejects it.
    ca.distinguished_name
        .push(DnType::CommonName, "bench authority");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_certificate = ca.self_signed(&ca_key)?;
    let issuer = Issuer::new(ca, ca_key);

    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut leaf = CertificateParams::new(vec![COMMON_NAME.to_owned()])?;
    leaf.distinguished_name
        .push(DnType::CommonName, COMMON_NAME);
    leaf.subject_alt_names
        .push(SanType::URI(IDENTITY.try_into()?));
    let certificate = leaf.signed_by(&key, &issuer)?;

    std::fs::write(directory.join("ca.pem"), ca_certificate.pem())?;
    std::fs::write(directory.join("cert.pem"), certificate.pem())?;
    std::fs::write(directory.join("key.pem"), key.serialize_pem())?;
    Ok(())
}
