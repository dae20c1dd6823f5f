//! Connections to destinations outside the mesh, and to the metrics ports of other sidecars.

use super::Outbound;
use crate::http::Failure;
use crate::metrics::Direction;
use crate::net;
use crate::snapshot::Resolution;
use crate::tcp::Stream;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpStream;

/// Connect timeout for destinations outside the mesh. The kernel would try for two minutes.
const EGRESS_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl Outbound {
    /// Applies the egress policy to a destination that the mesh does not know.
    pub(super) async fn egress(&self, stream: TcpStream, destination: SocketAddr) {
        let is_virtual = self
            .settings
            .virtual_ranges
            .iter()
            .any(|range| range.contains(&destination.ip()));
        if is_virtual || !self.settings.egress {
            let reason = if is_virtual {
                "no_destination"
            } else {
                "egress_denied"
            };
            return self.reject(stream, &destination.to_string(), reason);
        }
        self.passthrough(stream, destination).await;
    }

    /// Relays a connection unchanged to its original destination.
    pub(super) async fn passthrough(&self, stream: TcpStream, destination: SocketAddr) {
        match net::connect(destination, EGRESS_CONNECT_TIMEOUT).await {
            Ok(upstream) => {
                let mut recorder = self.shared.record_connection(Direction::Outbound, "");
                recorder.record.server.address = Some(destination);
                self.relay(Stream::new(stream), Stream::new(upstream), recorder)
                    .await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot connect to a destination outside the mesh");
                self.reject(stream, &destination.to_string(), Failure::Connect.name());
            }
        }
    }

    /// Returns whether `address` is public while this workload's is private, so is unlikely to be
    /// in the mesh.
    pub(super) fn is_external(&self, address: IpAddr) -> bool {
        let local = self.local_address_like(address);
        net::is_public(address) && local.is_some_and(|local| !net::is_public(local))
    }

    /// Returns this workload's address in the IP family of `other`.
    fn local_address_like(&self, other: IpAddr) -> Option<IpAddr> {
        let addresses = self.settings.addresses.borrow();
        let mut local = addresses.iter().copied();
        local.find(|local| local.is_ipv4() == other.is_ipv4())
    }

    /// Returns whether a scrape is allowed. With egress disabled, its target must be in the mesh.
    pub(super) async fn may_scrape(&self, name: &str) -> bool {
        self.settings.egress || matches!(self.resolve(name).await, Resolution::Found(_))
    }

    /// Returns whether the connection scrapes another sidecar's metrics, which are served in
    /// plaintext and belong to no service. The address may be public, because clouds give pods
    /// public IPv6 addresses.
    pub(super) fn is_scrape(&self, destination: SocketAddr) -> bool {
        let is_metrics_port = self.settings.metrics_ports.contains(&destination.port());
        let address = destination.ip();
        let is_local_public = || self.local_address_like(address).is_some_and(net::is_public);
        is_metrics_port && (!net::is_public(address) || is_local_public())
    }
}
