//! What a statistic is about, by the name that the control plane gave to a filter or a cluster.

use super::Direction;

/// What the name of a cluster ends in that carries opaque connections.
const OPAQUE: &str = "/tcp";
const PASSTHROUGH: &str = "passthrough";

/// Whether each connection of this cluster is one that somebody has opened.
pub(super) fn is_opaque(cluster: &str) -> bool {
    cluster.ends_with(OPAQUE) || cluster == PASSTHROUGH
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum About {
    /// A port of the workload.
    Own {
        /// `<namespace>/<workload>:<port>`.
        service: String,
        port: u16,
    },
    /// A port of a service, `<namespace>/<service>:<port>`.
    Service(String),
    /// What leaves the mesh.
    Outside,
    /// Connections to addresses that exist only in the mesh, and there not.
    Nowhere,
    /// Opaque connections in clear that are denied, for they have no name.
    Nameless,
}

impl About {
    /// Envoy writes some colons as underscores, which no name of ours has.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            PASSTHROUGH => return Some(Self::Outside),
            "nowhere" => return Some(Self::Nowhere),
            "denied" => return Some(Self::Nameless),
            _ => {}
        }
        let name = name.strip_suffix(OPAQUE).unwrap_or(name);
        let (rest, port) = name.rsplit_once([':', '_'])?;
        let port: u16 = port.parse().ok()?;
        let (application, rest) = match rest.strip_prefix("app/") {
            // A namespace may have that name, too: then there is no third part.
            Some(workload) if workload.contains('/') => (true, workload),
            _ => (false, rest),
        };
        if !rest.contains('/') {
            return None;
        }
        let service = format!("{rest}:{port}");
        Some(match application {
            true => Self::Own { service, port },
            false => Self::Service(service),
        })
    }

    pub(super) fn direction(&self) -> Direction {
        match self {
            Self::Own { .. } | Self::Nameless => Direction::Inbound,
            Self::Service(_) | Self::Outside | Self::Nowhere => Direction::Outbound,
        }
    }

    /// As the label `service` says it.
    pub(super) fn service(&self) -> &str {
        match self {
            Self::Own { service, .. } | Self::Service(service) => service,
            Self::Outside | Self::Nowhere | Self::Nameless => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_which_way_and_which_port() {
        let service = |text: &str| Some(About::Service(text.to_owned()));
        let own = |text: &str, port| {
            let service = text.to_owned();
            Some(About::Own { service, port })
        };
        for (name, expected) in [
            ("shop/web_80", service("shop/web:80")),
            ("shop/web:80", service("shop/web:80")),
            ("shop/web_80/tcp", service("shop/web:80")),
            ("app/web_80", service("app/web:80")),
            ("app/shop/web-1_80", own("shop/web-1:80", 80)),
            ("app/shop/web.1:80", own("shop/web.1:80", 80)),
            ("passthrough", Some(About::Outside)),
            ("nowhere", Some(About::Nowhere)),
            ("denied", Some(About::Nameless)),
            ("agent", None),
            ("admin", None),
            ("web_80", None),
            ("shop/web_http", None),
            ("", None),
        ] {
            assert_eq!(About::parse(name), expected, "{name}");
        }
    }
}
