//! Where the proxy listens. Every address can be set, so that several sidecars can share a host.

use super::fields::FieldReader;
use super::values::ConfigAddress;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Outgoing connections, redirected or explicit.
pub(super) const OUTBOUND_PORT: u16 = 4740;
/// Mesh TLS from other proxies, and redirected incoming connections.
pub(super) const MESH_PORT: u16 = 4743;
/// DNS.
pub(super) const DNS_PORT: u16 = 4753;
/// Administration, loopback only.
pub(super) const ADMIN_PORT: u16 = 4790;
/// Readiness and metrics, every address.
pub(super) const METRICS_PORT: u16 = 4791;

/// One address to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindAddress {
    /// What to bind.
    pub address: SocketAddr,
    /// False for the v6 half of a default: a host without IPv6 goes without it.
    pub required: bool,
}

impl Serialize for BindAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.address)
    }
}

/// Every address that the proxy listens on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListenConfig {
    /// Connections that leave the application by redirection. Empty: there is no redirection.
    pub outbound: Vec<BindAddress>,
    /// Mesh TLS, and connections redirected from the application's own ports.
    pub mesh: Vec<BindAddress>,
    /// DNS over UDP and TCP. Empty: no DNS.
    pub dns: Vec<BindAddress>,
    /// Administration.
    pub admin: SocketAddr,
    /// `/ready`, `/live`, `/metrics`.
    pub metrics: Vec<BindAddress>,
}

impl ListenConfig {
    pub(super) fn read(mut fields: FieldReader<'_>) -> Self {
        let outbound = read_binds(&mut fields, "outbound", loopback(OUTBOUND_PORT));
        let mesh = read_binds(&mut fields, "mesh", unspecified(MESH_PORT));
        let dns = read_binds(&mut fields, "dns", loopback(DNS_PORT));
        let metrics = read_binds(&mut fields, "metrics", unspecified(METRICS_PORT));
        let admin = fields.string("admin").map(|ConfigAddress(address)| address);
        let admin = admin.unwrap_or(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), ADMIN_PORT));
        let listen = Self {
            outbound,
            mesh,
            dns,
            admin,
            metrics,
        };
        listen.validate(&fields);
        fields.finish();
        listen
    }

    fn validate(&self, fields: &FieldReader<'_>) {
        if !self.admin.ip().is_loopback() {
            let text = format!("{}: must be a loopback address", self.admin);
            fields.error("admin", text);
        }
        let admin = [BindAddress {
            address: self.admin,
            required: true,
        }];
        let listeners = [
            ("outbound", &self.outbound[..]),
            ("mesh", &self.mesh),
            ("dns", &self.dns),
            ("admin", &admin),
            ("metrics", &self.metrics),
        ];
        let mut used: BTreeMap<SocketAddr, &str> = BTreeMap::new();
        for (name, binds) in listeners {
            for bind in binds {
                let Some(other) = used.insert(bind.address, name) else {
                    continue;
                };
                let text = format!("{} is already used by listen.{other}", bind.address);
                fields.error(name, text);
            }
        }
    }
}

fn read_binds(
    fields: &mut FieldReader<'_>,
    name: &'static str,
    default: Vec<BindAddress>,
) -> Vec<BindAddress> {
    let required = true;
    let bind = |ConfigAddress(address)| BindAddress { address, required };
    let Some(addresses) = fields.strings(name) else {
        return default;
    };
    let binds: Vec<BindAddress> = addresses.into_iter().map(bind).collect();
    for zero in binds.iter().filter(|bind| bind.address.port() == 0) {
        let text = format!("{}: the port must not be 0", zero.address);
        fields.error(name, text);
    }
    binds
}

fn loopback(port: u16) -> Vec<BindAddress> {
    dual_stack(Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), port)
}

fn unspecified(port: u16) -> Vec<BindAddress> {
    dual_stack(
        Ipv4Addr::UNSPECIFIED.into(),
        Ipv6Addr::UNSPECIFIED.into(),
        port,
    )
}

fn dual_stack(v4: IpAddr, v6: IpAddr, port: u16) -> Vec<BindAddress> {
    let bind = |ip, required| BindAddress {
        address: SocketAddr::new(ip, port),
        required,
    };
    vec![bind(v4, true), bind(v6, false)]
}
