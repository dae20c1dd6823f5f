//! TLS fixtures: a real terminator, and fakes for passthrough, where sidecars read only the SNI.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConnection, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::process;

/// Envoy closes a rejected connection within milliseconds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Far above the time that generating a key takes on a busy machine.
const OPENSSL_TIMEOUT: Duration = Duration::from_secs(60);

/// Terminates TLS at `address` for the server at `plain`, until the runtime stops. With
/// `client_root`, a PEM certificate, it requires client certificates.
///
/// Returns its certificate as PEM. That is self-signed by `openssl req -x509`, which marks it as a
/// CA. `names` are its SANs, such as `DNS:api.test`.
pub async fn terminate(
    [address, plain]: [SocketAddr; 2],
    names: &str,
    client_root: Option<&str>,
) -> anyhow::Result<String> {
    let line = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - \
         -subj /CN={address} -addext subjectAltName={names}"
    );
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let output = process::run(Path::new("openssl"), &arguments, OPENSSL_TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    let certificate = CertificateDer::from_pem_slice(output.stdout.as_bytes())?;
    let key = PrivateKeyDer::from_pem_slice(output.stdout.as_bytes())?;
    let verifier = match client_root {
        Some(root) => {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_slice(root.as_bytes())?)?;
            WebPkiClientVerifier::builder_with_provider(roots.into(), crate::tls_config::provider())
                .build()?
        }
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let pem = xds_api::runtime::pem::certificate(&certificate);
    let config = crate::tls_config::server_builder()?.with_client_cert_verifier(verifier);
    let config = config.with_single_cert(vec![certificate], key)?;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind(address).await?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let mut client = handshake.await?;
                let mut server = TcpStream::connect(plain).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok(pem)
}

/// Starts a fake TLS server that reads one byte from each client and responds with `name`. Sidecars
/// forward the bytes as opaque TLS.
pub async fn server(name: &'static str) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.read_u8().await?;
                stream.write_all(name.as_bytes()).await?;
                stream.shutdown().await?;
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
            });
        }
    });
    Ok(address)
}

/// Returns a TLS `ClientHello` with `name` as its SNI. Fails if the name is invalid.
pub fn client_hello(name: &str) -> anyhow::Result<Vec<u8>> {
    let config =
        crate::tls_config::client_builder()?.with_root_certificates(RootCertStore::empty());
    let config = Arc::new(config.with_no_client_auth());
    let name = ServerName::try_from(name.to_owned())?;
    let mut bytes = Vec::new();
    ClientConnection::new(config, name)?.write_tls(&mut bytes)?;
    Ok(bytes)
}

/// Sends `initial_bytes` and returns the server's response, or an empty string if the connection
/// was closed. Fails on a timeout.
pub async fn exchange(listen: SocketAddr, initial_bytes: &[u8]) -> anyhow::Result<String> {
    let mut response = Vec::new();
    let io = async {
        let mut stream = TcpStream::connect(listen).await?;
        stream.write_all(initial_bytes).await?;
        stream.read_to_end(&mut response).await
    };
    // A reset counts as a close.
    let _result = timeout(TIMEOUT, io).await?;
    Ok(String::from_utf8(response)?)
}
