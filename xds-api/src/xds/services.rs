//! The xDS gRPC services, aggregated and per type. Their paths are fixed by the protocol.

use crate::xds::server::XdsVariant;
use crate::xds::type_url::TypeUrl;

/// One gRPC service with its two streaming methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Service {
    /// The fully qualified service name.
    pub name: &'static str,
    /// The implied resource type. `None` for ADS, where each request specifies its type.
    pub kind: Option<TypeUrl>,
    sotw: &'static str,
    delta: &'static str,
}

impl Service {
    /// All services, ADS first.
    pub const ALL: [Self; 7] = [
        Self {
            name: "envoy.service.discovery.v3.AggregatedDiscoveryService",
            kind: None,
            sotw: "StreamAggregatedResources",
            delta: "DeltaAggregatedResources",
        },
        Self {
            name: "envoy.service.cluster.v3.ClusterDiscoveryService",
            kind: Some(TypeUrl::Cluster),
            sotw: "StreamClusters",
            delta: "DeltaClusters",
        },
        Self {
            name: "envoy.service.endpoint.v3.EndpointDiscoveryService",
            kind: Some(TypeUrl::Endpoints),
            sotw: "StreamEndpoints",
            delta: "DeltaEndpoints",
        },
        Self {
            name: "envoy.service.secret.v3.SecretDiscoveryService",
            kind: Some(TypeUrl::Secret),
            sotw: "StreamSecrets",
            delta: "DeltaSecrets",
        },
        Self {
            name: "envoy.service.listener.v3.ListenerDiscoveryService",
            kind: Some(TypeUrl::Listener),
            sotw: "StreamListeners",
            delta: "DeltaListeners",
        },
        Self {
            name: "envoy.service.extension.v3.ExtensionConfigDiscoveryService",
            kind: Some(TypeUrl::Extension),
            sotw: "StreamExtensionConfigs",
            delta: "DeltaExtensionConfigs",
        },
        Self {
            name: "envoy.service.route.v3.RouteDiscoveryService",
            kind: Some(TypeUrl::Route),
            sotw: "StreamRoutes",
            delta: "DeltaRoutes",
        },
    ];

    /// Returns the method name for a protocol variant.
    pub fn method(&self, variant: XdsVariant) -> &'static str {
        match variant {
            XdsVariant::Delta => self.delta,
            XdsVariant::StateOfTheWorld => self.sotw,
        }
    }

    /// Returns the gRPC path for a protocol variant.
    pub fn path(&self, variant: XdsVariant) -> String {
        format!("/{}/{}", self.name, self.method(variant))
    }

    /// Returns the service and protocol variant of a gRPC path.
    pub fn find(path: &str) -> Option<(Self, XdsVariant)> {
        let (service, method) = Self::split_path(path)?;
        let variant = [XdsVariant::Delta, XdsVariant::StateOfTheWorld]
            .into_iter()
            .find(|variant| service.method(*variant) == method)?;
        Some((service, variant))
    }

    /// Returns whether a path belongs to one of these services, even if the method is unknown.
    pub fn is_xds_path(path: &str) -> bool {
        Self::split_path(path).is_some()
    }

    fn split_path(path: &str) -> Option<(Self, &str)> {
        let (name, method) = path.strip_prefix('/')?.split_once('/')?;
        let service = Self::ALL.into_iter().find(|service| service.name == name)?;
        Some((service, method))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_resolves_to_its_service_and_variant() {
        for service in Service::ALL {
            for variant in [XdsVariant::Delta, XdsVariant::StateOfTheWorld] {
                assert_eq!(
                    Service::find(&service.path(variant)),
                    Some((service, variant))
                );
            }
        }
        assert_eq!(Service::ALL.len(), TypeUrl::ALL.len() + 1);
        for (path, is_xds) in [
            ("", false),
            ("/", false),
            ("/maille.v1.Identity/Issue", false),
            ("/envoy.service.route.v3.RouteDiscoveryService", false),
            (
                "/envoy.service.route.v3.RouteDiscoveryService/FetchRoutes",
                true,
            ),
            (
                "/envoy.service.route.v3.RouteDiscoveryService/StreamClusters",
                true,
            ),
        ] {
            assert_eq!(Service::find(path), None, "{path}");
            assert_eq!(Service::is_xds_path(path), is_xds, "{path}");
        }
    }
}
