//! `ExternalService`: servers outside the mesh, and the egress modes of `MeshSettings`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AppProtocol, PortRef, ServicePort, ServiceSpec, StringFormat, is_default, ordered};
use crate::Name;

/// The API group that every reference to an `ExternalService` must state.
pub const EXTERNAL_GROUP: &str = "maille.dev";
/// The protocol of the listener that makes a Gateway an egress gateway.
pub const EGRESS_PROTOCOL: &str = "maille.dev/egress";
/// Follows the name of an `ExternalService` wherever it takes the place of a Service. The name of
/// a Service has no dot, so the two cannot collide.
pub const EXTERNAL_SUFFIX: &str = ".external";

/// Servers outside the mesh that the workloads of this namespace may reach, whatever their egress
/// mode. An ExternalService in `maille-system` applies to all namespaces. Routes, a TrafficPolicy
/// and a BackendTLSPolicy can attach to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ExternalServiceSpec {
    /// The DNS names of the servers. `*.example.com` matches all subdomains. The sidecar resolves
    /// the name itself, and ignores the address that the application chose.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::ServerName))]
    pub hosts: Vec<String>,
    /// Address ranges to which connections are passed through, without routes or policies.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub networks: Vec<String>,
    /// The ports of the servers. At least one is required.
    #[schemars(length(min = 1))]
    pub ports: Vec<ExternalPort>,
    /// The Gateway through which the traffic to `hosts` leaves. It needs a listener with the
    /// protocol `maille.dev/egress`. Default: each sidecar connects to the hosts itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gateway: Option<EgressGatewayRef>,
}

/// A reference to an egress gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct EgressGatewayRef {
    /// The name of the Gateway.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// The namespace of the Gateway. Default: that of the ExternalService.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
}

impl ExternalServiceSpec {
    /// Returns the egress gateway of the service with this name.
    pub fn gateway(&self, name: &Name) -> Option<Name> {
        let gateway = self.gateway.as_ref()?;
        let namespace = gateway.namespace.as_ref().unwrap_or(&name.namespace);
        Some(Name::new(namespace.as_str(), gateway.name.as_str()))
    }

    /// Returns the hosts that are not wildcards.
    pub fn exact_hosts(&self) -> impl Iterator<Item = &str> {
        let hosts = self.hosts.iter().map(String::as_str);
        hosts.filter(|host| !host.starts_with('*'))
    }

    /// Returns whether one of the hosts matches `name`.
    pub fn covers(&self, name: &str) -> bool {
        self.hosts.iter().any(|host| match host.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => host == name,
        })
    }

    /// Returns the Service without endpoints to which routes and policies attach.
    pub fn to_service(&self) -> ServiceSpec {
        let ports = self.ports.iter().map(|port| ServicePort {
            name: port.name.clone(),
            port: port.port,
            target_port: port.target_port.map(PortRef::Number),
            app_protocol: Some(port.app_protocol),
            ..ServicePort::default()
        });
        ServiceSpec {
            ports: ports.collect(),
            ..ServiceSpec::default()
        }
    }
}

/// One port of an external service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ExternalPort {
    /// The port name, which a `sectionName` refers to.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The port that applications connect to.
    pub port: u16,
    /// The port of `hosts` that the sidecar connects to. Default: same as `port`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_port: Option<u16>,
    /// The protocol that applications speak. The sidecar matches `hosts` against the authority of
    /// an HTTP request, the SNI of a `tls` connection, or by the address of a `tcp` connection.
    pub app_protocol: AppProtocol,
}

impl ExternalPort {
    /// Returns the target port, with the default applied.
    pub fn target(&self) -> u16 {
        self.target_port.unwrap_or(self.port)
    }
}

/// The mesh-wide egress mode and its overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct EgressSettings {
    /// The mode of namespaces without an override. `Audit` allows the traffic, and marks what
    /// `Deny` would reject. Default: `Allow`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: Option<EgressMode>,
    /// The modes of single namespaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<EgressOverride>,
}

impl EgressSettings {
    /// Returns the mode of a namespace's workloads.
    pub fn mode_of(&self, namespace: &str) -> EgressMode {
        let found = self.overrides.iter().find(|it| it.namespace == namespace);
        found.map(|it| it.mode).or(self.mode).unwrap_or_default()
    }
}

impl EgressMode {
    /// Fails if an Ingress must not get an `ExternalService` under this mode. The object would also
    /// let the namespace's workloads reach the server.
    pub fn check_external_name(self) -> Result<(), String> {
        if self == Self::Allow {
            return Ok(());
        }
        let message = "the namespace's egress is restricted, so an ExternalName cannot lead outside; \
                       write an HTTPRoute with an ExternalService";
        Err(message.to_owned())
    }
}

/// The egress mode of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct EgressOverride {
    /// The namespace of the clients.
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// The mode for these clients.
    pub mode: EgressMode,
}

/// The action for a destination that is neither in the mesh nor in an `ExternalService`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum EgressMode {
    /// Allows the traffic.
    #[default]
    Allow,
    /// Allows the traffic, and marks it as traffic that `Deny` would reject.
    Audit,
    /// Denies the traffic.
    Deny,
}

/// Returns the name under which an `ExternalService` takes the place of a Service.
pub fn service_name(external: &Name) -> Name {
    let name = format!("{}{EXTERNAL_SUFFIX}", external.name);
    Name::new(external.namespace.as_str(), name)
}

/// The inverse of [`service_name`]. Returns `None` for a real Service.
pub fn external_name(service: &Name) -> Option<Name> {
    let name = service.name.strip_suffix(EXTERNAL_SUFFIX)?;
    Some(Name::new(service.namespace.as_str(), name))
}
