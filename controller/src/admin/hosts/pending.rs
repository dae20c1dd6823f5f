//! Keeps an upgrade from being finalized by itself while that would change a host's traffic. Raft
//! counts the other changes from the mesh, which lacks the reports of the hosts' proxies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Hosts;
use crate::fleet::{ClientsBackend, ClusterClients};
use controller_core::util::analysis;
use controller_model::{Instance, Mesh, MeshMode, Name, State};

/// The interval after a count that has queried all controllers.
const COUNT_INTERVAL: Duration = Duration::from_secs(20);
/// The interval while there is nothing to count, or the count is unknown.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps Raft's count of the reported changes current.
pub(crate) async fn count_reported_changes(clients: Arc<ClusterClients>) {
    let mut has_counted = false;
    loop {
        let state = clients.raft.state().borrow().clone();
        let hosts = candidates(&state);
        if hosts.is_empty() {
            drop(state);
            has_counted = false;
            clients.raft.set_reported_changes(Some(0));
        } else {
            if !has_counted {
                clients.raft.set_reported_changes(None);
            }
            let count = count(&clients, state.mesh().clone(), hosts).await;
            drop(state);
            has_counted = count.is_some();
            clients.raft.set_reported_changes(count);
        }
        let interval = if has_counted {
            COUNT_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        tokio::time::sleep(interval).await;
    }
}

/// Returns the hosts whose traffic can change: those with a port that has no `application`.
fn candidates(state: &State) -> BTreeSet<Name> {
    if state.is_finalized() {
        return BTreeSet::new();
    }
    let may_change = |host: &&Instance| {
        !host.is_pod()
            && matches!(host.mesh(), MeshMode::Native | MeshMode::Envoy)
            && host.ports.iter().any(|port| port.app_address.is_empty())
    };
    let instances = state.mesh().instances().values();
    let hosts = instances.map(|entry| &entry.instance).filter(may_change);
    hosts.map(|host| host.name.clone()).collect()
}

/// Returns `None` while a host's stream is missing, as after a controller's start.
async fn count(clients: &ClusterClients, mesh: Mesh, hosts: BTreeSet<Name>) -> Option<usize> {
    let streams = clients.proxies_of(hosts).await;
    if streams.iter().any(|stream| stream.controller.is_empty()) {
        return None;
    }
    let counting = analysis::run_in_background(move || {
        let hosts = Hosts::new(&mesh, &streams, &|_| true);
        hosts.loopback_changes().len()
    });
    counting.await.ok()
}
