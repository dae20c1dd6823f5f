//! Detects the address to advertise if none is configured: the host's source address towards a
//! controller.

use crate::controllers::{Controllers, system_lookup};
use proxy_core::config::HostPort;
use proxy_core::util::net;
use std::iter;
use std::net::IpAddr;
use tokio::sync::watch;
use tracing::warn;

/// Sets the workload's address without connecting to a controller.
pub async fn detect_address(controllers: &Controllers, addresses: &watch::Sender<Vec<IpAddr>>) {
    let controllers = controllers.shuffled().await;
    let source = |address| net::source_address(address).ok();
    if let [first, others @ ..] = &controllers[..]
        && let Some(controller) = routable_controller(first, others, source).await
    {
        update_address(addresses, controller);
    }
}

/// Sets the workload's address to the source address for `controller`. Returns whether it changed.
pub(super) fn update_address(addresses: &watch::Sender<Vec<IpAddr>>, controller: IpAddr) -> bool {
    let Ok(local) = net::source_address(controller) else {
        return false;
    };
    let moved = addresses.send_if_modified(|addresses| {
        let changed = *addresses != [local];
        *addresses = vec![local];
        changed
    });
    if moved && local.is_loopback() {
        warn!(
            address = %local,
            "other hosts cannot reach this workload: its address was detected as loopback because all known controllers are on this host; set workload.addresses"
        );
    }
    moved
}

/// Returns a controller address that this host has a route to. Prefers `current`, unless that is
/// local, because other hosts cannot reach loopback. `source` returns the source address for a
/// destination.
pub(super) async fn routable_controller(
    current: &HostPort,
    controllers: &[HostPort],
    source: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<IpAddr> {
    let mut on_loopback = None;
    for controller in iter::once(current).chain(controllers) {
        for address in system_lookup(controller).await {
            match source(address) {
                Some(local) if !local.is_loopback() => return Some(address),
                Some(_) => on_loopback = on_loopback.or(Some(address)),
                None => {}
            }
        }
    }
    on_loopback
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn remote_controller_is_preferred_over_a_local_one() {
        let source = |address: IpAddr| {
            if address.is_loopback() {
                Some(address)
            } else {
                Some([10, 0, 0, 1].into())
            }
        };
        // Debian maps the host's own name to 127.0.1.1 in /etc/hosts.
        let controllers =
            ["127.0.1.1:4700", "10.0.0.2:4700"].map(|text| text.parse::<HostPort>().unwrap());
        let remote = routable_controller(&controllers[0], &controllers, source).await;
        assert_eq!(remote, Some([10, 0, 0, 2].into()));
        let local_only = routable_controller(&controllers[0], &controllers[..1], source).await;
        assert_eq!(local_only, Some([127, 0, 1, 1].into()));
    }
}
