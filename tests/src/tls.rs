//! TLS passthrough fixtures. Sidecars read only the SNI, so no certificates are needed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Envoy closes a rejected connection within milliseconds.
const TIMEOUT: Duration = Duration::from_secs(5);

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
    let config = ClientConfig::builder().with_root_certificates(RootCertStore::empty());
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
