//! The kinds of connected client that cannot enforce every policy.

use xds_api::maille::v1::Proxy;

use super::Dialect;
use controller_model::FIRST_LEVEL;

/// The first Envoy version with the string functions that access logs and rate limits use.
const RECENT_ENVOY: &[u32] = &[1, 40];

/// A kind of client that cannot enforce every policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitedClient {
    /// A native proxy at feature level 1.
    OldSidecar,
    /// A native proxy at feature level 2.
    Level2Proxy,
    /// A native proxy at feature level 3.
    Level3Proxy,
    /// An Envoy before [`RECENT_ENVOY`].
    OldEnvoy,
    Envoy,
    Grpc,
}

impl LimitedClient {
    /// Classifies a client by its user agent, version and feature level.
    pub fn classify(agent: &str, version: &str, level: u32) -> Option<Self> {
        match Dialect::from_agent(agent)? {
            Dialect::Native if level == FIRST_LEVEL => Some(Self::OldSidecar),
            Dialect::Native if level == 2 => Some(Self::Level2Proxy),
            Dialect::Native => (level == 3).then_some(Self::Level3Proxy),
            Dialect::Envoy if is_recent_envoy(version) => Some(Self::Envoy),
            Dialect::Envoy => Some(Self::OldEnvoy),
            Dialect::Grpc => Some(Self::Grpc),
        }
    }

    pub(super) fn from_proxy(proxy: &Proxy) -> Option<Self> {
        // A controller of 0.2.0 reports only `older_level`.
        let level = proxy.max_level.max(proxy.older_level);
        Self::classify(&proxy.kind, &proxy.version, level)
    }

    /// Returns the display name of these clients.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::OldSidecar => "sidecars of release 0.1.0",
            Self::Level2Proxy => "proxies of release 0.2.0",
            Self::Level3Proxy => "proxies of release 0.3.0",
            Self::OldEnvoy => "Envoy proxies before 1.40",
            Self::Envoy => Dialect::Envoy.clients(),
            Self::Grpc => Dialect::Grpc.clients(),
        }
    }

    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::OldSidecar | Self::Level2Proxy | Self::Level3Proxy | Self::OldEnvoy => {
                "upgrade these proxies, or change the object"
            }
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
