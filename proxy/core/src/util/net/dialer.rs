//! Opens plain TCP connections to one server, optionally on behalf of a client.

use super::{ConnectError, buffers, connect_with, source_ports, transparent};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// The addresses of a server, and how it learns the address of the client.
#[derive(Debug, Clone)]
pub struct Dialer {
    addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
    proxy_header: Option<String>,
}

impl Dialer {
    /// Creates a dialer that tries `addresses` in order.
    pub fn new(addresses: Vec<SocketAddr>) -> Self {
        Self {
            addresses,
            source: None,
            proxy_header: None,
        }
    }

    /// Returns the address that is tried first.
    pub fn first_address(&self) -> Option<SocketAddr> {
        self.addresses.first().copied()
    }

    /// Connects from the address of the `client`. Only addresses of the same family can be used.
    pub fn preserve_source(&mut self, client: IpAddr) {
        let same_family = |address: &SocketAddr| address.is_ipv4() == client.is_ipv4();
        self.addresses.retain(same_family);
        self.source = Some(client);
    }

    /// Begins each connection with a PROXY protocol header. Every server that supports the
    /// protocol accepts version 1.
    pub fn send_proxy_header(&mut self, client: SocketAddr, server: SocketAddr) {
        let family = if client.is_ipv4() { "TCP4" } else { "TCP6" };
        let (from, to) = (client.ip(), server.ip().to_canonical());
        let ports = format!("{} {}", client.port(), server.port());
        self.proxy_header = Some(format!("PROXY {family} {from} {to} {ports}\r\n"));
    }

    /// Connects to the first address that does not refuse. `timeout` applies to each.
    pub async fn connect(&self, timeout: Duration) -> Result<TcpStream, ConnectError> {
        let mut last_error = ConnectError::NoAddress;
        for &address in &self.addresses {
            match connect_with(self.open(address), address, timeout).await {
                Ok(stream) => return Ok(stream),
                // An overloaded server is overloaded at its other addresses too.
                Err(error @ ConnectError::TimedOut { .. }) => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn open(&self, address: SocketAddr) -> std::io::Result<TcpStream> {
        let mut stream = match self.source {
            Some(source) => transparent::connect_from(source, address).await?,
            None => {
                let connecting = source_ports::connect(None, address, |socket| {
                    buffers::limit_receive_buffer(socket, address.ip());
                    Ok(())
                });
                connecting.await?
            }
        };
        if let Some(header) = &self.proxy_header {
            stream.write_all(header.as_bytes()).await?;
        }
        Ok(stream)
    }
}
