//! The connector for one host of an external service. It connects to what the name resolves to, so
//! a client cannot reach another server by claiming that name.

use super::pool::DialError;
use crate::dns_client::HostResolver;
use crate::net::{self, ConnectError};
use crate::rate_limit::LogThrottle;
use crate::tls::{AbortableSocket, ExternalTlsClient};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;

/// The addresses of each family to try. Each may take the whole connect timeout.
const ADDRESSES_PER_FAMILY: usize = 2;

/// A connector for one external host.
#[derive(Debug, Clone)]
pub struct ExternalConnector {
    /// The normalized host name.
    pub host: Arc<str>,
    /// The port to connect to.
    pub port: u16,
    /// Whether the policy lists the host itself, and not only a wildcard that matches it.
    pub is_exact: bool,
    /// The resolver of `host`.
    pub dns: Arc<HostResolver>,
    /// `None` for plaintext.
    pub tls: Option<ExternalTlsClient>,
    /// Rate limit for logging failures.
    pub log_throttle: Arc<LogThrottle<String>>,
}

/// A connection to an external host.
#[derive(Debug)]
pub enum ExternalStream {
    /// Plain TCP.
    Plain(TcpStream),
    /// TLS with a verified server.
    Tls(Box<TlsStream<AbortableSocket>>),
}

impl ExternalConnector {
    /// Connects, and also returns the server's address. `timeout` applies to each address and to
    /// TLS separately.
    pub async fn dial(&self, timeout: Duration) -> Result<(ExternalStream, SocketAddr), DialError> {
        let connected = self.connect(timeout).await;
        let (stream, address) = connected.inspect_err(|error| self.log(error))?;
        let Some(tls) = &self.tls else {
            return Ok((ExternalStream::Plain(stream), address));
        };
        match tls.connect(&self.host, stream, timeout).await {
            Ok(tls) => Ok((ExternalStream::Tls(Box::new(tls)), address)),
            Err(cause) => {
                self.log(&cause);
                Err(DialError::Tls { address, cause })
            }
        }
    }

    async fn connect(&self, timeout: Duration) -> Result<(TcpStream, SocketAddr), ConnectError> {
        let resolved = self.dns.resolve(&self.host).await;
        let mut last_error = ConnectError::NoAddress;
        for ip in candidates(&resolved, self.is_exact) {
            let address = SocketAddr::new(ip, self.port);
            match net::connect(address, timeout).await {
                Ok(stream) => return Ok((stream, address)),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn log(&self, error: &impl std::fmt::Display) {
        let host = &*self.host;
        if self
            .log_throttle
            .should_log(host.to_owned(), Instant::now())
        {
            tracing::warn!(host, %error, "cannot connect to the external service");
        }
    }
}

/// Selects the addresses to try. A DNS record must not lead to the sidecar's own host, where its
/// user is privileged. Anyone may own a subdomain of a wildcard, so such a name must not lead to a
/// link-local address either, where clouds serve credentials.
fn candidates(resolved: &[IpAddr], is_exact: bool) -> Vec<IpAddr> {
    let is_allowed = |ip: &IpAddr| {
        let is_link_local = match ip {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        !ip.is_loopback() && !ip.is_unspecified() && (is_exact || !is_link_local)
    };
    let allowed = resolved.iter().map(IpAddr::to_canonical).filter(is_allowed);
    let (mut v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = allowed.partition(IpAddr::is_ipv4);
    v4.truncate(ADDRESSES_PER_FAMILY);
    v4.extend(v6.into_iter().take(ADDRESSES_PER_FAMILY));
    v4
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_name_cannot_lead_to_a_local_address() {
        let check = |address: &str, expected: [bool; 2]| {
            let resolved: [IpAddr; 1] = [address.parse().unwrap()];
            let is_tried =
                [true, false].map(|is_exact| !candidates(&resolved, is_exact).is_empty());
            assert_eq!(is_tried, expected, "{address}");
        };
        check("192.0.2.1", [true, true]);
        check("2001:db8::1", [true, true]);
        check("169.254.1.1", [true, false]);
        check("fe80::1", [true, false]);
        for local in ["127.0.0.2", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1"] {
            check(local, [false, false]);
        }
    }
}
