//! Application-level TLS, which the mesh carries as opaque traffic.

use std::path::Path;
use std::sync::Arc;

use cli_core::failure::{Failure, FailureContext, Outcome};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client};
use xds_api::runtime::pem;

/// The name in the applications' certificate. It is unknown to the mesh.
const SERVER_NAME: &str = "application.example";

/// Generates a self-signed certificate and its key as one PEM file. All applications of a run serve
/// with it, and clients trust it.
pub(crate) fn certificate() -> Outcome<String> {
    let generate = || -> Result<String, rcgen::Error> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let parameters = rcgen::CertificateParams::new([SERVER_NAME.to_owned()])?;
        Ok(parameters.self_signed(&key)?.pem() + &key.serialize_pem())
    };
    generate().context("cannot generate the demo applications' certificate")
}

/// Builds the server's TLS acceptor.
pub(super) fn acceptor(file: &Path) -> Outcome<TlsAcceptor> {
    let (chain, key) = (read_chain(file)?, read_key(file)?);
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    let config = config.map_err(|error| cert_failure(file, error))?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Builds a client config that trusts only this certificate.
pub(super) fn client_config(file: &Path) -> Outcome<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in read_chain(file)? {
        roots
            .add(certificate)
            .map_err(|error| cert_failure(file, error))?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| cert_failure(file, error))?;
    Ok(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ))
}

/// Performs the client's TLS handshake.
pub(super) async fn connect(
    config: Arc<ClientConfig>,
    stream: TcpStream,
) -> std::io::Result<client::TlsStream<TcpStream>> {
    let name = ServerName::try_from(SERVER_NAME).map_err(std::io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

fn read_chain(file: &Path) -> Outcome<Vec<CertificateDer<'static>>> {
    let bytes = std::fs::read(file).map_err(|error| cert_failure(file, error))?;
    pem::parse_certificates(&bytes).map_err(|error| cert_failure(file, error))
}

fn read_key(file: &Path) -> Outcome<PrivateKeyDer<'static>> {
    let bytes = std::fs::read(file).map_err(|error| cert_failure(file, error))?;
    pem::parse_private_key(&bytes).map_err(|error| cert_failure(file, error))
}

fn cert_failure(file: &Path, error: impl std::error::Error + Send + Sync + 'static) -> Failure {
    Failure::failed(format!("cannot use the certificate in {}", file.display())).caused_by(error)
}
