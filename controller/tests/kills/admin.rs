//! Admin API clients for the controllers under test.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use controller_core::security::peer_ca::SERVER_NAME;
use controller_core::security::tls::{ALPN_H2, Connector, VERSIONS, provider};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tonic::transport::{Channel, Endpoint};
use xds_api::maille::v1::admin_client::AdminClient;

/// Longer than the controller's ten-second write timeout.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// For responses built from the whole mesh, in a debug build alongside other tests.
pub const SLOW_CALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Large enough for the whole mesh in one response.
const MAX_RESPONSE_SIZE: usize = 512 << 20;

/// A client that connects lazily and reconnects after a kill.
pub type Client = AdminClient<Channel>;

/// Builds a TLS connector with the administrator credentials that `init` wrote to `directory`.
pub fn connector(directory: &Path) -> anyhow::Result<Connector> {
    let read =
        |name: &str| std::fs::read(directory.join(name)).with_context(|| format!("reading {name}"));
    let certificates = |pem: &[u8]| -> anyhow::Result<Vec<CertificateDer<'static>>> {
        Ok(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?)
    };
    let mut roots = RootCertStore::empty();
    for root in certificates(&read("ca.crt")?)? {
        roots.add(root)?;
    }
    let key = PrivateKeyDer::from_pem_slice(&read("client.key")?)?;
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&read("client.crt")?)?, key)?;
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    Ok(Connector::new(
        Arc::new(config),
        ServerName::try_from(SERVER_NAME)?,
    ))
}

/// Creates a client for the admin port at `address`, with the call timeout `timeout`.
pub fn client(connector: &Connector, address: &str, timeout: Duration) -> anyhow::Result<Client> {
    let channel = Endpoint::from_shared(format!("http://{address}"))?
        .timeout(timeout)
        .connect_with_connector_lazy(connector.clone());
    Ok(AdminClient::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE))
}
