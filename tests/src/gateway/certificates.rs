//! A certificate authority outside the mesh, for a gateway's listeners and their clients.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, PublicKeyData,
    RevokedCertParams,
};
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tokio_rustls::TlsAcceptor;
use xds_api::runtime::pem;

/// A self-signed root.
#[derive(Debug)]
pub struct TestAuthority {
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
}

/// A leaf certificate and its private key.
#[derive(Debug)]
pub struct TestCertificate {
    pub der: CertificateDer<'static>,
    key: KeyPair,
}

impl TestAuthority {
    /// Generates a root with this common name.
    pub fn new(name: &str) -> anyhow::Result<TestAuthority> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut parameters = CertificateParams::new(Vec::new())?;
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = parameters.self_signed(&key)?.der().clone();
        Ok(TestAuthority {
            issuer: Issuer::new(parameters, key),
            root,
        })
    }

    /// Returns the root certificate as PEM.
    pub fn pem(&self) -> String {
        pem::certificate(&self.root)
    }

    /// Returns the root's private key as PKCS #8 PEM.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for a new P-256 key.
    pub fn issue(&self, host: &str) -> anyhow::Result<TestCertificate> {
        self.sign(host, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
    }

    /// Issues a certificate for a new 2048-bit RSA key.
    pub fn issue_rsa(&self, host: &str) -> anyhow::Result<TestCertificate> {
        self.sign(host, KeyPair::generate_for(&PKCS_RSA_SHA256)?)
    }

    /// Issues a certificate for a new P-256 key that expired in 2020.
    pub fn issue_expired(&self, host: &str) -> anyhow::Result<TestCertificate> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut parameters = CertificateParams::new(vec![host.to_owned()])?;
        parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let der = parameters.signed_by(&key, &self.issuer)?.der().clone();
        Ok(TestCertificate { der, key })
    }

    fn sign(&self, host: &str, key: KeyPair) -> anyhow::Result<TestCertificate> {
        let parameters = CertificateParams::new(vec![host.to_owned()])?;
        let der = parameters.signed_by(&key, &self.issuer)?.der().clone();
        Ok(TestCertificate { der, key })
    }

    /// Issues a certificate for several hosts, and returns a server's acceptor that presents it.
    pub fn acceptor(&self, hosts: Vec<String>) -> anyhow::Result<TlsAcceptor> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let leaf = CertificateParams::new(hosts)?.signed_by(&key, &self.issuer)?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let builder = crate::tls_config::server_builder()?.with_no_client_auth();
        let mut config = builder.with_single_cert(vec![leaf.der().clone()], key)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config).into())
    }

    /// Builds the config of a client that trusts only this root. Resumption is off, so that each
    /// connection sees the server's current certificate.
    pub fn client_config(
        &self,
        identity: Option<&TestCertificate>,
    ) -> anyhow::Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.clone())?;
        let builder = crate::tls_config::client_builder()?.with_root_certificates(roots);
        let mut config = match identity {
            Some(identity) => {
                let key = PrivateKeyDer::Pkcs8(identity.key.serialize_der().into());
                builder.with_client_auth_cert(vec![identity.der.clone()], key)?
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Builds a Secret that has the root in `ca.crt`, and a list of these certificates in `ca.crl`.
    pub fn secret(
        &self,
        namespace: &str,
        name: &str,
        revoked: &[&TestCertificate],
    ) -> anyhow::Result<String> {
        let mut entries = Vec::new();
        for certificate in revoked {
            let (_, parsed) = x509_parser::parse_x509_certificate(&certificate.der)?;
            entries.push(RevokedCertParams {
                serial_number: parsed.raw_serial().to_vec().into(),
                revocation_time: rcgen::date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            });
        }
        let list = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: entries,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = pem::revocation_list(list.signed_by(&self.issuer)?.der());
        let object = json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"name": name, "namespace": namespace},
            "stringData": {"ca.crt": self.pem(), "ca.crl": list},
        });
        Ok(format!("{object:#}"))
    }

    /// Builds a ConfigMap that has the root in `ca.crt`.
    pub fn config_map(&self, namespace: &str, name: &str) -> String {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": namespace}, "data": {"ca.crt": self.pem()},
        });
        format!("{object:#}")
    }
}

impl TestCertificate {
    /// Returns the certificate as PEM.
    pub fn pem(&self) -> String {
        pem::certificate(&self.der)
    }

    /// Returns the private key as PKCS #8 PEM.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns the ID by which a gateway fetches the private key.
    pub fn key_id(&self) -> String {
        let info = self.key.subject_public_key_info();
        let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &info);
        let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
        digits.collect()
    }

    /// Builds a TLS Secret, as `kubectl create secret tls` does.
    pub fn secret(&self, namespace: &str, name: &str) -> String {
        let [chain, key] = [self.pem(), self.key_pem()].map(|text| BASE64_STANDARD.encode(text));
        let object = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": name, "namespace": namespace},
            "data": {"tls.crt": chain, "tls.key": key},
        });
        format!("{object:#}")
    }
}
