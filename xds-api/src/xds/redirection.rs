//! The faults of a host's redirection rules. `maille-init watch` finds them, and the proxy reports
//! them in the metadata of its xDS node.

use crate::envoy::config::core::v3::Node;
use crate::google::protobuf::{Value, value};

/// The watcher's abstract Unix socket. It sends three lines and closes: the name of a fault, the
/// redirected ports, and the exceptions from those. Each may be empty.
pub const STATUS_SOCKET: &str = "\0maille-init";

const METADATA_KEY: &str = "redirection_fault";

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
        match &node.metadata.as_ref()?.fields.get(METADATA_KEY)?.kind {
            Some(value::Kind::StringValue(name)) => Self::from_name(name),
            _ => None,
        }
    }

    /// Reports the fault in a node.
    pub fn add_to(self, node: &mut Node) {
        let kind = Some(value::Kind::StringValue(self.name().to_owned()));
        let fields = &mut node.metadata.get_or_insert_default().fields;
        fields.insert(METADATA_KEY.to_owned(), Value { kind });
    }
}
