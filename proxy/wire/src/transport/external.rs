//! The connector for one host of an external service. It connects only to what the name resolves
//! to, so a client cannot reach another server by claiming that name.

use super::pool::DialError;
use crate::tls::{AbortableSocket, ExternalTlsClient};
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::net;
use proxy_core::util::net::ConnectError;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;
use xds_api::runtime::address_guard::{Forbidden, classify};

/// The addresses of each family that may take the whole connect timeout. Those that refuse at once
/// do not count.
const TIMEOUTS_PER_FAMILY: usize = 2;

/// A connector for one external host.
#[derive(Debug, Clone)]
pub struct ExternalConnector {
    /// The normalized host name.
    pub host: Arc<str>,
    /// The port to connect to.
    pub port: u16,
    /// Whether the host may lead to a link-local or cloud metadata address.
    pub allows_link_local: bool,
    /// The addresses of `host`, in the order in which they are tried.
    pub addresses: Arc<[IpAddr]>,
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
        let (mut last_error, mut timeouts) = (ConnectError::NoAddress, [0; 2]);
        for &ip in self.addresses.iter() {
            let timeouts = &mut timeouts[usize::from(ip.is_ipv4())];
            if !is_allowed(ip, self.allows_link_local) || *timeouts >= TIMEOUTS_PER_FAMILY {
                continue;
            }
            let address = SocketAddr::new(ip, self.port);
            match net::connect(address, timeout).await {
                Ok(stream) => return Ok((stream, address)),
                Err(error) => {
                    *timeouts += usize::from(matches!(error, ConnectError::TimedOut { .. }));
                    last_error = error;
                }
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

/// Returns whether a name may lead to an address. The sidecar's user is privileged on its own host.
fn is_allowed(address: IpAddr, allows_link_local: bool) -> bool {
    match classify(address) {
        None => true,
        Some(Forbidden::Infrastructure) => allows_link_local,
        Some(Forbidden::Local) => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_name_cannot_lead_to_a_local_address() {
        let check = |address: &str, expected: [bool; 2]| {
            let parsed = address.parse().unwrap();
            let is_tried =
                [true, false].map(|allows_link_local| is_allowed(parsed, allows_link_local));
            assert_eq!(is_tried, expected, "{address}");
        };
        check("192.0.2.1", [true, true]);
        check("2001:db8::1", [true, true]);
        check("169.254.1.1", [true, false]);
        check("fe80::1", [true, false]);
        check("100.100.100.200", [true, false]);
        check("fd00:ec2::254", [true, false]);
        for local in ["127.0.0.2", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1"] {
            check(local, [false, false]);
        }
    }
}
