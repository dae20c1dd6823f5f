//! Binds all ports first, so that a port in use is detected before the data directory is touched.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::net::TcpListener;

use crate::app::AppError;
use controller_core::config::Config;

/// The listen backlog, which absorbs bursts of connections. Linux allows this many by default.
const BACKLOG: i32 = 4096;

/// The bound listeners.
pub(in crate::app) struct Ports {
    pub(in crate::app) xds: TcpListener,
    pub(in crate::app) peers: std::net::TcpListener,
    pub(in crate::app) admin: TcpListener,
    pub(in crate::app) health: TcpListener,
    pub(in crate::app) webhook: Option<TcpListener>,
    pub(in crate::app) bundle: Option<TcpListener>,
}

impl Ports {
    pub(in crate::app) fn bind_all(config: &Config) -> Result<Self, AppError> {
        let listen = &config.listen;
        let (webhook, bundle) = (config.webhook.as_ref(), config.bundle_endpoint.as_ref());
        Ok(Self {
            xds: listen_async("listen.xds", listen.xds)?,
            peers: listen_std("listen.peers", listen.peers)?,
            admin: listen_async("listen.admin", listen.admin)?,
            health: listen_async("listen.health", listen.health)?,
            webhook: webhook
                .map(|webhook| listen_async("webhook.listen", webhook.listen))
                .transpose()?,
            bundle: bundle
                .map(|bundle| listen_async("bundleEndpoint.listen", bundle.listen))
                .transpose()?,
        })
    }
}

fn listen_async(name: &'static str, address: SocketAddr) -> Result<TcpListener, AppError> {
    let socket = listen_std(name, address)?;
    TcpListener::from_std(socket).map_err(|source| port_error(name, address, source))
}

/// Binds a std listener. The peer port needs one, because Raft has its own runtime.
fn listen_std(name: &'static str, address: SocketAddr) -> Result<std::net::TcpListener, AppError> {
    bind(address).map_err(|source| port_error(name, address, source))
}

fn port_error(name: &'static str, address: SocketAddr, source: io::Error) -> AppError {
    let remedy = match source.kind() {
        io::ErrorKind::AddrInUse => {
            "another process is using the port: stop it (find it with `ss -tlnp`), or configure another port"
        }
        io::ErrorKind::AddrNotAvailable => {
            "no network interface of this host has this address: correct it in the configuration"
        }
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 require CAP_NET_BIND_SERVICE: grant it, or configure a higher port"
        }
        _ => "check the address in the configuration",
    };
    AppError::Port {
        name,
        address,
        remedy,
        source,
    }
}

fn bind(mut address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let open = |address| {
        let domain = Domain::for_address(address);
        Socket::new(domain, Type::STREAM, Some(Protocol::TCP))
    };
    let socket = match open(address) {
        // On a kernel without IPv6, fall back to the IPv4 wildcard.
        Err(error) if is_v6_wildcard(address) && is_unknown_family(&error) => {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            open(address)?
        }
        socket => socket?,
    };
    if is_v6_wildcard(address) {
        // `[::]` is dual-stack.
        socket.set_only_v6(false)?;
    }
    // A restart must not wait for the old connections' TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&SockAddr::from(address))?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Returns whether the address is `[::]`.
fn is_v6_wildcard(address: SocketAddr) -> bool {
    address.is_ipv6() && address.ip().is_unspecified()
}

fn is_unknown_family(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_port_in_use_is_named_with_its_field_and_the_remedy() {
        let occupant = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let error = listen_async("listen.xds", occupant.local_addr().unwrap())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("listen.xds") && error.contains("ss -tlnp"),
            "{error}"
        );
    }
}
