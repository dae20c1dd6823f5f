//! The addresses that a container probe connects to: those that inbound traffic is forwarded to.
//!
//! A probe that reached the application at any other address could report a pod as ready while
//! every request to it fails.

use proxy_core::config::WorkloadConfig;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// Maps the port of a probe to the application's addresses.
#[derive(Debug)]
pub(super) struct ProbeTargets {
    /// The pod's addresses, primary first. Never empty.
    addresses: Vec<IpAddr>,
    /// The ports in `workload.ports`, each with its `application` address. The injector lists none.
    declared: Vec<(u16, Option<SocketAddr>)>,
}

impl ProbeTargets {
    pub(super) fn from_workload(workload: &WorkloadConfig, has_envoy: bool) -> Self {
        let mut addresses = workload.addresses.clone();
        if has_envoy {
            // Unlike Maille's proxy, Envoy does not fall back to the other IP family.
            addresses.truncate(1);
        }
        let ports = workload.ports.iter();
        let declared = ports.map(|port| (port.port, port.application));
        Self::new(addresses, declared.collect())
    }

    pub(super) fn new(
        mut addresses: Vec<IpAddr>,
        declared: Vec<(u16, Option<SocketAddr>)>,
    ) -> Self {
        // Only a workload on a host may leave its addresses out.
        if addresses.is_empty() {
            addresses.extend(LOOPBACK);
        }
        Self {
            addresses,
            declared,
        }
    }

    /// Returns the address by which the kubelet names the pod.
    pub(super) fn primary(&self) -> IpAddr {
        self.addresses[0]
    }

    /// Returns the addresses to try for `port`, in order.
    pub(super) fn resolve(&self, port: u16) -> Vec<SocketAddr> {
        let mut declared = self.declared.iter();
        let entry = declared.find(|(declared, application)| {
            *declared == port || application.is_some_and(|address| address.port() == port)
        });
        let fallback: &[IpAddr] = match entry {
            Some((_, Some(application))) => return vec![*application],
            Some((_, None)) => &LOOPBACK,
            None => &[],
        };
        let addresses = self.addresses.iter().chain(fallback);
        addresses.map(|ip| SocketAddr::new(*ip, port)).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn loopback_is_probed_only_for_ports_whose_traffic_may_go_there() {
        let addresses = vec!["10.0.0.7".parse().unwrap(), "fd00::7".parse().unwrap()];
        let declared = vec![(81, None), (82, Some("127.0.0.1:8082".parse().unwrap()))];
        let targets = ProbeTargets::new(addresses, declared);
        for (port, expected) in [
            (80, "[10.0.0.7:80, [fd00::7]:80]"),
            (81, "[10.0.0.7:81, [fd00::7]:81, 127.0.0.1:81, [::1]:81]"),
            (82, "[127.0.0.1:8082]"),
            (8082, "[127.0.0.1:8082]"),
        ] {
            assert_eq!(format!("{:?}", targets.resolve(port)), expected);
        }
    }
}
