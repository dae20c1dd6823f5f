//! The identity that a client claims in its xDS node. The server checks it against the certificate.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;

use thiserror::Error;

use crate::envoy::config::core::v3::node::UserAgentVersionType;
use crate::envoy::config::core::v3::{Locality, Node};
use crate::google::protobuf::{Struct, Value, value};
use crate::xds::mesh_version::MeshVersion;

/// `user_agent_name` of Maille's own proxy.
pub const NATIVE_AGENT: &str = "maille-proxy";
/// `user_agent_name` of Envoy.
pub const ENVOY_AGENT: &str = "envoy";
/// The prefix of every gRPC library's `user_agent_name`.
pub const GRPC_AGENTS: &str = "gRPC";

/// The request header with which an agent marks an xDS stream that it opens in its client's name.
pub const STAND_IN_HEADER: &str = "maille-stand-in";

/// The highest feature level that this version supports. A native client reports it, and receives
/// no configuration that needs a higher one.
pub const LEVEL: u32 = 6;

/// The feature level of the previous release. This version serves no mesh and no proxy below it,
/// so only the replay of old logs and the decoders of stored data know of lower levels.
pub const OLDEST_SERVED_LEVEL: u32 = 5;

/// The label of `MeshSettings` that keeps the feature level from rising. It is a label because the
/// older version must be able to store it, before an upgrade and after a rollback.
pub const HOLD_LABEL: &str = "maille.dev/hold-feature-level";

/// The response header with which a controller says that the warnings about a change name the
/// proxies that cannot enforce it. Only the CLI of 0.5.0 reads it.
pub const ENFORCEMENT_HEADER: &str = "maille-enforcement-checked";

/// The request header that limits `EnforcementGaps` to one namespace.
pub const NAMESPACE_HEADER: &str = "maille-namespace";

/// The response header that invites a proxy to send its reports on the xDS connection. The
/// controller's flow control then keeps unread reports from blocking xDS requests. Only proxies
/// of 0.5.0 read it.
pub const MULTIPLEX_HEADER: &str = "maille-multiplex";

/// The ALPN protocol that a proxy offers besides `h2` if it needs a certificate or its first
/// configuration. No controller selects it, but a busy one serves that handshake first.
pub const URGENT_ALPN: &[u8] = b"maille-urgent";

/// The start of the message with which a controller without a quorum rejects an xDS stream. Such a
/// controller still accepts reports.
pub const NO_QUORUM_PREFIX: &str = "no quorum:";

/// The size limit of each field. Names have at most 253 bytes, and versions far fewer.
const MAX_FIELD_BYTES: usize = 256;

const INCARNATION: &str = "incarnation";
const INDEX: &str = "index";
const FEATURE_LEVEL: &str = "feature_level";

/// Returns the release that introduced [`OLDEST_SERVED_LEVEL`].
pub fn oldest_served_release() -> String {
    format!("0.{OLDEST_SERVED_LEVEL}.0")
}

/// The refusal of a native proxy below [`OLDEST_SERVED_LEVEL`]. Its gRPC code must be
/// `FAILED_PRECONDITION`: after an authentication error, a proxy would join again or withdraw its
/// identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "this proxy {}, and the controllers need release {} or later. It gets no changes or certificates. Upgrade it, restart its pod, or roll the controllers back",
    .0.map_or_else(|| "reports no feature level".to_owned(), |level| format!("has feature level {level}")),
    oldest_served_release()
)]
pub struct OutdatedProxy(Option<u32>);

/// Returns the feature level that a native proxy reports, if this version serves it.
pub fn check_proxy_level(level: Option<u32>) -> Result<u32, OutdatedProxy> {
    match level {
        Some(level) if level >= OLDEST_SERVED_LEVEL => Ok(level),
        _ => Err(OutdatedProxy(level)),
    }
}

/// The reason why a node message is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NodeError {
    /// The ID is not of the form `<namespace>/<workload>`.
    #[error("invalid node id {0:?}: expected `<namespace>/<workload>`")]
    Id(String),
    /// A field exceeds the size limit.
    #[error("the node's {0} is longer than {MAX_FIELD_BYTES} bytes")]
    TooLong(&'static str),
    /// Only one of `incarnation` and `index` is present, or one is not a number.
    #[error(
        "invalid node metadata: `{INCARNATION}` and `{INDEX}` must both be decimal strings, or both be absent"
    )]
    View,
    /// The feature level is not a number.
    #[error("invalid node metadata: `{FEATURE_LEVEL}` must be a decimal string")]
    Level,
}

/// A parsed node message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeInfo {
    /// The workload's namespace.
    pub namespace: String,
    /// The workload's name, unique in its namespace.
    pub workload: String,
    /// The workload's service account.
    pub service_account: String,
    /// The client's user agent, for example [`NATIVE_AGENT`].
    pub agent: String,
    /// The user agent's version.
    pub agent_version: String,
    /// `<region>/<zone>`; may be empty.
    pub locality: String,
    /// The mesh version that the client already has.
    pub view: Option<MeshVersion>,
    /// The highest feature level that a native client supports. `None` for other clients.
    pub level: Option<u32>,
}

impl NodeInfo {
    /// `<namespace>/<workload>`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.workload)
    }

    /// Parses a node message.
    pub fn from_node(node: &Node) -> Result<Self, NodeError> {
        let version = parse_version(node.user_agent_version_type.as_ref());
        check_length("cluster", &node.cluster)?;
        check_length("user_agent_name", &node.user_agent_name)?;
        check_length("user_agent_version", &version)?;
        let (namespace, workload) = node.id.split_once('/').unwrap_or((node.id.as_str(), ""));
        check_length("namespace", namespace)?;
        check_length("workload", workload)?;
        if namespace.is_empty() || workload.is_empty() || workload.contains('/') {
            return Err(NodeError::Id(node.id.clone()));
        }
        // The metadata of Envoy and of proxyless gRPC apps is user-defined.
        let is_native = node.user_agent_name == NATIVE_AGENT;
        let metadata = node.metadata.as_ref().filter(|_| is_native);
        Ok(Self {
            namespace: namespace.to_owned(),
            workload: workload.to_owned(),
            service_account: node.cluster.clone(),
            agent: node.user_agent_name.clone(),
            agent_version: version.into_owned(),
            locality: parse_locality(node.locality.as_ref())?,
            view: parse_view(metadata)?,
            level: parse_level(metadata)?,
        })
    }

    /// Builds the node message.
    pub fn to_node(&self) -> Node {
        let text = |value: u64| Value {
            kind: Some(value::Kind::StringValue(value.to_string())),
        };
        let mut fields = BTreeMap::new();
        if let Some(view) = self.view {
            fields.insert(INCARNATION.to_owned(), text(view.incarnation));
            fields.insert(INDEX.to_owned(), text(view.index));
        }
        if let Some(level) = self.level {
            fields.insert(FEATURE_LEVEL.to_owned(), text(level.into()));
        }
        Node {
            id: self.id(),
            cluster: self.service_account.clone(),
            metadata: (!fields.is_empty()).then_some(Struct { fields }),
            locality: locality_proto(&self.locality),
            user_agent_name: self.agent.clone(),
            user_agent_version_type: Some(UserAgentVersionType::UserAgentVersion(
                self.agent_version.clone(),
            )),
            client_features: Vec::new(),
        }
    }
}

fn check_length(part: &'static str, text: &str) -> Result<(), NodeError> {
    if text.len() > MAX_FIELD_BYTES {
        Err(NodeError::TooLong(part))
    } else {
        Ok(())
    }
}

/// gRPC and the native proxy report their version as text, Envoy as numbers.
fn parse_version(version: Option<&UserAgentVersionType>) -> Cow<'_, str> {
    match version {
        Some(UserAgentVersionType::UserAgentVersion(text)) => text.into(),
        Some(UserAgentVersionType::UserAgentBuildVersion(build)) => {
            let numbers = build.version.unwrap_or_default();
            let (major, minor) = (numbers.major_number, numbers.minor_number);
            format!("{major}.{minor}.{}", numbers.patch).into()
        }
        None => Cow::default(),
    }
}

fn parse_locality(locality: Option<&Locality>) -> Result<String, NodeError> {
    let Some(locality) = locality else {
        return Ok(String::new());
    };
    check_length("locality", &locality.region)?;
    check_length("locality", &locality.zone)?;
    Ok(match (locality.region.as_str(), locality.zone.as_str()) {
        (region, "") => region.to_owned(),
        (region, zone) => format!("{region}/{zone}"),
    })
}

fn locality_proto(text: &str) -> Option<Locality> {
    let (region, zone) = text.split_once('/').unwrap_or((text, ""));
    (!text.is_empty()).then(|| Locality {
        region: region.to_owned(),
        zone: zone.to_owned(),
        sub_zone: String::new(),
    })
}

fn parse_view(metadata: Option<&Struct>) -> Result<Option<MeshVersion>, NodeError> {
    let number = |value: &Value| number(value).ok_or(NodeError::View);
    match (field(metadata, INCARNATION), field(metadata, INDEX)) {
        (None, None) => Ok(None),
        (Some(incarnation), Some(index)) => Ok(Some(MeshVersion {
            incarnation: number(incarnation)?,
            index: number(index)?,
        })),
        _ => Err(NodeError::View),
    }
}

fn parse_level(metadata: Option<&Struct>) -> Result<Option<u32>, NodeError> {
    let value = field(metadata, FEATURE_LEVEL);
    value
        .map(|level| number(level).ok_or(NodeError::Level))
        .transpose()
}

fn field<'a>(metadata: Option<&'a Struct>, name: &str) -> Option<&'a Value> {
    metadata?.fields.get(name)
}

/// `Struct` numbers are floats, so integers are encoded as strings.
fn number<N: FromStr>(value: &Value) -> Option<N> {
    match &value.kind {
        Some(value::Kind::StringValue(text)) => text.parse().ok(),
        _ => None,
    }
}

/// The most Services that a sidecar fetches before their first use. Each costs it and its
/// controller memory, and an update whenever an endpoint changes.
pub const MAX_PRELOADED_SERVICES: usize = 64;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::envoy::config::core::v3::BuildVersion;
    use crate::envoy::r#type::v3::SemanticVersion;

    fn info() -> NodeInfo {
        NodeInfo {
            namespace: "shop".into(),
            workload: "web-1".into(),
            service_account: "web".into(),
            agent: NATIVE_AGENT.into(),
            agent_version: "0.1.0".into(),
            locality: "eu/a".into(),
            view: Some(MeshVersion {
                incarnation: 1,
                index: 7,
            }),
            level: Some(LEVEL),
        }
    }

    #[test]
    fn claim_round_trips() {
        let fresh = NodeInfo {
            view: None,
            level: None,
            locality: String::new(),
            ..info()
        };
        // The longest names that Kubernetes allows.
        let long = NodeInfo {
            namespace: "n".repeat(63),
            workload: "w".repeat(253),
            ..info()
        };
        for info in [info(), fresh, long] {
            assert_eq!(NodeInfo::from_node(&info.to_node()), Ok(info));
        }
    }

    /// xDS rule H2, with values observed from grpcio and Envoy.
    #[test]
    fn h2_agent_and_version_are_parsed_in_each_clients_format() {
        let check = |agent: &str, version_type: UserAgentVersionType, expected: &str| {
            let node = Node {
                user_agent_name: agent.into(),
                user_agent_version_type: Some(version_type),
                ..info().to_node()
            };
            let read = NodeInfo::from_node(&node).unwrap();
            assert_eq!((&*read.agent, &*read.agent_version), (agent, expected));
        };
        let grpc = "C-core 58.0.0 Python 1.85.1";
        let text = UserAgentVersionType::UserAgentVersion(grpc.into());
        check("gRPC C-core linux Python", text, grpc);
        let version = SemanticVersion {
            major_number: 1,
            minor_number: 40,
            patch: 2,
        };
        let build = BuildVersion {
            version: Some(version),
        };
        let numbers = UserAgentVersionType::UserAgentBuildVersion(build);
        check(ENVOY_AGENT, numbers, "1.40.2");
    }

    #[test]
    fn metadata_of_non_native_clients_is_ignored() {
        for agent in [ENVOY_AGENT, "gRPC Go"] {
            let mut node = Node {
                user_agent_name: agent.into(),
                ..info().to_node()
            };
            let fields = &mut node.metadata.as_mut().unwrap().fields;
            let number = value::Kind::NumberValue(3.0);
            fields.insert(INDEX.into(), Value { kind: Some(number) });
            let read = NodeInfo::from_node(&node).unwrap();
            assert_eq!((read.view, read.level), (None, None), "{agent}");
        }
    }

    #[test]
    fn invalid_claim_is_rejected() {
        for id in ["", "shop", "/web", "shop/", "a/b/c"] {
            let node = Node {
                id: id.into(),
                ..info().to_node()
            };
            assert_eq!(NodeInfo::from_node(&node), Err(NodeError::Id(id.into())));
        }
        let node = Node {
            cluster: "a".repeat(257),
            ..info().to_node()
        };
        assert_eq!(
            NodeInfo::from_node(&node),
            Err(NodeError::TooLong("cluster"))
        );
        for (name, kind) in [
            (INDEX, value::Kind::StringValue("x".into())),
            (INDEX, value::Kind::NumberValue(7.0)),
        ] {
            let mut node = info().to_node();
            let fields = &mut node.metadata.as_mut().unwrap().fields;
            fields.insert(name.into(), Value { kind: Some(kind) });
            assert_eq!(NodeInfo::from_node(&node), Err(NodeError::View));
        }
        let mut node = info().to_node();
        let fields = &mut node.metadata.as_mut().unwrap().fields;
        let level = Some(value::Kind::StringValue("newest".into()));
        fields.insert(FEATURE_LEVEL.into(), Value { kind: level });
        assert_eq!(NodeInfo::from_node(&node), Err(NodeError::Level));
        let mut node = info().to_node();
        node.metadata.as_mut().unwrap().fields.remove(INCARNATION);
        assert_eq!(NodeInfo::from_node(&node), Err(NodeError::View));
    }
}
