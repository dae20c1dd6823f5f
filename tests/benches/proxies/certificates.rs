//! Certificates for the baseline proxies: one CA, and one leaf for both sides.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    SanType,
};
use serde_json::{Value, json};

use crate::comparison::envoy::extension;

pub(crate) const COMMON_NAME: &str = "bench.maille";
pub(crate) const IDENTITY: &str = "spiffe://bench.maille/ns/bench/sa/bench";

/// Writes `ca.pem`, `cert.pem` and `key.pem` into `directory`, and the last two as `bundle.pem`.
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
    let bundle = certificate.pem() + &key.serialize_pem();
    std::fs::write(directory.join("bundle.pem"), bundle)?;
    Ok(())
}

/// Returns the options of HAProxy's `bind` and `server` for mTLS with the files in `directory`.
pub(crate) fn haproxy_options(directory: &Path) -> String {
    let directory = directory.display();
    format!("ssl crt {directory}/bundle.pem ca-file {directory}/ca.pem verify required")
}

/// Returns Envoy's transport socket for mTLS with the files in `directory`.
pub(crate) fn envoy_socket(directory: &Path, is_client: bool, is_http2: bool) -> Value {
    let file = |name: &str| json!({"filename": directory.join(name)});
    let mut config = if is_client {
        let kind = extension("transport_sockets.tls.v3.UpstreamTlsContext");
        json!({"@type": kind, "sni": COMMON_NAME})
    } else {
        let kind = extension("transport_sockets.tls.v3.DownstreamTlsContext");
        json!({"@type": kind, "require_client_certificate": true})
    };
    let leaf = json!({"certificate_chain": file("cert.pem"), "private_key": file("key.pem")});
    config["common_tls_context"] = json!({
        // A client's default is TLS 1.2. Envoy has no setting for the cipher of TLS 1.3.
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "tls_certificates": [leaf],
        "validation_context": {"trusted_ca": file("ca.pem")},
        "alpn_protocols": [if is_http2 { "h2" } else { "http/1.1" }],
    });
    json!({"name": "tls", "typed_config": config})
}
