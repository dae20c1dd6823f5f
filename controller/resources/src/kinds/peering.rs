//! `Peering`, and the kinds of the Multi-Cluster Services API.

use bytes::Bytes;
use ipnet::IpNet;
use rustls_pki_types::CertificateDer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xds_api::peering::IMPORT_SUFFIX;
use xds_api::runtime::{address_guard::classify, pem};

use super::{Duration, StringFormat, is_default, ordered};
use crate::Name;

/// The API group of `ServiceExport` and `ServiceImport`.
pub const MULTICLUSTER_GROUP: &str = "multicluster.x-k8s.io";
/// The protocol of a Gateway's listener for peered meshes.
pub const PEERING_PROTOCOL: &str = "maille.dev/peering";
/// Several round trips between continents.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects this mesh to another one, which needs a Peering for this one in turn. Each then trusts
/// the other's identities, and imports the Services that the other exports. `maille peering`
/// creates both objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PeeringSpec {
    /// The other mesh's trust domain, which must differ from this mesh's.
    #[schemars(extend("format" = StringFormat::TrustDomain))]
    pub trust_domain: String,
    /// The other mesh's root certificates in PEM, for the first contact. Its later roots arrive by
    /// themselves. Other certificates here, or a new line that starts with `# reset`, discard
    /// those.
    pub roots: String,
    /// The `host:port` of the other mesh's controllers, if its endpoints can be reached directly.
    /// Mutually exclusive with `gateways`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPort))]
    pub controllers: Vec<String>,
    /// The `host:port` of the other mesh's `maille.dev/peering` listeners, through which all
    /// connections then pass. Mutually exclusive with `controllers`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPort))]
    pub gateways: Vec<String>,
    /// The networks that the other mesh's endpoints must be in, if they are reached directly.
    /// Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub networks: Vec<String>,
    /// The namespaces whose ServiceExports apply to the other mesh. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub export_namespaces: Vec<String>,
    /// The namespaces into which the other mesh's Services are imported. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub import_namespaces: Vec<String>,
    /// The timeout for a TCP connection to the other mesh, and for its handshake. A longer timeout
    /// of a TrafficPolicy takes precedence. If both are unset, a proxy waits 10s when it has no
    /// other endpoint to try. Default: 2s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connect_timeout: Option<Duration>,
    /// How long the imports remain while the link between the controllers is down. Default: for
    /// ever.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expire_after: Option<Duration>,
}

impl PeeringSpec {
    /// Returns the certificates of `roots` in DER, or none if the text is not valid PEM.
    pub fn root_certificates(&self) -> Vec<Bytes> {
        let parsed = pem::stored::all::<CertificateDer<'_>>(self.roots.as_bytes());
        let certificates = parsed.unwrap_or_default().into_iter();
        certificates.map(|der| der.to_vec().into()).collect()
    }

    /// Returns the addresses at which the other mesh's controllers are reached.
    pub fn link_addresses(&self) -> impl Iterator<Item = &String> {
        self.controllers.iter().chain(&self.gateways)
    }

    /// Returns whether a namespace's exports apply to the other mesh.
    pub fn exports(&self, namespace: &str) -> bool {
        is_listed(&self.export_namespaces, namespace)
    }

    /// Returns whether the other mesh's exports are imported into a namespace.
    pub fn imports(&self, namespace: &str) -> bool {
        is_listed(&self.import_namespaces, namespace)
    }

    /// Returns whether the other mesh may have an endpoint at an address.
    pub fn allows_address(&self, address: std::net::IpAddr) -> bool {
        let contains = |network: &String| {
            let network = network.parse::<IpNet>();
            network.is_ok_and(|network| network.contains(&address))
        };
        self.networks.is_empty() || self.networks.iter().any(contains)
    }

    /// Returns whether an endpoint's address would lead each client to its own host or link,
    /// although this object does not show that to be intended.
    pub fn is_host_local(&self, address: std::net::IpAddr) -> bool {
        let is_on_loopback = |text: &String| {
            let parsed = text.parse::<std::net::SocketAddr>();
            parsed.map_or(text.starts_with("localhost:"), |it| it.ip().is_loopback())
        };
        let is_same_host = address.is_loopback() && self.controllers.iter().any(is_on_loopback);
        // Clients do not connect to the address of an endpoint behind a gateway.
        let is_intended = is_same_host || !self.networks.is_empty() || !self.gateways.is_empty();
        classify(address).is_some() && !is_intended
    }

    /// Returns `connectTimeout`, or its default.
    pub fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or(DEFAULT_CONNECT_TIMEOUT)
    }
}

fn is_listed(namespaces: &[String], namespace: &str) -> bool {
    namespaces.is_empty() || namespaces.iter().any(|listed| listed == namespace)
}

/// Exports the Service of the same name to the peered meshes. Their workloads may then call all its
/// ports, subject to the authorization policies. It needs no `spec`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ServiceExportSpec {}

/// All exports of one Service, in this mesh and in the peered ones, under the name
/// `<service>.<namespace>.svc.clusterset.local`. The mesh derives it, and `maille apply` skips it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ServiceImportSpec {}

/// Returns the name under which a Service's import takes the place of a Service.
pub fn import_name(service: &Name) -> Name {
    let name = format!("{}{IMPORT_SUFFIX}", service.name);
    Name::new(service.namespace.as_str(), name)
}

/// The inverse of [`import_name`]. Returns `None` for any other name.
pub fn imported_name(import: &Name) -> Option<Name> {
    let name = import.name.strip_suffix(IMPORT_SUFFIX)?;
    Some(Name::new(import.namespace.as_str(), name))
}
