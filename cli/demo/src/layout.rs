//! The demo's network layout. With namespaces, each host has its own addresses and the default
//! ports. On loopback, each listener has its own port.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use cli_core::failure::{FailureContext, Outcome};

use crate::args::Family;

use super::demo::{self, NAMESPACE, ServicePort, Workload, WorkloadSet};
use super::namespaces::Host;

/// The controllers' hosts.
pub(crate) const CONTROLLERS: [(&str, Host); 3] =
    [("c1", Host(11)), ("c2", Host(12)), ("c3", Host(13))];

/// The purpose of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortRole {
    Xds,
    Peers,
    ControllerAdmin,
    Health,
    Mesh,
    Admin,
    Metrics,
    /// Envoy's admin interface, which listens on its host's loopback.
    EnvoyAdmin,
    /// The gateway's public listener.
    Gateway,
    /// The application itself, identified by its port in the mesh.
    Application(u16),
    /// An explicit listener.
    Upstream(Family, ServicePort),
}

/// The assignment of addresses and ports.
#[derive(Clone, Debug)]
pub(crate) enum Layout {
    Namespaces,
    /// Ports by host and role.
    Loopback(BTreeMap<(String, PortRole), u16>),
}

impl Layout {
    /// Creates a loopback layout from ports that are currently free.
    pub(crate) fn loopback(sets: &[WorkloadSet]) -> Outcome<Layout> {
        let mut keys = Vec::new();
        for (name, _) in CONTROLLERS {
            keys.extend(
                [
                    PortRole::Xds,
                    PortRole::Peers,
                    PortRole::ControllerAdmin,
                    PortRole::Health,
                ]
                .map(|role| (name.to_string(), role)),
            );
        }
        keys.push((demo::GATEWAY.name.to_string(), PortRole::Gateway));
        for workload in demo::workloads(sets) {
            let applications = workload
                .ports
                .iter()
                .map(|port| PortRole::Application(port.number))
                .chain([PortRole::Application(demo::BANNER_DIRECT)]);
            let targets = demo::targets(sets).into_iter();
            let upstreams = targets
                .filter(|_| !workload.is_gateway())
                .flat_map(|target| {
                    [Family::V4, Family::V6].map(|family| PortRole::Upstream(family, target))
                });
            let roles = [
                PortRole::Mesh,
                PortRole::Admin,
                PortRole::Metrics,
                PortRole::EnvoyAdmin,
            ]
            .into_iter()
            .chain(applications)
            .chain(upstreams);
            keys.extend(roles.map(|role| (workload.name.to_string(), role)));
        }
        // Keep all listeners open until the end, so that no port is assigned twice.
        let listeners = keys
            .iter()
            .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .collect::<Result<Vec<_>, _>>();
        let message = "cannot find free ports on loopback";
        let listeners = listeners.context(message)?;
        let ports = listeners
            .iter()
            .map(|listener| listener.local_addr().map(|address| address.port()))
            .collect::<Result<Vec<_>, _>>();
        let ports = ports.context(message)?;
        Ok(Layout::Loopback(keys.into_iter().zip(ports).collect()))
    }

    fn port(&self, host: &str, role: PortRole) -> u16 {
        match self {
            Layout::Loopback(ports) => ports
                .get(&(host.to_string(), role))
                .copied()
                .unwrap_or_default(),
            Layout::Namespaces => match role {
                PortRole::Xds => 4700,
                PortRole::Peers => 4701,
                PortRole::ControllerAdmin => 4702,
                PortRole::Health => 4704,
                PortRole::Mesh => 4743,
                PortRole::Admin => 4790,
                PortRole::Metrics => 4791,
                PortRole::EnvoyAdmin => 4792,
                PortRole::Gateway => 8080,
                PortRole::Application(port) => port,
                PortRole::Upstream(_, target) => target.port,
            },
        }
    }

    /// Returns whether each host is a network namespace.
    pub(crate) fn has_namespaces(&self) -> bool {
        matches!(self, Layout::Namespaces)
    }

    /// Returns a controller's address for a port role.
    pub(crate) fn controller(&self, (name, host): (&str, Host), role: PortRole) -> SocketAddr {
        self.address(name, host, role)
    }

    fn address(&self, name: &str, host: Host, role: PortRole) -> SocketAddr {
        let ip = if self.has_namespaces() {
            IpAddr::V4(host.v4())
        } else {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        };
        SocketAddr::new(ip, self.port(name, role))
    }

    /// Returns the addresses at which others reach a workload.
    pub(crate) fn addresses(&self, workload: &Workload) -> Vec<IpAddr> {
        match self {
            Layout::Namespaces => vec![workload.host.v4().into(), workload.host.v6().into()],
            Layout::Loopback(_) => vec![Ipv4Addr::LOCALHOST.into()],
        }
    }

    /// Returns the address at which the hub reaches a port of a sidecar.
    pub(crate) fn sidecar(&self, workload: &Workload, role: PortRole) -> SocketAddr {
        self.address(workload.name, workload.host, role)
    }

    /// Returns the address at which the hub reaches the gateway's listener.
    pub(crate) fn gateway(&self) -> SocketAddr {
        self.sidecar(&demo::GATEWAY, PortRole::Gateway)
    }

    /// Returns Envoy's admin address, which is reachable only from its host.
    pub(crate) fn envoy_admin(&self, workload: &Workload) -> SocketAddr {
        (
            Ipv4Addr::LOCALHOST,
            self.port(workload.name, PortRole::EnvoyAdmin),
        )
            .into()
    }

    /// Returns the address on which a workload's application listens.
    pub(crate) fn application(&self, workload: &Workload, port: u16) -> SocketAddr {
        let ip = if self.has_namespaces() {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        } else {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        };
        SocketAddr::new(ip, self.port(workload.name, PortRole::Application(port)))
    }

    /// Returns the address at which a client without a sidecar calls a workload's port.
    pub(crate) fn external_address(&self, workload: &Workload, port: u16) -> String {
        match self {
            Layout::Namespaces => format!("{}:{port}", workload.host.v4()),
            // Without redirection, such a client reaches the sidecar only at its mesh port.
            Layout::Loopback(_) => self.sidecar(workload, PortRole::Mesh).to_string(),
        }
    }

    /// Returns the banner app's address that bypasses the mesh.
    pub(crate) fn direct_address(&self) -> String {
        let banner = demo::BANNER_HOST;
        match self {
            Layout::Namespaces => format!("{}:{}", banner.host.v4(), demo::BANNER_DIRECT),
            Layout::Loopback(_) => self.application(&banner, demo::BANNER_DIRECT).to_string(),
        }
    }

    /// Returns the address that an application dials for a service: a DNS name or an explicit
    /// listener.
    pub(crate) fn target(&self, client: &Workload, target: ServicePort, family: Family) -> String {
        match self {
            Layout::Namespaces => format!("{}.{NAMESPACE}.mesh:{}", target.service, target.port),
            Layout::Loopback(_) => self.listener(client, target, family),
        }
    }

    fn listener(&self, client: &Workload, target: ServicePort, family: Family) -> String {
        let ip = match family {
            Family::V4 => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Family::V6 => IpAddr::V6(Ipv6Addr::LOCALHOST),
        };
        SocketAddr::new(
            ip,
            self.port(client.name, PortRole::Upstream(family, target)),
        )
        .to_string()
    }

    /// Returns a workload's explicit listeners. There are none with redirection.
    pub(crate) fn listeners(&self, client: &Workload) -> Vec<(String, ServicePort)> {
        let Layout::Loopback(ports) = self else {
            return Vec::new();
        };
        let keys = ports.keys().filter(|(host, _)| host == client.name);
        keys.filter_map(|(_, role)| match role {
            PortRole::Upstream(family, target) => {
                Some((self.listener(client, *target, *family), *target))
            }
            _ => None,
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn loopback_ports_are_unique() {
        let Layout::Loopback(ports) = Layout::loopback(demo::sets(true)).unwrap() else {
            panic!("not loopback")
        };
        assert_eq!(ports.values().collect::<BTreeSet<_>>().len(), ports.len());
    }

    #[test]
    fn targets_are_dns_names_only_with_redirection() {
        let target = Layout::Namespaces.target(&demo::WEB, demo::API, Family::V6);
        assert_eq!(target, "api.demo.mesh:8080");
        let loopback = Layout::loopback(demo::sets(false)).unwrap();
        assert!(
            loopback
                .target(&demo::WEB, demo::API, Family::V6)
                .starts_with("[::1]:")
        );
        assert_eq!(
            loopback.listeners(&demo::WEB).len(),
            2 * demo::targets(demo::sets(false)).len()
        );
    }
}
