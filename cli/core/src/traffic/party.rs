//! Names the ends of traffic for people and for programs.

use std::fmt;

use serde::Serialize;
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{Mesh, Party, TrafficSelector};

use crate::args::resource::ResourceKind;

/// One end of some traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct PartyView {
    /// Empty outside the mesh.
    pub namespace: String,
    /// An IP address for the kind `Address`, and a DNS name for `Host`.
    pub name: String,
    /// `Workload`, an owner's kind, `Service`, `ServiceAccount`, `Namespace`, `Address`, `Host`,
    /// `Hidden` or `Other`.
    pub kind: String,
}

impl PartyView {
    pub const ADDRESS: &str = "Address";
    pub const HOST: &str = "Host";
    pub const NAMESPACE: &str = "Namespace";
    pub const SERVICE: &str = "Service";
    pub const WORKLOAD: &str = "Workload";

    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// Views a pod as itself, or as its owner if the pod is not named.
    pub fn of(party: Option<&Party>) -> Self {
        let Some(party) = party else {
            return Self::new("Other", "", "");
        };
        let (kind, name) = match party.kind() {
            Kind::Workload if party.name.is_empty() => (&*party.owner_kind, &party.owner_name),
            Kind::Workload => (Self::WORKLOAD, &party.name),
            Kind::Service => (Self::SERVICE, &party.name),
            Kind::ServiceAccount => ("ServiceAccount", &party.name),
            Kind::Namespace => (Self::NAMESPACE, &party.name),
            Kind::Address => (Self::ADDRESS, &party.address),
            Kind::Host => (Self::HOST, &party.name),
            Kind::Hidden => ("Hidden", &party.name),
            Kind::Any => ("Other", &party.name),
        };
        Self::new(kind, &party.namespace, name)
    }

    /// Views a pod as its owner, if it has one.
    pub fn owner_of(party: &Party) -> Self {
        if party.owner_name.is_empty() {
            Self::of(Some(party))
        } else {
            Self::new(&party.owner_kind, &party.namespace, &party.owner_name)
        }
    }

    /// Parses `<namespace>/<service>`, with or without a port.
    pub fn service(label: &str) -> Option<Self> {
        let (namespace, name) = label.split(':').next()?.split_once('/')?;
        Some(Self::new(Self::SERVICE, namespace, name))
    }

    /// Returns the selector of this party, if there can be one.
    pub fn selector(&self) -> Option<TrafficSelector> {
        let is_selectable = !self.namespace.is_empty() && self.kind != "ServiceAccount";
        let kind = Some(&self.kind).filter(|kind| *kind != Self::NAMESPACE);
        is_selectable.then(|| TrafficSelector {
            namespace: self.namespace.clone(),
            kind: kind.cloned().unwrap_or_default(),
            name: self.name.clone(),
        })
    }

    /// Returns `<kind>/<namespace>/<name>`, which is unique.
    pub fn key(&self) -> String {
        format!("{}/{}/{}", self.kind, self.namespace, self.name)
    }

    /// Returns the name without the namespace.
    pub fn label(&self) -> &str {
        match self.kind.as_str() {
            Self::NAMESPACE => &self.namespace,
            Self::ADDRESS | Self::HOST if self.name.is_empty() => "(outside the mesh)",
            "Hidden" => "(other namespaces)",
            "Other" => "(other)",
            _ => &self.name,
        }
    }
}

impl fmt::Display for PartyView {
    /// Writes the form that `--from` and `--to` accept, such as `shop/deploy/web`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (namespace, name) = (&self.namespace, &self.name);
        match self.kind.as_str() {
            _ if namespace.is_empty() || name.is_empty() => out.write_str(self.label()),
            Self::WORKLOAD => write!(out, "{namespace}/{name}"),
            Self::SERVICE => write!(out, "{namespace}/svc/{name}"),
            "ServiceAccount" => write!(out, "{namespace}/sa/{name}"),
            "Deployment" => write!(out, "{namespace}/deploy/{name}"),
            // A name without a kind selects an owner of any kind.
            kind if ResourceKind::parse(kind).is_none() => write!(out, "{namespace}/{name}"),
            kind => write!(out, "{namespace}/{}/{name}", kind.to_lowercase()),
        }
    }
}

/// Returns whether a party has a sidecar or is a proxyless gRPC application.
pub fn is_meshed(party: Option<&Party>) -> bool {
    party.is_some_and(|party| party.mesh() != Mesh::None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::resource::Resource;

    #[test]
    fn a_printed_party_is_accepted_as_an_argument() {
        for (kind, namespace, name, parsed_kind) in [
            ("Workload", "shop", "web-1", ""),
            ("Service", "shop", "api", "Service"),
            ("ServiceAccount", "shop", "web@east.mesh", "ServiceAccount"),
            ("Deployment", "shop", "web", "Deployment"),
            ("StatefulSet", "shop", "db", "StatefulSet"),
            ("Job", "shop", "backup", "Job"),
            ("CloneSet", "shop", "web", ""),
            ("Address", "", "192.0.2.7", "Address"),
        ] {
            let printed = PartyView::new(kind, namespace, name).to_string();
            let expected = TrafficSelector {
                namespace: namespace.to_owned(),
                kind: parsed_kind.to_owned(),
                name: name.to_owned(),
            };
            let parsed = Resource::parse_named(&printed).map(|it| it.selector("here"));
            assert_eq!(parsed, Ok(expected), "{printed}");
        }
    }
}
