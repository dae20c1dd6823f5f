//! `Workload`: an application on a host. Its labels are merged with those of the registered
//! instance of the same name.

use std::net::{IpAddr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AccessLog, AppProtocol, StringFormat, is_default, ordered};

/// The label of a `Workload` that decides whether clients call its addresses in plaintext while no
/// sidecar is registered: `true` or `false`.
pub const PLAINTEXT_FALLBACK_LABEL: &str = "maille.dev/plaintext-fallback";

/// An application on a host. Its labels are merged with those of the sidecar that registers under
/// the same name, and take precedence. A Workload that has addresses, and has never had a sidecar,
/// is a plaintext endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct WorkloadSpec {
    /// Addresses at which the workload is reached in plaintext until a sidecar registers it. After
    /// that sidecar stops, they are used only if the label `maille.dev/plaintext-fallback` is
    /// `true`. With `false`, they are never used. Default: none (reachable only through its
    /// sidecar).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Address))]
    pub addresses: Vec<IpAddr>,
    /// The ports that the workload listens on. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<WorkloadPort>,
    /// The service account that its sidecar's identity must have. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub service_account: Option<String>,
    /// The locality of the workload, for locality-aware load balancing.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Locality))]
    pub locality: String,
    /// Explicit outbound listeners of the sidecar, for hosts without traffic redirection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upstreams: Vec<Upstream>,
    /// The access log format. The sidecar logs each inbound request and opaque connection to
    /// standard output. Default: see MeshSettings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access_log: Option<AccessLog>,
    /// The Services that the workload calls besides its `upstreams`, each as `NAME`,
    /// `NAMESPACE/NAME`, `NAMESPACE/*`, or `./*` for its own namespace. Its Envoy gets only those,
    /// and refuses connections to others. Maille's sidecar preloads them, and can still call
    /// others. Default: all Services for Envoy, and its own namespace for Maille's sidecar.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: Vec<String>,
    /// Makes this Workload stand for no single host. Instead, it admits all hosts that have its
    /// `serviceAccount` to a Kubernetes namespace, under any names. They keep the labels of their
    /// join token. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: bool,
}

/// A port of a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct WorkloadPort {
    /// The port name, which a Service's `targetPort` can refer to.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PortName))]
    pub name: String,
    /// The port number.
    pub port: u16,
    /// The application protocol. Default: detected automatically.
    #[serde(default, skip_serializing_if = "is_default")]
    pub app_protocol: Option<AppProtocol>,
}

/// An explicit listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Upstream {
    /// The loopback address and port to listen on.
    #[schemars(extend("format" = StringFormat::SocketAddress))]
    pub listen: SocketAddr,
    /// The Service to which connections are forwarded.
    pub service: UpstreamService,
}

/// A port of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct UpstreamService {
    /// The kind of the destination. Default: `Service`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: UpstreamKind,
    /// The name of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The namespace of the Service. Default: the workload's namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
    /// A port of the Service.
    pub port: u16,
}

/// The kinds to which an explicit listener can forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UpstreamKind {
    #[default]
    Service,
    ServiceImport,
}

/// Returns the namespace and the name of an entry of a scope. The namespace `.` stands for the
/// workload's own, and the name `*` for all Services.
///
/// # Errors
/// The entry is not of the form `NAME`, `NAMESPACE/NAME` or `NAMESPACE/*`.
pub fn split_scope_entry(entry: &str) -> Result<(&str, &str), String> {
    let is_label = |text: &str| StringFormat::Label.check(text).is_ok();
    let (namespace, name) = entry.split_once('/').unwrap_or((".", entry));
    // A lone `*` looks like the whole mesh.
    if (namespace == "." || is_label(namespace)) && (name == "*" || is_label(name)) && entry != "*"
    {
        return Ok((namespace, name));
    }
    Err(format!(
        "{entry:?} is not valid; use `NAME`, `NAMESPACE/NAME`, `NAMESPACE/*`, or `./*` for the workload's own namespace; an empty scope has all Services"
    ))
}
