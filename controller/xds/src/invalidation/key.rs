//! The groups in which resources are invalidated, and the names that belong to each.

use std::net::IpAddr;
use std::sync::Arc;

use xds_api::type_url::TypeUrl;

use crate::names::{self, GatewayResource, ListenerName};
use crate::scope::Dialect;
use controller_model::Name;

/// A group of resources that are built from the same inputs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvalidationKey {
    /// A service's clusters, its `host/…` listener and its named listeners.
    Service(Name),
    /// The listeners at a virtual address.
    Address(IpAddr),
    /// The resources addressed by the IP of a pod or a host in this namespace.
    Pod(String, IpAddr),
    /// A service's routes.
    Routes(Name),
    /// A service's endpoints.
    Endpoints(Name),
    /// A workload's `in/…` listener, and its Envoy- or gRPC-specific resources.
    Workload(Name),
    /// The lists from which sidecars preload a service.
    Preload(Name),
    /// A Gateway's listener.
    Gateway(Name),
    /// All shards of a Gateway's routes.
    GatewayRoutes(Name),
    /// One shard of a Gateway's routes.
    GatewayShard(Name, u8),
    /// The trust roots.
    TrustRoots,
    /// The listeners with which Envoys refuse the cluster IPs outside their scope.
    ClusterIps,
}

/// Matches resource names of one type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NamePattern {
    Exact(String),
    Prefix(String),
}

impl NamePattern {
    pub(super) fn text(&self) -> &str {
        let (Self::Exact(text) | Self::Prefix(text)) = self;
        text
    }

    pub(super) const fn is_prefix(&self) -> bool {
        matches!(self, Self::Prefix(_))
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix),
        }
    }
}

impl InvalidationKey {
    /// Returns the patterns of this key's resources in a dialect, by type.
    pub(crate) fn names(&self, dialect: Dialect) -> Vec<(TypeUrl, NamePattern)> {
        use TypeUrl::{Cluster, Endpoints, Extension, Listener, Route, Secret};
        let prefix = |kind, prefix: String| (kind, NamePattern::Prefix(prefix));
        let exact = |kind, name: Arc<str>| (kind, NamePattern::Exact(name.to_string()));
        match self {
            Self::Service(service) => vec![
                prefix(Cluster, names::service_prefix(service)),
                exact(Listener, ListenerName::Host(service.clone()).resource()),
                exact(
                    Listener,
                    ListenerName::Instances(service.clone()).resource(),
                ),
                prefix(Listener, names::port_prefix(service)),
                prefix(Listener, names::target_prefix(service)),
            ],
            Self::Address(address) => vec![prefix(Listener, names::address_prefix(*address))],
            Self::Pod(namespace, address) => vec![
                prefix(Listener, names::address_prefix(*address)),
                prefix(Route, names::pod_prefix(namespace, *address)),
                prefix(Cluster, names::pod_prefix(namespace, *address)),
                prefix(Endpoints, names::pod_prefix(namespace, *address)),
            ],
            Self::Routes(service) => vec![
                prefix(Route, names::service_prefix(service)),
                prefix(Extension, names::split_prefix(service)),
            ],
            Self::Endpoints(service) => {
                let endpoints = prefix(Endpoints, names::service_prefix(service));
                let clusters = || prefix(Cluster, names::service_prefix(service));
                let peers = || exact(Secret, names::peers_secret(service));
                match dialect {
                    Dialect::Native => {
                        let instances = ListenerName::Instances(service.clone());
                        vec![endpoints, peers(), exact(Listener, instances.resource())]
                    }
                    // Its clusters have the protocol of the unmeshed endpoints.
                    Dialect::Envoy => vec![endpoints, peers(), clusters()],
                    // Its clusters have the expected peer identities.
                    Dialect::Grpc => vec![endpoints, clusters()],
                }
            }
            Self::Workload(name) => vec![
                exact(Listener, ListenerName::Inbound(name.clone()).resource()),
                exact(Listener, ListenerName::Outbound(name.clone()).resource()),
                prefix(Listener, format!("up/{name}/")),
                prefix(Listener, format!("serve/{name}/")),
                prefix(Cluster, format!("app/{name}:")),
                prefix(Extension, format!("authz/{name}:")),
                prefix(Extension, format!("limit/{name}:")),
                prefix(Secret, format!("callers/{name}:")),
            ],
            Self::Preload(service) if dialect == Dialect::Native => {
                let of_namespace = ListenerName::PreloadedNamespace(service.namespace.clone());
                let own = ListenerName::PreloadedService(service.clone());
                vec![
                    exact(Listener, of_namespace.resource()),
                    exact(Listener, own.resource()),
                ]
            }
            Self::Preload(_) => Vec::new(),
            Self::Gateway(name) => vec![exact(Listener, GatewayResource::listener(name))],
            Self::GatewayRoutes(name) => vec![prefix(Route, GatewayResource::shard_prefix(name))],
            Self::GatewayShard(name, shard) => {
                vec![exact(Route, GatewayResource::shard(name, *shard))]
            }
            Self::TrustRoots => vec![
                prefix(Secret, names::roots_secret("").to_string()),
                prefix(Secret, "peers/".to_owned()),
                prefix(Secret, "callers/".to_owned()),
            ],
            Self::ClusterIps if dialect == Dialect::Envoy => vec![
                prefix(Listener, "outbound/".to_owned()),
                prefix(Listener, "up/".to_owned()),
            ],
            Self::ClusterIps => Vec::new(),
        }
    }
}
