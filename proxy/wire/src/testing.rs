//! Test helpers for mTLS and HTTP/2.
#![allow(clippy::new_without_default, clippy::unwrap_used)]

pub mod frames;

use crate::tls::TlsContext;
use proxy_core::testing::SERVER;
use proxy_rules::snapshot::{MeshAddress, MeshProtocol};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;

/// A test CA for the trust domain `mesh.test`.
#[derive(Debug)]
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self {
            issuer: CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    }

    /// Issues a workload certificate, and returns a TLS context that trusts this CA.
    pub fn tls_context(&self, namespace: &str, account: &str) -> TlsContext {
        self.tls_context_trusting(namespace, account, &[self])
    }

    pub fn tls_context_trusting(
        &self,
        namespace: &str,
        account: &str,
        trusted: &[&Self],
    ) -> TlsContext {
        self.issue(CertificateParams::default(), namespace, account, trusted)
    }

    /// Like `tls_context`, with a certificate that expires soon.
    pub fn short_lived_tls_context(
        &self,
        namespace: &str,
        account: &str,
        lifetime: Duration,
    ) -> TlsContext {
        let mut params = CertificateParams::default();
        params.not_after = (SystemTime::now() + lifetime).into();
        self.issue(params, namespace, account, &[self])
    }

    /// Returns the context of a workload in `domain` that also trusts the `peered` domains.
    pub fn peered_context(&self, domain: &str, peered: &[(&str, &Self)]) -> TlsContext {
        self.peered_context_trusting(domain, self, peered)
    }

    /// Like `peered_context`, with the roots of `local` for the workload's own domain.
    pub fn peered_context_trusting(
        &self,
        domain: &str,
        local: &Self,
        peered: &[(&str, &Self)],
    ) -> TlsContext {
        let id = format!("spiffe://{domain}/ns/demo/sa/api");
        self.issue_for(CertificateParams::default(), id, &[local], peered)
    }

    fn issue(
        &self,
        params: CertificateParams,
        namespace: &str,
        account: &str,
        trusted: &[&Self],
    ) -> TlsContext {
        let id = format!("spiffe://mesh.test/ns/{namespace}/sa/{account}");
        self.issue_for(params, id, trusted, &[])
    }

    fn issue_for(
        &self,
        mut params: CertificateParams,
        id: String,
        trusted: &[&Self],
        peered: &[(&str, &Self)],
    ) -> TlsContext {
        params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        let mut roots = RootCertStore::empty();
        for authority in trusted {
            roots.add(authority.issuer.der().clone()).unwrap();
        }
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let peered = peered.iter().map(|(name, authority)| {
            let domain = proxy_rules::snapshot::PeeredDomain {
                certificates: vec![authority.issuer.der().to_vec()],
                revoked: Arc::default(),
            };
            (Arc::from(*name), domain)
        });
        TlsContext::new(
            vec![leaf.der().clone()],
            &key,
            (roots, std::collections::BTreeSet::new()),
            &peered.collect(),
            Arc::default(),
        )
        .unwrap()
    }
}

/// Returns a mesh address with the server's identity and the port of `listener`.
pub fn mesh_address(listener: &TcpListener, form: MeshProtocol) -> MeshAddress {
    MeshAddress {
        dials_application_port: false,
        remote: None,
        port: listener.local_addr().unwrap().port(),
        protocol: form,
        identity: SERVER.into(),
    }
}
