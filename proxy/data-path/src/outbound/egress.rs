//! Connections to destinations outside the mesh, and to the metrics ports of other sidecars.

mod connection;
mod requests;

use super::Outbound;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::util::net;
use proxy_rules::snapshot::{EgressMode, EgressPolicy, Resolution};
use proxy_wire::http::Failure;
use proxy_wire::tcp::Stream;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// Connect timeout for destinations outside the mesh. The kernel would try for two minutes.
const EGRESS_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl Outbound {
    /// Applies the egress policy to a destination that the mesh does not know.
    pub(super) async fn egress(self: &Arc<Self>, stream: TcpStream, destination: SocketAddr) {
        let applies = |policy: &Arc<EgressPolicy>| {
            let is_restricted = policy.mode != EgressMode::Allow || !self.settings.egress;
            is_restricted || policy.has_port(destination.port())
        };
        let policy = self.egress_policy().filter(applies);
        if self.is_virtual(destination.ip()) {
            self.reject(stream, &destination.to_string(), "no_destination");
        } else if self.settings.dns.is_name_server(destination) {
            // A resolver needs TCP for large responses.
            self.passthrough(stream, destination).await;
        } else if let Some(policy) = policy {
            // Boxed, so that a connection that is only passed through stays small.
            Box::pin(connection::serve(
                self.clone(),
                policy,
                stream,
                destination,
                true,
            ))
            .await;
        } else if self.egress_mode() == EgressMode::Deny {
            self.reject(
                stream,
                &destination.to_string(),
                Failure::EgressDenied.name(),
            );
        } else {
            self.passthrough(stream, destination).await;
        }
    }

    /// Serves a connection to an address that may be in the mesh, while no controller can tell.
    /// Only a listed host is reached, because the proxy resolves that itself.
    pub(super) async fn egress_if_listed(self: &Arc<Self>, stream: TcpStream, address: SocketAddr) {
        let policy = self.egress_policy();
        match policy.filter(|it| it.has_port(address.port()) && !self.is_virtual(address.ip())) {
            Some(policy) => connection::serve(self.clone(), policy, stream, address, false).await,
            None => self.reject(stream, &address.to_string(), "no_destination"),
        }
    }

    fn is_virtual(&self, address: IpAddr) -> bool {
        let mut ranges = self.settings.virtual_ranges.iter();
        ranges.any(|range| range.contains(&address))
    }

    fn egress_policy(&self) -> Option<Arc<EgressPolicy>> {
        self.shared
            .snapshot(|snapshot| snapshot.inbound.as_ref()?.egress.clone())
    }

    /// Returns whether an address is in a listed network, or is that of a name server. These stay
    /// reachable while no controller can tell whether they are in the mesh.
    pub(super) fn lists_address(&self, address: SocketAddr) -> bool {
        let policy = self.egress_policy();
        policy.is_some_and(|it| it.lists_network(address))
            || self.settings.dns.is_name_server(address)
    }

    /// Returns whether the egress policy lists any host for a port.
    pub(super) fn lists_port(&self, port: u16) -> bool {
        self.egress_policy().is_some_and(|it| it.has_port(port))
    }

    /// Returns the stricter of the mesh's mode and the sidecar's own setting. A sidecar without any
    /// config denies, because the mesh may.
    fn egress_mode(&self) -> EgressMode {
        self.shared.snapshot(|snapshot| match &snapshot.inbound {
            Some(inbound) if self.settings.egress => {
                let policy = inbound.egress.as_ref();
                policy.map_or(EgressMode::Allow, |policy| policy.mode)
            }
            _ => EgressMode::Deny,
        })
    }

    /// Relays a connection unchanged to its original destination.
    pub(super) async fn passthrough(&self, stream: TcpStream, destination: SocketAddr) {
        match net::connect(destination, EGRESS_CONNECT_TIMEOUT).await {
            Ok(upstream) => {
                let mut recorder = self.shared.record_connection(Direction::Outbound, "");
                recorder.record.server.address = Some(destination);
                self.relay(
                    Stream::new(stream),
                    Stream::new(upstream),
                    recorder,
                    pending(),
                )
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
        self.egress_mode() != EgressMode::Deny
            || matches!(self.resolve(name).await, Resolution::Found(_))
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
