//! The connection of a host's health check: plaintext, TLS, or the mesh's mTLS.

use super::kubelet::tls;
use super::probe::HealthCheckError;
use crate::identity::Identity;
use std::io;
use std::net::SocketAddr;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

pub(super) type ProbeStream = Either<TcpStream, TlsStream<TcpStream>>;

/// How a check connects.
#[derive(Debug, Clone, Default)]
pub(super) enum Transport {
    #[default]
    Plaintext,
    /// Without verification, because the server is on this host. Holds the server name, if any.
    Tls(Option<String>),
    /// With the workload's certificate, as its proxyless gRPC server requires.
    Mesh(Identity),
}

impl Transport {
    /// Connects, and offers one protocol by ALPN unless `alpn` is empty.
    pub(super) async fn connect(
        &self,
        address: SocketAddr,
        alpn: &[u8],
    ) -> Result<ProbeStream, HealthCheckError> {
        let stream = TcpStream::connect(address).await?;
        let (config, name) = match self {
            Self::Plaintext => return Ok(Either::Left(stream)),
            Self::Tls(name) => (tls::config(), name.clone()),
            Self::Mesh(identity) => {
                let credentials = identity.current();
                let credentials = credentials.ok_or(HealthCheckError::NoCertificate)?;
                (credentials.own_application_tls(), None)
            }
        };
        let handshake = async {
            let name = name.unwrap_or_else(|| address.ip().to_string());
            let name = name.try_into().map_err(io::Error::other)?;
            let protocols = Vec::from_iter((!alpn.is_empty()).then(|| alpn.to_vec()));
            let connector = TlsConnector::from(config);
            connector.with_alpn(protocols).connect(name, stream).await
        };
        let stream = handshake.await.map_err(HealthCheckError::Tls)?;
        Ok(Either::Right(stream))
    }
}
