//! The configuration of a workload and its ports.

use super::JoinTokenSource;
use super::health::HealthCheck;
use super::users::UidSet;
use super::values::{ConfigAddress, DnsLabel, DnsSubdomain, ProtocolSetting};
use super::workload_api::WorkloadApiConfig;
use super::workloads::WorkloadLayout;
use maille_process::config::FieldReader;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

pub(super) const PORT: RangeInclusive<u16> = 1..=65_535;

/// A workload that this proxy serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadConfig {
    /// Must match the namespace of the workload's identity.
    pub namespace: DnsLabel,
    /// Unique within the namespace. Outside Kubernetes, it must be a DNS label, and defaults to the
    /// host's name.
    pub name: DnsSubdomain,
    /// The identity's expected service account. If `None`, the join token or stored certificate
    /// decides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account: Option<DnsSubdomain>,
    /// The users whose connections belong to this workload, if the host has several workloads.
    #[serde(skip_serializing_if = "UidSet::is_empty")]
    pub users: UidSet,
    /// The labels that Services select on.
    pub labels: BTreeMap<String, String>,
    /// The addresses to advertise. If empty, the source address of connections to the controllers
    /// is used. Required for a pod.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// `<region>/<zone>`, may be empty.
    pub locality: String,
    /// The application's ports. Empty for a client-only workload.
    pub ports: Vec<PortConfig>,
}

/// One port of the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PortConfig {
    /// May be empty.
    pub name: String,
    /// The port number in the mesh.
    pub port: u16,
    pub protocol: ProtocolSetting,
    /// The application's listen address. Defaults to the original destination, or
    /// `127.0.0.1:<port>`.
    pub application: Option<SocketAddr>,
    /// If `None`, the port counts as healthy while the proxy runs.
    pub health: Option<HealthCheck>,
}

/// A workload, with the settings that are per workload if the host has several.
pub(super) struct ParsedWorkload {
    pub(super) workload: WorkloadConfig,
    pub(super) join_token: Option<JoinTokenSource>,
    pub(super) data_directory: Option<PathBuf>,
    pub(super) workload_api: Option<WorkloadApiConfig>,
}

/// One or more addresses, comma-separated as in Kubernetes: `10.0.0.7,fd00::7`.
struct Addresses(Vec<IpAddr>);

impl FromStr for Addresses {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let items = text.split(',').map(|item| item.trim().parse());
        items.collect::<Result<_, _>>().map(Self)
    }
}

impl WorkloadConfig {
    pub(super) fn read(mut fields: FieldReader, layout: WorkloadLayout) -> Option<ParsedWorkload> {
        fields.require("namespace");
        if layout != WorkloadLayout::Single {
            fields.require("name");
        }
        let has_addresses = fields.has("addresses");
        if layout == WorkloadLayout::Pod && !has_addresses {
            let text = "is missing; set it to the pod's IP addresses (status.podIPs)";
            fields.error("addresses", text);
        }
        let namespace = fields.string("namespace");
        let name = match layout {
            WorkloadLayout::Pod => fields.string("name"),
            WorkloadLayout::Single if !fields.has("name") => default_name(&fields),
            WorkloadLayout::Single | WorkloadLayout::Multiple => {
                fields.string::<DnsLabel>("name").map(DnsSubdomain::from)
            }
        };
        if layout == WorkloadLayout::Pod && !fields.has("serviceAccount") {
            let text = "is missing; it determines the pod's identity";
            fields.error("serviceAccount", text);
        }
        let service_account = fields.string("serviceAccount");
        let (users, join_token, data_directory) = match layout {
            WorkloadLayout::Single | WorkloadLayout::Pod => Default::default(),
            WorkloadLayout::Multiple => (
                UidSet::read(&mut fields),
                super::read_join_token(&mut fields),
                fields.string("dataDir"),
            ),
        };
        let workload_api = match layout {
            WorkloadLayout::Single | WorkloadLayout::Pod => None,
            WorkloadLayout::Multiple => WorkloadApiConfig::read(&mut fields, &users),
        };
        let labels = fields.labels("labels").into_iter().collect();
        let addresses: Option<Vec<Addresses>> = fields.strings("addresses");
        let flatten = |items: Vec<Addresses>| items.into_iter().flat_map(|item| item.0).collect();
        let addresses: Option<Vec<IpAddr>> = addresses.map(flatten);
        if addresses.as_ref().is_some_and(Vec::is_empty) {
            fields.error("addresses", "must contain at least one address");
        }
        let locality = fields.string::<String>("locality").unwrap_or_default();
        let ports = fields.mappings("ports").into_iter();
        let ports: Vec<PortConfig> = ports.filter_map(PortConfig::read).collect();
        validate_ports(&fields, &ports);
        fields.finish();
        let workload = Self {
            namespace: namespace?,
            name: name?,
            service_account,
            users,
            labels,
            addresses: if has_addresses {
                addresses?
            } else {
                Vec::new()
            },
            locality,
            ports,
        };
        Some(ParsedWorkload {
            workload,
            join_token,
            data_directory,
            workload_api,
        })
    }

    /// Returns the xDS node ID, `<namespace>/<name>`.
    pub fn node(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

fn default_name(fields: &FieldReader) -> Option<DnsSubdomain> {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let name = name_of_host(&host);
    if name.is_none() {
        let text =
            format!("is missing, and the host's name {host:?} cannot take its place; set either");
        fields.error("name", text);
    }
    name
}

/// Returns the first label of a host's name, unless every host might have it.
pub(super) fn name_of_host(host: &str) -> Option<DnsSubdomain> {
    let label = host
        .split('.')
        .next()?
        .to_ascii_lowercase()
        .replace('_', "-");
    if label == "localhost" {
        return None;
    }
    label.parse::<DnsLabel>().ok().map(DnsSubdomain::from)
}

fn validate_ports(fields: &FieldReader, ports: &[PortConfig]) {
    let mut numbers = BTreeSet::new();
    let mut names = BTreeSet::new();
    for port in ports {
        if !numbers.insert(port.port) {
            fields.error("ports", format!("port {} is listed twice", port.port));
        }
        if !port.name.is_empty() && !names.insert(&port.name) {
            fields.error("ports", format!("name {:?} is listed twice", port.name));
        }
    }
}

impl PortConfig {
    fn read(mut fields: FieldReader) -> Option<Self> {
        fields.require("port");
        let name = fields.string::<String>("name").unwrap_or_default();
        let port = fields.number("port", PORT);
        let protocol = fields.string("protocol").unwrap_or_default();
        let application = fields.string("application").map(|ConfigAddress(it)| it);
        let health = fields.optional_mapping("health").map(HealthCheck::read);
        fields.finish();
        Some(Self {
            name,
            port: port?,
            protocol,
            application,
            health,
        })
    }
}
