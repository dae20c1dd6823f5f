//! Certificates for tests, obtained from the identity service with a join token, as a sidecar does.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use rustls::ClientConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use xds_api::generated::maille::v1::identity_client::IdentityClient;
use xds_api::generated::maille::v1::{BundleRequest, CertifyRequest, CertifyResponse};
use xds_api::runtime::pem;

use crate::cluster::Cluster;

/// A workload certificate and key, used without a sidecar.
#[derive(Debug)]
pub struct TestIdentity {
    /// The service account.
    pub account: String,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// The file format of a saved identity.
#[derive(Deserialize)]
struct StoredIdentity {
    account: String,
    chain: Vec<String>,
    key: String,
}

impl TestIdentity {
    /// Combines a key with the certificate that was issued for it.
    pub fn new(account: &str, issued: CertifyResponse, key: &KeyPair) -> anyhow::Result<Self> {
        let chain = issued.chain.iter();
        Ok(TestIdentity {
            account: account.to_owned(),
            chain: chain.map(|der| der.to_vec().into()).collect(),
            key: PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?,
        })
    }

    /// Opens an mTLS connection, without verifying the server, which the test started. Fails if the
    /// server rejects it.
    pub async fn connect(
        &self,
        server: SocketAddr,
        name: &str,
        alpn: &[u8],
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        connect_tls(server, self.tls(alpn)?, name.to_owned())
            .await
            .with_context(|| format!("{} calls {server}", self.account))
    }

    /// Saves the certificate and key to a file for another process. Fails if it cannot be written.
    pub fn save(&self, file: &Path) -> anyhow::Result<()> {
        let der = |one: &CertificateDer<'static>| BASE64_STANDARD.encode(one);
        let chain: Vec<String> = self.chain.iter().map(der).collect();
        let key = BASE64_STANDARD.encode(self.key.secret_der());
        let stored = json!({"account": self.account, "chain": chain, "key": key});
        std::fs::write(file, stored.to_string()).context("cannot save the certificate")
    }

    /// Loads a saved certificate and key. Fails if the file is missing or malformed.
    pub fn load(file: &Path) -> anyhow::Result<TestIdentity> {
        let stored: StoredIdentity = serde_json::from_slice(&std::fs::read(file)?)?;
        let chain = stored.chain.iter().map(|one| {
            let der = BASE64_STANDARD.decode(one)?;
            anyhow::Ok(CertificateDer::from(der))
        });
        let key = BASE64_STANDARD.decode(stored.key)?;
        Ok(TestIdentity {
            account: stored.account,
            chain: chain.collect::<anyhow::Result<_>>()?,
            key: PrivateKeyDer::try_from(key).map_err(anyhow::Error::msg)?,
        })
    }

    /// Builds a reusable TLS config. Resumption is off, so each connection costs a full handshake.
    /// Fails if the key does not match the certificate.
    pub fn tls(&self, alpn: &[u8]) -> anyhow::Result<Arc<ClientConfig>> {
        config(Some((self.chain.clone(), self.key.clone_key())), alpn)
    }
}

/// Obtains a certificate for a service account and the workload of that name. Fails if denied.
pub async fn obtain(
    cluster: &Cluster,
    namespace: &str,
    account: &str,
) -> anyhow::Result<TestIdentity> {
    obtain_for(cluster, namespace, account, account).await
}

/// Like [`obtain`], for a workload whose name is not its service account's.
pub async fn obtain_for(
    cluster: &Cluster,
    namespace: &str,
    account: &str,
    workload: &str,
) -> anyhow::Result<TestIdentity> {
    let join_token = cluster.token(namespace, account).await?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?;
    let server = cluster.controllers[0].address("xds");
    let request = CertifyRequest {
        level: xds_api::node::LEVEL,
        csr: csr.der().to_vec().into(),
        join_token,
        workload: format!("{namespace}/{workload}"),
        ..CertifyRequest::default()
    };
    let response = certify(server, request).await?.context("certifying")?;
    TestIdentity::new(account, response, &key)
}

/// Builds a DER CSR for a new key, with an identity and a host as SANs. Fails if a name is not
/// ASCII.
pub fn csr_with_sans(identity: &str, host: &str) -> anyhow::Result<Vec<u8>> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(vec![host.to_owned()])?;
    let identity = SanType::URI(identity.try_into()?);
    params.subject_alt_names.push(identity);
    Ok(params.serialize_request(&key)?.der().to_vec())
}

/// Requests a certificate, and returns the response or rejection. Fails if `server` is unreachable.
pub async fn certify(
    server: SocketAddr,
    request: CertifyRequest,
) -> anyhow::Result<Result<CertifyResponse, Status>> {
    let channel = channel(anonymous()?, server).await?;
    let response = IdentityClient::new(channel).certify(request).await;
    Ok(response.map(tonic::Response::into_inner))
}

/// Fetches the mesh's trust roots as PEM. Fails if the controller is unreachable or has none.
pub async fn roots(server: SocketAddr) -> anyhow::Result<String> {
    let channel = channel(anonymous()?, server).await?;
    let bundle = IdentityClient::new(channel)
        .bundle(BundleRequest {})
        .await?;
    let roots = bundle.into_inner().roots;
    Ok(roots.iter().map(|root| pem::certificate(root)).collect())
}

/// Opens a channel over one TLS connection to a controller. Fails if the connection does.
pub async fn channel(tls: Arc<ClientConfig>, server: SocketAddr) -> anyhow::Result<Channel> {
    Endpoint::from_static("http://maille-controller")
        .connect_with_connector(ControllerConnector { tls, server })
        .await
        .with_context(|| format!("connecting to {server}"))
}

/// Builds the TLS config of a client that has no certificate yet.
pub(crate) fn anonymous() -> anyhow::Result<Arc<ClientConfig>> {
    config(None, b"h2")
}

type ClientCert = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn config(client_cert: Option<ClientCert>, alpn: &[u8]) -> anyhow::Result<Arc<ClientConfig>> {
    let builder = ClientConfig::builder_with_provider(crate::tls_config::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NoServerVerification));
    let mut config = match client_cert {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Opens a TLS connection and sends nothing. Fails if the connection or the handshake does.
pub async fn connect_tls(
    server: SocketAddr,
    tls: Arc<ClientConfig>,
    name: String,
) -> std::io::Result<TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(server).await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
    TlsConnector::from(tls).connect(name, tcp).await
}

struct ControllerConnector {
    tls: Arc<ClientConfig>,
    server: SocketAddr,
}

impl tower_service::Service<Uri> for ControllerConnector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = std::io::Error;
    type Future = Pin<Box<dyn Future<Output = std::io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let handshake = connect_tls(
            self.server,
            Arc::clone(&self.tls),
            "maille-controller".to_owned(),
        );
        Box::pin(async move { handshake.await.map(TokioIo::new) })
    }
}

/// Skips server verification. These tests do not check it, and it would cost benchmarks CPU.
#[derive(Debug)]
struct NoServerVerification;

impl ServerCertVerifier for NoServerVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
