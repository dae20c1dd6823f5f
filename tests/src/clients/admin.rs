//! An mTLS client of the admin API, with the certificate that `maille-controller init` issued.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anyhow::{Context, ensure};
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::Channel;
use xds_api::generated::maille::v1 as api;
use xds_api::generated::maille::v1::admin_client::AdminClient;

/// The name in every controller's certificate.
const SERVER_NAME: &str = "maille-controller";
/// A local connect takes milliseconds, but up to a second under the load of other tests.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A call that takes longer is considered hung.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Enough for a snapshot chunk or the whole mesh.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The admin API client.
pub type Client = AdminClient<Channel>;

/// An administrator's certificate and the CA of the controllers.
#[derive(Debug, Clone)]
pub struct AdminCredentials {
    tls: Arc<ClientConfig>,
    directory: PathBuf,
}

impl AdminCredentials {
    /// Reads the directory that `maille-controller init` wrote. Fails if a file is missing or
    /// corrupt.
    pub fn load(directory: &Path) -> anyhow::Result<AdminCredentials> {
        let read = |name: &str| {
            std::fs::read(directory.join(name)).with_context(|| format!("reading {name}"))
        };
        let mut roots = RootCertStore::empty();
        for root in certificates(&read("ca.crt")?)? {
            roots.add(root)?;
        }
        let key = PrivateKeyDer::from_pem_slice(&read("client.key")?)?;
        let mut tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates(&read("client.crt")?)?, key)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(AdminCredentials {
            tls: Arc::new(tls),
            directory: directory.to_owned(),
        })
    }

    /// Returns the directory, for the CLI's `--admin`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Connects to one controller. Fails if it is unreachable, or the handshake fails.
    pub async fn connect(&self, address: std::net::SocketAddr) -> anyhow::Result<Client> {
        let channel = self.channel(address).await?;
        Ok(AdminClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES))
    }

    /// Opens a channel to a controller's admin port, for any service. Fails as
    /// [`AdminCredentials::connect`].
    pub async fn channel(&self, address: std::net::SocketAddr) -> anyhow::Result<Channel> {
        let connector = AdminConnector {
            tls: Arc::clone(&self.tls),
            address,
        };
        Channel::builder(Uri::from_static("http://maille-controller"))
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(CALL_TIMEOUT)
            .connect_with_connector(connector)
            .await
            .with_context(|| format!("connecting to the admin port {address}"))
    }
}

/// A probe for `wait::until`. Fails unless the node's client of this kind has ACKed up to `index`.
pub async fn acknowledged(
    client: &mut Client,
    (node, kind): (&str, &str),
    index: u64,
) -> anyhow::Result<()> {
    let proxies = client.proxies(api::ProxiesRequest::default()).await?;
    let proxies = proxies.into_inner().proxies;
    let is_target = |proxy: &&api::Proxy| proxy.node == node && proxy.kind.starts_with(kind);
    let proxy = proxies.iter().find(is_target);
    let proxy = proxy.with_context(|| format!("not among {} proxies", proxies.len()))?;
    let (acked, nack) = (proxy.clean_through, &proxy.last_nack);
    ensure!(
        acked >= index,
        "acknowledged up to {acked}; last NACK: `{nack}`"
    );
    Ok(())
}

fn certificates(pem: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    Ok(found?)
}

struct AdminConnector {
    tls: Arc<ClientConfig>,
    address: std::net::SocketAddr,
}

impl tower_service::Service<Uri> for AdminConnector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = std::io::Error;
    type Future = Pin<Box<dyn Future<Output = std::io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (tls, address) = (Arc::clone(&self.tls), self.address);
        Box::pin(async move {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            let name = ServerName::try_from(SERVER_NAME).map_err(std::io::Error::other)?;
            TlsConnector::from(tls)
                .connect(name, tcp)
                .await
                .map(TokioIo::new)
        })
    }
}
