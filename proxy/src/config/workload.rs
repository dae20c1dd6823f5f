//! What stands behind the proxy: the workload and its ports.

use super::JoinToken;
use super::fields::Fields;
use super::health::HealthCheck;
use super::users::Users;
use super::values::{Address, Label, Protocol, Subdomain};
use super::workloads::Form;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

pub(super) const PORT: RangeInclusive<u64> = 1..=65_535;

/// A workload that this proxy stands beside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Workload {
    /// Must be the namespace of the identity.
    pub namespace: Label,
    /// Unique within the namespace. A host's is a label.
    pub name: Subdomain,
    /// What the identity's must be. None: what the join token or the stored certificate says.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account: Option<Subdomain>,
    /// Whose connections are this workload's, where the host has several.
    #[serde(skip_serializing_if = "Users::is_empty")]
    pub users: Users,
    /// What Services select by.
    pub labels: BTreeMap<String, String>,
    /// Where other hosts reach it. Empty: at the address from which its host calls controllers. A pod's are always there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// `<region>/<zone>`, may be empty.
    pub locality: String,
    /// What the application serves. Empty: a pure client.
    pub ports: Vec<Port>,
}

/// One port of the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Port {
    /// May be empty.
    pub name: String,
    /// The port by which the mesh names it.
    pub port: u16,
    /// What its bytes are.
    pub protocol: Protocol,
    /// Where the application listens. None: the original destination, or `127.0.0.1:<port>`.
    pub application: Option<SocketAddr>,
    /// None: taken as healthy while the proxy runs.
    pub health: Option<HealthCheck>,
}

/// A workload, and what stands with it where the host has several.
pub(super) struct Read {
    pub(super) workload: Workload,
    pub(super) join_token: Option<JoinToken>,
    pub(super) data_directory: Option<PathBuf>,
}

/// One address, or several as Kubernetes says a pod's: `10.0.0.7,fd00::7`.
struct Addresses(Vec<IpAddr>);

impl FromStr for Addresses {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = text.split(',').map(|one| one.trim().parse());
        all.collect::<Result<_, _>>().map(Self)
    }
}

impl Workload {
    pub(super) fn read(mut fields: Fields<'_>, form: Form) -> Option<Read> {
        for required in ["namespace", "name"] {
            if !fields.has(required) {
                fields.problem(required, "is missing");
            }
        }
        let is_placed = fields.has("addresses");
        if form == Form::Pod && !is_placed {
            fields.problem(
                "addresses",
                "is missing; set it to the pod's IP addresses (status.podIPs)",
            );
        }
        let namespace = fields.text("namespace");
        let name = match form {
            Form::Pod => fields.text("name"),
            Form::One | Form::Several => fields.text::<Label>("name").map(Subdomain::from),
        };
        if form == Form::Pod && !fields.has("serviceAccount") {
            fields.problem(
                "serviceAccount",
                "is missing; it determines the pod's identity",
            );
        }
        let service_account = fields.text("serviceAccount");
        let (users, join_token, data_directory) = match form {
            Form::One | Form::Pod => Default::default(),
            Form::Several => (
                Users::read(&mut fields),
                super::read_join_token(&mut fields),
                fields.text("dataDir"),
            ),
        };
        let labels = fields.labels("labels").into_iter().collect();
        let addresses: Option<Vec<Addresses>> = fields.texts("addresses");
        let addresses =
            addresses.map(|all| all.into_iter().flat_map(|one| one.0).collect::<Vec<_>>());
        if addresses.as_ref().is_some_and(Vec::is_empty) {
            fields.problem("addresses", "must contain at least one address");
        }
        let locality = fields.text::<String>("locality").unwrap_or_default();
        let ports = fields.mappings("ports").into_iter().filter_map(Port::read);
        let ports: Vec<Port> = ports.collect();
        check_ports(&fields, &ports);
        fields.finish();
        let workload = Self {
            namespace: namespace?,
            name: name?,
            service_account,
            users,
            labels,
            addresses: match is_placed {
                true => addresses?,
                false => Vec::new(),
            },
            locality,
            ports,
        };
        Some(Read {
            workload,
            join_token,
            data_directory,
        })
    }

    /// `<namespace>/<name>`, as the control plane names the node.
    pub fn node(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

fn check_ports(fields: &Fields<'_>, ports: &[Port]) {
    let mut numbers = BTreeSet::new();
    let mut names = BTreeSet::new();
    for port in ports {
        if !numbers.insert(port.port) {
            fields.problem("ports", format!("port {} is listed twice", port.port));
        }
        if !port.name.is_empty() && !names.insert(&port.name) {
            fields.problem("ports", format!("name {:?} is listed twice", port.name));
        }
    }
}

impl Port {
    fn read(mut fields: Fields<'_>) -> Option<Self> {
        if !fields.has("port") {
            fields.problem("port", "is missing");
        }
        let name = fields.text::<String>("name").unwrap_or_default();
        let port = fields.number("port", PORT);
        let protocol = fields.text("protocol").unwrap_or_default();
        let application = fields.text("application").map(|Address(address)| address);
        let health = fields.has("health");
        let health = HealthCheck::read(fields.mapping("health")).filter(|_| health);
        fields.finish();
        Some(Self {
            name,
            port: u16::try_from(port?).ok()?,
            protocol,
            application,
            health,
        })
    }
}
