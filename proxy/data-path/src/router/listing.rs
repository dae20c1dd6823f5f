//! Looks an endpoint up in the current snapshot. A load balancer cannot do that, because only a
//! request updates it.

use crate::shared::WorkerContext;
use proxy_rules::snapshot::{Cluster, Endpoint, EndpointHealth, Snapshot};
use proxy_wire::transport::Listing;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// One endpoint of one cluster.
#[derive(Debug)]
pub(super) struct EndpointListing {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    cluster: Arc<str>,
    address: SocketAddr,
    workload: Arc<str>,
}

impl EndpointListing {
    pub(super) fn new(cluster: &Cluster, endpoint: &Endpoint, shared: &WorkerContext) -> Self {
        Self {
            snapshots: shared.resolver.snapshots().clone(),
            cluster: cluster.name.clone(),
            address: endpoint.address,
            workload: endpoint.workload.clone(),
        }
    }
}

impl Listing for EndpointListing {
    fn is_withdrawn(&self) -> bool {
        let snapshot = self.snapshots.borrow();
        let listed = snapshot.endpoints.get(&self.cluster);
        !listed.into_iter().flat_map(|it| &it.endpoints).any(|it| {
            it.address == self.address
                && it.workload == self.workload
                && it.health == EndpointHealth::Healthy
        })
    }
}
