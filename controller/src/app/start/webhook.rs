//! Starts the admission webhook and the reconcilers that register it with the API server.

use crate::node::{NodeBackends, NodeService};
use controller_core::identity::KeySealer;
use controller_k8s::{K8sTokenReviewer, NetworkPolicies, NodeApi};
use std::net::IpAddr;
use std::sync::Arc;
use tonic::service::Routes;

use tokio::net::TcpListener;
use xds_api::runtime::resolv_conf::name_servers;

use super::components::AppContext;
use crate::app::AppError;
use controller_admission::{
    AdmissionMetrics, AdmissionServer, Injector, MeshView, start_policy_events,
};
use controller_core::config::Config;
use controller_core::identity::ServerTls;
use controller_core::util::supervise::Stage;
use controller_k8s::{self as k8s, AckSource, Client, NamespaceCache, ResourcePolicies};

/// A pod's resolver configuration.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The cached objects that the webhook, the gateways and the node daemons' sessions share.
#[derive(Debug, Clone)]
pub(in crate::app) struct PodCaches {
    pub(in crate::app) namespaces: NamespaceCache,
    network_policies: NetworkPolicies,
}

impl PodCaches {
    pub(in crate::app) fn start(stage: &Stage, client: Client) -> Self {
        Self {
            namespaces: NamespaceCache::start(stage, client.clone()),
            network_policies: NetworkPolicies::start(stage, client),
        }
    }
}

/// Creates the injector, or returns `None` if this controller does not serve the webhook.
pub(in crate::app) fn injector(config: &Config) -> Result<Option<Injector>, AppError> {
    let Some(mut injection) = config.injection.clone() else {
        return Ok(None);
    };
    if config.is_pod() && injection.resolvers.is_empty() {
        let text = std::fs::read_to_string(RESOLV_CONF).unwrap_or_default();
        injection.resolvers = resolvers(&text);
    }
    let injector = Injector::new(&injection, &config.trust_domain);
    injector.map(Some).map_err(AppError::Injection)
}

/// Returns the name servers of a `resolv.conf`, except those that other pods cannot reach: on
/// loopback, or behind one of this pod's interfaces.
fn resolvers(text: &str) -> Vec<IpAddr> {
    name_servers(text)
        .filter(|server| server.zone.is_none() && !server.address.is_loopback())
        .map(|server| server.address)
        .collect()
}

impl AppContext {
    /// Adds the service for node daemons to `routes`, if the node mode is enabled.
    pub(in crate::app) fn with_node_service(
        &self,
        routes: Routes,
        stage: &Stage,
        (injector, caches): (Option<&Injector>, Option<&PodCaches>),
        sealer: KeySealer,
        proxies: Arc<dyn AckSource>,
    ) -> Routes {
        let backends = || {
            let (client, injection) = (self.kubernetes.as_ref()?, self.config.injection.as_ref()?);
            Some(NodeBackends {
                namespace: injection.node_daemon.as_ref()?.namespace.clone(),
                injector: injector?.clone(),
                namespaces: caches?.namespaces.clone(),
                network_policies: caches?.network_policies.clone(),
                api: NodeApi::new(client.clone()),
                reviewer: K8sTokenReviewer::new(client.clone()),
                sealer,
                states: self.consensus.state(),
            })
        };
        match backends() {
            Some(backends) => routes.add_service(NodeService::server(stage, backends, proxies)),
            None => routes,
        }
    }

    pub(in crate::app) fn webhook(
        &self,
        stage: &Stage,
        (client, caches): (&Client, PodCaches),
        listener: TcpListener,
        (injector, resource_policies): (Injector, ResourcePolicies),
        tls: &ServerTls,
        proxies: Arc<dyn AckSource>,
    ) {
        k8s::start_reconcilers(
            stage,
            client,
            &self.consensus,
            &caches.namespaces,
            &self.config.secrets,
            self.config.injection.as_ref(),
        );
        start_policy_events(stage, client.clone(), Arc::clone(&self.consensus));
        let admission = AdmissionServer::new(
            stage,
            client.clone(),
            injector,
            caches.namespaces,
            (resource_policies, caches.network_policies),
            MeshView {
                state: self.consensus.state(),
                consensus: Arc::clone(&self.consensus),
                proxies,
            },
            AdmissionMetrics::new(&self.metrics),
        );
        admission.serve(stage, listener, tls.webhook_config());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_name_servers_are_not_passed_to_other_pods() {
        let text = "search svc.cluster.local\nnameserver 127.0.0.1\nnameserver 10.96.0.10 # kube-dns\nnameserver fe80::1%eth0\n nameserver\tfd00::a\noptions ndots:5\n";
        let actual: Vec<String> = resolvers(text).iter().map(ToString::to_string).collect();
        assert_eq!(actual, ["10.96.0.10", "fd00::a"]);
    }
}
