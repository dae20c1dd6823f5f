//! The load balancer of each cluster. Destinations share it, and it outlives changes to them.

use super::Router;
use super::backend_tls::BackendTls;
use super::connect_timeout::ConnectTimeout;
use super::destination::{BoundBackend, Destination};
use super::endpoint::EndpointClient;
use super::external::{ExternalClient, ExternalUser};
use super::gateway::GatewayBackend;
use crate::balance::{Balancer, EndpointState};
use parking_lot::MutexGuard;
use proxy_rules::snapshot::{Endpoint, Snapshot};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The number of cached clusters below which removed ones are not swept.
const MIN_SWEEP_SIZE: usize = 64;

/// A cluster's load balancer, with the transport to each endpoint.
pub(super) type ClusterBalancer = Balancer<EndpointClient>;
/// The endpoints that one request or connection has tried.
pub(super) type TriedEndpoints = Vec<Arc<EndpointState<EndpointClient>>>;

#[derive(Debug, Default)]
pub(super) struct ClusterCache {
    balancers: HashMap<Arc<str>, Arc<ClusterBalancer>>,
    /// The concurrency limit of each mirror cluster.
    pub(super) mirror_permits: HashMap<Arc<str>, Arc<Semaphore>>,
    /// The number of balancers that triggers the next sweep.
    sweep_at: usize,
}

impl Router {
    pub(super) fn cache(&self) -> MutexGuard<'_, ClusterCache> {
        self.cache.lock()
    }

    /// Returns the cluster's load balancer, updated to `snapshot`. `None` if it is missing there.
    pub(super) fn balancer(
        &self,
        name: &Arc<str>,
        snapshot: &Snapshot,
    ) -> Option<Arc<ClusterBalancer>> {
        let (cluster, endpoints) = snapshot
            .clusters
            .get(name)
            .zip(snapshot.endpoints.get(name))?;
        let metrics = &self.shared.metrics;
        let new_client = |endpoint: &Endpoint| {
            let load = metrics.loads().cluster(name).locality(&endpoint.locality);
            let mut client = match cluster.external.clone() {
                Some(config) if cluster.egress_gateway.is_none() => {
                    let timeout = ConnectTimeout::new(cluster, endpoint);
                    let user = if self.is_gateway {
                        ExternalUser::IngressGateway
                    } else {
                        ExternalUser::Sidecar
                    };
                    let dns = self.dns.clone();
                    let client =
                        ExternalClient::new(&self.shared, dns, config, timeout.limit, user);
                    EndpointClient::external(client, timeout, load)
                }
                _ => EndpointClient::new(cluster, endpoint, &self.shared, load),
            };
            if self.is_gateway {
                client.gateway = Some(GatewayBackend::new(cluster));
            }
            if self.is_gateway || (cluster.sidecars_originate_tls && endpoint.mesh.is_none()) {
                let tls = BackendTls::new(cluster, endpoint, &self.shared, &client.load);
                client.tls = tls.map(Box::new);
            }
            client
        };
        let mut cache = self.cache();
        if let Some(balancer) = cache.balancers.get(name) {
            balancer.refresh(cluster, endpoints, Instant::now(), new_client);
            return Some(balancer.clone());
        }
        let (cluster, endpoints) = (cluster.clone(), endpoints.clone());
        let (locality, ejections) = (self.locality.clone(), metrics.ejections(name));
        let balancer = Balancer::new(cluster, endpoints, locality, ejections, new_client);
        let balancer = Arc::new(balancer.with_affinities(self.shared.affinities.clone()));
        cache.balancers.insert(name.clone(), balancer.clone());
        Some(balancer)
    }

    /// Updates a cluster's load balancer, and returns whether `bound` still refers to it. It does
    /// not if the cluster was added or removed.
    pub(super) fn refresh_cluster(
        &self,
        name: &Arc<str>,
        bound: &Option<Arc<ClusterBalancer>>,
        snapshot: &Snapshot,
    ) -> bool {
        let current = self.balancer(name, snapshot);
        current.as_ref().map(Arc::as_ptr) == bound.as_ref().map(Arc::as_ptr)
    }

    /// Asks the control plane to confirm the destination's endpoints, because one has failed.
    pub(super) fn revalidate(&self, destination: &Destination) {
        if let Some(subscription) = &destination.subscription {
            self.shared.resolver.revalidate(subscription);
        }
    }

    /// Waits for that confirmation after all attempts have failed, and returns whether an untried
    /// endpoint exists. The cached endpoints are stale if the controller is unresponsive.
    pub(super) async fn refresh_endpoints(
        &self,
        destination: &Destination,
        backend: &BoundBackend,
        tried: &TriedEndpoints,
    ) -> bool {
        if let Some(subscription) = &destination.subscription {
            let deadline = Instant::now() + super::RESOLVE_TIMEOUT;
            self.shared
                .resolver
                .revalidated(subscription, deadline)
                .await;
        }
        self.has_untried(backend, tried)
    }

    /// Returns whether an endpoint could replace `current`, which is slow to connect. One may have
    /// appeared since the attempt began.
    pub(super) fn has_alternative(
        &self,
        destination: &Destination,
        backend: &BoundBackend,
        tried: &TriedEndpoints,
        current: &Arc<EndpointState<EndpointClient>>,
    ) -> bool {
        self.revalidate(destination);
        self.has_untried(backend, &tried.iter().chain([current]).cloned().collect())
    }

    fn has_untried(&self, backend: &BoundBackend, tried: &TriedEndpoints) -> bool {
        self.balancer(&backend.name, &self.shared.snapshot(Arc::clone));
        backend
            .cluster
            .iter()
            .any(|cluster| cluster.has_other(tried))
    }
}

impl ClusterCache {
    /// Evicts clusters that are not in the snapshot, each time the cache has doubled. Cached
    /// clusters keep their metric series alive.
    pub(super) fn sweep(&mut self, snapshot: &Snapshot) {
        if self.balancers.len() >= self.sweep_at {
            let exists = |name: &Arc<str>| snapshot.clusters.contains_key(name);
            self.balancers.retain(|name, _| exists(name));
            self.mirror_permits.retain(|name, _| exists(name));
            self.sweep_at = MIN_SWEEP_SIZE.max(2 * self.balancers.len());
        }
    }
}
