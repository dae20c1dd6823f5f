//! Where a workload is whose configuration does not say: at the address from which its host calls a controller.

use crate::config::HostPort;
use crate::control_plane::looked_up;
use crate::net;
use std::iter;
use std::net::IpAddr;
use tokio::sync::watch;
use tracing::warn;

/// Sets the workload's address to the one from which `controller` is called. Answers whether that has changed.
pub(super) fn follow(addresses: &watch::Sender<Vec<IpAddr>>, controller: IpAddr) -> bool {
    let Ok(own) = net::source(controller) else {
        return false;
    };
    let has_moved = addresses.send_if_modified(|addresses| {
        let is_other = *addresses != [own];
        *addresses = vec![own];
        is_other
    });
    if has_moved && own.is_loopback() {
        warn!(
            address = %own,
            "other hosts cannot reach this workload: its address was detected as loopback because all known controllers are on this host; set workload.addresses"
        );
    }
    has_moved
}

/// The address of a controller to which this host has a way: of the one that is called, or of another where that one is on this host, for nobody else
/// gets to the loopback. `source` says from which address an address is called.
pub(super) async fn outward(
    called: &HostPort,
    all: &[HostPort],
    source: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<IpAddr> {
    let mut inside = None;
    for controller in iter::once(called).chain(all) {
        for there in looked_up(controller).await {
            match source(there) {
                Some(own) if !own.is_loopback() => return Some(there),
                Some(_) => inside = inside.or(Some(there)),
                None => {}
            }
        }
    }
    inside
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_controller_on_the_own_host_does_not_say_where_others_find_that() {
        let source = |there: IpAddr| match there.is_loopback() {
            true => Some(there),
            false => Some([10, 0, 0, 1].into()),
        };
        // As Debian writes the host's own name into /etc/hosts.
        let all = ["127.0.1.1:4700", "10.0.0.2:4700"].map(|one| one.parse::<HostPort>().unwrap());
        let found = outward(&all[0], &all, source).await;
        assert_eq!(found, Some([10, 0, 0, 2].into()));
        let alone = outward(&all[0], &all[..1], source).await;
        assert_eq!(alone, Some([127, 0, 1, 1].into()));
    }
}
