//! Peered meshes: the state of each link, and the Services that are exported and imported.
//!
//! To routes and policies, the `ServiceImport` `web` is a Service named `web.clusterset`, which
//! [`Mesh::service`] returns. It has virtual IPs, and [`Mesh::endpoints`] has its local endpoints.

mod link;
mod removed;
mod exports;
mod merge;
mod imports;
mod conditions;

use std::sync::Arc;

use super::Mesh;
use super::kinds::PeeringSpec;
pub use crate::kinds::peering::{import_name, imported_name};
pub(super) use imports::{ImportRow, ImportTable};
pub use link::{
    GatewayFailure, GatewayProbes, LinkStatus, PeeringLink, RedeemInvitation, UpdateLink,
};
pub(super) use removed::RemovedPeering;

/// A Peering that is in effect.
#[derive(Clone, Copy, Debug)]
pub struct PeeredMesh<'a> {
    /// The name of the Peering.
    pub name: &'a str,
    pub spec: &'a PeeringSpec,
    /// The mesh index of the Peering's last change.
    pub changed_at: u64,
    /// `None` until the leader has reported on the link.
    pub link: Option<&'a PeeringLink>,
}

impl Mesh {
    /// Returns the Peerings that are in effect. Kubernetes may also have stored one for this mesh's
    /// own trust domain, or a second one for another.
    pub fn peered_meshes(&self) -> Vec<PeeredMesh<'_>> {
        let mut meshes: Vec<PeeredMesh<'_>> = Vec::new();
        for (name, entry) in self.peerings() {
            let spec = &entry.object.spec;
            let mut domains = meshes.iter().map(|it| it.spec.trust_domain.as_str());
            if !self.is_local_domain(&spec.trust_domain)
                && !domains.any(|it| it == spec.trust_domain)
            {
                meshes.push(PeeredMesh {
                    name: &name.name,
                    spec,
                    changed_at: entry.changed_at,
                    link: self.links.get(&name.name).map(|link| &**link),
                });
            }
        }
        meshes
    }

    /// Returns the Peering of this name, if it is in effect.
    pub fn peered_mesh(&self, name: &str) -> Option<PeeredMesh<'_>> {
        self.peered_meshes().into_iter().find(|it| it.name == name)
    }

    /// Returns the Peering that is in effect for a trust domain.
    pub fn peered_domain(&self, trust_domain: &str) -> Option<PeeredMesh<'_>> {
        let mut meshes = self.peered_meshes().into_iter();
        meshes.find(|it| it.spec.trust_domain == trust_domain)
    }

    /// Returns the stored link of a Peering. Each change replaces the pointer.
    pub fn link(&self, peering: &str) -> Option<&Arc<PeeringLink>> {
        self.links.get(peering)
    }

    /// Returns whether two meshes have equal Peerings and links.
    pub fn has_same_peerings(&self, other: &Self) -> bool {
        self.peerings() == other.peerings() && self.links == other.links
    }

    /// Returns the Peerings whose meshes have not confirmed that they trust all of this mesh's
    /// roots.
    pub fn lagging_peerings(&self) -> Vec<String> {
        let is_lagging = |peered: &PeeredMesh<'_>| {
            let confirmed = peered.trust().map_or(&[][..], |it| &it.confirmed_roots);
            let mut roots = self.roots().iter();
            !roots.all(|root| confirmed.iter().any(|hash| hash[..] == root.sha256()))
        };
        let lagging = self.peered_meshes().into_iter().filter(is_lagging);
        lagging.map(|peered| peered.name.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests;
