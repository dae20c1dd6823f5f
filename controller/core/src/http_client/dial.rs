//! Opens connections, with protection against server-side request forgery.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ipnet::IpNet;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client::TlsStream};
use xds_api::runtime::address_guard::classify;
use xds_api::runtime::dial::resolve;
use xds_api::runtime::server_trust::ServerVerifier;

use super::error::RequestError;
use controller_model::kinds::fields::key_url::KeyUrl;

/// The limit for the lookup before a request through an HTTP proxy, which leaves time to send it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The system's roots, which are read once.
static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// The addresses that a client may connect to, and the servers that it trusts.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    /// The exceptions to the ban on loopback, link-local and cloud metadata addresses.
    pub allowed_networks: Vec<String>,
    /// The field of MeshSettings that lists those, for errors.
    pub networks_field: &'static str,
    /// The certificates in PEM that are trusted in addition to the system's roots.
    pub ca_certificates: Option<String>,
}

impl Dialer {
    /// Returns the allowed addresses of a URL's host.
    pub(super) async fn addresses(&self, url: &KeyUrl) -> Result<Vec<SocketAddr>, RequestError> {
        let (mut allowed, mut denial) = (Vec::new(), None);
        for address in resolve(&url.host, url.port).await? {
            match self.check_address(address.ip()) {
                Ok(()) => allowed.push(address),
                Err(denied) => denial = denial.or(Some(denied)),
            }
        }
        match denial {
            Some(denied) if allowed.is_empty() => Err(denied),
            _ => Ok(allowed),
        }
    }

    /// Checks the addresses of a host that an HTTP proxy will connect to. Often only the proxy can
    /// resolve the name, so no address is no error.
    pub(super) async fn check_host(&self, url: &KeyUrl) -> Result<(), RequestError> {
        let resolved = timeout(LOOKUP_TIMEOUT, resolve(&url.host, url.port)).await;
        let mut addresses = resolved.into_iter().flatten().flatten();
        addresses.try_for_each(|address| self.check_address(address.ip()))
    }

    fn check_address(&self, address: IpAddr) -> Result<(), RequestError> {
        let ip = address.to_canonical();
        let contains = |text: &String| text.parse::<IpNet>().is_ok_and(|it| it.contains(&ip));
        if classify(ip).is_none() || self.allowed_networks.iter().any(contains) {
            Ok(())
        } else {
            Err(RequestError::AddressNotAllowed(
                address,
                self.networks_field,
            ))
        }
    }

    /// Performs the TLS handshake with the server of a URL.
    pub(super) async fn handshake<S>(&self, stream: S, url: &KeyUrl) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(url.host.clone()).map_err(io::Error::other)?;
        let connector = self.tls_connector().map_err(io::Error::other)?;
        connector.connect(name, stream).await
    }

    fn tls_connector(&self) -> Result<TlsConnector, rustls::Error> {
        let pem = self.ca_certificates.as_deref().unwrap_or_default();
        let listed = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
        let provider = crate::security::tls::provider();
        let verifier = ServerVerifier::new(Arc::clone(&ROOTS), listed.collect(), &provider);
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_need_an_exception() {
        let check = |networks: &str, addresses: &str, expected: bool| {
            let dialer = Dialer {
                allowed_networks: networks.split_whitespace().map(str::to_owned).collect(),
                ..Dialer::default()
            };
            for address in addresses.split_whitespace() {
                let found = dialer.check_address(address.parse().unwrap()).is_ok();
                assert_eq!(found, expected, "{address}");
            }
        };
        check(
            "",
            "192.0.2.1 10.0.0.1 2001:db8::1 64:ff9b::192.0.2.1",
            true,
        );
        check("", "127.0.0.1 127.9.9.9 0.0.0.0 :: ::1", false);
        check("", "169.254.169.254 fe80::1 224.0.0.1 ff02::1", false);
        check("", "100.100.100.200 fd00:ec2::254", false);
        check(
            "",
            "::ffff:127.0.0.1 ::127.0.0.1 64:ff9b::169.254.0.1",
            false,
        );
        check("127.0.0.1/32", "127.0.0.1 ::ffff:127.0.0.1 192.0.2.1", true);
        check("127.0.0.1/32", "127.0.0.2 ::1 169.254.169.254", false);
    }
}
