//! Opens and closes a worker's sockets to match the Gateway's ports.

use super::{GatewayServer, connection, gateway_in};
use crate::net;
use crate::shared::accept_all;
use crate::snapshot::Gateway;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often to retry an address that cannot be bound.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const ALL_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// The open sockets, by address and by the port in the Gateway. Each closes when it is dropped.
type OpenPorts = HashMap<(IpAddr, u16), DropGuard>;

impl GatewayServer {
    /// Keeps the ports in sync with the snapshot until the drain begins. After every pass, calls
    /// `report` with the Gateway and the errors of the ports that are not open.
    pub async fn run(
        self: Arc<Self>,
        mut report: impl FnMut(Option<&Arc<Gateway>>, &[String]) + Send + 'static,
    ) {
        let mut snapshots = self.shared.resolver.snapshots().clone();
        let mut draining = pin!(self.shared.drain.started());
        let (mut open, mut errors) = (OpenPorts::new(), Vec::new());
        let mut applied: Option<Arc<Gateway>> = None;
        loop {
            let gateway = gateway_in(&snapshots.borrow_and_update());
            // An idle worker must not retain old routes.
            drop(self.sync_bindings());
            let is_new = applied.as_ref().map(Arc::as_ptr) != gateway.as_ref().map(Arc::as_ptr);
            if is_new || !errors.is_empty() {
                let current = self.reconcile(&mut open, gateway.as_deref());
                for error in current.iter().filter(|error| !errors.contains(*error)) {
                    tracing::warn!("{error}");
                }
                errors = current;
            }
            applied = gateway;
            report(applied.as_ref(), &errors);
            tokio::select! {
                () = draining.as_mut() => return,
                changed = snapshots.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_INTERVAL), if !errors.is_empty() => {}
            }
        }
    }

    /// Closes the sockets that `gateway` does not have, and opens the missing ones.
    fn reconcile(self: &Arc<Self>, open: &mut OpenPorts, gateway: Option<&Gateway>) -> Vec<String> {
        let Some(gateway) = gateway else {
            open.clear();
            return Vec::new();
        };
        let listed = [&gateway.addresses, &self.settings.listen];
        let listed = listed.into_iter().find(|addresses| !addresses.is_empty());
        let addresses = listed.map_or(&ALL_ADDRESSES[..], Vec::as_slice);
        open.retain(|(ip, port), _| addresses.contains(ip) && gateway.port(*port).is_some());
        let mut errors = Vec::new();
        for port in gateway.ports.iter().map(|port| port.port) {
            let Some(actual) = port.checked_add(self.settings.port_offset) else {
                errors.push(format!(
                    "cannot listen on port {port}: with gateway.portOffset it exceeds 65535; lower the offset"
                ));
                continue;
            };
            for ip in addresses.iter().copied() {
                if open.contains_key(&(ip, port)) {
                    continue;
                }
                let address = SocketAddr::new(ip, actual);
                match self.listen(address, port) {
                    Ok(socket) => drop(open.insert((ip, port), socket)),
                    // The host may have no IPv6.
                    Err(error) if listed.is_none() && ip.is_ipv6() => {
                        tracing::debug!(%address, %error, "cannot listen on IPv6; skipping it");
                    }
                    Err(error) => errors.push(describe(address, &error)),
                }
            }
        }
        errors
    }

    /// Opens a socket for one of the Gateway's ports. The connections that it accepts outlive it.
    fn listen(self: &Arc<Self>, address: SocketAddr, port: u16) -> io::Result<DropGuard> {
        let listener = net::listen(address, self.settings.reuse_port)?;
        tracing::info!(%address, port, "listening on a port of the Gateway");
        let (tasks, drain) = (self.shared.tasks.clone(), self.shared.drain.clone());
        let server = self.clone();
        let accepting = accept_all(tasks, drain, listener, move |socket, client| {
            connection::serve(server.clone(), socket, client, port)
        });
        let closing = CancellationToken::new();
        let closed = closing.clone();
        self.shared.tasks.spawn(async move {
            tokio::select! {
                () = accepting => {}
                () = closed.cancelled() => {}
            }
        });
        Ok(closing.drop_guard())
    }
}

fn describe(address: SocketAddr, error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => "grant CAP_NET_BIND_SERVICE, or set gateway.portOffset",
        io::ErrorKind::AddrNotAvailable => "use an address of this host",
        _ => "check whether another process uses the port",
    };
    format!("cannot listen on {address}: {error}; {advice}")
}
