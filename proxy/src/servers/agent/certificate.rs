//! The workload's certificate, encoded as PEM and as an SDS resource.

use proxy_control::identity::Credentials;
use rustls::pki_types::CertificateDer;
use xds_api::envoy::config::core::v3::DataSource;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, TlsCertificate, secret};
use xds_api::resource::Resource;
use xds_api::runtime::pem;
use zeroize::Zeroizing;

/// The name of the only secret that the agent serves.
pub(super) const SECRET_NAME: &str = "own";

/// Returns the chain as PEM: the leaf, then the issuer.
pub(super) fn chain(credentials: &Credentials) -> String {
    certificates(&credentials.chain)
}

/// Returns the trust roots as PEM.
pub(super) fn roots(credentials: &Credentials) -> String {
    certificates(&credentials.roots)
}

/// Returns the private key as PKCS#8 PEM.
pub(super) fn key(credentials: &Credentials) -> Zeroizing<String> {
    Zeroizing::new(pem::private_key(credentials.key().secret_der()))
}

/// Builds the SDS resource. Its version is the hash of its bytes.
pub(super) fn resource(credentials: &Credentials) -> Resource {
    let inline = |pem: String| DataSource {
        specifier: Some(Specifier::InlineBytes(pem.into())),
    };
    let certificate = TlsCertificate {
        certificate_chain: Some(inline(chain(credentials))),
        private_key: Some(inline(key(credentials).to_string())),
    };
    let secret = Secret {
        name: SECRET_NAME.to_owned(),
        r#type: Some(secret::Type::TlsCertificate(certificate)),
    };
    Resource::new(SECRET_NAME.into(), &secret)
}

fn certificates(chain: &[CertificateDer<'_>]) -> String {
    chain.iter().map(|der| pem::certificate(der)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_control::testing::TestCa;
    use proxy_rules::testing::spiffe;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;

    #[test]
    fn pem_encoding_round_trips() {
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        let parse = |pem: &str| -> Vec<CertificateDer<'static>> {
            let parsed = CertificateDer::pem_slice_iter(pem.as_bytes());
            parsed.map(Result::unwrap).collect()
        };
        assert_eq!(parse(&chain(&credentials)), credentials.chain);
        assert_eq!(parse(&roots(&credentials)), credentials.roots);
        let found = PrivateKeyDer::from_pem_slice(key(&credentials).as_bytes()).unwrap();
        assert_eq!(found, credentials.key());
    }
}
