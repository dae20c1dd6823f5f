//! Keeps the authorizers of a workload in its snapshot. Otherwise a first check would depend on a
//! controller, and the disk cache would lack the authorizer after a restart.

use proxy_rules::snapshot::{DestinationResolver, Snapshot};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;

/// Follows the config until the xDS client stops.
pub async fn subscribe_to_authorizers(resolver: Arc<dyn DestinationResolver>) {
    let mut snapshots = resolver.snapshots().clone();
    let mut held = Vec::new();
    loop {
        let current = listeners(&resolver.current());
        let outdated = held.len();
        for name in &current {
            // This subscribes without waiting for the response.
            resolver.resolve(name, Instant::now()).await;
            held.push(resolver.hold(name));
        }
        held.drain(..outdated);
        let changed = snapshots.wait_for(|snapshot| listeners(snapshot) != current);
        if changed.await.is_err() {
            return;
        }
    }
}

fn listeners(snapshot: &Snapshot) -> BTreeSet<Arc<str>> {
    let names = snapshot.auth_checks().filter_map(|check| check.listener());
    names.cloned().collect()
}
