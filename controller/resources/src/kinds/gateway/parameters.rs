//! `GatewayParameters`: the limits for outside clients, and a Gateway's Kubernetes deployment.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pods::{
    Autoscaling, IpFamilyPolicy, PullSecret, ServiceIpFamily, SpreadConstraint, Toleration,
};
use crate::kinds::{Duration, StringFormat, is_default, labels, ordered};

/// The limit of the OCI distribution specification.
const MAX_TAG_BYTES: usize = 128;
/// Fits the memory of a small proxy, and a usual limit on open files.
const DEFAULT_MAX_CONNECTIONS: u32 = 20_000;
/// Enough for a handshake on a slow mobile network.
const DEFAULT_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Outlasts several TCP retransmissions.
const DEFAULT_BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Above the 60 seconds of common load balancers, so that those close a connection first.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// Configures the proxies of the Gateways that name this object in
/// `spec.infrastructure.parametersRef`, or whose class does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewayParametersSpec {
    /// The number of proxies in front of the gateway whose `X-Forwarded-*` headers are trusted.
    /// Default: 0.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 16))]
    pub trusted_hops: u32,
    /// The networks of the proxies whose `X-Forwarded-*` headers are trusted. With `trustedHops`,
    /// only the nearest proxy must be in one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub trusted_networks: Vec<String>,
    /// Whether every connection must start with a PROXY protocol header, of version 1 or 2.
    /// Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub proxy_protocol: bool,
    /// Whether backends get the repeated slashes and the escapes of a path as the client sent them.
    /// Routes and policies still see the normalized path. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub preserve_paths: bool,
    /// The limit on open client connections, for each proxy. Default: 20000.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub max_connections: Option<u32>,
    /// The limit on open connections from one client address, for each proxy.
    /// Default: `maxConnections`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub max_connections_per_client: Option<u32>,
    /// The timeout for the PROXY header, the TLS handshake and the head of a request.
    /// Default: `10s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub header_timeout: Option<Duration>,
    /// The timeout for a client that neither sends the rest of a request body nor reads the
    /// response. Default: `60s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub body_timeout: Option<Duration>,
    /// The time after which an HTTP connection without requests is closed. Default: `75s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub idle_timeout: Option<Duration>,
    /// The ACME server that issues certificates to the listeners without `certificateRefs`, on
    /// hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub acme: Option<super::acme::AcmeIssuer>,
    /// The number of pods, on Kubernetes. Default: the current number, or 1.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 1_000))]
    pub replicas: Option<u32>,
    /// Scales the pods by their CPU use, instead of `replicas`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub autoscaling: Option<Autoscaling>,
    /// The type of the Gateway's Kubernetes Service. Default: `LoadBalancer`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_type: GatewayServiceType,
    /// The policy of that Service. `Local` preserves the client's address. Default: `Local` for a
    /// new `LoadBalancer`, the current value for an existing one, and `Cluster` for a `NodePort`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub external_traffic_policy: Option<ExternalTrafficPolicy>,
    /// Whether that Service has both IP families. Default: `SingleStack`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ip_family_policy: Option<IpFamilyPolicy>,
    /// Its IP families, the primary one first. Default: those of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ip_families: Vec<ServiceIpFamily>,
    /// The resources of the proxy's container, on Kubernetes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resources: ContainerResources,
    /// The labels of the nodes that may run the pods.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub node_selector: BTreeMap<String, String>,
    /// The taints that the pods tolerate.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tolerations: Vec<Toleration>,
    /// The spread of the pods. Default: over nodes, where possible.
    #[serde(default, skip_serializing_if = "is_default")]
    pub topology_spread_constraints: Vec<SpreadConstraint>,
    /// The credentials for the proxy's image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_pull_secrets: Vec<PullSecret>,
    /// Holds the pods at one version while the control plane is upgraded. Default: they follow it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: Option<PinnedImage>,
    /// The pods' PriorityClass. Those of the system are not allowed. Default: none.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub priority_class_name: Option<String>,
    /// The implementation of a `LoadBalancer` Service. Kubernetes cannot change it for an existing
    /// one. Default: the cluster's.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::LabelKey))]
    pub load_balancer_class: Option<String>,
    /// The clients that the load balancer admits, if it supports that. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub load_balancer_source_ranges: Vec<String>,
}

/// The annotation in a Gateway's `spec.infrastructure` that pins its image, as
/// `<repository>:<tag>`. It takes precedence over the parameters.
pub const IMAGE_ANNOTATION: &str = "config.maille.dev/proxy-image";

/// A version of the proxy's image. The repository is always that of the installation, because the
/// pods get the listeners' private keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PinnedImage {
    /// A tag of the installation's `maille-proxy` repository.
    pub tag: String,
}

/// Checks that text is an image's tag, which may have a digest. It cannot name another repository.
pub fn check_tag(text: &str) -> Result<(), String> {
    let (tag, digest) = text.split_once("@sha256:").unwrap_or((text, ""));
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_TAG_BYTES).contains(&tag.len()) && tag.bytes().chain(digest.bytes()).all(is_valid) {
        return Ok(());
    }
    Err(format!(
        "{text:?} is not a tag; write only the part after the image's colon"
    ))
}

impl GatewayParametersSpec {
    /// Returns `maxConnections`, or its default.
    pub fn max_connections(&self) -> u32 {
        self.max_connections.unwrap_or(DEFAULT_MAX_CONNECTIONS)
    }

    /// Returns `maxConnectionsPerClient`, or its default.
    pub fn max_connections_per_client(&self) -> u32 {
        let limit = self.max_connections_per_client;
        limit.unwrap_or_else(|| self.max_connections())
    }

    /// Returns `headerTimeout`, or its default.
    pub fn header_timeout(&self) -> Duration {
        self.header_timeout.unwrap_or(DEFAULT_HEADER_TIMEOUT)
    }

    /// Returns `bodyTimeout`, or its default.
    pub fn body_timeout(&self) -> Duration {
        self.body_timeout.unwrap_or(DEFAULT_BODY_TIMEOUT)
    }

    /// Returns `idleTimeout`, or its default.
    pub fn idle_timeout(&self) -> Duration {
        self.idle_timeout.unwrap_or(DEFAULT_IDLE_TIMEOUT)
    }

    /// Returns the fewest pods that the parameters ask for.
    pub fn min_replicas(&self) -> u32 {
        let scaled = self.autoscaling.as_ref().map(|it| it.min_replicas);
        self.replicas.or(scaled).unwrap_or(1)
    }
}

/// The type of a Gateway's Kubernetes Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum GatewayServiceType {
    #[default]
    LoadBalancer,
    NodePort,
    ClusterIP,
}

/// The nodes whose pods receive a load balancer's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExternalTrafficPolicy {
    Cluster,
    Local,
}

/// The resources of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ContainerResources {
    /// The requested quantities as strings, such as `cpu: 100m`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub requests: BTreeMap<String, String>,
    /// The limits as strings, such as `memory: 256Mi`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: BTreeMap<String, String>,
}
