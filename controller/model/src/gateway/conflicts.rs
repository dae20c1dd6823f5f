//! Conflicts between listeners that a proxy could not tell apart.

use std::collections::BTreeMap;

use super::{Failure, ListenerProtocol, ResolvedListener};

/// The ports and hostnames that owners of higher precedence have taken.
#[derive(Default)]
pub(super) struct PortClaims {
    ports: BTreeMap<u16, PortClaim>,
    /// The IDs of the Gateway's own listeners by port and hostname, even if they are invalid.
    reserved: BTreeMap<(u16, String), String>,
}

struct PortClaim {
    transport: ListenerProtocol,
    /// The ID of the listener of each hostname.
    hostnames: BTreeMap<String, String>,
}

/// Returns the same value for the protocols that can share a port.
const fn transport(protocol: ListenerProtocol) -> ListenerProtocol {
    match protocol {
        ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate => {
            ListenerProtocol::Https
        }
        other => other,
    }
}

impl PortClaims {
    /// Returns the conflict of each listener of one owner, and takes the ports of the others.
    ///
    /// An earlier owner wins. Within one owner Gateway API forbids picking a winner. A listener
    /// without a usable certificate keeps its claim, so that a later owner cannot take its hostname.
    pub(super) fn claim(&mut self, listeners: &[&ResolvedListener]) -> Vec<Option<Failure>> {
        let mut conflicts: Vec<_> = listeners.iter().map(|it| self.conflict(it)).collect();
        let contenders: Vec<usize> = (0..listeners.len())
            .filter(|index| conflicts[*index].is_none())
            .collect();
        for &index in &contenders {
            let mut others = contenders.iter().filter(|other| **other != index);
            conflicts[index] =
                others.find_map(|other| sibling_conflict(listeners[index], listeners[*other]));
        }
        for (listener, conflict) in listeners.iter().zip(&conflicts) {
            if let (Some(protocol), None) = (listener.protocol, conflict) {
                let claim = self.ports.entry(listener.port).or_insert(PortClaim {
                    transport: transport(protocol),
                    hostnames: BTreeMap::new(),
                });
                let (hostname, id) = (listener.hostname.clone(), listener.id.clone());
                claim.hostnames.insert(hostname, id);
            }
        }
        conflicts
    }

    /// Keeps later owners from the hostnames of these listeners, whatever their problems.
    pub(super) fn reserve(&mut self, listeners: &[&ResolvedListener]) {
        let named = listeners.iter().filter(|it| it.selects_host);
        let entries = named.map(|it| ((it.port, it.hostname.clone()), it.id.clone()));
        self.reserved.extend(entries);
    }

    fn conflict(&self, listener: &ResolvedListener) -> Option<Failure> {
        self.claimed_conflict(listener).or_else(|| {
            let other = self
                .reserved
                .get(&(listener.port, listener.hostname.clone()))?;
            Some(hostname_conflict(listener, other))
        })
    }

    fn claimed_conflict(&self, listener: &ResolvedListener) -> Option<Failure> {
        let claim = self.ports.get(&listener.port)?;
        if claim.transport != transport(listener.protocol?) {
            let other = claim.hostnames.values().next()?;
            return Some(protocol_conflict(listener, other));
        }
        let other = claim.hostnames.get(&listener.hostname)?;
        Some(hostname_conflict(listener, other))
    }
}

fn sibling_conflict(listener: &ResolvedListener, other: &ResolvedListener) -> Option<Failure> {
    if listener.port != other.port {
        return None;
    }
    if transport(listener.protocol?) != transport(other.protocol?) {
        return Some(protocol_conflict(listener, &other.id));
    }
    (listener.hostname == other.hostname).then(|| hostname_conflict(listener, &other.id))
}

fn protocol_conflict(listener: &ResolvedListener, other: &str) -> Failure {
    let port = listener.port;
    let message =
        format!("the listener `{other}` uses port {port} for another protocol; change the port");
    Failure::new("ProtocolConflict", message)
}

fn hostname_conflict(listener: &ResolvedListener, other: &str) -> Failure {
    let port = listener.port;
    let message = format!(
        "the listener `{other}` has the same hostname on port {port}; change the hostname or the port"
    );
    Failure::new("HostnameConflict", message)
}
