//! The connections that bypass a pod's proxy, because they began while it had no rules. No IO.
//!
//! Those from before the enrolment are tolerated and counted, unless they arrive on a protected
//! port. Those that an enrolled pod has opened or accepted, after a reboot or the loss of its
//! rules, are forbidden and must be closed.

use super::sockets::{TcpSocket, TcpState};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use xds_api::maille::v1::NodePod;
use xds_api::port_set::PortSet;
use xds_api::ports;

/// A connection's local and remote address.
type Endpoints = (SocketAddr, SocketAddr);

/// A part of a pod's stored state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PlaintextConnections {
    /// The inodes of the tolerated sockets.
    #[serde(rename = "plaintext")]
    tolerated: BTreeSet<u64>,
    /// The tolerated connections that the application has not accepted yet, and so have no inode.
    backlog: BTreeSet<Endpoints>,
    forbidden: BTreeSet<Endpoints>,
    /// Whether the controller named protected ports before the connections were tolerated. If not,
    /// they stay open, so that an upgrade closes none.
    pub(super) obeys_policies: bool,
}

/// The tolerated connections that must be closed.
#[derive(Debug)]
pub(super) enum Closing {
    All,
    /// Those that the pod has accepted on these ports.
    Inbound(PortSet),
}

impl PlaintextConnections {
    pub(super) fn count(&self) -> usize {
        self.tolerated.len() + self.backlog.len() + self.forbidden.len()
    }

    /// Adds the `bypassing` connections that are not known yet.
    pub(super) fn add(&mut self, bypassing: &[TcpSocket], are_forbidden: bool) {
        for socket in bypassing {
            if self.is_tolerated(socket) || self.is_forbidden(socket) {
                continue;
            }
            self.insert(socket, are_forbidden);
        }
    }

    /// Returns the known connections that are still among the `bypassing` ones.
    pub(super) fn still_open(&self, bypassing: &[TcpSocket]) -> Self {
        let mut open = Self {
            obeys_policies: self.obeys_policies,
            ..Self::default()
        };
        for socket in bypassing {
            if self.is_tolerated(socket) || self.is_forbidden(socket) {
                open.insert(socket, self.is_forbidden(socket));
            }
        }
        open
    }

    /// Selects the tolerated connections to close. `sockets` are all of the pod's.
    pub(super) fn closing(&self, pod: &NodePod, sockets: &[TcpSocket]) -> Closing {
        if pod.close_plaintext {
            return Closing::All;
        }
        if !self.obeys_policies {
            return Closing::Inbound(PortSet::default());
        }
        let protected: PortSet = pod.protected_ports().parse().unwrap_or_default();
        // An outbound connection's source port may be among the protected ones.
        let listening = listening_ports(sockets).filter(|port| protected.contains(*port));
        Closing::Inbound(listening.collect())
    }

    /// Returns the inodes of the forbidden sockets, and of the tolerated ones in `closing`.
    pub(super) fn to_close(&self, bypassing: &[TcpSocket], closing: &Closing) -> BTreeSet<u64> {
        let is_selected = |socket: &TcpSocket| match closing {
            Closing::All => true,
            Closing::Inbound(ports) => ports.contains(socket.local.port()),
        };
        let is_due =
            |it: &&TcpSocket| self.is_forbidden(it) || is_selected(it) && self.is_tolerated(it);
        bypassing
            .iter()
            .filter(is_due)
            .filter_map(|it| it.inode)
            .collect()
    }

    fn insert(&mut self, socket: &TcpSocket, is_forbidden: bool) {
        let endpoints = (socket.local, socket.remote);
        match socket.inode {
            _ if is_forbidden => self.forbidden.insert(endpoints),
            Some(inode) => self.tolerated.insert(inode),
            None => self.backlog.insert(endpoints),
        };
    }

    fn is_tolerated(&self, socket: &TcpSocket) -> bool {
        socket.inode.is_some_and(|it| self.tolerated.contains(&it))
            || self.backlog.contains(&(socket.local, socket.remote))
    }

    fn is_forbidden(&self, socket: &TcpSocket) -> bool {
        self.forbidden.contains(&(socket.local, socket.remote))
    }
}

/// Returns the application's connections that leave the pod without the proxy, although the `rules`
/// would redirect them. `own` are the pod's addresses.
pub(super) fn bypassing(
    sockets: &[TcpSocket],
    own: &[IpAddr],
    proxy_uid: u32,
    rules: &[String],
) -> Vec<TcpSocket> {
    // The application's end of a redirected connection shows the original destination.
    let accepted = sockets
        .iter()
        .filter(|it| it.local.port() == ports::OUTBOUND);
    let redirected: HashSet<SocketAddr> = accepted.map(|it| it.remote).collect();
    let listening: HashSet<u16> = listening_ports(sockets).collect();
    let is_bypassing = |it: &&TcpSocket| {
        let (port, peer) = (it.local.port(), it.remote.ip());
        // A connection has no owner until the proxy accepts it.
        let is_proxy = it.uid == proxy_uid || [ports::MESH, ports::PROXY_METRICS].contains(&port);
        let is_local = peer.is_loopback() || own.contains(&peer);
        let is_proxied = is_proxy || is_local || redirected.contains(&it.local);
        let is_inbound = listening.contains(&port);
        let is_open = it.state == TcpState::Open || is_inbound && it.state == TcpState::PeerClosed;
        is_open && !is_proxied && !is_skipped(it, is_inbound, rules)
    };
    sockets.iter().filter(is_bypassing).copied().collect()
}

fn listening_ports(sockets: &[TcpSocket]) -> impl Iterator<Item = u16> {
    let listeners = sockets.iter().filter(|it| it.state == TcpState::Listening);
    listeners.map(|it| it.local.port())
}

/// Returns whether these arguments of `maille-init` exempt a connection from the redirection.
fn is_skipped(socket: &TcpSocket, is_inbound: bool, rules: &[String]) -> bool {
    let (ports, networks, port) = if is_inbound {
        (
            "--skip-inbound-ports=",
            "--skip-sources=",
            socket.local.port(),
        )
    } else {
        (
            "--skip-outbound-ports=",
            "--skip-destinations=",
            socket.remote.port(),
        )
    };
    let values = |flag: &'static str| {
        let lists = rules.iter().filter_map(move |it| it.strip_prefix(flag));
        lists.flat_map(|list| list.split(','))
    };
    let has_port = |range: &str| {
        let (first, last) = range.split_once(['-', ':']).unwrap_or((range, range));
        let [first, last] = [first, last].map(|it| it.trim().parse::<u16>().ok());
        first
            .zip(last)
            .is_some_and(|(first, last)| (first..=last).contains(&port))
    };
    let peer = socket.remote.ip();
    let has_peer = |network: &str| network.parse::<IpNet>().is_ok_and(|it| it.contains(&peer));
    (peer.is_ipv6() && values("--ipv6=").any(|it| it == "off"))
        || values(ports).any(has_port)
        || values(networks).any(has_peer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const PROXY: u32 = 2740;

    fn socket(local: &str, remote: &str, uid: u32, inode: u64) -> TcpSocket {
        let is_listener = remote == "0.0.0.0:0";
        TcpSocket {
            local: local.parse().unwrap(),
            remote: remote.parse().unwrap(),
            state: if is_listener {
                TcpState::Listening
            } else {
                TcpState::Open
            },
            uid,
            inode: Some(inode).filter(|it| *it != 0),
        }
    }

    #[test]
    fn only_connections_past_the_proxy_are_found() {
        let half_closed = |socket| TcpSocket {
            state: TcpState::PeerClosed,
            ..socket
        };
        let rows = [
            (
                true,
                half_closed(socket("10.0.0.2:8080", "10.0.0.3:50012", 0, 14)),
            ),
            (
                false,
                half_closed(socket("10.0.0.2:50013", "10.0.0.4:80", 0, 15)),
            ),
            (false, socket("[fd00::2]:8080", "[fd00::3]:50014", 0, 16)),
            (false, socket("0.0.0.0:8080", "0.0.0.0:0", 0, 1)),
            (false, socket("0.0.0.0:25", "0.0.0.0:0", 0, 2)),
            // From outside, accepted or not, and to outside.
            (true, socket("10.0.0.2:8080", "10.0.0.3:50000", 0, 3)),
            (true, socket("10.0.0.2:8080", "10.0.0.3:50001", 0, 0)),
            (true, socket("10.0.0.2:50002", "10.0.0.4:80", 0, 4)),
            // Redirected: the application's end, the proxy's end, and the proxy's connection.
            (false, socket("10.0.0.2:50003", "10.0.0.4:80", 0, 5)),
            (false, socket("127.0.0.1:4740", "10.0.0.2:50003", 0, 0)),
            (false, socket("10.0.0.2:50004", "10.0.0.4:4743", PROXY, 6)),
            // To the proxy, and from there to the application.
            (false, socket("10.0.0.2:4743", "10.0.0.3:50005", 0, 0)),
            (false, socket("10.0.0.2:8080", "10.0.0.2:50006", 0, 7)),
            // Skipped.
            (false, socket("10.0.0.2:25", "10.0.0.3:50007", 0, 8)),
            (false, socket("10.0.0.2:8080", "10.8.0.1:50008", 0, 9)),
            (false, socket("10.0.0.2:50009", "10.0.0.4:5432", 0, 10)),
            (false, socket("10.0.0.2:50010", "10.9.0.1:80", 0, 11)),
            // Skipped only in the other direction.
            (true, socket("10.0.0.2:8080", "10.9.0.1:5432", 0, 12)),
            (true, socket("10.0.0.2:50011", "10.8.0.1:25", 0, 13)),
        ];
        let rules = [
            "--ipv6=off",
            "--skip-inbound-ports=22,25",
            "--skip-outbound-ports=5000-6000",
            "--skip-sources=10.8.0.0/16",
            "--skip-destinations=10.9.0.0/16",
        ];
        let (sockets, own) = (rows.map(|row| row.1), [[10, 0, 0, 2].into()]);
        let found = bypassing(&sockets, &own, PROXY, &rules.map(str::to_owned));
        for (expected, socket) in rows {
            assert_eq!(found.contains(&socket), expected, "{socket:?}");
        }
    }

    #[test]
    fn connections_keep_their_treatment_when_they_are_accepted() {
        let inbound =
            |port: u16, inode| socket("10.0.0.2:80", &format!("10.0.0.3:{port}"), 0, inode);
        let mut known = PlaintextConnections::default();
        known.add(&[inbound(1, 1), inbound(2, 0)], false);
        known.add(
            &[inbound(1, 1), inbound(2, 0), inbound(3, 3), inbound(4, 0)],
            true,
        );
        assert_eq!(known.count(), 4);

        let later = [inbound(1, 1), inbound(2, 2), inbound(4, 4), inbound(5, 5)];
        let open = known.still_open(&later);
        assert_eq!(open.count(), 3);
        let no_port = Closing::Inbound(PortSet::default());
        assert_eq!(open.to_close(&later, &no_port), [4].into());
        assert_eq!(open.to_close(&later, &Closing::All), [1, 2, 4].into());
    }

    #[test]
    fn earlier_connections_are_closed_only_on_protected_ports() {
        let sockets = [
            socket("0.0.0.0:80", "0.0.0.0:0", 0, 8),
            socket("0.0.0.0:81", "0.0.0.0:0", 0, 9),
            socket("10.0.0.2:80", "10.0.0.3:50000", 0, 1),
            socket("10.0.0.2:81", "10.0.0.3:50001", 0, 2),
            socket("10.0.0.2:50002", "10.0.0.4:80", 0, 3),
        ];
        let found = bypassing(&sockets, &[], PROXY, &[]);
        for (obeys_policies, protected, expected) in [
            (true, "", vec![]),
            (true, "80", vec![1]),
            (true, "1-65535", vec![1, 2]),
            (false, "1-65535", vec![]),
        ] {
            let mut known = PlaintextConnections {
                obeys_policies,
                ..PlaintextConnections::default()
            };
            known.add(&found, false);
            let pod = NodePod {
                protected_ports: Some(protected.to_owned()),
                ..NodePod::default()
            };
            let open = known.still_open(&found);
            let closed = open.to_close(&found, &open.closing(&pod, &sockets));
            assert_eq!(Vec::from_iter(closed), expected, "{protected}");
        }
    }
}
