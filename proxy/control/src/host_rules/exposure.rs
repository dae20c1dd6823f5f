//! Compares the application's listeners with the host's rules, for `maille check`. No IO.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use xds_api::maille::v1::HostReport;
use xds_api::port_set::PortSet;
use xds_api::redirection::RulesScope;

/// Who can connect to an application without the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Binding {
    Loopback,
    Network,
}

/// The bindings of a workload's ports.
#[derive(Debug)]
pub(super) struct Exposure {
    /// Each port's `application`.
    applications: BTreeMap<u16, Option<SocketAddr>>,
    /// A port keeps its binding while nothing listens, because each change of the report reopens
    /// the xDS stream.
    bindings: BTreeMap<u16, Binding>,
}

impl Exposure {
    pub(super) fn new(applications: BTreeMap<u16, Option<SocketAddr>>) -> Self {
        Self {
            applications,
            bindings: BTreeMap::new(),
        }
    }

    pub(super) fn has_ports(&self) -> bool {
        !self.applications.is_empty()
    }

    /// Updates the bindings from the host's listeners. `is_local` recognizes the host's addresses.
    pub(super) fn observe(&mut self, listeners: &[SocketAddr], is_local: impl Fn(IpAddr) -> bool) {
        for (&port, &application) in &self.applications {
            let serves_port = |listener: &&SocketAddr| match application {
                None => listener.port() == port,
                Some(address) if listener.ip().is_unspecified() => {
                    listener.port() == address.port() && is_local(address.ip())
                }
                Some(address) => **listener == address,
            };
            let bindings = listeners.iter().filter(serves_port).map(|listener| {
                if listener.ip().is_loopback() {
                    Binding::Loopback
                } else {
                    Binding::Network
                }
            });
            if let Some(widest) = bindings.max() {
                self.bindings.insert(port, widest);
            }
        }
    }

    /// Returns the report for the controllers.
    pub(super) fn report(&self, rules: &RulesScope) -> HostReport {
        let mut unredirected = Vec::new();
        let mut loopback = Vec::new();
        for (&port, application) in &self.applications {
            let listen_port = application.map_or(port, |address| address.port());
            match self.bindings.get(&port) {
                Some(Binding::Network) if !rules.covered_ports.contains(listen_port) => {
                    unredirected.push(port);
                }
                Some(Binding::Loopback)
                    if application.is_none() && rules.explicit_ports.contains(port) =>
                {
                    loopback.push(port);
                }
                _ => {}
            }
        }
        HostReport {
            unredirected_ports: PortSet::from_iter(unredirected).to_string(),
            loopback_ports: PortSet::from_iter(loopback).to_string(),
            redirects_egress: rules.redirects_egress,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Compares the report for port 80 as `unredirected/loopback`.
    #[track_caller]
    fn check(application: &str, listeners: &[&str], redirected: &str, expected: &str) {
        let mut exposure = Exposure::new([(80, application.parse().ok())].into());
        let listeners = Vec::from_iter(listeners.iter().map(|text| text.parse().unwrap()));
        exposure.observe(&listeners, |ip| ip.is_loopback());
        // A restart of the application changes nothing.
        exposure.observe(&[], |ip| ip.is_loopback());
        let report = exposure.report(&RulesScope {
            covered_ports: redirected.parse().unwrap(),
            explicit_ports: redirected.parse().unwrap(),
            redirects_egress: false,
        });
        let actual = format!("{}/{}", report.unredirected_ports, report.loopback_ports);
        assert_eq!(actual, expected);
    }

    #[test]
    fn a_port_is_reported_if_other_hosts_reach_it_past_the_proxy() {
        check("", &["0.0.0.0:80"], "", "80/");
        check("", &["127.0.0.1:80", "10.0.0.1:80"], "81", "80/");
        check("", &["[::]:80"], "80", "/");
        check("", &["127.0.0.1:80", "[::1]:80", "0.0.0.0:81"], "", "/");
        check("", &[], "", "/");
        check("127.0.0.1:8080", &["0.0.0.0:8080"], "80", "80/");
        check("127.0.0.1:8080", &["127.0.0.1:8080"], "", "/");
        // The application is in a container, and another one has the host's port.
        check("172.17.0.2:80", &["0.0.0.0:80"], "", "/");
    }

    #[test]
    fn a_redirected_port_is_reported_if_it_needs_the_fallback_to_loopback() {
        check("", &["127.0.0.1:80"], "80", "/80");
        check("", &["127.0.0.1:80", "10.0.0.1:80"], "80", "/");
        check("127.0.0.1:80", &["127.0.0.1:80"], "80", "/");
    }
}
