//! Parses the scope of an Envoy stat from the name that the control plane gave a filter or cluster.

use super::Direction;

/// The name suffix of a cluster that carries opaque connections.
const OPAQUE_SUFFIX: &str = "/tcp";
const PASSTHROUGH: &str = "passthrough";

/// Returns whether each connection of this cluster corresponds to one client connection.
pub(super) fn is_opaque(cluster: &str) -> bool {
    cluster.ends_with(OPAQUE_SUFFIX) || cluster == PASSTHROUGH
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StatScope {
    /// A port of the workload.
    Inbound {
        /// `<namespace>/<workload>:<port>`.
        service: String,
        port: u16,
    },
    /// A port of a service, `<namespace>/<service>:<port>`.
    Service(String),
    /// Traffic that leaves the mesh.
    Passthrough,
    /// Connections to virtual addresses that no service has.
    Blackhole,
    /// Opaque plaintext connections that are denied because they have no identity.
    PlaintextDenied,
}

impl StatScope {
    /// Parses a scope. Envoy replaces some colons with underscores, which Maille's names never
    /// contain.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            PASSTHROUGH => return Some(Self::Passthrough),
            "nowhere" => return Some(Self::Blackhole),
            "denied" => return Some(Self::PlaintextDenied),
            _ => {}
        }
        let name = name.strip_suffix(OPAQUE_SUFFIX).unwrap_or(name);
        let (rest, port) = name.rsplit_once([':', '_'])?;
        let port: u16 = port.parse().ok()?;
        let (is_inbound, rest) = match rest.strip_prefix("app/") {
            // `app` may also be a namespace, in which case there is no third segment.
            Some(workload) if workload.contains('/') => (true, workload),
            _ => (false, rest),
        };
        if !rest.contains('/') {
            return None;
        }
        let service = format!("{rest}:{port}");
        Some(if is_inbound {
            Self::Inbound { service, port }
        } else {
            Self::Service(service)
        })
    }

    pub(super) fn direction(&self) -> Direction {
        match self {
            Self::Inbound { .. } | Self::PlaintextDenied => Direction::Inbound,
            Self::Service(_) | Self::Passthrough | Self::Blackhole => Direction::Outbound,
        }
    }

    /// Returns the value of the `service` label.
    pub(super) fn service(&self) -> &str {
        match self {
            Self::Inbound { service, .. } | Self::Service(service) => service,
            Self::Passthrough | Self::Blackhole | Self::PlaintextDenied => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_determines_direction_and_port() {
        let service = |text: &str| Some(StatScope::Service(text.to_owned()));
        let inbound = |text: &str, port| {
            let service = text.to_owned();
            Some(StatScope::Inbound { service, port })
        };
        for (name, expected) in [
            ("shop/web_80", service("shop/web:80")),
            ("shop/web:80", service("shop/web:80")),
            ("shop/web_80/tcp", service("shop/web:80")),
            ("app/web_80", service("app/web:80")),
            ("app/shop/web-1_80", inbound("shop/web-1:80", 80)),
            ("app/shop/web.1:80", inbound("shop/web.1:80", 80)),
            ("passthrough", Some(StatScope::Passthrough)),
            ("nowhere", Some(StatScope::Blackhole)),
            ("denied", Some(StatScope::PlaintextDenied)),
            ("agent", None),
            ("admin", None),
            ("web_80", None),
            ("shop/web_http", None),
            ("", None),
        ] {
            assert_eq!(StatScope::parse(name), expected, "{name}");
        }
    }
}
