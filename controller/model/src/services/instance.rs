//! Instances: registered workloads, with their addresses, ports and health.

use std::net::{IpAddr, SocketAddr};

use xds_api::workload_digest::WorkloadDigest;

use crate::{K8sSource, Labels, Name, Silence, kinds::AccessLog};

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Protocol {
    Detect = 0,
    Http1 = 1,
    Http2 = 2,
    Grpc = 3,
    Tcp = 4,
    Tls = 5,
}

/// How a workload is reached through the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum MeshMode {
    None = 0,
    Native = 1,
    Envoy = 2,
    Grpc = 3,
}

/// The result of the sidecar's health checks of its application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Health {
    /// Not healthy yet. Receives no traffic.
    Unknown = 0,
    /// Receives traffic.
    Healthy = 1,
    /// Receives traffic only as a last resort.
    Unhealthy = 2,
}

/// A registered sidecar with its workload.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Instance {
    /// The workload's name; unique in its namespace.
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// IPv4 or IPv6 addresses as text. `apply` rejects anything else.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// A pod's labels, or those that a host was granted. Those of a `Workload` with the same name
    /// take precedence.
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
    /// The ports on which the workload listens.
    #[prost(message, repeated, tag = "4")]
    pub ports: Vec<InstancePort>,
    /// How the workload is reached.
    #[prost(enumeration = "MeshMode", tag = "5")]
    pub mesh: i32,
    /// The port on which the sidecar accepts mesh connections.
    #[prost(uint32, tag = "6")]
    pub mesh_port: u32,
    /// `<region>/<zone>`, or empty.
    #[prost(string, tag = "7")]
    pub locality: String,
    /// The SPIFFE id that the sidecar authenticated with when it registered.
    #[prost(string, tag = "8")]
    pub identity: String,
    /// Chosen when the sidecar starts. A newer process can take over the name, an older one cannot.
    #[prost(uint64, tag = "9")]
    pub generation: u64,
    /// The listeners of the workload's Envoy.
    #[prost(message, optional, boxed, tag = "10")]
    pub envoy: Option<Box<EnvoyListeners>>,
    /// For a pod, which may listen on any port: the health of unlisted ports. `None` if there are
    /// none.
    #[prost(enumeration = "Health", optional, tag = "11")]
    pub other_ports: Option<i32>,
    /// The Kubernetes object that defines the instance. `None` if its sidecar registered it.
    #[prost(message, optional, tag = "12")]
    pub source: Option<K8sSource>,
    /// The node that a pod runs on.
    #[prost(string, tag = "13")]
    pub node: String,
    /// For a pod: the requested format of its inbound access log, if any.
    #[prost(enumeration = "AccessLog", optional, tag = "14")]
    pub access_log: Option<i32>,
    /// Whether a pod or an EndpointSlice endpoint is terminating but still serving. Its ports are
    /// unhealthy meanwhile.
    #[prost(bool, tag = "15")]
    pub draining: bool,
    /// The addresses of the node that a pod runs on.
    #[prost(string, repeated, tag = "16")]
    pub node_addresses: Vec<String>,
    /// The controller that manages a pod, such as its Deployment.
    #[prost(message, optional, boxed, tag = "17")]
    pub owner: Option<Box<Owner>>,
    /// The domain of the identities in `l5d-client-id`, if the pod's proxy sets that header.
    #[prost(string, optional, tag = "40")]
    pub linkerd_domain: Option<String>,
    /// The ports on which its proxy can accept mesh TLS besides the mesh port, as a `PortSet`.
    #[prost(string, tag = "41")]
    pub redirected_ports: String,
    /// The `hostPort`s of a meshed pod.
    #[prost(message, repeated, tag = "42")]
    pub host_ports: Vec<HostPort>,
    /// For a host: the one of its addresses from which it registered, or empty. A host reports the
    /// others without any proof.
    #[prost(string, tag = "43")]
    pub verified_address: String,
    /// For a pod with an Envoy: the Services that it calls, as a list for `ServiceScope`.
    #[prost(string, tag = "44")]
    pub scope: String,
    /// Set while a host's lease has expired. From feature level 6.
    #[prost(message, optional, boxed, tag = "45")]
    pub silence: Option<Box<Silence>>,
    /// The digest that a host's sidecar computes, if its own labels are not the granted ones.
    #[prost(bytes = "vec", tag = "46")]
    pub reported_digest: Vec<u8>,
    /// The ports that a pod declares, but that are not in `ports`, because they have no name. Only
    /// advice reads them. From feature level 6.
    #[prost(uint32, repeated, tag = "47")]
    pub unnamed_ports: Vec<u32>,
}

/// A port of a node that leads to a pod.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HostPort {
    /// The node's address.
    #[prost(string, tag = "1")]
    pub address: String,
    #[prost(uint32, tag = "2")]
    pub port: u32,
    #[prost(uint32, tag = "3")]
    pub container_port: u32,
}

impl HostPort {
    /// Returns the address that clients dial.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        let (address, port) = (self.address.parse().ok()?, self.port.try_into().ok()?);
        Some(SocketAddr::new(address, port))
    }
}

/// The Kubernetes controller of a pod, in the pod's namespace.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Owner {
    /// For example `Deployment`.
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
}

impl Owner {
    /// Creates an owner.
    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// The addresses that an Envoy binds, as `<ip>:<port>`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EnvoyListeners {
    /// For mesh TLS, and for inbound connections redirected from the workload's ports.
    #[prost(string, repeated, tag = "1")]
    pub mesh: Vec<String>,
    /// For the workload's redirected outbound connections. Empty without redirection.
    #[prost(string, repeated, tag = "2")]
    pub outbound: Vec<String>,
}

impl Instance {
    /// Releases the spare capacity that decoding leaves in the lists.
    pub fn shrink_to_fit(&mut self) {
        self.addresses.shrink_to_fit();
        self.node_addresses.shrink_to_fit();
        self.ports.shrink_to_fit();
        self.host_ports.shrink_to_fit();
        self.unnamed_ports.shrink_to_fit();
    }

    /// Returns the digest of the labels and the named ports.
    pub(crate) fn digest(&self) -> WorkloadDigest {
        let ports = self.ports.iter().map(|it| (it.name.as_str(), it.port));
        WorkloadDigest::new(&self.labels, ports)
    }

    /// Returns whether a sidecar with this digest has registered the instance.
    pub fn has_digest(&self, digest: &WorkloadDigest) -> bool {
        self.reported_digest == digest.as_bytes() || self.digest() == *digest
    }

    /// Returns whether all its ports are healthy.
    pub fn is_healthy(&self) -> bool {
        let listed = self.ports.iter().map(|port| port.health);
        let mut ports = listed.chain(self.other_ports);
        ports.all(|health| health == Health::Healthy as i32)
    }

    /// Returns the addresses, in the order in which they were registered.
    pub fn ip_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses
            .iter()
            .filter_map(|address| address.parse().ok())
    }

    /// Whether this is a pod. EndpointSlice endpoints also come from Kubernetes, but serve only
    /// listed ports.
    pub fn is_pod(&self) -> bool {
        self.source.is_some() && self.other_ports.is_some()
    }

    /// Returns the port with this number.
    pub fn port(&self, number: u16) -> Option<&InstancePort> {
        self.ports
            .iter()
            .find(|port| port.port == u32::from(number))
    }

    /// Returns a port's health for its clients, or `None` if the port is not served.
    pub fn health_of(&self, number: u16) -> Option<Health> {
        let listed = self.port(number).map(InstancePort::serving_health);
        listed.or_else(|| self.other_ports.is_some().then(|| self.other_ports()))
    }
}

/// A port of an instance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct InstancePort {
    /// May be empty.
    #[prost(string, tag = "1")]
    pub name: String,
    /// 1 to 65535. `apply` rejects other values.
    #[prost(uint32, tag = "2")]
    pub port: u32,
    #[prost(enumeration = "Protocol", tag = "3")]
    pub protocol: i32,
    /// As last reported.
    #[prost(enumeration = "Health", tag = "4")]
    pub health: i32,
    /// The application's address, for its Envoy. Empty means this port on 127.0.0.1.
    #[prost(string, tag = "5")]
    pub app_address: String,
    /// Why a host's health check last failed, or empty. From feature level 6.
    #[prost(string, tag = "6")]
    pub last_failure: String,
    /// Whether the port is unhealthy, and has not been healthy since its sidecar started.
    #[prost(bool, tag = "7")]
    pub was_never_healthy: bool,
}

impl InstancePort {
    /// Returns the health for clients. They may fall back to an unhealthy port, but never to one
    /// whose health is unknown.
    pub(crate) fn serving_health(&self) -> Health {
        if self.was_never_healthy {
            Health::Unknown
        } else {
            self.health()
        }
    }
}
