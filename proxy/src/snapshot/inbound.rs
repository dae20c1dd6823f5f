//! Who may call this workload, and where it calls out by explicit listeners.

use super::listener::Protocol;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// Whether plaintext is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MtlsMode {
    /// Plaintext is taken; it matches no identity rule.
    Permissive,
    /// Only verified peers.
    Strict,
}

/// What an authorization rule does where it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleAction {
    /// One of the rules of this kind must match where there is any.
    Allow,
    /// Refuses, whatever else matches.
    Deny,
    /// An allowance that is only rehearsed.
    WouldAllow,
    /// A denial that is only rehearsed.
    WouldDeny,
}

/// A text, exact or with one `*` at its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pattern {
    /// The whole text.
    Exact(Arc<str>),
    /// What stands before the `*`.
    Prefix(Arc<str>),
}

impl Pattern {
    /// Reads `text` or `prefix*`.
    pub fn new(text: &str) -> Self {
        text.strip_suffix('*').map_or_else(
            || Self::Exact(text.into()),
            |prefix| Self::Prefix(prefix.into()),
        )
    }

    /// Whether `text` is meant.
    pub fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => &**exact == text,
            Self::Prefix(prefix) => text.starts_with(&**prefix),
        }
    }
}

/// One rule. Lists are alternatives, an empty list matches anything, the lists of one rule must all match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// Allow or deny.
    pub action: RuleAction,
    /// `<namespace>/<policy>`, for metrics and the log.
    pub policy: Arc<str>,
    /// SPIFFE ids. Plaintext matches only an empty list.
    pub identities: Vec<Pattern>,
    /// Namespaces of the peer's identity. Plaintext matches only an empty list.
    pub namespaces: Vec<Arc<str>>,
    /// HTTP methods.
    pub methods: Vec<Arc<str>>,
    /// Paths of requests, without their query.
    pub paths: Vec<Pattern>,
}

/// What holds for one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundPort {
    /// How its bytes are understood.
    pub protocol: Protocol,
    /// Whether plaintext is taken.
    pub mtls: MtlsMode,
    /// Denials and allowances, in any order: denials are asked first.
    pub rules: Vec<Rule>,
    /// True where an allow policy selects the port: no match, no access.
    pub default_deny: bool,
    /// The policy that would ask for a match if it were more than a rehearsal.
    pub audited_by: Option<Arc<str>>,
}

/// How lines of the access log look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// As Apache's combined log.
    Apache,
    /// One object a line.
    Json,
}

/// The workload's own listener resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundResource {
    /// The workload's namespace.
    pub namespace: Arc<str>,
    /// The workload's name.
    pub workload: Arc<str>,
    /// The SPIFFE id that it must present.
    pub identity: Arc<str>,
    /// The ports that are named.
    pub ports: HashMap<u16, Arc<InboundPort>>,
    /// What holds for every other port.
    pub default: Arc<InboundPort>,
    /// Where the workload calls out by explicit listeners.
    pub upstreams: Vec<ExplicitListener>,
    /// What is written of whatever comes in. None: nothing.
    pub access_log: Option<AccessLogFormat>,
}

impl InboundResource {
    /// What holds for `port`.
    pub fn port(&self, port: u16) -> &Arc<InboundPort> {
        self.ports.get(&port).unwrap_or(&self.default)
    }
}

/// An explicit listener.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ExplicitListener {
    /// Where it listens.
    pub listen: SocketAddr,
    /// The listener that it leads to: `out/<service>.<namespace>:<port>`.
    pub target: Arc<str>,
}
