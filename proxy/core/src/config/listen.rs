//! The proxy's listen addresses. All are configurable, so that several sidecars can share a host.

use super::values::ConfigAddress;
use maille_process::config::FieldReader;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use xds_api::ports;

/// An address to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindAddress {
    pub address: SocketAddr,
    /// False for a default IPv6 address, which a host without IPv6 skips.
    pub required: bool,
}

impl Serialize for BindAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.address)
    }
}

/// All of the proxy's listen addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListenConfig {
    /// For redirected outbound connections. Empty disables redirection.
    pub outbound: Vec<BindAddress>,
    /// For mesh TLS, and for connections redirected from the application's ports.
    pub mesh: Vec<BindAddress>,
    /// For DNS over UDP and TCP. Empty disables DNS.
    pub dns: Vec<BindAddress>,
    /// For the admin server.
    pub admin: SocketAddr,
    /// For `/ready`, `/live` and `/metrics`.
    pub metrics: Vec<BindAddress>,
}

impl ListenConfig {
    pub(super) fn read(mut fields: FieldReader, is_gateway: bool) -> Self {
        let outbound = read_redirected(&mut fields, "outbound", ports::OUTBOUND, is_gateway);
        let mesh = read_binds(&mut fields, "mesh", unspecified(ports::MESH));
        let dns = read_redirected(&mut fields, "dns", ports::DNS, is_gateway);
        let metrics = read_binds(&mut fields, "metrics", unspecified(ports::PROXY_METRICS));
        let admin = fields.string("admin").map(|ConfigAddress(address)| address);
        let admin = admin.unwrap_or(SocketAddr::new(
            Ipv4Addr::LOCALHOST.into(),
            ports::PROXY_ADMIN,
        ));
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

    fn validate(&self, fields: &FieldReader) {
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
                if let Some(other) = used.insert(bind.address, name) {
                    let text = format!("{} is already used by listen.{other}", bind.address);
                    fields.error(name, text);
                }
            }
        }
    }
}

/// Reads a listener for the application's redirected traffic. A gateway has no application.
fn read_redirected(
    fields: &mut FieldReader,
    name: &'static str,
    port: u16,
    is_gateway: bool,
) -> Vec<BindAddress> {
    if !is_gateway {
        return read_binds(fields, name, loopback(port));
    }
    if !read_binds(fields, name, Vec::new()).is_empty() {
        fields.error(name, "cannot be combined with gateway; remove it");
    }
    Vec::new()
}

fn read_binds(
    fields: &mut FieldReader,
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
    dual_stack(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST, port)
}

fn unspecified(port: u16) -> Vec<BindAddress> {
    dual_stack(Ipv4Addr::UNSPECIFIED, Ipv6Addr::UNSPECIFIED, port)
}

fn dual_stack(v4: Ipv4Addr, v6: Ipv6Addr, port: u16) -> Vec<BindAddress> {
    let bind = |ip: IpAddr, required| BindAddress {
        address: SocketAddr::new(ip, port),
        required,
    };
    vec![bind(v4.into(), true), bind(v6.into(), false)]
}
