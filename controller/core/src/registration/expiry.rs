//! Decides what becomes of the hosts whose lease has expired. Pure.
//!
//! The leader cannot tell a dead host from one that only it cannot reach. A host therefore leaves a
//! Service only if another endpoint is healthy and keeps renewing, and else stays as a last resort.

use std::collections::HashMap;
use std::time::Instant;

use super::table::{LeaseKey, LeaseTable};
use controller_model::command::{InstanceRemoval, SilentHost};
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{Health, HostKey, Instance, Mesh, Name, ServiceEndpoint, Silence, State};

/// A dead machine takes about this many workloads with it.
const FEW_HOSTS: usize = 3;

/// The changes that one check finds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) removed: Vec<InstanceRemoval>,
    /// The hosts that have become silent, or have left a further Service.
    pub(super) marked: Vec<SilentHost>,
    /// The number of expired hosts that stay registered.
    pub(super) retained: usize,
}

/// Checks the leases. `unix_now` is `now` in Unix seconds.
pub(super) fn check(table: &mut LeaseTable, state: &State, now: Instant, unix_now: i64) -> Expiry {
    let mesh = state.mesh();
    let expired = table.expired(mesh, now);
    let mut expiry = Expiry::default();
    if expired.is_empty() {
        return expiry;
    }

    let is_reachable = table.is_any_steady(now);
    let can_mark = mesh.level() >= HOSTS_LEVEL;
    // Without a mark, a dead host would block every `--wait`.
    let removes_all = !can_mark && is_reachable && expired.len() <= FEW_HOSTS;
    let mut replacements = Replacements {
        mesh,
        table,
        now,
        is_reachable,
        found: HashMap::new(),
    };
    for host in expired {
        let membership = replacements.membership(host);
        let is_needed = match membership.services {
            // Clients may call its address.
            0 => !host.ports.is_empty() && !is_reachable,
            count => membership.left.len() < count || membership.has_closing_policy,
        };
        if !is_needed || removes_all || is_uncertified(state, host, unix_now) {
            expiry.removed.push(InstanceRemoval {
                name: host.name.clone(),
                generation: host.generation,
            });
            continue;
        }
        expiry.retained += 1;
        let silence = Silence {
            left: membership.left,
        };
        if can_mark && host.silence.as_deref() != Some(&silence) {
            expiry.marked.push(SilentHost {
                name: host.name.clone(),
                generation: host.generation,
                silence,
            });
        }
    }
    expiry
}

/// Returns the hosts that are not registered, and whose certificates expired before `cutoff`.
pub(super) fn forgotten_hosts(state: &State, cutoff: i64) -> impl Iterator<Item = &HostKey> {
    let lapsed = state
        .hosts()
        .values()
        .filter(move |it| it.certified_until < cutoff);
    lapsed.map(|host| &host.key).filter(|key| {
        let instance = state.mesh().instance(&key.name);
        instance.is_none_or(|instance| instance.identity != key.identity)
    })
}

/// Returns whether a host's last certificate has expired, so that no client would accept it.
fn is_uncertified(state: &State, host: &Instance, unix_now: i64) -> bool {
    let record = state.hosts().get(&HostKey::new(&host.name, &host.identity));
    record.is_some_and(|record| record.certified_until < unix_now)
}

/// An expired host's Services.
#[derive(Default)]
struct Membership {
    /// The number of Services that it is or was an endpoint of.
    services: usize,
    /// Those that do without it, sorted.
    left: Vec<Name>,
    /// Whether its removal would close connections, which an expired lease alone must not do.
    has_closing_policy: bool,
}

/// The Service ports that have a healthy, renewing endpoint.
struct Replacements<'a> {
    mesh: &'a Mesh,
    table: &'a LeaseTable,
    now: Instant,
    /// Whether any host keeps renewing its lease.
    is_reachable: bool,
    found: HashMap<(Name, u16), bool>,
}

impl Replacements<'_> {
    fn membership(&mut self, host: &Instance) -> Membership {
        let mesh = self.mesh;
        let mut membership = Membership::default();
        if mesh.maintenance().contains_key(&host.name) {
            return membership;
        }
        for service in mesh.services_of(&host.name) {
            let ports = mesh.service(&service).into_iter().flat_map(|it| &it.ports);
            let served = ports.filter(|port| mesh.endpoint(&host.name, port).is_some());
            let served: Vec<u16> = served.map(|port| port.port).collect();
            if served.is_empty() {
                continue;
            }
            membership.services += 1;
            membership.has_closing_policy |= served
                .iter()
                .any(|port| mesh.closes_connections(&service, *port));
            // It never returns unasked: it may be a primary that has been replaced.
            let has_left = host.silence.iter().any(|it| it.left.contains(&service));
            if has_left || served.iter().all(|port| self.exists(&service, *port)) {
                membership.left.push(service);
            }
        }
        membership
    }

    fn exists(&mut self, service: &Name, port: u16) -> bool {
        let is_live = |endpoint: &ServiceEndpoint| {
            let is_renewing = match self.mesh.instance(&endpoint.name) {
                Some(pod) if pod.source.is_some() => true,
                Some(host) => self.table.is_steady(&LeaseKey::of(host), self.now),
                // A `Workload` without a sidecar has no lease, so any other host vouches for it.
                None => self.is_reachable,
            };
            is_renewing && endpoint.health == Health::Healthy
        };
        let search = || self.mesh.endpoints(service, port).iter().any(is_live);
        *self
            .found
            .entry((service.clone(), port))
            .or_insert_with(search)
    }
}

#[cfg(test)]
mod tests;
