//! The status of a host's redirection rules. `maille-init watch` sends it to the proxy, which
//! reports it in the metadata of its xDS node.

use serde::{Deserialize, Serialize};

use crate::envoy::config::core::v3::Node;
use crate::google::protobuf::{Value, value};
use crate::maille::v1::HostReport;
use crate::mesh::port_set::PortSet;

/// The watcher's abstract Unix socket. It sends four lines and closes: the name of a fault, the
/// redirected ports, the exceptions from those, and a [`RulesScope`] as JSON. Each may be empty.
pub const STATUS_SOCKET: &str = "\0maille-init";

/// The abstract Unix socket to which a proxy sends an empty datagram when it has started. The
/// watcher then reads the ports in the proxy's configuration file again.
pub const STARTED_SOCKET: &str = "\0maille-init-proxy-started";

const FAULT_KEY: &str = "redirection_fault";
const UNREDIRECTED_KEY: &str = "unredirected_ports";
const LOOPBACK_KEY: &str = "loopback_ports";
const EGRESS_KEY: &str = "redirects_egress";
/// The limit on a reported list of ports, which a controller keeps for each stream.
const MAX_PORTS_BYTES: usize = 1_024;

/// The traffic that a host's rules are meant to redirect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RulesScope {
    /// The inbound ports that are redirected, or skipped on request.
    pub covered_ports: PortSet,
    /// The inbound ports that the options redirect, without the proxy's configuration file.
    pub explicit_ports: PortSet,
    /// Whether outbound connections to all addresses are redirected.
    pub redirects_egress: bool,
}

impl RulesScope {
    /// Parses the line of a status.
    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }
}

/// A fault of the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectionFault {
    /// The rules cannot be installed or verified.
    Missing,
    /// Another rule forwards connections to an application's port, past the proxy.
    Forwarded,
    /// The rules use NAT, which overrides the firewall, and the user has not confirmed that.
    Nat,
    /// The rules were removed on request, or their watcher has stopped.
    Stopped,
    /// The rules were lost within the last hour, and are back.
    Restored,
}

impl RedirectionFault {
    /// All faults, the most severe first.
    pub const ALL: [Self; 5] = [
        Self::Missing,
        Self::Forwarded,
        Self::Nat,
        Self::Stopped,
        Self::Restored,
    ];

    /// Returns the name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Forwarded => "forwarded",
            Self::Nat => "nat",
            Self::Stopped => "stopped",
            Self::Restored => "restored",
        }
    }

    /// Returns the fault with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// Returns the fault that a node reports.
    pub fn from_node(node: &Node) -> Option<Self> {
        Self::from_name(read_text(node, FAULT_KEY)?)
    }

    /// Reports the fault in a node.
    pub fn add_to(self, node: &mut Node) {
        add_text(node, FAULT_KEY, self.name());
    }
}

impl HostReport {
    /// Returns the report in a node, unless it is empty. Invalid lists of ports are ignored.
    pub fn from_node(node: &Node) -> Option<Self> {
        let ports = |key| {
            let text = read_text(node, key).filter(|text| text.len() <= MAX_PORTS_BYTES)?;
            Some(text.parse::<PortSet>().ok()?.to_string())
        };
        let report = Self {
            unredirected_ports: ports(UNREDIRECTED_KEY).unwrap_or_default(),
            loopback_ports: ports(LOOPBACK_KEY).unwrap_or_default(),
            redirects_egress: read_text(node, EGRESS_KEY) == Some("true"),
        };
        (report != Self::default()).then_some(report)
    }

    /// Adds the report to a node.
    pub fn add_to(&self, node: &mut Node) {
        add_text(node, UNREDIRECTED_KEY, &self.unredirected_ports);
        add_text(node, LOOPBACK_KEY, &self.loopback_ports);
        if self.redirects_egress {
            add_text(node, EGRESS_KEY, "true");
        }
    }
}

fn read_text<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    match &node.metadata.as_ref()?.fields.get(key)?.kind {
        Some(value::Kind::StringValue(text)) => Some(text),
        _ => None,
    }
}

/// Adds a field to a node's metadata, unless the text is empty.
fn add_text(node: &mut Node, key: &str, text: &str) {
    if !text.is_empty() {
        let kind = Some(value::Kind::StringValue(text.to_owned()));
        let fields = &mut node.metadata.get_or_insert_default().fields;
        fields.insert(key.to_owned(), Value { kind });
    }
}
