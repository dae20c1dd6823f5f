//! The kinds of connected client that cannot enforce every policy.

use xds_api::maille::v1::Proxy;
use xds_api::node::LEVEL;

use super::Dialect;

/// The first Envoy version with the string functions that access logs and rate limits use.
const RECENT_ENVOY: &[u32] = &[1, 40];

/// A kind of client that cannot enforce every policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitedClient {
    /// A native proxy of the previous release, which lacks the features of [`LEVEL`].
    OldProxy,
    /// An Envoy before [`RECENT_ENVOY`].
    OldEnvoy,
    Envoy,
    Grpc,
}

impl LimitedClient {
    /// Classifies a client by its user agent, version and feature level.
    pub fn classify(agent: &str, version: &str, level: u32) -> Option<Self> {
        match Dialect::from_agent(agent)? {
            Dialect::Native => (level < LEVEL).then_some(Self::OldProxy),
            Dialect::Envoy if is_recent_envoy(version) => Some(Self::Envoy),
            Dialect::Envoy => Some(Self::OldEnvoy),
            Dialect::Grpc => Some(Self::Grpc),
        }
    }

    pub(super) fn from_proxy(proxy: &Proxy) -> Option<Self> {
        Self::classify(&proxy.kind, &proxy.version, proxy.max_level)
    }

    /// Returns the display name of these clients.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::OldProxy => "proxies of the previous release",
            Self::OldEnvoy => "Envoy proxies before 1.40",
            Self::Envoy => Dialect::Envoy.clients(),
            Self::Grpc => Dialect::Grpc.clients(),
        }
    }

    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::OldProxy | Self::OldEnvoy => "upgrade these proxies, or change the object",
            Self::Envoy | Self::Grpc => {
                "give these workloads Maille's sidecar, or change the object"
            }
        }
    }
}

/// Returns whether an Envoy version accepts all of the configuration.
pub fn is_recent_envoy(version: &str) -> bool {
    let numbers = version.split('.').map_while(|part| part.parse().ok());
    let version: Vec<u32> = numbers.collect();
    version.as_slice() >= RECENT_ENVOY
}
