//! The endpoints that have open opaque connections, so that the xDS client can close those before
//! it acknowledges an endpoint's removal.

use super::{Endpoint, EndpointHealth, Snapshot};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct EndpointKey {
    cluster: Arc<str>,
    address: SocketAddr,
    workload: Arc<str>,
}

impl EndpointKey {
    /// Returns whether the endpoint's connections must close.
    fn is_evicted(&self, snapshot: &Snapshot) -> bool {
        let cluster = snapshot.clusters.get(&self.cluster);
        let Some(cluster) = cluster.filter(|cluster| cluster.closes_connections) else {
            return false;
        };
        let Some(listed) = snapshot.endpoints.get(&self.cluster) else {
            return false;
        };
        let mut all = listed.endpoints.iter();
        let own = all
            .clone()
            .find(|it| it.address == self.address && it.workload == self.workload);
        match own.map(|endpoint| endpoint.health) {
            None => true,
            Some(EndpointHealth::Healthy | EndpointHealth::Draining) => false,
            // As the fallback, it would get the same connection again.
            Some(EndpointHealth::Unhealthy) => {
                cluster.opaque_needs_healthy || all.any(|it| it.health == EndpointHealth::Healthy)
            }
        }
    }
}

/// The open opaque connections of one workload, by endpoint.
#[derive(Debug, Default)]
pub struct OpenConnections(Mutex<HashMap<EndpointKey, watch::Sender<bool>>>);

/// A connection counts as open until it drops this.
#[derive(Debug)]
pub struct OpenConnection(watch::Receiver<bool>);

impl OpenConnections {
    /// Counts a new connection. Returns `None` if its endpoint has been evicted since it was picked.
    pub fn open(
        &self,
        cluster: &Arc<str>,
        endpoint: &Endpoint,
        snapshots: &watch::Receiver<Arc<Snapshot>>,
    ) -> Option<OpenConnection> {
        let key = EndpointKey {
            cluster: Arc::clone(cluster),
            address: endpoint.address,
            workload: Arc::clone(&endpoint.workload),
        };
        // A snapshot is published before `evict` takes the lock, so one of the two sees it.
        let mut endpoints = self.0.lock();
        if key.is_evicted(&snapshots.borrow()) {
            return None;
        }
        Some(OpenConnection(
            endpoints.entry(key).or_default().subscribe(),
        ))
    }

    /// Tells the connections that the current snapshot evicts to close. The future completes when
    /// they have.
    pub fn evict(&self, snapshot: &Snapshot) -> impl Future<Output = ()> + use<> {
        let mut endpoints = self.0.lock();
        endpoints.retain(|_, connections| !connections.is_closed());
        let evicted = endpoints.extract_if(|key, _| key.is_evicted(snapshot));
        let evicted: Vec<_> = evicted.map(|(_, connections)| connections).collect();
        for connections in &evicted {
            connections.send_replace(true);
        }
        async move {
            for connections in evicted {
                connections.closed().await;
            }
        }
    }
}

impl OpenConnection {
    /// Returns whether the connection must close.
    pub fn is_evicted(&self) -> bool {
        *self.0.borrow()
    }

    /// Completes when the connection must close.
    pub async fn evicted(&mut self) {
        if self.0.wait_for(|is_evicted| *is_evicted).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
